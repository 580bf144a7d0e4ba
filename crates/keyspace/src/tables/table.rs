//! A hash table that uses extendible hashing over ordered subtables. It holds the entries of one slot and database, or the elements of a
//! large collection.
//!
//! A subtable that reaches [`SPLIT_AT`] entries is split by the next hash bit, so a resize never moves more entries than that, even if one
//! hash tag holds millions of keys. The directory maps the leading bits of a hash to its subtable. Subtables are stored in prefix order, so
//! iteration is in (hash, key) order, regardless of the table's history. An empty table allocates nothing.

mod counts;
#[cfg(test)]
mod tests;

use std::iter;

use base::defrag::{Defrag, Walk};

use self::counts::Counts;
use crate::allocation::size_class;
use crate::tables::buckets::{Bucket, Buckets};
use crate::tables::hasher::Hasher;
use crate::tables::subtable::Subtable;

/// A subtable with this many entries is split before the next insert.
pub(crate) const SPLIT_AT: usize = 4096;

/// Two sibling subtables are merged when they shrink to this many entries together.
const MERGE_AT: usize = SPLIT_AT / 4;

/// The directory has at most this many elements (hash prefixes) per subtable. Only keys crafted to have similar hashes reach the limit,
/// and subtables then grow instead of splitting.
const PREFIXES_PER_SUBTABLE: usize = 16;

/// The most leading hash bits that select a subtable. The 16 bits after them, the *tag*, select a bucket within it.
const MAX_DEPTH: u32 = 32;

/// A hash table that iterates in (hash, key) order.
#[derive(Clone)]
pub(crate) enum Table<P> {
    One(Subtable<P>),
    Many(Box<Directory<P>>),
}

// With the 8 bytes of its expiry index, the table of a slot (`SlotTable`) must fit in 32 bytes.
const _: () = assert!(size_of::<Table<Box<[u64]>>>() == 24);

/// The subtables of a large table.
#[derive(Clone, Default)]
pub(crate) struct Directory<P> {
    depth: u32,
    /// For each prefix of `depth` bits, the number of its subtable.
    index: Vec<u32>,
    /// The subtables, in prefix order.
    parts: Vec<Subtable<P>>,
    /// The number of entries in each subtable.
    counts: Counts,
    len: usize,
    /// The memory of the subtables.
    bytes: usize,
}

/// The position of an entry, or its insertion position. Valid until the table changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Spot {
    part: u32,
    at: u32,
}

impl Spot {
    /// The position as a pair for [`Table::iter_from`].
    pub(crate) fn place(self) -> (usize, usize) {
        (self.part as usize, self.at as usize)
    }

    fn new(part: usize, at: usize) -> Spot {
        // Both are far below 2^32: a table with that many buckets would take 32 GiB.
        Spot {
            part: part as u32,
            at: at as u32,
        }
    }
}

impl<P: Default> Default for Table<P> {
    fn default() -> Table<P> {
        Table::One(Subtable::default())
    }
}

impl<P: Buckets> Table<P> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Table::One(part) => part.len(),
            Table::Many(directory) => directory.len,
        }
    }

    /// The memory of the table without its entries.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Table::One(part) => part.bytes(),
            Table::Many(directory) => {
                directory.bytes
                    + size_class(size_of::<Directory<P>>())
                    + size_class(directory.index.capacity() * size_of::<u32>())
                    + size_class(directory.parts.capacity() * size_of::<Subtable<P>>())
                    + directory.counts.bytes()
            }
        }
    }

    fn parts(&self) -> &[Subtable<P>] {
        match self {
            Table::One(part) => std::slice::from_ref(part),
            Table::Many(directory) => &directory.parts,
        }
    }

    fn part_of(&self, hash: u64) -> usize {
        match self {
            Table::One(_) => 0,
            Table::Many(directory) => directory.part_of(hash),
        }
    }

    fn part_mut(&mut self, part: u32) -> &mut Subtable<P> {
        match self {
            Table::One(only) => only,
            Table::Many(directory) => &mut directory.parts[part as usize],
        }
    }

    /// Modifies one subtable and updates the totals.
    fn change<R>(&mut self, part: u32, change: impl FnOnce(&mut Subtable<P>) -> R) -> R {
        match self {
            Table::One(only) => change(only),
            Table::Many(directory) => {
                let number = part as usize;
                let part = &mut directory.parts[number];
                let (bytes, len) = (part.bytes(), part.len());
                let result = change(part);
                directory.bytes = directory.bytes - bytes + part.bytes();
                directory.len = directory.len - len + part.len();
                directory.counts.change(number, len, part.len());
                result
            }
        }
    }

    /// Returns the key's position, or its insertion position as the error.
    pub(crate) fn find(&self, hasher: Hasher, hash: u64, key: &[u8]) -> Result<Spot, Spot> {
        let part = self.part_of(hash);
        match self.parts()[part].search(hasher, hash, key) {
            Ok(at) => Ok(Spot::new(part, at)),
            Err(at) => Err(Spot::new(part, at)),
        }
    }

    /// Looks only at bucket `hint` of the subtable for `hash`, and returns the item there if it has this key.
    #[inline(always)]
    pub(crate) fn at_hint(&self, hash: u64, hint: u32, key: &[u8]) -> Option<(Spot, &P::Item)> {
        let (part, at) = (self.part_of(hash), hint as usize);
        let item = self.parts()[part].get(at)?;
        (item.key() == key).then_some((Spot::new(part, at), item))
    }

    /// The subtable that a hash belongs in.
    #[inline]
    pub(crate) fn subtable(&self, hash: u64) -> &Subtable<P> {
        &self.parts()[self.part_of(hash)]
    }

    /// Prefetches the first buckets that a search for `hash` probes.
    pub(crate) fn prefetch_home(&self, hash: u64) {
        self.subtable(hash).prefetch_home(hash);
    }

    /// Prefetches the first item whose tag matches `hash`.
    pub(crate) fn prefetch_candidate(&self, hash: u64) {
        if let Some((_, item)) = self.subtable(hash).candidate(hash) {
            item.prefetch();
        }
    }

    pub(crate) fn item(&self, spot: Spot) -> &P::Item {
        self.parts()[spot.part as usize].item(spot.at as usize)
    }

    pub(crate) fn item_mut(&mut self, spot: Spot) -> &mut P::Item {
        self.part_mut(spot.part).item_mut(spot.at as usize)
    }

    /// Inserts a new key at the position returned by [`Table::find`]. Returns its final position.
    pub(crate) fn insert(&mut self, hasher: Hasher, hash: u64, spot: Spot, item: P::Item) -> Spot {
        let mut spot = spot;
        while self.parts()[spot.part as usize].len() >= SPLIT_AT && self.split(hasher, hash) {
            spot = self
                .find(hasher, hash, item.key())
                .expect_err("the key that is inserted is absent");
        }
        let at = self.change(spot.part, |part| {
            part.insert(hasher, hash, spot.at as usize, item)
        });
        Spot::new(spot.part as usize, at)
    }

    /// Removes the entry at `spot`, whose key has `hash`.
    pub(crate) fn remove(&mut self, spot: Spot, hash: u64) -> P::Item {
        let item = self.change(spot.part, |part| {
            let item = part.remove(spot.at as usize);
            part.shrink_if_sparse();
            item
        });
        self.merge(hash);
        item
    }

    /// Consumes the table and yields its items in order.
    pub(crate) fn into_items(self) -> impl Iterator<Item = P::Item> {
        let parts = match self {
            Table::One(part) => vec![part],
            Table::Many(directory) => directory.parts,
        };
        parts.into_iter().flat_map(Subtable::into_items)
    }

    /// Removes the last subtable. The table must not be searched afterwards.
    pub(crate) fn pop_part(&mut self) -> Subtable<P> {
        match self {
            Table::One(part) => std::mem::take(part),
            Table::Many(directory) => {
                let part = directory.parts.pop().unwrap_or_default();
                directory.bytes -= part.bytes();
                directory.len -= part.len();
                part
            }
        }
    }

    /// Reserves capacity for `len` entries in total, up to the size of one subtable.
    pub(crate) fn reserve(&mut self, len: usize) {
        if let Table::One(part) = self {
            part.reserve(len.min(SPLIT_AT));
        }
    }

    /// Like [`Table::reserve`], but also creates all the subtables that `len` entries need, unless there are several already.
    pub(crate) fn reserve_all(&mut self, hasher: Hasher, len: usize) {
        if len <= SPLIT_AT || matches!(self, Table::Many(_)) {
            return self.reserve(len);
        }
        // Hashes are not spread exactly evenly.
        let len = len + len / 32;
        let depth = len.div_ceil(SPLIT_AT).next_power_of_two().ilog2();
        let part = |_| Subtable::with_capacity(depth, len >> depth);
        let parts = Vec::from_iter((0..1_usize << depth).map(part));
        let mut directory = Directory {
            bytes: parts.iter().map(Subtable::bytes).sum(),
            parts,
            ..Directory::default()
        };
        directory.reindex();
        for item in std::mem::replace(self, Table::Many(Box::new(directory))).into_items() {
            let hash = hasher.hash(item.key());
            let spot = self.find(hasher, hash, item.key());
            self.insert(hasher, hash, spot.expect_err("keys are distinct"), item);
        }
    }

    /// Defragments the table's own allocations, and calls `visit` for each item, so that it can defragment the item's allocations.
    pub(crate) fn defrag_with(
        &mut self,
        walk: &mut Walk<'_>,
        mut visit: impl FnMut(&mut P::Item, &mut Walk<'_>),
    ) {
        match self {
            Table::One(part) => part.defrag_with(walk, &mut visit),
            Table::Many(directory) => {
                walk.boxed(directory);
                walk.buffer(&mut directory.index);
                walk.buffer(&mut directory.counts.0);
                let parts = &mut directory.parts;
                walk.buffer(parts);
                walk.each(parts.len(), |walk, at| {
                    parts[at].defrag_with(walk, &mut visit);
                });
            }
        }
    }

    /// Splits the subtable of `hash`. Returns false if a limit forbids the split.
    fn split(&mut self, hasher: Hasher, hash: u64) -> bool {
        if let Table::One(part) = self {
            let part = std::mem::take(part);
            let (bytes, len) = (part.bytes(), part.len());
            *self = Table::Many(Box::new(Directory {
                depth: 0,
                index: vec![0],
                parts: vec![part],
                counts: Counts::of([len]),
                len,
                bytes,
            }));
        }
        let Table::Many(directory) = self else {
            unreachable!("it was made so above")
        };
        directory.split(hasher, hash)
    }

    /// Merges the subtable of `hash` with its sibling while both are small.
    fn merge(&mut self, hash: u64) {
        let Table::Many(directory) = self else { return };
        while directory.merge(hash) {}
        if directory.depth == 0 {
            let part = directory.parts.pop().expect("a directory has a subtable");
            *self = Table::One(part);
        }
    }

    /// The entries with hashes from `low` to `high` and their positions, in (hash, key) order.
    pub(crate) fn range(
        &self,
        hasher: Hasher,
        low: u64,
        high: u64,
    ) -> impl Iterator<Item = (Spot, &P::Item)> {
        let (first, last) = (self.part_of(low), self.part_of(high));
        let parts = self.parts()[first..=last].iter().enumerate();
        parts.flat_map(move |(offset, part)| {
            let number = first + offset;
            let low_tag = if number == first { part.tag(low) } else { 0 };
            let high_tag = if number == last {
                part.tag(high)
            } else {
                u16::MAX
            };
            part.tagged(low_tag, high_tag)
                .filter_map(move |(at, item)| {
                    // The full hash is needed only if the tag equals that of a bound.
                    let within = (low_tag < item.tag() && item.tag() < high_tag)
                        || (low..=high).contains(&hasher.hash(item.key()));
                    within.then_some((Spot::new(number, at), item))
                })
        })
    }

    /// All entries in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &P::Item> {
        self.parts()
            .iter()
            .flat_map(|part| part.tagged(0, u16::MAX))
            .map(|(_, item)| item)
    }

    /// The entries at or after a (subtable, bucket) position, with their positions.
    pub(crate) fn iter_from(
        &self,
        (part, at): (usize, usize),
    ) -> impl Iterator<Item = ((usize, usize), &P::Item)> {
        let parts = self.parts().iter().enumerate().skip(part);
        parts.flat_map(move |(number, subtable)| {
            let from = if number == part { at } else { 0 };
            subtable
                .iter_from(from)
                .map(move |(at, item)| ((number, at), item))
        })
    }

    /// The entry at `index` in hash order.
    pub(crate) fn nth(&self, index: usize) -> Option<&P::Item> {
        let (part, index) = match self {
            Table::One(_) => (0, index),
            Table::Many(directory) => directory.counts.find(index),
        };
        let (_, item) = self.parts().get(part)?.nth(index)?;
        Some(item)
    }

    /// Asserts the module's invariants.
    #[cfg(test)]
    pub(crate) fn check(&self, hasher: Hasher) {
        for part in self.parts() {
            part.check(hasher);
        }
        let Table::Many(directory) = self else { return };
        assert_eq!(
            directory.len,
            directory.parts.iter().map(Subtable::len).sum::<usize>()
        );
        assert_eq!(
            directory.bytes,
            directory.parts.iter().map(Subtable::bytes).sum::<usize>()
        );
        let lens = directory.parts.iter().map(Subtable::len);
        assert_eq!(directory.counts, Counts::of(lens));
        assert_eq!(directory.index.len(), 1 << directory.depth);
        assert!(
            directory
                .parts
                .iter()
                .any(|part| part.depth() == directory.depth)
        );
        let mut prefixes = 0;
        for (number, part) in directory.parts.iter().enumerate() {
            let span = 1 << (directory.depth - part.depth());
            assert!(
                directory.index[prefixes..prefixes + span]
                    .iter()
                    .all(|&i| i as usize == number)
            );
            for (_, item) in part.tagged(0, u16::MAX) {
                let hash = hasher.hash(item.key());
                assert_eq!(
                    directory.part_of(hash),
                    number,
                    "an entry is in the part of its hash"
                );
            }
            prefixes += span;
        }
        assert_eq!(prefixes, directory.index.len());
    }
}

impl<P: Buckets> Directory<P> {
    fn part_of(&self, hash: u64) -> usize {
        // Shift in two steps, because a shift by 64 would overflow.
        let prefix = (hash >> 1) >> (63 - self.depth);
        self.index[prefix as usize] as usize
    }

    fn split(&mut self, hasher: Hasher, hash: u64) -> bool {
        let number = self.part_of(hash);
        let depth = self.parts[number].depth();
        let prefixes_max = self.parts.len() * PREFIXES_PER_SUBTABLE;
        if depth == MAX_DEPTH || (depth == self.depth && self.index.len() >= prefixes_max) {
            return false;
        }
        let part = std::mem::take(&mut self.parts[number]);
        self.bytes -= part.bytes();
        let (left, right) = part.split(hasher);
        self.bytes += left.bytes() + right.bytes();
        self.parts[number] = left;
        self.parts.insert(number + 1, right);
        self.reindex();
        true
    }

    fn merge(&mut self, hash: u64) -> bool {
        let number = self.part_of(hash);
        let part = &self.parts[number];
        if part.depth() == 0 || part.len() > MERGE_AT {
            return false;
        }
        let is_right = (hash >> (64 - part.depth())) & 1 == 1;
        let left = if is_right { number - 1 } else { number };
        let joined = self.parts[left].len() + self.parts[left + 1].len();
        if self.parts[left].depth() != self.parts[left + 1].depth() || joined > MERGE_AT {
            return false;
        }
        let right = self.parts.remove(left + 1);
        let left_part = std::mem::take(&mut self.parts[left]);
        self.bytes -= left_part.bytes() + right.bytes();
        self.parts[left] = Subtable::merge(left_part, right);
        self.bytes += self.parts[left].bytes();
        self.reindex();
        true
    }

    /// Rebuilds the directory from the subtables.
    fn reindex(&mut self) {
        self.counts = Counts::of(self.parts.iter().map(Subtable::len));
        self.depth = self
            .parts
            .iter()
            .map(Subtable::depth)
            .max()
            .expect("there is a subtable");
        self.index.clear();
        for (number, part) in self.parts.iter().enumerate() {
            self.index.extend(iter::repeat_n(
                number as u32,
                1 << (self.depth - part.depth()),
            ));
        }
    }
}

impl<P: Buckets<Item: Defrag>> Defrag for Table<P> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        self.defrag_with(walk, Defrag::defrag);
    }
}
