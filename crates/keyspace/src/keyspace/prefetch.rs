//! CPU cache prefetching for batches of commands.
//!
//! With a million keys, a lookup has two cache misses: one for the bucket and one for the entry. So does the lookup of an element in a
//! large collection. A batch of commands prefetches all its keys first and then all its elements, so that the misses overlap.

use base::Db;

use super::Keyspace;
use crate::entry::Item;
use crate::tables::buckets::Bucket;
use crate::tables::hasher::{Located, Place};
use crate::tables::prefetch::{prefetch, prefetch_two_lines};

/// With tiering, this many bytes are prefetched from the in-memory copy of a value that was loaded from disk.
const COPY_BYTES: usize = 512;

/// The key and element that a command will most likely look up.
#[derive(Clone, Copy, Debug)]
pub struct PrefetchKey<'a, 'k> {
    /// The database.
    pub db: Db,
    /// The key.
    pub key: &'k [u8],
    /// The arguments after the key: in a large collection, one of the first two names an element.
    pub next: &'a [&'k [u8]],
}

impl<'a, 'k> PrefetchKey<'a, 'k> {
    /// Assumes that the first argument after the command name is the key, as it is for nearly all reads.
    #[inline]
    pub fn of_call(db: Db, args: &'a [&'k [u8]]) -> PrefetchKey<'a, 'k> {
        let (key, next) = match args {
            [_, key, next @ ..] => (*key, next),
            _ => (&[][..], &[][..]),
        };
        PrefetchKey { db, key, next }
    }
}

impl Keyspace {
    /// The number of keys prefetched at once: about as many loads as a CPU core keeps in flight.
    pub const PREFETCHED: usize = 16;

    /// Prefetches the entries of the keys `sought(0)`, `sought(1)` and so on, and stores each key's hash and position in `located`,
    /// whose length is the number of keys. If a key holds a large collection, also prefetches the element that the command probably
    /// names. Prefetching affects only speed, never results.
    ///
    /// # Panics
    /// If there are more than [`Keyspace::PREFETCHED`] keys.
    pub fn prefetch<'a, 'k: 'a>(
        &self,
        located: &mut [Located<'k>],
        sought: impl Fn(usize) -> PrefetchKey<'a, 'k>,
    ) {
        Keyspace::prefetch_across(located, |_| self, sought);
    }

    /// Like [`Keyspace::prefetch`], for keys that each have their own keyspace.
    ///
    /// # Panics
    /// If there are more than [`Keyspace::PREFETCHED`] keys.
    #[inline]
    pub fn prefetch_across<'s, 'a, 'k: 'a>(
        located: &mut [Located<'k>],
        keyspace: impl Fn(usize) -> &'s Keyspace,
        sought: impl Fn(usize) -> PrefetchKey<'a, 'k>,
    ) {
        assert!(located.len() <= Keyspace::PREFETCHED);
        // Three dependent loads lead to an entry: the table of its slot, the bucket, and the entry itself.
        let mut tables = [None; Keyspace::PREFETCHED];
        let mut names_elements = false;
        for (at, located) in located.iter_mut().enumerate() {
            let PrefetchKey { db, key, next } = sought(at);
            *located = Located::of(keyspace(at).hasher, key);
            names_elements |= !next.is_empty();
            if let Some(slot) = keyspace(at).database(db).slot(located.place.slot) {
                prefetch(slot);
                tables[at] = Some(&slot.table);
            }
        }
        let mut subtables = [None; Keyspace::PREFETCHED];
        for (at, Located { place, .. }) in located.iter().enumerate() {
            if let Some(table) = tables[at] {
                let subtable = table.subtable(place.hash);
                subtable.prefetch_home(place.hash);
                subtables[at] = Some(subtable);
            }
        }
        let mut items = [None; Keyspace::PREFETCHED];
        for (at, Located { place, .. }) in located.iter_mut().enumerate() {
            if let Some(subtable) = subtables[at]
                && let Some((bucket, item)) = subtable.candidate(place.hash)
            {
                item.prefetch();
                place.hint = u32::try_from(bucket).unwrap_or(Place::NO_HINT);
                items[at] = Some(item);
            }
        }
        if names_elements {
            Keyspace::prefetch_elements(&items[..located.len()], keyspace, |at| sought(at).next);
        }
    }

    /// With tiering, prefetches the loaded copies of cold values. Call it after [`Keyspace::prefetch`].
    #[inline(never)]
    pub fn prefetch_copies(&self, db: Db, located: &[Located<'_>]) {
        let database = self.database(db);
        for Located { place, .. } in located {
            if let Some(slot) = database.slot(place.slot)
                && let Some((_, item)) = slot.table.subtable(place.hash).candidate(place.hash)
                && let Some(stub) = item.occupied().stub()
                && let Some(copy) = stub.cold.loaded()
            {
                let start = copy.occupied().address();
                for offset in (0..stub.sizes().0.clamp(1, COPY_BYTES)).step_by(128) {
                    prefetch_two_lines((start + offset) as u64);
                }
            }
        }
    }

    /// Prefetches the elements of collections that are tables.
    fn prefetch_elements<'s, 'a, 'k: 'a>(
        items: &[Option<&Item>],
        keyspace: impl Fn(usize) -> &'s Keyspace,
        next: impl Fn(usize) -> &'a [&'k [u8]],
    ) {
        let (mut objects, mut count) = ([None; Keyspace::PREFETCHED], 0);
        for (at, item) in items.iter().enumerate() {
            if let Some(object) = item.and_then(|item| item.occupied().object())
                && let [first, rest @ ..] = next(at)
                && let Some(element) =
                    object.likely_element([first, rest.first().copied().unwrap_or_default()])
            {
                let hash = keyspace(at).hasher.hash(element);
                object.prefetch_home(hash);
                objects[count] = Some((object, hash));
                count += 1;
            }
        }
        for (object, hash) in objects[..count].iter().flatten() {
            object.prefetch_element(*hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Expiry, ShardState};

    /// All keys share one hash tag, so that they displace each other in one table.
    fn key(number: usize) -> Vec<u8> {
        format!("{{tag}}{number}").into_bytes()
    }

    fn filled(seed: u64, numbers: std::ops::Range<usize>) -> ShardState {
        let mut keyspace = ShardState::new(seed);
        for key in numbers.map(key) {
            keyspace.set(Db::default(), &key, &key, Expiry::Clear);
        }
        keyspace
    }

    fn locate<'k>(keyspace: &ShardState, key: &'k [u8]) -> Located<'k> {
        let mut located = [Located::NONE];
        keyspace.prefetch(&mut located, |_| PrefetchKey {
            db: Db::default(),
            key,
            next: &[],
        });
        located[0]
    }

    fn value<'v>(keyspace: &'v ShardState, key: &[u8]) -> Option<&'v [u8]> {
        keyspace.entry(Db::default(), key)?.string()
    }

    #[test]
    fn a_located_key_is_found_after_its_table_has_changed() {
        let keys: Vec<_> = (0..200).map(key).collect();
        let before = filled(1, 0..100);
        let located: Vec<_> = keys.iter().map(|key| locate(&before, key)).collect();
        let hinted = |located: &Located<'_>| located.place.hint != Place::NO_HINT;
        assert!(located[..100].iter().filter(|one| hinted(one)).count() > 50);
        for (seed, numbers) in [(1, 0..100), (1, 50..150), (1, 3..5), (2, 0..100)] {
            let mut keyspace = filled(seed, numbers.clone());
            for (number, (key, located)) in keys.iter().zip(&located).enumerate() {
                let _reuse = located.reuse();
                let stored = numbers.contains(&number).then_some(&key[..]);
                assert_eq!(value(&keyspace, key), stored);
                keyspace.set(Db::default(), key, b"new", Expiry::Clear);
                assert_eq!(value(&keyspace, key), Some(&b"new"[..]));
            }
            assert_eq!(keyspace.len(Db::default()), keys.len());
            keyspace.check();
        }
    }

    #[test]
    fn another_key_at_the_same_address_is_hashed_anew() {
        let keyspace = filled(1, 0..100);
        let mut buffer = key(12);
        let reuse = locate(&keyspace, &buffer).reuse();
        assert_eq!(value(&keyspace, &buffer[..6]), Some(&key(1)[..]));
        drop(reuse);
        for key in (10..100).map(key) {
            buffer.copy_from_slice(&key);
            assert_eq!(value(&keyspace, &buffer), Some(&key[..]));
        }
    }
}
