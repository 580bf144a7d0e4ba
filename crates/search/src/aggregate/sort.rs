//! `SORTBY`: a heapsort that keeps no more rows than its limit needs, and can pause after each.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::mem;
use std::ops::Range;

use super::row::{Drained, Memory, Row, SortKey, ordered};
use crate::{Error, Work};

#[allow(clippy::vec_box, reason = "a growing vector must have little to copy")]
pub(super) struct Sorter<'p> {
    keys: &'p [SortKey],
    wanted: Range<usize>,
    added: u64,
    /// The first rows so far. The last of them is on top.
    heap: BinaryHeap<Box<Entry<'p>>>,
    /// The wanted rows that have left the heap, from last to first.
    reversed: Vec<Box<Entry<'p>>>,
}

struct Entry<'p> {
    keys: &'p [SortKey],
    row: Row,
    /// It breaks ties.
    arrival: u64,
    bytes: usize,
}

impl Ord for Entry<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.row.compare(&other.row, self.keys)).then(self.arrival.cmp(&other.arrival))
    }
}

ordered!(Entry<'_>);

impl<'p> Sorter<'p> {
    pub(super) fn new(keys: &'p [SortKey], wanted: Range<usize>) -> Sorter<'p> {
        Sorter {
            keys,
            wanted,
            added: 0,
            heap: BinaryHeap::new(),
            reversed: Vec::new(),
        }
    }

    /// Takes the row if it can be among the wanted ones.
    pub(super) fn add(
        &mut self,
        row: &mut Row,
        memory: &mut Memory,
        work: &mut Work,
    ) -> Result<(), Error> {
        self.added += 1;
        work.spend(row.sort_steps(self.keys, self.heap.len()))?;
        let is_full = self.heap.len() >= self.wanted.end;
        if is_full
            && (self.heap.peek()).is_none_or(|last| row.compare(&last.row, self.keys).is_ge())
        {
            return Ok(());
        }
        let bytes = size_of::<Entry<'_>>() + row.memory_bytes();
        let entry = Entry {
            keys: self.keys,
            row: mem::take(row),
            arrival: self.added,
            bytes,
        };
        if !is_full {
            self.heap.push(Box::new(entry));
        } else if let Some(mut last) = self.heap.peek_mut() {
            memory.release(last.bytes);
            *row = mem::replace(&mut **last, entry).row;
        }
        memory.hold(bytes)
    }

    pub(super) fn drain(&mut self, memory: &mut Memory, work: &mut Work) -> Result<Drained, Error> {
        if let Some(last) = self.heap.pop() {
            work.spend(2 * last.row.sort_steps(self.keys, self.heap.len()))?;
            match self.wanted.contains(&self.heap.len()) {
                true => self.reversed.push(last),
                false => memory.release(last.bytes),
            }
            return Ok(Drained::Pending);
        }
        Ok(self.reversed.pop().map_or(Drained::Done, |first| {
            memory.release(first.bytes);
            Drained::Row(first.row)
        }))
    }
}
