//! The owners of keys among shard states of different moments.
//!
//! If a state has missed a move, some slots have two owners or none. The epochs in the states' slot maps show which is newer.

use std::collections::{BTreeMap, BTreeSet};

use base::{KeyFilter, Prefix, ShardId, SlotMap, SlotRange};
use keyspace::ShardState;

/// The slot map of each shard that is read.
#[derive(Default)]
pub struct Owners {
    maps: BTreeMap<ShardId, SlotMap>,
    /// The operator has asked for an earlier state of these shards, so they win against the others.
    pub(super) rewound: BTreeSet<ShardId>,
}

impl Owners {
    /// Records what a state owns.
    pub fn add(&mut self, shard: ShardId, state: &ShardState) {
        self.maps.insert(shard, state.slots.map().clone());
    }

    /// Removes the keys of which another state is a newer owner.
    pub fn trim(&self, shard: ShardId, state: &mut ShardState) {
        let ownership = state.slots.clone();
        let own = ownership.map();
        for (&rival, theirs) in self.maps.iter().filter(|(it, _)| **it != shard) {
            let judge = match [shard, rival].map(|it| self.rewound.contains(&it)) {
                [true, false] => continue,
                [false, true] => theirs.clone(),
                _ => own.merged(theirs),
            };
            let families = families([own, theirs]);
            for family in &families {
                let ours = select(&[SlotRange::ALL], own, family, |it| it == shard);
                let contested = select(&ours, theirs, family, |it| it == rival);
                for range in select(&contested, &judge, family, |it| it == rival) {
                    let keys = KeyFilter::new(*family, families.iter().copied());
                    state.drop_slots(range, &keys, rival);
                }
            }
        }
        // The families of two generations together may be more than a snapshot holds.
        state.slots = ownership;
    }

    /// Describes the slots that the state of their newest owner lacks. `hint` is the slot map of the cluster map.
    pub(super) fn gaps(&self, hint: &SlotMap) -> Vec<String> {
        let newest = self
            .maps
            .values()
            .fold(hint.clone(), |all, it| all.merged(it));
        let mut gaps = Vec::new();
        for owner in newest.owners() {
            let map = self.maps.get(&owner);
            for family in families(map.into_iter().chain([&newest])) {
                let mut slots = select(&[SlotRange::ALL], &newest, &family, |it| it == owner);
                if let Some(map) = map {
                    slots = select(&slots, map, &family, |it| it != owner);
                }
                let slots = Vec::from_iter(slots.iter().map(SlotRange::to_string)).join(" ");
                if !slots.is_empty() {
                    gaps.push(format!("{family}* in slots {slots} of shard {}", owner.0));
                }
            }
        }
        gaps
    }
}

/// The families of these maps, and the empty prefix for all other keys.
fn families<'m>(maps: impl IntoIterator<Item = &'m SlotMap>) -> BTreeSet<Prefix> {
    maps.into_iter()
        .flat_map(SlotMap::families)
        .chain([Prefix::EMPTY])
        .collect()
}

/// The parts of `ranges` in which `map` gives the family's keys an owner that `fits`.
fn select(
    ranges: &[SlotRange],
    map: &SlotMap,
    family: &Prefix,
    fits: impl Fn(ShardId) -> bool,
) -> Vec<SlotRange> {
    let owned = map.ranges_in(family).filter(|(_, owner)| fits(*owner));
    owned
        .flat_map(|(owned, _)| ranges.iter().filter_map(move |it| it.intersection(owned)))
        .collect()
}
