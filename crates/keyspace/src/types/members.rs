//! Large hashes and sets: a table of elements in hash order.
//!
//! The order is that of (hash, key), a function of the content alone, as in the tables of the keyspace:
//! SCAN cursors are positions in it and whatever picks at random picks by number in it. The parts of the table
//! are shared with snapshots and copies, so that a clone costs no more than counting the parts, and
//! the first change after it copies one part.

use base::Timestamp;

use crate::tables::deadlines::{Deadline, Deadlines};
use crate::tables::hasher::Hasher;
use crate::tables::places::{Placed, Shared};
use crate::tables::table::{Spot, Table};
use crate::types::member::Member;

/// A cursor of HSCAN and its kin is this many of the first bits of a hash: some clients keep cursors
/// in a double.
const CURSOR_BITS: u32 = 53;

/// See the module.
#[derive(Clone, Default)]
pub(crate) struct Members {
    table: Table<Shared<Member>>,
    /// The memory of the elements.
    bytes: usize,
    /// The fields of a hash that expire, by their hashes.
    deadlines: Deadlines,
    /// Whether snapshots store an expiry with each element: the encoding is `HashtableEx`.
    has_expiries: bool,
}

impl Members {
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// See [`crate::memory::budget`].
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

    /// Gives a key this value and no expiry; true if the key is new.
    pub(crate) fn insert(&mut self, hasher: Hasher, key: &[u8], value: &[u8]) -> bool {
        self.set(hasher, key, value, |_| None).is_none()
    }

    /// Gives a key this value, and the expiry that `expiry` makes of its former one. Returns that one, unless the key is new.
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

    /// Adds a key without a value; true if it is new. Otherwise nothing changes, so a shared part is not copied.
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

    /// Sets or clears the expiry of a key, if it is there.
    pub(crate) fn set_expiry(&mut self, hasher: Hasher, key: &[u8], expires_at: Option<Timestamp>) {
        let hash = hasher.hash(key);
        if let Ok(spot) = self.table.find(hasher, hash, key) {
            self.change(hash, spot, |member| member.set_expiry(expires_at));
        }
    }

    /// Changes an element and keeps the sum and the index; returns its former expiry.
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

    /// Takes out a key; none if it is absent.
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

    /// Removes the element that expires first; of those that expire together, the first in the order.
    ///
    /// # Panics
    /// If none has an expiry.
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

    /// The same elements, which may have expiries from now on.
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

    /// When the last element expires; none if some element never does.
    pub(crate) fn last_expiry(&self) -> Option<Timestamp> {
        Some(self.deadlines.get(self.len().checked_sub(1)?)?.expires_at())
    }

    /// The element with that number among those that are live at `now`. Each has its number in the order, except that
    /// those beyond the live count take the numbers of expired ones. So only such a number takes a walk, and only over as
    /// many elements as have expired.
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

    /// Makes room for that many elements in all, as far as one part takes them.
    pub(crate) fn reserve(&mut self, len: usize) {
        self.table.reserve(len);
    }

    /// All elements in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.table.iter()
    }

    /// The element with that number in the order.
    pub(crate) fn nth(&self, index: usize) -> Option<&Member> {
        self.table.nth(index)
    }

    /// The elements from a place on, with the place of each. A place means something until the next change.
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

/// Visits about `count` elements from a cursor on, and gives the cursor to go on from; 0 stands for
/// the start and for the end. Elements that were there from the first call to the last are visited exactly
/// once.
pub(crate) fn scan_table<'s, T: Placed + Clone>(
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
        // Elements that share a position share a call, or a cursor could not tell them apart.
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
