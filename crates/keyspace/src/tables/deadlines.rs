//! An index by expiry time, used for the fields of a large hash, and for the hashes of a database by their earliest field expiry.
//!
//! The index stores no keys or field names. A [`Deadline`] holds an expiry, and the leading bits of the position in hash order of the
//! field or key that expires, which is its *owner*. To find the owner, search that part of the hash table for the first element with
//! this expiry. If several owners have the same deadline, it is stored once for each, so counts are exact and the order depends on the
//! content alone.

use std::ops::RangeInclusive;

use base::Timestamp;

use crate::allocation::size_class;
use crate::order::{Keyed, Order};

/// The latest time at which a hash field can expire, as in Redis: in the year 4199.
pub const FIELD_EXPIRY_MAX: Timestamp = Timestamp::from_millis((1 << 46) - 1);

/// The size of a stored field expiry.
pub(crate) const EXPIRY_BYTES: usize = 6;

/// A field expiry, big-endian.
pub(crate) fn encode_expiry(expires_at: Timestamp) -> [u8; EXPIRY_BYTES] {
    assert!(expires_at <= FIELD_EXPIRY_MAX, "field expiries are bounded");
    let [_, _, bytes @ ..] = expires_at.millis().to_be_bytes();
    bytes
}

pub(crate) fn decode_expiry([a, b, c, d, e, f]: [u8; EXPIRY_BYTES]) -> Timestamp {
    Timestamp::from_millis(u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
}

/// 48 bits of expiry, then the first 48 bits of a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline([u32; 3]);

impl Deadline {
    pub(crate) const BYTES: usize = size_of::<Deadline>();

    pub(crate) fn new(expires_at: Timestamp, position: u64) -> Deadline {
        let bits = u128::from(expires_at.millis()) << 48 | u128::from(position >> 16);
        Deadline([(bits >> 64) as u32, (bits >> 32) as u32, bits as u32])
    }

    pub(crate) fn expires_at(self) -> Timestamp {
        Timestamp::from_millis(u64::from(self.0[0]) << 16 | u64::from(self.0[1] >> 16))
    }

    /// The table positions that the deadline's owner may have.
    pub(crate) fn positions(self) -> RangeInclusive<u64> {
        let low = u64::from(self.0[1]) << 48 | u64::from(self.0[2]) << 16;
        low..=low | 0xffff
    }
}

impl Keyed for Deadline {
    type Key = Deadline;

    fn key(&self) -> &Deadline {
        self
    }
}

/// A sorted multiset of deadlines. It has no allocation while empty, and a clone shares its nodes.
#[derive(Clone, Default)]
pub(crate) struct Deadlines(Option<Box<Order<Deadline>>>);

impl Deadlines {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |order| order.len())
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let root = size_class(size_of::<Order<Deadline>>());
        self.0.as_ref().map_or(0, |order| root + order.bytes())
    }

    /// The deadline of that rank.
    #[inline]
    pub(crate) fn get(&self, rank: usize) -> Option<Deadline> {
        let order = self.0.as_ref().filter(|order| rank < order.len())?;
        Some(*order.get(rank))
    }

    /// The number of deadlines at or before `now`.
    #[inline]
    pub(crate) fn count_due(&self, now: Timestamp) -> usize {
        self.0.as_ref().map_or(0, |order| {
            order.partition_point(|deadline| deadline.expires_at() <= now)
        })
    }

    /// Iterates over the deadlines, earliest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Deadline> {
        let orders = self.0.iter();
        orders.flat_map(|order| order.range(0..order.len()).copied())
    }

    /// Records that the expiry of the owner at `position` has changed.
    #[inline]
    pub(crate) fn update(&mut self, position: u64, old: Option<Timestamp>, new: Option<Timestamp>) {
        if old != new {
            let deadline = |at| Deadline::new(at, position);
            self.replace(old.map(deadline), new.map(deadline));
        }
    }

    fn replace(&mut self, old: Option<Deadline>, new: Option<Deadline>) {
        let order = self.0.get_or_insert_default();
        if let Some(old) = old {
            let removed = order.take(order.partition_point(|deadline| *deadline < old));
            assert_eq!(removed, old, "every expiry is indexed");
        }
        if let Some(new) = new {
            order.insert(order.partition_point(|deadline| *deadline <= new), new);
        }
        if order.len() == 0 {
            self.0 = None;
        }
    }

    /// Asserts that the index holds exactly the `expected` deadlines.
    #[cfg(test)]
    pub(crate) fn check(&self, mut expected: Vec<Deadline>) {
        expected.sort();
        assert_eq!(self.iter().collect::<Vec<_>>(), expected);
        if let Some(order) = &self.0 {
            order.check(Deadline::eq);
        }
    }
}

base::defrag_fields!(Deadline);
base::defrag_fields!(Deadlines: 0);
