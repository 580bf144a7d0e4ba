//! Decides which shard owns each key, when the shards' states are from different moments.
//!
//! If a state has missed a slot migration, some slots have two owners or none. The epochs in the states' slot maps show which owner is
//! newer.

use std::collections::{BTreeMap, BTreeSet};

use base::{KeyFilter, Prefix, ShardId, SlotMap, SlotRange};
use keyspace::ShardState;

/// The slot map of each shard that is read.
#[derive(Default)]
pub struct Owners {
    maps: BTreeMap<ShardId, SlotMap>,
    /// The shards for which the operator has requested an earlier state. Their ownership overrides that of the other shards.
    pub(super) rewound: BTreeSet<ShardId>,
}

impl Owners {
    /// Records the slots that a state owns.
    pub fn add(&mut self, shard: ShardId, state: &ShardState) {
        self.maps.insert(shard, state.slots.map().clone());
    }

    /// Removes from `state` the keys whose slots another shard's state also claims, if that claim is newer.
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
        // Restore the old slot map, because the key families of both maps together may exceed what a snapshot can hold.
        state.slots = ownership;
    }

    /// Describes the slots whose keys are missing: the shard that owned them last was not read, or its state is from before it received
    /// them. `hint` is the slot map from the cluster map.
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

/// The key families (prefixes with their own placement) of these maps, and the empty prefix for all other keys.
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
