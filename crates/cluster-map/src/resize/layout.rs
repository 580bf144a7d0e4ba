//! Where all keys go in a resize: each group of families whole on one shard, and the others by their slots.
//!
//! Groups are dealt by their requests, because only whole groups can share the load of entangled requests. `planner` then levels
//! the shards' sizes with the slots of the other keys.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use base::{Prefix, ShardId, Slot, SlotMap};

use super::SlotMove;
use super::planner::{moves_between, plan_beside};
use crate::{ClusterMap, Rules, Workload};

/// A smaller difference between two shards moves no group.
const NOISE_BYTES: u64 = 1 << 20;

/// The result of [`ClusterMap::plan_layout`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Those of the groups come first, group by group.
    pub moves: Vec<SlotMove>,
    /// The owner of each slot afterwards, for the keys that are in no group.
    pub owners: Vec<ShardId>,
    /// By their numbers in the rules.
    pub groups: BTreeMap<u32, Group>,
    /// The estimated data of each shard that owns anything, before and after.
    pub bytes: [BTreeMap<ShardId, u64>; 2],
}

/// Families that are whole on one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// That shard; before the planner has chosen, the one that has most of the group.
    pub shard: Option<ShardId>,
    /// Their estimated size.
    pub bytes: u64,
    /// Their estimated recent requests.
    pub requests: u64,
}

/// `part / whole` of `bytes`.
fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    let share = (u128::from(bytes) * u128::from(part)).checked_div(whole.into());
    share.map_or(bytes, |share| share.try_into().unwrap_or(u64::MAX))
}

pub(super) fn owners_in(slots: &SlotMap, family: &Prefix) -> Vec<ShardId> {
    let mut owners = Vec::with_capacity(Slot::COUNT);
    for (range, owner) in slots.ranges_in(family) {
        owners.resize(range.last.index() + 1, owner);
    }
    owners
}

impl ClusterMap {
    /// The prefixes whose keys move on their own under these rules, without the empty one.
    pub fn families_under(&self, rules: &Rules) -> BTreeSet<Prefix> {
        (self.future_slots().families().chain(rules.placed_apart())).collect()
    }

    /// The moves to `shards` shards under these rules, once the move in progress is done. Missing sizes are zero.
    ///
    /// # Panics
    /// If `shards` is 0.
    pub fn plan_layout(
        &self,
        shards: u32,
        rules: &Rules,
        slot_bytes: &[u64],
        workload: &Workload,
    ) -> Layout {
        let slots = self.future_slots();
        let total = slot_bytes.iter().copied().fold(0, u64::saturating_add);
        let sizes = family_sizes(self.families_under(rules), total, workload);
        let mut groups = groups(rules, &sizes, &slots, workload);
        let grouped = deal(&mut groups, shards, total);
        let loose = total - grouped.iter().sum::<u64>();
        let of_slots = |bytes| -> Vec<u64> {
            slot_bytes
                .iter()
                .map(|it| share(*it, bytes, total))
                .collect()
        };
        let before = owners_in(&slots, &Prefix::EMPTY);
        let mut layout = Layout {
            moves: Vec::new(),
            owners: plan_beside(&before, &of_slots(loose), &grouped),
            groups,
            bytes: Default::default(),
        };
        let mut families: Vec<_> = sizes.into_iter().collect();
        families.sort_by_key(|(family, _)| rules.group_of(family).unwrap_or(u32::MAX));
        for (family, bytes) in families {
            let before = owners_in(&slots, &family);
            let shard = rules
                .group_of(&family)
                .and_then(|it| layout.groups[&it].shard);
            let after = shard.map_or_else(|| layout.owners.clone(), |it| vec![it; Slot::COUNT]);
            let by_slot = match shard {
                // The slots' sizes are those of other keys.
                Some(_) => {
                    let until = |slot| share(bytes, slot, Slot::COUNT as u64);
                    (0..Slot::COUNT as u64)
                        .map(|it| until(it + 1) - until(it))
                        .collect()
                }
                None => of_slots(bytes),
            };
            layout
                .moves
                .extend(moves_between(family, &before, &after, &by_slot));
            for (sums, owners) in layout.bytes.iter_mut().zip([before, after]) {
                let mut by_slot = by_slot.iter().copied();
                for run in owners.chunk_by(|one, other| one == other) {
                    let sum = sums.entry(run[0]).or_default();
                    *sum = by_slot
                        .by_ref()
                        .take(run.len())
                        .fold(*sum, u64::saturating_add);
                }
            }
        }
        layout
    }
}

/// The bytes of each family without its longer ones, and under the empty prefix the rest of `total`.
fn family_sizes(
    families: BTreeSet<Prefix>,
    total: u64,
    workload: &Workload,
) -> BTreeMap<Prefix, u64> {
    let mut sizes: BTreeMap<Prefix, u64> = families.into_iter().map(|it| (it, 0)).collect();
    let mut rest = total;
    for (stem, bytes) in workload.sizes.stems() {
        if let Some((&family, &before)) = stem.longest_in(&sizes) {
            sizes.insert(family, before + bytes.min(rest));
            rest -= bytes.min(rest);
        }
    }
    sizes.insert(Prefix::EMPTY, rest);
    sizes
}

fn groups(
    rules: &Rules,
    sizes: &BTreeMap<Prefix, u64>,
    slots: &SlotMap,
    workload: &Workload,
) -> BTreeMap<u32, Group> {
    let mut groups: BTreeMap<u32, Group> = BTreeMap::new();
    let mut ascending: Vec<_> = sizes.iter().collect();
    ascending.sort_by_key(|(_, bytes)| **bytes);
    for (family, bytes) in ascending {
        let Some(number) = rules.group_of(family) else {
            continue;
        };
        let mut counts: BTreeMap<ShardId, usize> = BTreeMap::new();
        for (range, owner) in slots.ranges_in(family) {
            *counts.entry(owner).or_default() += range.count();
        }
        let most = counts
            .into_iter()
            .find(|(_, count)| *count > Slot::COUNT * 2 / 3);
        let group = groups.entry(number).or_default();
        group.shard = most.map(|(shard, _)| shard).or(group.shard);
        group.bytes += bytes;
    }
    for (shape, count) in workload.usage.shapes() {
        let used: BTreeSet<u32> = shape
            .stems
            .iter()
            .filter_map(|it| rules.group_of(it))
            .collect();
        for group in used {
            let requests = &mut groups.entry(group).or_default().requests;
            *requests = requests.saturating_add(count.requests);
        }
    }
    groups
}

/// What the groups of one shard add up to.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    requests: u64,
    bytes: u64,
    groups: u32,
}

impl Load {
    fn with(self, group: &Group) -> Load {
        Load {
            requests: self.requests.saturating_add(group.requests),
            bytes: self.bytes + group.bytes,
            groups: self.groups + 1,
        }
    }
}

/// Whether moving `amount` clearly evens out two shards that have `here` and `there` without it. Samples differ by chance, so
/// the gap must exceed a fifth and the `noise`.
fn evens_out(amount: u64, here: u64, there: u64, noise: u64) -> bool {
    amount >= here / 100 && here.saturating_sub(there) > noise.max(here / 5)
}

/// Gives each group a shard, and returns the bytes of each shard's groups.
///
/// A group stays where it is while that shard has at most a sixth more than its share of the requests, and at most its share of
/// all data. The others go, the busiest first, to the shard with the fewest requests among those that have space, if that
/// [evens out](evens_out) what their shard has too much of.
fn deal(groups: &mut BTreeMap<u32, Group>, shards: u32, total_bytes: u64) -> Vec<u64> {
    let requests = groups
        .values()
        .map(|it| it.requests)
        .fold(0, u64::saturating_add);
    let most_requests = share(requests, 7, 6 * u64::from(shards));
    let most_bytes = total_bytes / u64::from(shards);
    let mut loads = vec![Load::default(); shards as usize];
    let mut busiest: Vec<&mut Group> = groups.values_mut().collect();
    busiest.sort_by_key(|group| Reverse((group.requests, group.bytes)));
    busiest.retain_mut(|group| {
        group.shard.take_if(|shard| shard.0 >= shards);
        let Some(load) = group.shard.map(|shard| &mut loads[shard.0 as usize]) else {
            return true;
        };
        let sum = load.with(group);
        let is_calm = sum.requests <= most_requests || group.requests == 0;
        let stays = load.groups == 0 || is_calm && sum.bytes <= most_bytes;
        if stays {
            *load = sum;
        }
        !stays
    });
    for group in busiest {
        let load = |shard: ShardId| loads[shard.0 as usize];
        let rank = |shard: &ShardId| (load(*shard).with(group).bytes.max(most_bytes), load(*shard));
        let best = (0..shards)
            .map(ShardId)
            .min_by_key(rank)
            .expect("there is a shard");
        let pays = |home: &ShardId| {
            let (here, there) = (load(*home), load(best));
            let noise = 3 * here.requests.isqrt();
            evens_out(group.requests, here.requests, there.requests, noise)
                || here.with(group).bytes > most_bytes
                    && evens_out(group.bytes, here.bytes, there.bytes, NOISE_BYTES)
        };
        let shard = group.shard.filter(|home| !pays(home)).unwrap_or(best);
        loads[shard.0 as usize] = load(shard).with(group);
        group.shard = Some(shard);
    }
    loads.into_iter().map(|load| load.bytes).collect()
}
