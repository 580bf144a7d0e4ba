//! Which shard owns each slot.
//!
//! Each slot has an epoch, the number of times that it has moved. Two maps merge slot by slot, and the higher epoch wins, so
//! knowledge about owners can arrive from any source in any order.

use std::fmt;
use std::sync::{Arc, LazyLock};

use crate::{ShardId, Slot, varint};

/// Consecutive slots, at least one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotRange {
    /// The lowest slot.
    pub first: Slot,
    /// The highest slot.
    pub last: Slot,
}

impl SlotRange {
    /// All slots.
    pub const ALL: SlotRange = SlotRange {
        first: Slot::new(0),
        last: Slot::new(END - 1),
    };

    /// The slots from `first` to `last`; `None` if there are none, or if `last` is no slot.
    pub fn new(first: u16, last: u16) -> Option<SlotRange> {
        (first <= last && last < END).then(|| SlotRange {
            first: Slot::new(first),
            last: Slot::new(last),
        })
    }

    /// The number of slots.
    pub fn count(self) -> usize {
        self.last.index() - self.first.index() + 1
    }

    /// Whether the slot is one of them.
    #[inline]
    pub fn contains(self, slot: Slot) -> bool {
        self.first <= slot && slot <= self.last
    }

    /// The slots that are in both ranges.
    pub fn intersection(self, other: SlotRange) -> Option<SlotRange> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        (first <= last).then_some(SlotRange { first, last })
    }

    /// The slot after the last one.
    pub fn next(self) -> Option<Slot> {
        (self.last < SlotRange::ALL.last).then(|| Slot::new(self.last.number() + 1))
    }

    /// The slots, ascending.
    pub fn slots(self) -> impl Iterator<Item = Slot> {
        (self.first.number()..=self.last.number()).map(Slot::new)
    }

    /// Appends the first and the last slot as varints.
    pub fn encode(self, out: &mut Vec<u8>) {
        varint::put(out, self.first.number().into());
        varint::put(out, self.last.number().into());
    }

    /// Takes one from the front.
    pub fn decode(bytes: &mut &[u8]) -> Option<SlotRange> {
        SlotRange::new(number(bytes)?, number(bytes)?)
    }
}

impl fmt::Display for SlotRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first.number(), self.last.number()) {
            (first, last) if first == last => first.fmt(f),
            (first, last) => write!(f, "{first}-{last}"),
        }
    }
}

/// The number after the last slot.
const END: u16 = 16384;
const _: () = assert!(END as usize == Slot::COUNT);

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

/// The owner of each slot. Clones share their memory.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotMap(Arc<Runs>);

#[derive(PartialEq, Eq)]
struct Runs {
    shards: u32,
    epoch: u64,
    runs: Vec<Run>,
    by_block: [u16; Slot::COUNT / BLOCK_SLOTS],
}

impl Default for SlotMap {
    /// Shard 0 owns all slots.
    fn default() -> SlotMap {
        static WHOLE: LazyLock<SlotMap> = LazyLock::new(|| SlotMap::even(1));
        WHOLE.clone()
    }
}

impl SlotMap {
    /// The map of a new cluster: each shard owns one range, and no two ranges differ by more than one slot.
    ///
    /// # Panics
    /// If there are no shards, or more than slots.
    pub fn even(shards: u32) -> SlotMap {
        assert!((1..=END.into()).contains(&shards), "{shards} shards");
        SlotMap::of_runs((0..shards).map(|shard| Run {
            end: Slot::first_of(ShardId(shard + 1), shards).map_or(END, Slot::number),
            owner: ShardId(shard),
            epoch: 0,
        }))
    }

    /// The ends must ascend to [`END`].
    fn of_runs(all: impl IntoIterator<Item = Run>) -> SlotMap {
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
        SlotMap(Arc::new(Runs {
            shards,
            epoch,
            runs,
            by_block,
        }))
    }

    #[inline]
    fn position(&self, slot: Slot) -> usize {
        let mut at = usize::from(self.0.by_block[slot.index() / BLOCK_SLOTS]);
        while self.0.runs[at].end <= slot.number() {
            at += 1;
        }
        at
    }

    /// The shard that owns the slot.
    #[inline]
    pub fn owner(&self, slot: Slot) -> ShardId {
        self.0.runs[self.position(slot)].owner
    }

    /// The shard that owns the key's slot.
    #[inline]
    pub fn owner_of_key(&self, key: &[u8]) -> ShardId {
        self.owner(Slot::of_key(key))
    }

    /// The highest owner's number plus one. Lower shards may own nothing, and a cluster may have further ones that own nothing.
    #[inline]
    pub fn shards(&self) -> u32 {
        self.0.shards
    }

    /// The sum of the slots' epochs: 0 until a slot has moved, and higher after each move.
    #[inline]
    pub fn epoch(&self) -> u64 {
        self.0.epoch
    }

    /// All ranges with their owners, ascending. Neighbours have different owners.
    pub fn ranges(&self) -> impl Iterator<Item = (SlotRange, ShardId)> {
        let mut start = 0;
        let of_owner = self.0.runs.chunk_by(|one, other| one.owner == other.owner);
        of_owner.map(move |runs| {
            let Run { end, owner, .. } = runs[runs.len() - 1];
            let first = Slot::new(std::mem::replace(&mut start, end));
            let last = Slot::new(end - 1);
            (SlotRange { first, last }, owner)
        })
    }

    /// The ranges of one shard, ascending.
    pub fn ranges_of(&self, shard: ShardId) -> impl Iterator<Item = SlotRange> {
        self.ranges()
            .filter_map(move |(range, owner)| (owner == shard).then_some(range))
    }

    /// The one of the [`SlotMap::ranges`] that contains the slot.
    pub fn range_at(&self, slot: Slot) -> SlotRange {
        let (before, after) = self.0.runs.split_at(self.position(slot));
        let is_same = |run: &&Run| run.owner == after[0].owner;
        let start = before.iter().rfind(|run| !is_same(run));
        let end = after.iter().take_while(is_same).last();
        SlotRange {
            first: Slot::new(start.map_or(0, |run| run.end)),
            last: Slot::new(end.map_or(END, |run| run.end) - 1),
        }
    }

    /// The map after these slots have moved to `shard`, which raises the epoch of each by one.
    #[must_use]
    pub fn with_owner(&self, range: SlotRange, shard: ShardId) -> SlotMap {
        SlotMap::of_runs(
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

    /// The runs, split where `range` starts and ends, each with whether it lies inside.
    fn split_at(&self, range: SlotRange) -> impl Iterator<Item = (Run, bool)> {
        let (first, end) = (range.first.number(), range.last.number() + 1);
        let parts = self.0.runs.iter().flat_map(move |run| {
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

    /// As [`SlotMap::merged`], but only for the slots of `range`.
    #[must_use]
    pub fn merged_within(&self, range: SlotRange, other: &SlotMap) -> SlotMap {
        let parts = other.split_at(range).map(|(run, is_inside)| Run {
            epoch: if is_inside { run.epoch } else { 0 },
            ..run
        });
        self.merged(&SlotMap::of_runs(parts))
    }

    /// For each slot the owner with the higher epoch; this map's if they are equal.
    #[must_use]
    pub fn merged(&self, other: &SlotMap) -> SlotMap {
        let (mut own, mut others) = (&self.0.runs[..], &other.0.runs[..]);
        SlotMap::of_runs(std::iter::from_fn(|| {
            let (one, other) = (*own.first()?, *others.first()?);
            let end = one.end.min(other.end);
            own = &own[usize::from(one.end == end)..];
            others = &others[usize::from(other.end == end)..];
            let newer = if other.epoch > one.epoch { other } else { one };
            Some(Run { end, ..newer })
        }))
    }

    /// Appends varints: twice the number of shards for an [even](SlotMap::even) map; otherwise 1, and for each run of slots
    /// with the same owner and epoch its length, owner and epoch.
    pub fn encode(&self, out: &mut Vec<u8>) {
        // Only `even` makes maps in which nothing has moved.
        if self.epoch() == 0 {
            return varint::put(out, 2 * u64::from(self.shards()));
        }
        out.push(1);
        let mut start = 0;
        for run in &self.0.runs {
            let length = run.end - std::mem::replace(&mut start, run.end);
            for number in [length.into(), run.owner.0, run.epoch] {
                varint::put(out, number.into());
            }
        }
    }

    /// Takes one from the front.
    pub fn decode(bytes: &mut &[u8]) -> Option<SlotMap> {
        let form: u16 = number(bytes)?;
        if form != 1 {
            let is_valid = form.is_multiple_of(2) && (1..=END).contains(&(form / 2));
            return is_valid.then(|| SlotMap::even((form / 2).into()));
        }
        let (mut runs, mut end) = (Vec::new(), 0_u16);
        while end < END {
            end += number(bytes).filter(|length| (1..=END - end).contains(length))?;
            runs.push(Run {
                end,
                owner: ShardId(number(bytes).filter(|owner| *owner < u32::from(END))?),
                epoch: number(bytes)?,
            });
        }
        Some(SlotMap::of_runs(runs)).filter(|map| map.epoch() > 0)
    }
}

impl fmt::Debug for SlotMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}:", self.epoch())?;
        self.ranges()
            .try_for_each(|(range, owner)| write!(f, " {range}={}", owner.0))
    }
}

fn number<N: TryFrom<u64>>(bytes: &mut &[u8]) -> Option<N> {
    varint::take(bytes).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rng;

    fn through_bytes(map: &SlotMap) -> SlotMap {
        let mut bytes = Vec::new();
        map.encode(&mut bytes);
        assert!((0..bytes.len()).all(|len| SlotMap::decode(&mut &bytes[..len]).is_none()));
        SlotMap::decode(&mut &bytes[..]).unwrap()
    }

    #[test]
    fn an_even_map_has_the_ranges_of_format_1() {
        for shards in [1, 2, 3, 7, 1000, 16384] {
            let map = SlotMap::even(shards);
            let mut slots = SlotRange::ALL.slots();
            assert!(slots.all(|slot| map.owner(slot) == slot.shard(shards)));
            assert_eq!((map.shards(), map.epoch()), (shards, 0));
            assert_eq!(through_bytes(&map), map);
        }
    }

    #[test]
    fn random_moves_agree_with_a_table_and_merge_in_any_order() {
        let mut rng = Rng::new(7);
        let mut draw = |below: u16| u16::try_from(rng.below(below.into())).unwrap();
        let mut maps = vec![SlotMap::even(3)];
        let mut table: Vec<ShardId> = SlotRange::ALL.slots().map(|slot| slot.shard(3)).collect();
        for _ in 0..40 {
            let (first, to) = (draw(END), ShardId(draw(6).into()));
            let longest = [1, 70, 9000][usize::from(draw(3))];
            let range = SlotRange::new(first, (first + draw(longest)).min(END - 1)).unwrap();
            let before = &maps[maps.len() - 1];
            let map = before.with_owner(range, to);
            table[range.first.index()..=range.last.index()].fill(to);
            let owners = map
                .ranges()
                .flat_map(|(range, owner)| range.slots().map(move |_| owner));
            assert!(owners.eq(table.iter().copied()));
            let mut slots = SlotRange::ALL.slots();
            assert!(slots.all(|slot| map.owner(slot) == table[slot.index()]));
            for (range, _) in map.ranges() {
                assert_eq!(
                    [range.first, range.last].map(|slot| map.range_at(slot)),
                    [range; 2]
                );
            }
            assert_eq!(map.epoch(), before.epoch() + range.count() as u64);
            assert_eq!(through_bytes(&map), map);
            let older = &maps[usize::from(draw(u16::try_from(maps.len()).unwrap()))];
            assert_eq!(
                [older.merged(&map), map.merged(older)],
                [map.clone(), map.clone()]
            );
            let partly = older.merged_within(range, &map);
            assert!(SlotRange::ALL.slots().all(|slot| {
                partly.owner(slot)
                    == if range.contains(slot) {
                        to
                    } else {
                        older.owner(slot)
                    }
            }));
            maps.push(map);
        }
    }

    #[test]
    fn a_shard_without_slots_at_the_end_does_not_count() {
        let split = SlotMap::even(2);
        let merged = split.with_owner(split.range_at(SlotRange::ALL.last), ShardId(0));
        assert_eq!(
            (merged.shards(), merged.ranges_of(ShardId(1)).count()),
            (1, 0)
        );
    }
}
