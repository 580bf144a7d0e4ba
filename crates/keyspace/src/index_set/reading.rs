//! Exposes hashes and JSON documents to the query engine.

use std::any::Any;
use std::borrow::Cow;

use base::Timestamp;
use extension_types::json;
use search::schema::{KeyType, Schema};
use search::source;
use search::source::{Extracted, Source, Usage};

use super::DB;
use crate::disk::{Miss, try_read};
use crate::entry::Entry;
use crate::keyspace::Keyspace;
use crate::keyspace::cold_reads::{detach, has_cold_values, keeps_no_copies, read_within};
use crate::types::hash::Hash;
use crate::types::view::View;
use crate::values::kind::Kind;
use crate::values::packed::Element;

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

/// Runs `read` on the value of a key, if it has `key_type`. Hash fields that have expired by `now` are hidden, but the key is read even
/// if it has expired itself. The read does not count as an access. A value loaded from disk stays in memory afterwards only if the
/// shard holds few such copies.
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
    let copy = keeps_no_copies(keyspace)
        .then(|| detached(keyspace, key))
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

/// The fields that a schema extracts from a key, or the reason for failure; its usage of the limits; and the steps taken.
type Extraction = (Result<Option<Extracted>, String>, Usage, u64);

/// Extracts the indexed fields of a key; `None` unless the key has the schema's type.
pub(super) fn extract(
    keyspace: &Keyspace,
    schema: &Schema,
    key: &[u8],
) -> Result<Option<Extraction>, Miss> {
    read(keyspace, schema, key, &|source| {
        let (extracted, usage) = source::extract_metered(schema, key, source);
        let entry = keyspace.live(DB, key, Timestamp::ZERO);
        let bytes = entry.map_or(0, |it| it.data_bytes());
        (extracted, usage, (usage.steps + bytes / 16) as u64)
    })
}

/// Runs `take` on the value of a key at the shard's time; `None` unless the key has the schema's type.
pub(super) fn read<R>(
    keyspace: &Keyspace,
    schema: &Schema,
    key: &[u8],
    take: &dyn Fn(Source<'_>) -> R,
) -> Result<Option<R>, Miss> {
    let read = || with_source(keyspace, (key, schema.key_type), keyspace.stamp, take);
    match keyspace.tier.may_block {
        true => read_within(keyspace, usize::MAX, read),
        false => try_read(read),
    }
}

/// The earliest field expiry of a hash that is after the shard's time.
pub(super) fn next_field_expiry(keyspace: &Keyspace, entry: Entry<'_>) -> Option<Timestamp> {
    let first = entry.first_field_expiry()?;
    let (View::Hash(hash), true) = (keyspace.view(entry), first <= keyspace.stamp) else {
        return Some(first);
    };
    let mut next = None;
    hash.for_each_with_expiry(|_, at| next = next.into_iter().chain(at).min());
    next
}

/// Copies a key into a temporary keyspace; `None` if its value is in memory. Values loaded into that keyspace are freed with it.
#[cold]
fn detached(keyspace: &Keyspace, key: &[u8]) -> Option<Box<Keyspace>> {
    has_cold_values(keyspace, DB, &[key]).then_some(())?;
    let mut copy = Box::new(Keyspace::new(keyspace.hasher.seed));
    detach(keyspace, DB, &[key], &mut copy);
    Some(copy)
}
