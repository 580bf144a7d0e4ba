//! One owner for each slot, among shards of which some have lost the end of their logs. See ADR 43.

use std::collections::BTreeSet;

use super::{Plane, SlotMap, SlotRange};
use crate::{FAMILIES_MAX, Prefix, ShardId, Slot};

/// The result of [`SlotMap::reconciled`]. The lists describe slots for people, one family in each item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconciled {
    /// The owners from now on.
    pub slots: SlotMap,
    /// The slots that no shard has. They begin empty.
    pub missing: Vec<String>,
    /// The slots whose newest copy is from before their last move.
    pub outdated: Vec<String>,
}

impl SlotMap {
    /// Gives each slot to the newest of the shards that own it by their own maps, which are `states` from shard 0 on. If none does,
    /// the last known owner gets it. The generation is `margin` beyond all these maps, and so replaces lost ones too.
    ///
    /// # Panics
    /// Without any state.
    pub fn reconciled(&self, states: &[SlotMap], margin: u64) -> Reconciled {
        let count = u32::try_from(states.len()).expect("shard ids are u32");
        let newest = states.iter().fold(self.clone(), |all, it| all.merged(it));
        let mut families: BTreeSet<Prefix> = newest.families().chain([Prefix::EMPTY]).collect();
        // A state of an earlier generation may keep a removed family apart.
        for family in states.iter().flat_map(SlotMap::families) {
            if families.len() <= FAMILIES_MAX {
                families.insert(family);
            }
        }
        let (mut planes, mut missing, mut outdated) = (Vec::new(), Vec::new(), Vec::new());
        for family in families {
            let mut claims = vec![None; Slot::COUNT];
            for (shard, map) in (0..).map(ShardId).zip(states) {
                for (slots, epoch) in map.plane(&family).epochs_of(shard) {
                    for claim in &mut claims[slots] {
                        *claim = Some((map.generation(), epoch, shard)).max(*claim);
                    }
                }
            }
            let holder = |slot: Slot| claims[slot.index()].map(|(.., shard)| shard);
            let known = newest.plane(&family);
            missing.extend(describe(family, |slot| holder(slot).is_none()));
            outdated.extend(describe(family, |slot| {
                claims[slot.index()].is_some_and(|(generation, epoch, shard)| {
                    let moves_seen = if generation == newest.generation() {
                        epoch
                    } else {
                        0
                    };
                    shard != known.owner(slot) || moves_seen < known.epoch_at(slot)
                })
            }));
            let owner = |slot| holder(slot).unwrap_or(ShardId(known.owner(slot).0 % count));
            planes.push((family, Plane::of_owners(owner)));
        }
        let slots = match count == 1 && newest.epoch() == 0 {
            // A shard that has always been alone is spared the checks of owners.
            true => newest,
            false => SlotMap::of_planes(newest.epoch() + margin, planes.remove(0).1, planes),
        };
        Reconciled {
            slots,
            missing,
            outdated,
        }
    }
}

fn describe(family: Prefix, is_listed: impl Fn(Slot) -> bool) -> Option<String> {
    let slots = Vec::from_iter(SlotRange::ALL.slots().filter(|it| is_listed(*it)));
    let runs = slots.chunk_by(|one, next| one.index() + 1 == next.index());
    let ranges = runs.map(|run| {
        SlotRange {
            first: run[0],
            last: run[run.len() - 1],
        }
        .to_string()
    });
    (!slots.is_empty()).then(|| format!("{family}* in slots {}", Vec::from_iter(ranges).join(" ")))
}
