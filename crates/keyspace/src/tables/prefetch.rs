//! Bringing memory nearer before it is needed.
//!
//! With a million keys, finding one waits for memory twice: for its place in the table and for its
//! entry; and so does finding an element of a large collection. A batch of commands asks for all its keys first, and then
//! for all its elements, so that these waits overlap.

#![allow(unsafe_code, reason = "the processor's prefetch is an intrinsic")]

use base::Db;

use crate::keyspace::Keyspace;
use crate::tables::entry::Item;
use crate::tables::hasher::{Located, Place};
use crate::tables::places::Placed;

/// Asks the processor to load the cache line at that address. Only a hint.
pub(crate) fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch neither reads nor writes as far as the program can tell, and an address
    // that is not mapped is ignored.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Asks for what stands at that address: two cache lines, which hold something small wherever it begins.
#[inline]
pub(crate) fn prefetch_two_lines(address: u64) {
    let start = address as usize as *const u8;
    prefetch(start);
    prefetch(start.wrapping_add(64));
}

/// A walk over a large collection prefetches this many elements ahead, as each is an allocation of its own.
pub(crate) const LOOKAHEAD: usize = 16;

/// This much of a loaded copy is prefetched.
const COPY_BYTES: usize = 512;

/// What a command will most likely look for.
#[derive(Clone, Copy, Debug)]
pub struct Sought<'a, 'k> {
    /// The database.
    pub db: Db,
    /// The key.
    pub key: &'k [u8],
    /// The arguments after the key: in a large collection, one of the first two names an element.
    pub next: &'a [&'k [u8]],
}

impl<'a, 'k> Sought<'a, 'k> {
    /// Takes the argument after the command's name for the key, as it is for nearly all reads.
    #[inline]
    pub fn of_call(db: Db, args: &'a [&'k [u8]]) -> Sought<'a, 'k> {
        let (key, next) = match args {
            [_, key, next @ ..] => (*key, next),
            _ => (&[][..], &[][..]),
        };
        Sought { db, key, next }
    }
}

impl Keyspace {
    /// So many keys are brought nearer at once: about as many loads as a core keeps in flight.
    pub const PREFETCHED: usize = 16;

    /// Prefetches the entries of `sought(0)`, `sought(1)` and so on, one for each element of `located`, and in large
    /// collections the elements. What follows is the same without it, only slower.
    ///
    /// # Panics
    /// For more than [`Keyspace::PREFETCHED`] keys.
    pub fn prefetch<'a, 'k: 'a>(
        &self,
        located: &mut [Located<'k>],
        sought: impl Fn(usize) -> Sought<'a, 'k>,
    ) {
        Keyspace::prefetch_across(located, |_| self, sought);
    }

    /// As [`Keyspace::prefetch`], for keys that each have their own keyspace.
    ///
    /// # Panics
    /// For more than [`Keyspace::PREFETCHED`] keys.
    #[inline]
    pub fn prefetch_across<'s, 'a, 'k: 'a>(
        located: &mut [Located<'k>],
        keyspace: impl Fn(usize) -> &'s Keyspace,
        sought: impl Fn(usize) -> Sought<'a, 'k>,
    ) {
        assert!(located.len() <= Keyspace::PREFETCHED);
        // Three dependent loads lead to an entry: the table of its slot, the bucket, and the entry itself.
        let mut tables = [None; Keyspace::PREFETCHED];
        let mut names_elements = false;
        for (at, located) in located.iter_mut().enumerate() {
            let Sought { db, key, next } = sought(at);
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

    /// With tiering, follows [`Keyspace::prefetch`] with the loaded copies of cold values.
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
    use crate::Expiry;
    use crate::ShardState;

    /// One hash tag, so that the keys displace each other.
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
        keyspace.prefetch(&mut located, |_| Sought {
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
