//! The rows of one shard that can be among the first of a `SORTBY`. Their keys break ties, as the order of arrival does at the coordinator.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::plan::{Target, take_named};
use super::row::{ITEM_BYTES, Row, SortKey, ordered};
use crate::index::{Match, Packed};
use crate::{Error, Work};

/// The most rows of a shortlist. A `SORTBY` that wants more gets all rows.
pub(super) const SHORTLIST_MAX: usize = 10_000;

pub(super) struct Shortlist<'p> {
    keys: &'p [SortKey],
    count: usize,
    /// The fields that the rows are returned with.
    named: &'p [Target],
    /// The first rows so far. The last of them is on top.
    heap: BinaryHeap<Entry<'p>>,
    added: u64,
    bytes: usize,
}

struct Entry<'p> {
    keys: &'p [SortKey],
    row: Row,
    key: Vec<u8>,
}

impl Entry<'_> {
    fn memory_bytes(&self) -> usize {
        size_of::<Entry<'_>>() + ITEM_BYTES + self.key.len() + self.row.memory_bytes()
    }
}

impl Ord for Entry<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.row.compare(&other.row, self.keys)).then_with(|| self.key.cmp(&other.key))
    }
}

ordered!(Entry<'_>);

impl<'p> Shortlist<'p> {
    pub(super) fn new(keys: &'p [SortKey], count: usize, named: &'p [Target]) -> Shortlist<'p> {
        Shortlist {
            keys,
            count,
            named,
            heap: BinaryHeap::new(),
            added: 0,
            bytes: 0,
        }
    }

    /// Counts a row, and returns whether it must be [inserted](Shortlist::insert).
    pub(super) fn admits(
        &mut self,
        found: Match<'_>,
        row: &Row,
        work: &mut Work,
    ) -> Result<bool, Error> {
        self.added += 1;
        work.spend(row.sort_steps(self.keys, 0))?;
        let Some(last) = self.heap.peek().filter(|_| self.heap.len() == self.count) else {
            return Ok(self.count > 0);
        };
        match row.compare(&last.row, self.keys) {
            Ordering::Equal => {
                (work.spend(last.key.len() as u64 / 256)).map(|()| found.key() < &last.key[..])
            }
            order => Ok(order.is_lt()),
        }
    }

    pub(super) fn insert(&mut self, key: &[u8], row: &Row, work: &mut Work) -> Result<(), Error> {
        if self.heap.len() == self.count {
            self.bytes -= self.heap.pop().map_or(0, |it| it.memory_bytes());
        }
        let entry = Entry {
            keys: self.keys,
            row: row.clone(),
            key: key.to_vec(),
        };
        let bytes = entry.memory_bytes();
        work.spend(bytes as u64 / 16 + 2 * row.sort_steps(self.keys, self.heap.len()))?;
        self.bytes += bytes;
        self.heap.push(entry);
        Ok(())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Appends its rows in the order of their keys. Returns the number of those that it has dropped.
    pub(super) fn finish(self, packed: &mut Packed) -> u64 {
        let mut entries = self.heap.into_vec();
        entries.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        for Entry { row, key, .. } in &mut entries {
            packed.push_row(key, &take_named(self.named, row));
        }
        self.added - entries.len() as u64
    }
}
