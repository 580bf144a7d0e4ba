//! The exact index of key expiries.
//!
//! Each slot keeps a set of *marks*: pairs of `expires_at` and the first bits of the key's hash. The earliest expiry is cached per slot,
//! per block of slots and per database, so one comparison shows whether any key has expired. A mark exists if and only if a matching entry
//! exists, so the index depends on the content alone and not on its history.

use std::collections::BTreeSet;

use base::defrag::{Defrag, Walk};
use base::{Slot, Timestamp};

use crate::allocation::size_class;

/// Slots are grouped in blocks, which are allocated when first used.
pub(crate) const BLOCK_SLOTS: usize = 128;
pub(crate) const BLOCKS: usize = Slot::COUNT / BLOCK_SLOTS;

/// An expiry time in the high 44 bits, followed by the first 20 bits of the hash of a key that expires at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark(u64);

impl Mark {
    const HASH_BITS: u32 = 20;

    /// The first time that a mark cannot represent, in the year 2527. A key that expires then or later still reads as absent after its
    /// expiry, but no sweep removes it.
    pub(crate) const HORIZON: Timestamp =
        Timestamp::from_millis((1 << (u64::BITS - Mark::HASH_BITS)) - 1);

    pub(crate) fn new(expires_at: Timestamp, hash: u64) -> Option<Mark> {
        let hash = hash >> (u64::BITS - Mark::HASH_BITS);
        (expires_at < Mark::HORIZON).then(|| Mark(expires_at.millis() << Mark::HASH_BITS | hash))
    }

    pub(crate) fn expires_at(self) -> Timestamp {
        Timestamp::from_millis(self.0 >> Mark::HASH_BITS)
    }

    /// The lowest and the highest 64-bit key hash that begin with this mark's hash bits.
    pub(crate) fn hashes(self) -> (u64, u64) {
        let low = self.0 << (u64::BITS - Mark::HASH_BITS);
        (low, low | (u64::MAX >> Mark::HASH_BITS))
    }
}

/// The marks of one slot. Allocates nothing while empty.
#[derive(Default)]
#[expect(
    clippy::box_collection,
    reason = "a slot without marks takes 8 bytes for them, not 24"
)]
pub(crate) struct Marks(Option<Box<BTreeSet<Mark>>>);

impl Marks {
    /// The memory per mark in the B-tree, whose nodes hold 11 marks and are typically two thirds full.
    const MARK_BYTES: usize = 16;

    pub(crate) fn insert(&mut self, mark: Mark) {
        self.0.get_or_insert_default().insert(mark);
    }

    pub(crate) fn remove(&mut self, mark: Mark) {
        if let Some(marks) = &mut self.0 {
            marks.remove(&mark);
            if marks.is_empty() {
                self.0 = None;
            }
        }
    }

    pub(crate) fn first(&self) -> Option<Mark> {
        self.0.as_ref().and_then(|marks| marks.first().copied())
    }

    /// Picks a random mark. In a large set, a mark's probability is proportional to the gap between its expiry and the previous one.
    pub(crate) fn random(&self, random: u64) -> Option<Mark> {
        const FEW: usize = 32;
        let marks = self.0.as_ref()?;
        if marks.len() <= FEW {
            return marks.iter().nth(random as usize % marks.len()).copied();
        }
        let (first, last) = (marks.first()?.0, marks.last()?.0);
        let from = Mark(first + random % (last - first + 1));
        marks.range(from..).next().copied()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |marks| {
            size_class(size_of::<BTreeSet<Mark>>()) + marks.len() * Marks::MARK_BYTES
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Mark> {
        self.0.iter().flat_map(|marks| marks.iter().copied())
    }
}

/// The earliest key expiry at three levels: for each slot, for each block of slots, and for the whole database.
pub(crate) struct EarliestExpiries {
    earliest: u64,
    blocks: Vec<ExpiryBlock>,
}

struct ExpiryBlock {
    earliest: u64,
    slots: Option<Box<[u64; BLOCK_SLOTS]>>,
}

const NEVER: u64 = u64::MAX;

impl Default for EarliestExpiries {
    fn default() -> EarliestExpiries {
        EarliestExpiries {
            earliest: NEVER,
            blocks: Vec::new(),
        }
    }
}

impl EarliestExpiries {
    /// The earliest expiry in the database.
    pub(crate) fn earliest(&self) -> Option<Timestamp> {
        (self.earliest != NEVER).then(|| Timestamp::from_millis(self.earliest))
    }

    /// The lowest slot that has the earliest expiry.
    pub(crate) fn first_slot(&self) -> Option<Slot> {
        if self.earliest == NEVER {
            return None;
        }
        let block = self
            .blocks
            .iter()
            .position(|block| block.earliest == self.earliest)?;
        let slots = self.blocks[block].slots.as_ref()?;
        let slot = slots.iter().position(|&due| due == self.earliest)?;
        Some(Slot::new((block * BLOCK_SLOTS + slot) as u16))
    }

    /// The first slot at or after `from` that has an expiring key, wrapping around.
    pub(crate) fn slot_from(&self, from: usize) -> Option<Slot> {
        if self.earliest == NEVER {
            return None;
        }
        let (first, within) = (from / BLOCK_SLOTS, from % BLOCK_SLOTS);
        // The starting block is visited again at the end, for the slots before `from`.
        (0..=self.blocks.len()).find_map(|step| {
            let number = (first + step) % self.blocks.len();
            let slots = self.blocks[number].slots.as_ref()?;
            let skipped = if step == 0 { within } else { 0 };
            let slot = slots.iter().skip(skipped).position(|&due| due != NEVER)?;
            Some(Slot::new((number * BLOCK_SLOTS + skipped + slot) as u16))
        })
    }

    /// Sets the earliest expiry of a slot.
    pub(crate) fn set(&mut self, slot: Slot, due: Option<Timestamp>) {
        let due = due.map_or(NEVER, Timestamp::millis);
        if self.blocks.is_empty() {
            if due == NEVER {
                return;
            }
            self.blocks.resize_with(BLOCKS, || ExpiryBlock {
                earliest: NEVER,
                slots: None,
            });
        }
        let block = &mut self.blocks[slot.index() / BLOCK_SLOTS];
        if block.slots.is_none() && due == NEVER {
            return;
        }
        let slots = block
            .slots
            .get_or_insert_with(|| Box::new([NEVER; BLOCK_SLOTS]));
        let old = std::mem::replace(&mut slots[slot.index() % BLOCK_SLOTS], due);
        if due == old {
            return;
        }
        let old_block = block.earliest;
        if due <= block.earliest {
            block.earliest = due;
        } else if old == block.earliest {
            block.earliest = least(slots.iter());
        }
        let block = block.earliest;
        if block <= self.earliest {
            self.earliest = block;
        } else if old_block == self.earliest && block != old_block {
            self.earliest = least(self.blocks.iter().map(|block| &block.earliest));
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        let slots = self
            .blocks
            .iter()
            .filter(|block| block.slots.is_some())
            .count();
        size_class(self.blocks.capacity() * size_of::<ExpiryBlock>())
            + slots * size_of::<[u64; BLOCK_SLOTS]>()
    }
}

fn least<'d>(due: impl Iterator<Item = &'d u64>) -> u64 {
    due.copied().min().unwrap_or(NEVER)
}

impl Defrag for Marks {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        /// `BTreeSet` does not expose its nodes, so they cannot be moved one by one. The marks are handled in groups of this size: if
        /// the walk picks the address of any mark in a group, the whole group is removed and reinserted, which reallocates its nodes.
        const RUN: usize = 128;
        const LEAF_BYTES: usize = 112;
        let Some(marks) = &mut self.0 else { return };
        walk.boxed(marks);
        let bytes = Marks::MARK_BYTES.max(LEAF_BYTES / marks.len());
        walk.chain(&mut |walk, from| {
            let rest = marks.range(Mark(from as u64)..);
            let next = rest.clone().nth(RUN).map(|it| it.0 as usize);
            if rest.clone().take(RUN).any(|it| walk.picks(it, bytes)) {
                if marks.len() <= RUN {
                    **marks = marks.iter().copied().collect();
                } else {
                    let run: Vec<Mark> = rest.take(RUN).copied().collect();
                    for mark in &run {
                        marks.remove(mark);
                    }
                    marks.extend(run);
                }
            }
            next
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_knows_its_expiry_and_its_hashes() {
        let at = Timestamp::from_millis(1_700_000_000_123);
        let hash = 0x1234_5678_9abc_def0;
        let mark = Mark::new(at, hash).expect("the expiry is before the horizon");
        assert_eq!(mark.expires_at(), at);
        assert_eq!(
            mark.hashes(),
            (0x1234_5000_0000_0000, 0x1234_5fff_ffff_ffff)
        );
        assert_eq!(Mark::new(Mark::HORIZON, hash), None);
        assert!(Mark::new(Timestamp::from_millis(Mark::HORIZON.millis() - 1), hash).is_some());
    }

    #[test]
    fn the_earliest_is_exact_at_every_level() {
        let mut due = EarliestExpiries::default();
        let mut model = vec![NEVER; Slot::COUNT];
        let mut state = 1_u64;
        for _ in 0..20_000 {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(99);
            let slot = Slot::new((state >> 40) as u16 % 300 * 50);
            let at = (state >> 20) % 50;
            let at = (at > 10).then(|| Timestamp::from_millis(at));
            due.set(slot, at);
            model[slot.index()] = at.map_or(NEVER, Timestamp::millis);
            let least = *model.iter().min().expect("there are slots");
            assert_eq!(due.earliest().map_or(NEVER, Timestamp::millis), least);
            let first = model.iter().position(|&at| at == least && least != NEVER);
            assert_eq!(due.first_slot().map(Slot::index), first);
        }
    }
}
