//! Bringing memory nearer before it is needed.
//!
//! With a million keys, finding one waits for memory twice: for its place in the table and for its
//! entry; and so does finding an element of a large collection. A batch of commands asks for all its keys first, and then
//! for all its elements, so that these waits overlap.

#![allow(unsafe_code, reason = "the processor's prefetch is an intrinsic")]

use base::Db;

use crate::keyspace::Keyspace;
use crate::tables::entry::Item;
use crate::tables::hasher::Place;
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
pub(crate) fn prefetch_two_lines(address: u64) {
    let start = address as usize as *const u8;
    prefetch(start);
    prefetch(start.wrapping_add(64));
}

/// What a command will most likely look for.
#[derive(Clone, Copy, Debug)]
pub struct Sought<'a> {
    /// The database.
    pub db: Db,
    /// The key.
    pub key: &'a [u8],
    /// The next two arguments, empty where there are none: in a large collection, one of them names an element.
    pub next: [&'a [u8]; 2],
}

/// An entry, and what may name an element of it.
type Named<'a> = Option<(&'a Item, [&'a [u8]; 2])>;

impl Keyspace {
    /// So many keys are brought nearer at once: about as many loads as a core keeps in flight.
    pub const PREFETCHED: usize = 16;

    /// Brings the entries of these keys nearer, the first [`Keyspace::PREFETCHED`] of them, and in large collections the
    /// elements. Tells where the keys belong. What follows is the same without it, only slower.
    pub fn prefetch<'a>(
        &self,
        sought: impl IntoIterator<Item = Sought<'a>>,
    ) -> [Option<Place>; Keyspace::PREFETCHED] {
        // One wait after another leads to an entry: for the table of its slot, for the place there, for the entry itself.
        let mut places = [None; Keyspace::PREFETCHED];
        let mut tables = [None; Keyspace::PREFETCHED];
        for ((place, table), Sought { db, key, next }) in
            places.iter_mut().zip(&mut tables).zip(sought)
        {
            let found = self.hasher.place(key);
            if let Some(slot) = self.database(db).slot(found.slot) {
                prefetch(slot);
                *table = Some((&slot.table, found.hash, next));
            }
            *place = Some(found);
        }
        for (table, hash, _) in tables.into_iter().flatten() {
            table.prefetch_home(hash);
        }
        let mut elements = [None; Keyspace::PREFETCHED];
        for ((table, hash, next), element) in tables.into_iter().flatten().zip(&mut elements) {
            if let Some(item) = table.candidate(hash) {
                item.prefetch();
                if !next[0].is_empty() {
                    *element = Some((item, next));
                }
            }
        }
        self.prefetch_elements(elements);
        places
    }

    /// The same for the elements of collections that are tables.
    fn prefetch_elements(&self, elements: [Named<'_>; Keyspace::PREFETCHED]) {
        let mut objects = [None; Keyspace::PREFETCHED];
        for ((item, next), object) in elements.into_iter().flatten().zip(&mut objects) {
            if let Some(found) = item.occupied().object()
                && let Some(element) = found.likely_element(next)
            {
                let hash = self.hasher.hash(element);
                found.prefetch_home(hash);
                *object = Some((found, hash));
            }
        }
        for (object, hash) in objects.into_iter().flatten() {
            object.prefetch_element(hash);
        }
    }
}
