//! Refuses the writes that would make a key too large for an index.
//!
//! The decision depends only on the settings and the key, not on this replica's indexes, so all replicas agree.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use base::{Db, Feature};
use search::source;
use search::source::{DOCUMENT_BYTES_MAX, Source, Touched};

use crate::index_set::DB;
use crate::keyspace::Keyspace;
use crate::state::ShardState;

/// Keys up to this size are not checked. Such a key can exceed `DOCUMENT_BYTES_MAX` only if a schema indexes the same value many times.
/// The write then succeeds, and the key counts as an indexing failure.
const UNCHECKED_BYTES: usize = DOCUMENT_BYTES_MAX / 32;
/// Once a check has taken this many steps (units of work, about 10 ns each), the key's remaining indexes are not checked.
const STEPS_MAX: u64 = 100_000_000;

/// The result of a check.
#[derive(Default)]
pub struct Admission {
    /// The name of an index for which the key would be too large.
    pub refusing: Option<Arc<str>>,
    /// The work that the check took, in steps of about 10 ns (see `search::Work`).
    pub steps: u64,
}

/// A hash as it will be after a write.
struct Written<'w> {
    old: Option<&'w dyn source::Hash>,
    fields: BTreeMap<&'w [u8], &'w [u8]>,
}

impl source::Hash for Written<'_> {
    fn get(&self, field: &[u8]) -> Option<Cow<'_, [u8]>> {
        let new = self.fields.get(field).map(|it| Cow::Borrowed(*it));
        new.or_else(|| self.old?.get(field))
    }

    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        (self.fields.iter()).for_each(|(field, value)| visit(field, value));
        self.old.inspect(|old| {
            old.for_each(&mut |field, value| {
                if !self.fields.contains_key(field) {
                    visit(field, value);
                }
            });
        });
    }
}

/// Runs writes that must not be refused: those of an import or of a committed transaction. A key that is too large is then an indexing
/// failure.
pub fn suspended<R>(state: &mut ShardState, write: impl FnOnce(&mut ShardState) -> R) -> R {
    let outer = std::mem::replace(&mut state.keyspace.schemas.admits_all, true);
    let result = write(state);
    state.keyspace.schemas.admits_all = outer;
    result
}

/// Whether any write can need a check.
#[inline]
pub fn is_on(keyspace: &Keyspace) -> bool {
    !keyspace.schemas.by_name.is_empty()
        && !keyspace.schemas.admits_all
        && keyspace.format.has(Feature::IndexedSizeLimit)
}

/// Whether a write that adds at most `added_bytes` to a key needs a check.
#[inline]
pub fn needs_check(
    keyspace: &Keyspace,
    db: Db,
    key: &[u8],
    added_bytes: impl FnOnce() -> usize,
) -> bool {
    let stored_bytes = || keyspace.entry(db, key).map_or(0, |it| it.data_bytes());
    is_on(keyspace)
        && stored_bytes().saturating_add(added_bytes()) > UNCHECKED_BYTES
        && is_covered(keyspace, db, key)
}

/// Whether the settings define an index that covers a key.
#[inline]
pub fn is_covered(keyspace: &Keyspace, db: Db, key: &[u8]) -> bool {
    db == DB && keyspace.schemas.prefixes.covering(key).next().is_some()
}

/// Checks a write of these fields and values to a hash of database 0.
pub fn check_fields(keyspace: &Keyspace, key: &[u8], pairs: &[[&[u8]; 2]]) -> Admission {
    let Ok(hash) = keyspace.hash(DB, key, keyspace.stamp) else {
        return Admission::default();
    };
    let old = hash.as_ref().map(|it| it as &dyn source::Hash);
    let fields = pairs.iter().map(|&pair| pair.into()).collect();
    let (new, mut touched) = (Written { old, fields }, Touched::default());
    pairs.iter().for_each(|[field, _]| touched.add_field(field));
    let new = || Source::Hash(&new);
    check(keyspace, key, &touched, old.map(Source::Hash), new)
}

/// Checks the replacement of a key's value by one that differs in the `touched` parts. A value that is already too large may shrink, or
/// keep its size. `new` is called only for an index that reads one of those parts.
pub fn check<'s>(
    keyspace: &Keyspace,
    key: &[u8],
    touched: &Touched,
    old: Option<Source<'s>>,
    new: impl Fn() -> Source<'s>,
) -> Admission {
    let mut steps = 0;
    let refusing = keyspace.schemas.prefixes.covering(key).find(|name| {
        if steps >= STEPS_MAX {
            return false;
        }
        let schema = &keyspace.schemas.by_name[*name];
        if !touched.affects(schema) {
            steps += 1 + touched.steps(schema);
            return false;
        }
        // A write that changes only numbers, and does not lengthen them, cannot make the key larger.
        let mut numbers_bytes = |source| {
            let usage = touched.numbers_usage(schema, source)?;
            steps += touched.steps(schema) + usage.steps as u64;
            Some(usage.bytes)
        };
        if let Some(before) = old.and_then(&mut numbers_bytes)
            && numbers_bytes(new()).is_some_and(|after| after <= before)
        {
            return false;
        }
        let mut size = |source| {
            let (bytes, spent) = source::size_bytes(schema, key, source);
            steps += spent;
            bytes
        };
        let bytes = size(new());
        bytes > DOCUMENT_BYTES_MAX && bytes > old.map_or(0, size)
    });
    Admission {
        refusing: refusing.cloned(),
        steps,
    }
}
