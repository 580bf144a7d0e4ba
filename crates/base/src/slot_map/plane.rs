//! The owner and the epoch of each slot, for the keys of one family or for those of none.

use std::ops::Range;

use super::{END, SlotRange, number};
use crate::{ShardId, Slot, varint};

/// A lookup starts at the run in which its block of this many slots starts.
const BLOCK_SLOTS: usize = 64;

/// Slots with the same owner and epoch. They start where the previous run ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    /// The number after the last slot.
    end: u16,
    owner: ShardId,
    epoch: u32,
}

/// See the module.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Plane {
    /// The highest owner's number plus one.
    pub(super) shards: u32,
    /// The sum of the slots' epochs.
    pub(super) epoch: u64,
    runs: Vec<Run>,
    by_block: [u16; Slot::COUNT / BLOCK_SLOTS],
}

impl Plane {
    /// Each shard owns one range, and no two ranges differ by more than one slot.
    pub(super) fn even(shards: u32) -> Plane {
        Plane::of_runs((0..shards).map(|shard| Run {
            end: Slot::first_of(ShardId(shard + 1), shards).map_or(END, Slot::number),
            owner: ShardId(shard),
            epoch: 0,
        }))
    }

    /// All epochs are 0.
    pub(super) fn of_owners(owner: impl Fn(Slot) -> ShardId) -> Plane {
        Plane::of_runs(SlotRange::ALL.slots().map(|slot| Run {
            end: slot.number() + 1,
            owner: owner(slot),
            epoch: 0,
        }))
    }

    /// How often the slot has moved.
    pub(super) fn epoch_at(&self, slot: Slot) -> u32 {
        self.runs[self.position(slot)].epoch
    }

    /// The indexes of one shard's slots, with their epochs.
    pub(super) fn epochs_of(&self, shard: ShardId) -> impl Iterator<Item = (Range<usize>, u32)> {
        let mut start = 0;
        self.runs.iter().filter_map(move |run| {
            let slots = std::mem::replace(&mut start, run.end.into())..run.end.into();
            (run.owner == shard).then_some((slots, run.epoch))
        })
    }

    /// The ends must ascend to [`END`].
    fn of_runs(all: impl IntoIterator<Item = Run>) -> Plane {
        let mut runs: Vec<Run> = Vec::new();
        let (mut start, mut epoch, mut shards) = (0, 0, 0);
        for run in all {
            epoch += u64::from(run.end - start) * u64::from(run.epoch);
            (start, shards) = (run.end, shards.max(run.owner.0 + 1));
            match runs.last_mut() {
                Some(last) if (last.owner, last.epoch) == (run.owner, run.epoch) => *last = run,
                _ => runs.push(run),
            }
        }
        let mut at = 0_u16;
        let by_block = std::array::from_fn(|block| {
            while usize::from(runs[usize::from(at)].end) <= block * BLOCK_SLOTS {
                at += 1;
            }
            at
        });
        Plane {
            shards,
            epoch,
            runs,
            by_block,
        }
    }

    #[inline]
    fn position(&self, slot: Slot) -> usize {
        let mut at = usize::from(self.by_block[slot.index() / BLOCK_SLOTS]);
        while self.runs[at].end <= slot.number() {
            at += 1;
        }
        at
    }

    /// The owner of all slots, if they have always moved together, as those of a family usually do.
    #[inline]
    pub(super) fn sole_owner(&self) -> Option<ShardId> {
        (self.runs.len() == 1).then(|| ShardId(self.shards - 1))
    }

    /// The shard that owns the slot.
    #[inline]
    pub(super) fn owner(&self, slot: Slot) -> ShardId {
        self.runs[self.position(slot)].owner
    }

    /// All ranges with their owners, ascending. Neighbours have different owners.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (SlotRange, ShardId)> {
        let mut start = 0;
        let of_owner = self.runs.chunk_by(|one, other| one.owner == other.owner);
        of_owner.map(move |runs| {
            let Run { end, owner, .. } = runs[runs.len() - 1];
            let first = Slot::new(std::mem::replace(&mut start, end));
            let last = Slot::new(end - 1);
            (SlotRange { first, last }, owner)
        })
    }

    /// The ranges of one shard, ascending.
    pub(super) fn ranges_of(&self, shard: ShardId) -> impl Iterator<Item = SlotRange> {
        self.ranges()
            .filter_map(move |(range, owner)| (owner == shard).then_some(range))
    }

    /// The one of the [`Plane::ranges`] that contains the slot.
    pub(super) fn range_at(&self, slot: Slot) -> SlotRange {
        let (before, after) = self.runs.split_at(self.position(slot));
        let is_same = |run: &&Run| run.owner == after[0].owner;
        let start = before.iter().rfind(|run| !is_same(run));
        let end = after.iter().take_while(is_same).last();
        SlotRange {
            first: Slot::new(start.map_or(0, |run| run.end)),
            last: Slot::new(end.map_or(END, |run| run.end) - 1),
        }
    }

    /// The plane after these slots have moved to `shard`, which raises the epoch of each by one.
    #[must_use]
    pub(super) fn with_owner(&self, range: SlotRange, shard: ShardId) -> Plane {
        Plane::of_runs(
            self.split_at(range)
                .map(|(run, is_inside)| match is_inside {
                    true => Run {
                        owner: shard,
                        epoch: run.epoch.saturating_add(1),
                        ..run
                    },
                    false => run,
                }),
        )
    }

    /// The same owners, with all epochs at 0.
    pub(super) fn without_epochs(&self) -> Plane {
        Plane::of_runs(self.runs.iter().map(|run| Run { epoch: 0, ..*run }))
    }

    /// The runs, split where `range` starts and ends, each with whether it lies inside.
    fn split_at(&self, range: SlotRange) -> impl Iterator<Item = (Run, bool)> {
        let (first, end) = (range.first.number(), range.last.number() + 1);
        let parts = self.runs.iter().flat_map(move |run| {
            let until = |end: u16| Run {
                end: run.end.min(end),
                ..*run
            };
            [(until(first), false), (until(end), true), (*run, false)]
        });
        let mut start = 0;
        parts.filter(move |(part, _)| {
            let is_empty = part.end <= start;
            start = start.max(part.end);
            !is_empty
        })
    }

    /// As [`Plane::merged`], but only for the slots of `range`.
    #[must_use]
    pub(super) fn merged_within(&self, range: SlotRange, other: &Plane) -> Plane {
        let parts = other.split_at(range).map(|(run, is_inside)| Run {
            epoch: if is_inside { run.epoch } else { 0 },
            ..run
        });
        self.merged(&Plane::of_runs(parts))
    }

    /// For each slot the owner with the higher epoch; this plane's if they are equal.
    #[must_use]
    pub(super) fn merged(&self, other: &Plane) -> Plane {
        let (mut own, mut others) = (&self.runs[..], &other.runs[..]);
        Plane::of_runs(std::iter::from_fn(|| {
            let (one, other) = (*own.first()?, *others.first()?);
            let end = one.end.min(other.end);
            own = &own[usize::from(one.end == end)..];
            others = &others[usize::from(other.end == end)..];
            let newer = if other.epoch > one.epoch { other } else { one };
            Some(Run { end, ..newer })
        }))
    }

    /// Appends the length, owner and epoch of each run as varints.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut start = 0;
        for run in &self.runs {
            let length = run.end - std::mem::replace(&mut start, run.end);
            for number in [length.into(), run.owner.0, run.epoch] {
                varint::put(out, number.into());
            }
        }
    }

    /// Takes one from the front.
    pub(super) fn decode(bytes: &mut &[u8]) -> Option<Plane> {
        let (mut runs, mut end) = (Vec::new(), 0_u16);
        while end < END {
            end += number(bytes).filter(|length| (1..=END - end).contains(length))?;
            runs.push(Run {
                end,
                owner: ShardId(number(bytes).filter(|owner| *owner < u32::from(END))?),
                epoch: number(bytes)?,
            });
        }
        Some(Plane::of_runs(runs))
    }
}
