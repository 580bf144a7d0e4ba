//! Large hashes and sets: a table of elements in hash order.
//!
//! The (hash, key) order depends on the content alone, as in the keyspace's tables. SCAN cursors are positions in that order, and random
//! picks are indices into it. Subtables are shared with snapshots and copies: a clone only increments their reference counts, and the first
//! change after it copies one subtable.

use base::Timestamp;

use crate::tables::buckets::{Bucket, Shared};
use crate::tables::deadlines::{Deadline, Deadlines};
use crate::tables::hasher::Hasher;
use crate::tables::table::{Spot, Table};
use crate::values::member::Member;

/// A cursor of HSCAN, SSCAN or ZSCAN is this many leading bits of a hash, because some clients keep cursors in a double.
const CURSOR_BITS: u32 = 53;

/// The elements of a large hash or set.
#[derive(Clone, Default)]
pub(crate) struct Members {
    table: Table<Shared<Member>>,
    /// The memory of the elements.
    bytes: usize,
    /// The expiry index of the fields that have an expiry. It identifies each field by the leading bits of its hash code.
    deadlines: Deadlines,
    /// Whether snapshots store an expiry with each element: the encoding is `HashtableEx`.
    has_expiries: bool,
}

impl Members {
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// The size of the hash or set as memory budgets count it. Unlike `memory_bytes`, it is the same on all replicas.
    pub(crate) fn data_bytes(&self) -> usize {
        self.bytes + 8 * self.len() + Deadline::BYTES * self.deadlines.len()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.table.bytes() + self.bytes + self.deadlines.memory_bytes()
    }

    pub(crate) fn table(&self) -> &Table<Shared<Member>> {
        &self.table
    }

    pub(crate) fn get(&self, hasher: Hasher, key: &[u8]) -> Option<&Member> {
        let spot = self.table.find(hasher, hasher.hash(key), key).ok()?;
        Some(self.table.item(spot))
    }

    /// Sets a key to `value` without an expiry. Returns true if the key is new.
    pub(crate) fn insert(&mut self, hasher: Hasher, key: &[u8], value: &[u8]) -> bool {
        self.set(hasher, key, value, |_| None).is_none()
    }

    /// Sets a key to `value`, with the expiry that `expiry` computes from the old one. Returns the old expiry, or `None` if the key is new.
    pub(crate) fn set(
        &mut self,
        hasher: Hasher,
        key: &[u8],
        value: &[u8],
        expiry: impl FnOnce(Option<Timestamp>) -> Option<Timestamp>,
    ) -> Option<Option<Timestamp>> {
        let hash = hasher.hash(key);
        match self.table.find(hasher, hash, key) {
            Ok(spot) => Some(self.change(hash, spot, |member| {
                member.set_value(value, expiry(member.expires_at()));
            })),
            Err(spot) => {
                self.put(hasher, hash, spot, Member::new(key, value, expiry(None)));
                None
            }
        }
    }

    /// Adds a key without a value; true if it is new. Otherwise nothing changes, so a subtable that is shared with a snapshot or copy is
    /// not copied.
    pub(crate) fn add(&mut self, hasher: Hasher, key: &[u8]) -> bool {
        let hash = hasher.hash(key);
        let Err(spot) = self.table.find(hasher, hash, key) else {
            return false;
        };
        self.put(hasher, hash, spot, Member::new(key, b"", None));
        true
    }

    fn put(&mut self, hasher: Hasher, hash: u64, spot: Spot, member: Member) {
        self.bytes += member.allocated_bytes();
        self.deadlines.update(hash, None, member.expires_at());
        self.table.insert(hasher, hash, spot, member);
    }

    /// Sets or clears the expiry of a key, if it exists.
    pub(crate) fn set_expiry(&mut self, hasher: Hasher, key: &[u8], expires_at: Option<Timestamp>) {
        let hash = hasher.hash(key);
        if let Ok(spot) = self.table.find(hasher, hash, key) {
            self.change(hash, spot, |member| member.set_expiry(expires_at));
        }
    }

    /// Modifies an element, and updates the memory total and the expiry index. Returns the old expiry.
    fn change(
        &mut self,
        hash: u64,
        spot: Spot,
        change: impl FnOnce(&mut Member),
    ) -> Option<Timestamp> {
        let member = self.table.item_mut(spot);
        let (old_bytes, old_expiry) = (member.allocated_bytes(), member.expires_at());
        change(member);
        self.bytes = self.bytes + member.allocated_bytes() - old_bytes;
        self.deadlines.update(hash, old_expiry, member.expires_at());
        old_expiry
    }

    /// Removes and returns an element; `None` if it is absent.
    pub(crate) fn remove(&mut self, hasher: Hasher, key: &[u8]) -> Option<Member> {
        let hash = hasher.hash(key);
        let spot = self.table.find(hasher, hash, key).ok()?;
        Some(self.take(hash, spot))
    }

    fn take(&mut self, hash: u64, spot: Spot) -> Member {
        let member = self.table.remove(spot, hash);
        self.bytes -= member.allocated_bytes();
        self.deadlines.update(hash, member.expires_at(), None);
        member
    }

    /// Removes the element that expires first. Ties are broken by (hash, key).
    ///
    /// # Panics
    /// If no element has an expiry.
    pub(crate) fn remove_earliest(&mut self, hasher: Hasher) -> Member {
        let deadline = self.deadlines.get(0).expect("an element has an expiry");
        let (low, high) = deadline.positions().into_inner();
        let (spot, member) = self
            .table
            .range(hasher, low, high)
            .find(|(_, member)| member.expires_at() == Some(deadline.expires_at()))
            .expect("a deadline has its element");
        self.take(hasher.hash(member.key()), spot)
    }

    /// Switches to the encoding that supports expiries.
    pub(crate) fn with_expiries(mut self) -> Members {
        self.has_expiries = true;
        self
    }

    pub(crate) fn has_expiries(&self) -> bool {
        self.has_expiries
    }

    pub(crate) fn deadlines(&self) -> &Deadlines {
        &self.deadlines
    }

    /// When the last element expires; `None` if some element never does.
    pub(crate) fn last_expiry(&self) -> Option<Timestamp> {
        Some(self.deadlines.get(self.len().checked_sub(1)?)?.expires_at())
    }

    /// The element at `index` among those live at `now`, in an order that avoids a scan in most cases. Let `n` be the number of live
    /// elements. If the table's element at `index` is live, it is the result. Each expired element among the table's first `n` is
    /// substituted by a live one from beyond them, in order. Only a substitution needs a scan, over as many elements as have expired.
    pub(crate) fn nth_live(&self, hasher: Hasher, index: usize, now: Timestamp) -> Option<&Member> {
        let is_live = |member: &&Member| member.expires_at().is_none_or(|at| at > now);
        let member = self.nth(index)?;
        if is_live(&member) {
            return Some(member);
        }
        let (hash, expired) = (hasher.hash(member.key()), self.deadlines.count_due(now));
        let deadlines = self.deadlines.iter().take(expired);
        let gaps_before = deadlines.filter(|other| *other.positions().end() < hash);
        let first_beyond = hasher.hash(self.nth(self.len() - expired)?.key());
        let beyond = self.table.range(hasher, first_beyond, u64::MAX);
        let mut beyond = beyond.map(|(_, member)| member).filter(is_live);
        beyond.nth(gaps_before.count())
    }

    /// Reserves capacity for `len` elements in total, up to the size of one subtable.
    pub(crate) fn reserve(&mut self, len: usize) {
        self.table.reserve(len);
    }

    /// Reserves capacity for `len` elements in total, all of which are about to come.
    pub(crate) fn reserve_all(&mut self, hasher: Hasher, len: usize) {
        self.table.reserve_all(hasher, len);
    }

    /// All elements in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.table.iter()
    }

    /// The element at `index` in hash order.
    pub(crate) fn nth(&self, index: usize) -> Option<&Member> {
        self.table.nth(index)
    }

    /// The elements from a table position on, with their positions. A position is valid until the next change.
    pub(crate) fn iter_from(
        &self,
        place: (usize, usize),
    ) -> impl Iterator<Item = ((usize, usize), &Member)> {
        self.table.iter_from(place)
    }

    #[cfg(test)]
    pub(crate) fn check(&self, hasher: Hasher) {
        self.table.check(hasher);
        let bytes = self.iter().map(Member::allocated_bytes).sum::<usize>();
        assert_eq!(bytes, self.bytes);
        let deadline = |member: &Member| {
            Some(Deadline::new(
                member.expires_at()?,
                hasher.hash(member.key()),
            ))
        };
        self.deadlines
            .check(self.iter().filter_map(deadline).collect());
        assert!(self.has_expiries || self.deadlines.len() == 0);
    }
}

/// Visits about `count` elements from `cursor`, and returns the next cursor; 0 means both start and end. An element that exists throughout
/// the scan is visited exactly once.
pub(crate) fn scan_table<'s, T: Bucket + Clone>(
    table: &'s Table<Shared<T>>,
    hasher: Hasher,
    cursor: u64,
    count: usize,
    visit: &mut dyn FnMut(&'s T),
) -> u64 {
    if cursor >> CURSOR_BITS != 0 {
        return 0;
    }
    let low = cursor << (u64::BITS - CURSOR_BITS);
    let (mut work, mut last) = (0, None);
    for (_, element) in table.range(hasher, low, u64::MAX) {
        let position = hasher.hash(element.key()) >> (u64::BITS - CURSOR_BITS);
        // Elements with the same position must be visited in one call, because a cursor cannot distinguish them.
        if work >= count.max(1) && last != Some(position) {
            return position;
        }
        work += 1;
        last = Some(position);
        visit(element);
    }
    0
}

base::defrag_fields!(Members: table, deadlines);
