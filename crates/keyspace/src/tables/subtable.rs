//! A hash table of up to a few thousand entries, in hash order.
//!
//! It uses open addressing without wrap-around. An item's *tag* is 16 bits of its key's hash, and the first `homes` buckets can be home
//! buckets. An item with tag `t` is stored at its *home* bucket, `t * homes >> 16`, or after it with no empty bucket in between, and
//! all items are in (hash, key) order. So an unsuccessful search ends at the first greater tag, memory order is hash order, and the
//! order does not depend on the table's history. Spare buckets after the last home hold the overflow.

use std::cmp::Ordering;
use std::mem;

use base::defrag::Walk;
use fearless_simd::{Level, dispatch};

use crate::allocation::size_class;
use crate::tables::buckets::{Bucket, Buckets};
use crate::tables::hasher::Hasher;
use crate::tables::prefetch::prefetch;

/// An open-addressing table whose buckets are in hash order.
#[derive(Clone, Default)]
pub(crate) struct Subtable<P> {
    items: P,
    len: u32,
    /// The number of leading hash bits that all entries share. The tag is the next 16 bits.
    depth: u32,
}

/// Up to this many buckets fit in one cache line. In such a table, all items have bucket 0 as their home, and every bucket may be used.
const DENSE: usize = 8;

/// A search probes this many buckets linearly. More are rarely needed, unless keys were inserted in hash order, which crowds the first
/// buckets until the table has grown.
const NEAR: usize = 16;

/// The number of buckets whose occupancy is counted in one batch.
const COUNTED_AT_ONCE: usize = 64;

/// A bucket is one word.
const BUCKET_BYTES: usize = 8;

#[inline]
fn homes(total: usize) -> usize {
    if total <= DENSE {
        1
    } else {
        total - (total / 16).clamp(2, 24)
    }
}

/// The maximum number of entries in `total` buckets.
fn limit(total: usize) -> usize {
    if total <= DENSE {
        total
    } else {
        total - total / 8
    }
}

/// Whether the stored key `found` sorts after `key`, which has the same tag. Not inlined, because the compiler would then put the
/// set-up of the hash function at the start of every search, although it is rarely needed.
#[cold]
#[inline(never)]
fn follows(hasher: Hasher, found: &[u8], hash: u64, key: &[u8]) -> bool {
    (hasher.hash(found), found) > (hash, key)
}

/// The next larger bucket count that fills a size class of the allocator.
fn next_total(total: usize) -> usize {
    size_class(total * BUCKET_BYTES + 1) / BUCKET_BYTES
}

/// The minimum number of buckets for `len` entries.
fn total_for(len: usize) -> usize {
    let mut total = size_class(len * BUCKET_BYTES) / BUCKET_BYTES;
    while limit(total) < len {
        total = next_total(total);
    }
    total
}

impl<P: Buckets> Subtable<P> {
    /// An empty table for `len` entries that share `depth` leading hash bits.
    pub(crate) fn with_capacity(depth: u32, len: usize) -> Subtable<P> {
        Subtable {
            items: build_buckets(total_for(len), Vec::new()),
            len: 0,
            depth,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    pub(crate) fn depth(&self) -> u32 {
        self.depth
    }

    /// The memory of the bucket array.
    pub(crate) fn bytes(&self) -> usize {
        self.items.bytes()
    }

    /// The 16 bits of a hash by which this table is ordered first.
    pub(crate) fn tag(&self, hash: u64) -> u16 {
        ((hash << self.depth) >> 48) as u16
    }

    fn home(&self, tag: u16) -> usize {
        (usize::from(tag) * homes(self.items.len())) >> 16
    }

    pub(crate) fn item(&self, at: usize) -> &P::Item {
        &self.items[at]
    }

    pub(crate) fn item_mut(&mut self, at: usize) -> &mut P::Item {
        &mut self.items.own()[at]
    }

    /// The item in that bucket, unless it is empty or beyond the table.
    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<&P::Item> {
        self.items.get(at).filter(|item| !item.is_empty())
    }

    /// Prefetches the first buckets that a search for `hash` probes. In a well-filled table, a search often crosses a cache line.
    #[inline]
    pub(crate) fn prefetch_home(&self, hash: u64) {
        let home = self.items.as_ptr().wrapping_add(self.home(self.tag(hash)));
        prefetch(home);
        prefetch(home.wrapping_add(DENSE - 1));
    }

    /// The first item whose tag is that of this hash, with its bucket, if it is near its home.
    #[inline]
    pub(crate) fn candidate(&self, hash: u64) -> Option<(usize, &P::Item)> {
        let tag = self.tag(hash);
        let home = self.home(tag);
        for at in home..self.items.len().min(home + NEAR) {
            let item = self.get(at)?;
            if item.tag() >= tag {
                return (item.tag() == tag).then_some((at, item));
            }
        }
        None
    }

    /// Returns the key's bucket, or its insertion bucket as the error.
    pub(crate) fn search(&self, hasher: Hasher, hash: u64, key: &[u8]) -> Result<usize, usize> {
        let tag = self.tag(hash);
        self.search_from(self.home(tag), tag, hasher, hash, key)
    }

    #[inline(always)]
    fn search_from(
        &self,
        from: usize,
        tag: u16,
        hasher: Hasher,
        hash: u64,
        key: &[u8],
    ) -> Result<usize, usize> {
        for (offset, item) in self.items[from..].iter().enumerate() {
            if item.is_empty() {
                return Err(from + offset);
            }
            match item.tag().cmp(&tag) {
                Ordering::Less if offset == NEAR => {
                    return self.search_far(from + offset, hasher, hash, key);
                }
                Ordering::Less => {}
                Ordering::Greater => return Err(from + offset),
                Ordering::Equal => {
                    let found = item.key();
                    if found == key {
                        return Ok(from + offset);
                    }
                    if follows(hasher, found, hash, key) {
                        return Err(from + offset);
                    }
                }
            }
        }
        Err(self.items.len())
    }

    /// Continues a search from a bucket past the key's home that holds a smaller tag. Items with smaller tags have earlier homes and no
    /// empty bucket in between, so they are contiguous and a binary search can skip them.
    #[cold]
    #[inline(never)]
    fn search_far(&self, at: usize, hasher: Hasher, hash: u64, key: &[u8]) -> Result<usize, usize> {
        let tag = self.tag(hash);
        let is_less = |item: &P::Item| !item.is_empty() && item.tag() < tag;
        let from = at + self.items[at..].partition_point(is_less);
        self.search_from(from, tag, hasher, hash, key)
    }

    /// Inserts a new key at the bucket returned by [`Subtable::search`]. Returns its final bucket.
    pub(crate) fn insert(
        &mut self,
        hasher: Hasher,
        hash: u64,
        at: usize,
        mut item: P::Item,
    ) -> usize {
        item.set_tag(self.tag(hash));
        let mut at = at;
        let gap = loop {
            if self.len() < limit(self.items.len())
                && let Some(offset) = self.items[at..].iter().position(P::Item::is_empty)
            {
                break at + offset;
            }
            self.rebuild(next_total(self.items.len()));
            at = self
                .search(hasher, hash, item.key())
                .expect_err("the key that is inserted is absent");
        };
        let items = self.items.own();
        items[at..=gap].rotate_right(1);
        items[at] = item;
        self.len += 1;
        at
    }

    /// Removes the entry in bucket `at`, and shifts displaced entries back.
    pub(crate) fn remove(&mut self, at: usize) -> P::Item {
        let homes = homes(self.items.len());
        let displaced = self.items[at + 1..]
            .iter()
            .enumerate()
            .take_while(|(offset, item)| {
                !item.is_empty() && (usize::from(item.tag()) * homes) >> 16 <= at + offset
            })
            .count();
        let items = self.items.own();
        items[at..=at + displaced].rotate_left(1);
        self.len -= 1;
        mem::replace(&mut items[at + displaced], P::Item::EMPTY)
    }

    /// Moves the bucket array if the defragmentation `walk` picks it, and calls `visit` for each item. Does neither if the array is
    /// shared with a clone of the table.
    pub(crate) fn defrag_with(
        &mut self,
        walk: &mut Walk<'_>,
        visit: &mut impl FnMut(&mut P::Item, &mut Walk<'_>),
    ) {
        const AHEAD: usize = 4;
        let items = self.items.offer(walk);
        items.iter().take(AHEAD).for_each(Bucket::prefetch);
        walk.each(items.len(), |walk, at| {
            if let Some(later) = items.get(at + AHEAD) {
                later.prefetch();
            }
            if !items[at].is_empty() {
                visit(&mut items[at], walk);
            }
        });
    }

    /// Shrinks the table when most buckets are empty.
    pub(crate) fn shrink_if_sparse(&mut self) {
        let (len, total) = (self.len(), self.items.len());
        let is_sparse = |len| len * 5 < total * 2;
        // After removals in hash order, the remaining items all have their homes near the end. A rebuild then cannot shrink the table,
        // because they would overflow it. So try only when the table first becomes sparse, is small, or has halved again.
        let is_due = || !is_sparse(len + 1) || len <= 32 || len.is_power_of_two();
        if len == 0 {
            self.items = P::default();
        } else if is_sparse(len) && total > 2 && is_due() {
            self.rebuild(total_for(self.len() + self.len() / 4));
        }
    }

    /// Consumes the table and yields its items in order.
    pub(crate) fn into_items(self) -> impl Iterator<Item = P::Item> {
        let items = self.items.into_items().into_iter();
        items.filter(|item| !item.is_empty())
    }

    /// Reserves capacity for `len` entries in total.
    pub(crate) fn reserve(&mut self, len: usize) {
        if limit(self.items.len()) < len {
            self.rebuild(total_for(len));
        }
    }

    /// Moves all items to a table of at least `total` buckets.
    fn rebuild(&mut self, total: usize) {
        let tags = || {
            self.items
                .iter()
                .filter(|item| !item.is_empty())
                .map(P::Item::tag)
        };
        let total = total_that_fits(total, tags);
        self.items = build_buckets(total, mem::take(&mut self.items).into_items());
    }

    /// A table of items that are in order and tagged for `depth`.
    fn from_sorted(depth: u32, items: Vec<P::Item>) -> Subtable<P> {
        let total = total_for(items.len() + items.len() / 8);
        let total = total_that_fits(total, || items.iter().map(P::Item::tag));
        let len = u32::try_from(items.len()).expect("a subtable has fewer than 2^32 entries");
        Subtable {
            items: build_buckets(total, items),
            len,
            depth,
        }
    }

    /// Splits the table by the first hash bit after the shared prefix.
    pub(crate) fn split(self, hasher: Hasher) -> (Subtable<P>, Subtable<P>) {
        let depth = self.depth + 1;
        let mut halves = [Vec::new(), Vec::new()];
        for mut item in self
            .items
            .into_items()
            .into_iter()
            .filter(|item| !item.is_empty())
        {
            let half = usize::from(item.tag() >> 15);
            item.set_tag(((hasher.hash(item.key()) << depth) >> 48) as u16);
            halves[half].push(item);
        }
        let [left, right] = halves;
        (
            Subtable::from_sorted(depth, left),
            Subtable::from_sorted(depth, right),
        )
    }

    /// Undoes a split.
    pub(crate) fn merge(left: Subtable<P>, right: Subtable<P>) -> Subtable<P> {
        let depth = left.depth - 1;
        let mut items = Vec::with_capacity(left.len() + right.len());
        for (half, table) in [(0, left), (1 << 15, right)] {
            for mut item in table
                .items
                .into_items()
                .into_iter()
                .filter(|item| !item.is_empty())
            {
                item.set_tag(half | item.tag() >> 1);
                items.push(item);
            }
        }
        Subtable::from_sorted(depth, items)
    }

    /// The entries with tags from `low` to `high`, in order, with their buckets.
    pub(crate) fn tagged(&self, low: u16, high: u16) -> impl Iterator<Item = (usize, &P::Item)> {
        let home = self.home(low);
        let rest = self.items[home..].iter().enumerate();
        rest.filter(|(_, item)| !item.is_empty())
            .skip_while(move |(_, item)| item.tag() < low)
            .take_while(move |(_, item)| item.tag() <= high)
            .map(move |(offset, item)| (home + offset, item))
    }

    /// The entries in bucket `at` and later, with their buckets.
    pub(crate) fn iter_from(&self, at: usize) -> impl Iterator<Item = (usize, &P::Item)> {
        let items = self.items.iter().enumerate().skip(at);
        items.filter(|(_, item)| !item.is_empty())
    }

    /// The entry at `index` in hash order, with its bucket.
    pub(crate) fn nth(&self, index: usize) -> Option<(usize, &P::Item)> {
        let from_end = self.len().checked_sub(index + 1)?;
        let is_occupied = |item: &&P::Item| !item.is_empty();
        // Skip whole chunks from the nearer end first, because counting a chunk needs no branches.
        let (chunks, rest) = self.items.as_chunks::<COUNTED_AT_ONCE>();
        let (first_chunk, before) = dispatch!(Level::new(), _ => {
            let (mut chunk, mut before) = (0, 0);
            if index <= from_end {
                for items in chunks {
                    let after = before + items.iter().filter(is_occupied).count();
                    if after > index {
                        break;
                    }
                    (chunk, before) = (chunk + 1, after);
                }
            } else {
                (chunk, before) = (chunks.len(), self.len() - rest.iter().filter(is_occupied).count());
                while before > index {
                    chunk -= 1;
                    before -= chunks[chunk].iter().filter(is_occupied).count();
                }
            }
            (chunk, before)
        });
        self.iter_from(first_chunk * COUNTED_AT_ONCE)
            .nth(index - before)
    }

    /// Asserts the module's invariants.
    #[cfg(test)]
    pub(crate) fn check(&self, hasher: Hasher) {
        let mut len = 0;
        let mut last: Option<(u64, Vec<u8>)> = None;
        for (at, item) in self.items.iter().enumerate() {
            if item.is_empty() {
                continue;
            }
            len += 1;
            let key = item.key();
            let hash = hasher.hash(key);
            assert_eq!(item.tag(), self.tag(hash), "the tag is that of the hash");
            let home = self.home(item.tag());
            assert!(home <= at, "an item is never before its home");
            assert!(
                self.items[home..at].iter().all(|item| !item.is_empty()),
                "no gap after home"
            );
            let this = (hash, key.to_vec());
            assert!(
                last.as_ref().is_none_or(|last| *last < this),
                "items are in hash order"
            );
            last = Some(this);
        }
        assert_eq!(len, self.len());
        assert!(len <= limit(self.items.len()));
    }
}

/// The smallest bucket count, at least `total`, in which items with these tags fit.
fn total_that_fits<T: Iterator<Item = u16>>(mut total: usize, tags: impl Fn() -> T) -> usize {
    loop {
        let homes = homes(total);
        let end = tags().fold(0, |next, tag| {
            next.max((usize::from(tag) * homes) >> 16) + 1
        });
        if end <= total {
            return total;
        }
        total = next_total(total);
    }
}

/// Builds an array of `total` buckets from sorted items.
fn build_buckets<P: Buckets>(total: usize, items: Vec<P::Item>) -> P {
    let mut buckets: Vec<P::Item> = Vec::new();
    buckets.resize_with(total, || P::Item::EMPTY);
    let homes = homes(total);
    let mut next = 0;
    for item in items.into_iter().filter(|item| !item.is_empty()) {
        let at = next.max((usize::from(item.tag()) * homes) >> 16);
        buckets[at] = item;
        next = at + 1;
    }
    P::of(buckets)
}
