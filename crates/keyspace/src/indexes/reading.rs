//! Shows hashes and JSON documents to the query engine.

use std::any::Any;
use std::borrow::Cow;

use base::Timestamp;
use search::schema::{KeyType, Schema};
use search::source::{self, Extracted, Source};
use values::json;

use super::DB;
use crate::tier::{self, Miss};
use crate::{Element, Entry, Hash, Keyspace, Kind, View};

impl source::Hash for Hash<'_> {
    fn get(&self, field: &[u8]) -> Option<Cow<'_, [u8]>> {
        Hash::get(self, field).map(Element::to_bytes)
    }

    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        Hash::for_each(self, &mut |(field, value)| {
            field.with_bytes(|field| value.with_bytes(|value| visit(field, value)));
        });
    }
}

/// Runs `read` on the value of a key, if it is of that type. `now` hides expired fields, but not an expired key. This is no use of
/// the key, and a cold value that is loaded for it stays in memory only if few are.
pub fn with_source<R>(
    keyspace: &Keyspace,
    (key, key_type): (&[u8], KeyType),
    now: Timestamp,
    read: impl FnOnce(Source<'_>) -> R,
) -> Option<R> {
    let is_of_type = |entry: &Entry<'_>| match key_type {
        KeyType::Hash => entry.kind() == Kind::Hash,
        KeyType::Json => entry.value_type().is_some_and(|it| it.id == json::TYPE.id),
    };
    keyspace.live(DB, key, Timestamp::ZERO).filter(is_of_type)?;
    let copy = (tier::keeps_no_copies(keyspace))
        .then(|| tier::detached(keyspace, DB, &[key]))
        .flatten();
    let keyspace = copy.as_ref().map_or(keyspace, |it| it);
    match keyspace.view_at(keyspace.live(DB, key, Timestamp::ZERO)?, now) {
        View::Hash(hash) => (hash.len() > 0).then(|| read(Source::Hash(&hash))),
        View::Extension(value) => {
            let document = (value as &dyn Any).downcast_ref::<json::Document>()?;
            Some(read(Source::Json(document.root.view())))
        }
        _ => None,
    }
}

/// What a schema takes from a key, or why it does not fit; and the steps for reading it.
type Extraction = (Result<Option<Extracted>, String>, u64);

/// `None` unless the key has the schema's type.
pub(super) fn extract(
    keyspace: &Keyspace,
    schema: &Schema,
    key: &[u8],
) -> Result<Option<Extraction>, Miss> {
    let read = || {
        let extract = |source: Source<'_>| source::extract_metered(schema, key, source);
        let (extracted, steps) =
            with_source(keyspace, (key, schema.key_type), keyspace.stamp, extract)?;
        let bytes = keyspace.live(DB, key, Timestamp::ZERO)?.data_bytes();
        Some((extracted, steps + bytes as u64 / 16))
    };
    match keyspace.tier.may_block {
        true => tier::read_within(keyspace, usize::MAX, read),
        false => tier::try_read(read),
    }
}

/// When the next field of a hash expires that has not by the stamp.
pub(super) fn next_field_expiry(keyspace: &Keyspace, entry: Entry<'_>) -> Option<Timestamp> {
    let first = entry.first_field_expiry()?;
    let (View::Hash(hash), true) = (keyspace.view(entry), first <= keyspace.stamp) else {
        return Some(first);
    };
    let mut next = None;
    hash.for_each_with_expiry(|_, at| next = next.into_iter().chain(at).min());
    next
}
