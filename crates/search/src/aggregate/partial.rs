//! The groups of one shard's rows, which the coordinator [merges](super::group::Groups::merge).
//!
//! A key may have several partial groups. So the table is only a cache of fixed size: it never grows, and keys that collide cost a
//! longer answer instead of a longer search. A group is a record of the values of its key, and then the states of its reducers.

use std::ops::Range;

use base::field::put_record;
use base::layout::{Layout, Plain};

use super::group::Grouping;
use super::reducer::Reducer;
use super::row::Row;
use crate::{Error, Work};

const SLOT_BITS: u32 = 14;
const SLOTS: usize = 1 << SLOT_BITS;
/// The slots in which a key is looked for.
const PROBES: usize = 8;
/// The open groups are encoded once they are so many, or take so much memory. That also bounds the time to merge one.
const OPEN_MAX: usize = SLOTS / 2;
const OPEN_BYTES_MAX: usize = 2 << 20;
/// The steps to create and to encode a group, for its key and for each reducer.
const OPEN_STEPS: u64 = 10;

pub(super) struct PartialGroups<'p> {
    grouping: &'p Grouping,
    /// Positions in `open`. Any other number marks a free slot.
    slots: Vec<u16>,
    /// The hash of each open group's key, and its place in `keys`.
    open: Vec<(u64, Range<usize>)>,
    keys: Vec<u8>,
    /// Those of one open group after another.
    reducers: Vec<Reducer>,
    open_bytes: usize,
    encoded: Vec<u8>,
}

fn hash(bytes: &[u8]) -> u64 {
    let mix =
        |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let (words, rest) = bytes.as_chunks();
    let last = (rest.iter()).fold(0, |word, byte| word << 8 | u64::from(*byte));
    let words = words.iter().copied().map(u64::from_le_bytes);
    mix(words.fold(0, mix), last)
}

impl<'p> PartialGroups<'p> {
    pub(super) fn new(grouping: &'p Grouping) -> PartialGroups<'p> {
        PartialGroups {
            grouping,
            slots: vec![u16::MAX; SLOTS],
            open: Vec::new(),
            keys: Vec::new(),
            reducers: Vec::new(),
            open_bytes: 0,
            encoded: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, row: &Row, work: &mut Work) -> Result<(), Error> {
        let (grouping, width) = (self.grouping, self.grouping.reducers.len());
        for key in grouping.keys_of(row) {
            let start = self.keys.len();
            for value in key {
                work.spend(value.memory_bytes() as u64 / 16)?;
                Plain::put(value, &mut self.keys);
            }
            let group = self.find_or_open(start, work)?;
            for reducer in &mut self.reducers[group * width..][..width] {
                let (added, freed) = reducer.add(row, work)?;
                self.open_bytes = self.open_bytes + added - freed;
            }
            if self.open.len() == OPEN_MAX || self.open_bytes > OPEN_BYTES_MAX {
                work.spend(self.open_bytes as u64 / 32)?;
                self.encode_open();
                self.slots.fill(u16::MAX);
            }
        }
        Ok(())
    }

    /// The open group of the key that `keys` has from `start` on. That key stays there only if the group is new.
    fn find_or_open(&mut self, start: usize, work: &mut Work) -> Result<usize, Error> {
        let key = &self.keys[start..];
        let hash = hash(key);
        let mut slot = (hash >> (u64::BITS - SLOT_BITS)) as usize;
        for _ in 0..PROBES {
            work.spend(1)?;
            let group = usize::from(self.slots[slot]);
            match self.open.get(group) {
                None => break,
                Some((other, place)) if *other == hash && self.keys[place.clone()] == *key => {
                    self.keys.truncate(start);
                    return Ok(group);
                }
                Some(_) => slot = (slot + 1) % SLOTS,
            }
        }
        let reducers = self.grouping.reducers.as_slice();
        work.spend(OPEN_STEPS * (1 + reducers.len() as u64))?;
        self.slots[slot] = self.open.len() as u16;
        let entry = self.open.push_mut((hash, start..self.keys.len()));
        self.open_bytes += size_of_val(entry) + key.len() + size_of_val(reducers);
        self.reducers.extend_from_slice(reducers);
        Ok(self.open.len() - 1)
    }

    fn encode_open(&mut self) {
        let mut reducers = self.reducers.drain(..);
        for (_, place) in self.open.drain(..) {
            put_record(&mut self.encoded, |out| {
                out.extend_from_slice(&self.keys[place]);
                let own = reducers.by_ref().take(self.grouping.reducers.len());
                own.for_each(|it| it.put_state(out));
            });
        }
        self.keys.clear();
        self.open_bytes = 0;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.open_bytes + self.encoded.len()
    }

    /// The records of all groups.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.encode_open();
        self.encoded
    }
}
