//! Chooses the slots that a resize moves.
//!
//! Shards that are removed give up all their slots, and others their excess: first their shortest ranges, each from its end.
//! The heavy ones of these slots go one by one to the smallest shard. The rest is dealt out in consecutive runs, so each shard
//! that gives or takes adds at most one range, and each heavy slot two.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use base::{Prefix, ShardId, Slot};

use super::SlotMove;

/// Each slot counts for this much more than its data, so that a cluster with little data is divided by slots.
const SLOT_BYTES: i64 = 1024;
/// Keeps sums of all slots from overflowing: 16 TiB.
const SLOT_BYTES_MAX: u64 = 1 << 44;

/// Divides the slots among shards of about equal size, which hold the `fixed` bytes of other keys already, and returns the new owners.
/// `owners` and `bytes` are by slot; missing sizes are zero.
///
/// Nothing moves if the slots are on those shards already and moving would gain less than a tenth of a shard.
///
/// # Panics
/// Without shards, or if `owners` does not have all slots.
pub(super) fn plan_beside(owners: &[ShardId], bytes: &[u64], fixed: &[u64]) -> Vec<ShardId> {
    assert!(!fixed.is_empty() && owners.len() == Slot::COUNT);
    let weights = (0..Slot::COUNT).map(|slot| size(bytes, slot).cast_signed() + SLOT_BYTES);
    let mut layout = Division::new(owners, weights.collect(), fixed);
    let before = layout.spread();
    let (freed, takers) = layout.free_excess();
    layout.deal(freed, takers);
    let is_complete = owners.iter().all(|owner| (owner.0 as usize) < fixed.len());
    if is_complete && before - layout.spread() <= layout.level / 10 {
        layout.owners = owners.to_vec();
    }
    layout.owners
}

/// The ranges whose owners differ.
pub(super) fn moves_between(
    family: Prefix,
    before: &[ShardId],
    after: &[ShardId],
    bytes: &[u64],
) -> Vec<SlotMove> {
    let mut moves: Vec<SlotMove> = Vec::new();
    for (number, (&from, &to)) in (0..).zip(before.iter().zip(after)) {
        let (slot, bytes) = (Slot::new(number), size(bytes, number.into()));
        match moves.last_mut() {
            _ if from == to => {}
            Some(it) if (it.last.number() + 1, it.from, it.to) == (number, from, to) => {
                (it.last, it.bytes) = (slot, it.bytes + bytes);
            }
            _ => moves.push(SlotMove {
                first: slot,
                last: slot,
                from,
                to,
                bytes,
                family,
            }),
        }
    }
    moves
}

fn size(bytes: &[u64], slot: usize) -> u64 {
    bytes.get(slot).map_or(0, |it| (*it).min(SLOT_BYTES_MAX))
}

struct Division {
    owners: Vec<ShardId>,
    /// By slot, at most `level`.
    weights: Vec<i64>,
    /// Of the shards that stay.
    loads: Vec<i64>,
    /// The load that each shard should have.
    level: i64,
    /// A slot above this weight is placed on its own.
    heavy: i64,
}

impl Division {
    fn new(owners: &[ShardId], mut weights: Vec<i64>, fixed: &[u64]) -> Division {
        // A slot that is larger than a shard should be fills one, and the others share the rest.
        let mut sorted = weights.clone();
        sorted.sort_unstable_by_key(|weight| Reverse(*weight));
        let (mut rest, mut sharers) = (
            weights.iter().sum::<i64>(),
            fixed.len().cast_signed() as i64,
        );
        for weight in &sorted {
            if *weight <= rest / sharers {
                break;
            }
            (rest, sharers) = (rest - weight, sharers - 1);
        }
        // Likewise, what a shard holds beyond the level does not raise it. Each round stays at or above the exact level.
        let fixed = (0..fixed.len()).map(|shard| size(fixed, shard).cast_signed());
        let level = (0..32).fold(i64::MAX, |level, _| {
            (rest + fixed.clone().map(|it| it.min(level)).sum::<i64>()) / sharers
        });
        let mut loads: Vec<i64> = fixed.map(|it| it.min(level)).collect();
        for (weight, owner) in weights.iter_mut().zip(owners) {
            *weight = level.min(*weight);
            if let Some(load) = loads.get_mut(owner.0 as usize) {
                *load += *weight;
            }
        }
        Division {
            owners: owners.to_vec(),
            heavy: (level / 20).max(4 * sorted[Slot::COUNT / 2]),
            weights,
            loads,
            level,
        }
    }

    /// The difference between the largest and the smallest shard.
    fn spread(&self) -> i64 {
        let loads = self.loads.iter().copied();
        loads.clone().max().unwrap_or(0) - loads.min().unwrap_or(0)
    }

    /// Returns the slots that are to get an owner, and the shards that may take light ones.
    fn free_excess(&mut self) -> (Vec<usize>, Vec<usize>) {
        let mut ranges = vec![Vec::new(); self.loads.len()];
        let (mut freed, mut takers, mut start) = (Vec::new(), Vec::new(), 0);
        for run in self.owners.chunk_by(|a, b| a == b) {
            let range = start..start + run.len();
            start = range.end;
            match ranges.get_mut(run[0].0 as usize) {
                Some(ranges) => ranges.push(range),
                None => freed.extend(range),
            }
        }
        // Rounding errors are carried on, or they would add up in the few shards that take.
        let mut carry = 0;
        for (shard, mut ranges) in ranges.into_iter().enumerate() {
            if self.loads[shard] <= self.level {
                takers.push(shard);
                continue;
            }
            ranges.sort_by_key(|range| (range.len(), Reverse(range.start)));
            let slots = ranges.into_iter().flat_map(Iterator::rev);
            let (mut heavy, light): (Vec<_>, Vec<_>) =
                slots.partition(|slot| self.weights[*slot] > self.heavy);
            heavy.sort_by_key(|slot| self.weights[*slot]);
            let mut excess = self.loads[shard] - self.level + carry;
            let given_before = freed.len();
            for slot in light.iter().copied().chain(heavy) {
                if 2 * excess <= self.weights[slot] {
                    break;
                }
                excess -= self.weights[slot];
                self.loads[shard] -= self.weights[slot];
                freed.push(slot);
            }
            let is_fine = freed.len() - given_before <= light.len() && 2 * excess <= self.heavy;
            carry = if is_fine { excess } else { 0 };
            if !is_fine {
                takers.push(shard);
            }
        }
        (freed, takers)
    }

    fn deal(&mut self, freed: Vec<usize>, takers: Vec<usize>) {
        let (mut heavy, mut light): (Vec<_>, Vec<_>) = freed
            .into_iter()
            .partition(|slot| self.weights[*slot] > self.heavy);
        heavy.sort_by_key(|slot| Reverse(self.weights[*slot]));
        for slot in heavy {
            let owner = self.owners[slot].0 as usize;
            let shards = 0..self.loads.len();
            let smallest = shards.min_by_key(|shard| (self.loads[*shard], *shard != owner));
            self.give(slot, smallest.expect("there is a shard"));
        }
        light.sort_unstable();
        let total: i64 = light.iter().map(|slot| self.weights[*slot]).sum();
        let brim = self.brim(&takers, total);
        let (mut light, mut space) = (light.into_iter().peekable(), 0);
        for shard in takers {
            if self.loads[shard] >= brim {
                continue;
            }
            space += brim - self.loads[shard];
            while let Some(slot) = light.next_if(|slot| self.weights[*slot] <= 2 * space) {
                space -= self.weights[slot];
                self.give(slot, shard);
            }
        }
        assert!(light.next().is_none(), "the brim leaves space for all");
    }

    /// The lowest load up to which these shards have space for `total`.
    fn brim(&self, takers: &[usize], total: i64) -> i64 {
        let mut loads: Vec<i64> = takers.iter().map(|shard| self.loads[*shard]).collect();
        loads.sort_unstable();
        let mut sum = total;
        let brims = (1..).zip(loads).map(|(count, load): (i64, i64)| {
            sum += load;
            (sum + count - 1) / count
        });
        brims.min().unwrap_or(0)
    }

    fn give(&mut self, slot: usize, shard: usize) {
        self.owners[slot] = ShardId(u32::try_from(shard).expect("shard ids have 32 bits"));
        self.loads[shard] += self.weights[slot];
    }
}
