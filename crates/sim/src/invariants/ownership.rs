//! Each slot has exactly one owner in each key family, and each key is at its owner.
//!
//! A shard counts with the latest state that any of its replicas has reached. Between the two commits of a move, the source
//! still has the slots, but under the lock of that move, so only the target serves them.

use std::collections::{BTreeMap, BTreeSet};

use base::{Db, Prefix, ShardId, Slot, SlotMap, SlotRange, Timestamp};
use keyspace::ShardState;
use shard::Shard;

use super::{Invariant, Violation, violated};

#[derive(Debug, Default)]
pub(super) struct Ownership {
    shards: BTreeMap<ShardId, Latest>,
    /// The most slots that have had an owner, by family. It reaches their number once all shards have been seen.
    owned: BTreeMap<Prefix, usize>,
    /// How many batches of slots have left a shard.
    pub(super) handovers: u64,
}

#[derive(Debug)]
struct Latest {
    /// The term and index of the last applied entry, and the epoch of the map, which may change within the next one.
    position: (u64, u64, u64),
    slots: SlotMap,
    leaving: Vec<SlotRange>,
}

impl Ownership {
    /// A replica has taken a turn.
    pub(super) fn turned(
        &mut self,
        replica: &Shard,
        keyspace: &ShardState,
    ) -> Result<(), Violation> {
        let (shard, slots) = (replica.id(), keyspace.slots.map());
        let position = (replica.applied_term(), replica.applied(), slots.epoch());
        let known = self.shards.get(&shard);
        // A replica that has applied nothing may still wait for its snapshot.
        if position.0 == 0 || known.is_some_and(|known| known.position >= position) {
            return Ok(());
        }
        let latest = Latest {
            position,
            slots: slots.clone(),
            leaving: keyspace.locks.leaving().map(|(range, _)| range).collect(),
        };
        let has_changed =
            known.is_none_or(|it| it.slots != latest.slots || it.leaving != latest.leaving);
        let families: Vec<Prefix> = slots.families().chain([Prefix::EMPTY]).collect();
        let count = |slots: &SlotMap| -> usize {
            let ranges = families.iter().flat_map(|it| owned(slots, it, shard));
            ranges.map(SlotRange::count).sum()
        };
        self.handovers +=
            u64::from(has_changed && known.is_some_and(|it| count(&it.slots) > count(slots)));
        self.shards.insert(shard, latest);
        if has_changed {
            let families = self.shards.values().flat_map(|it| it.slots.families());
            let families: BTreeSet<Prefix> = families.chain([Prefix::EMPTY]).collect();
            families.iter().try_for_each(|it| self.check_slots(it))?;
        }
        check_keys(shard, keyspace)
    }

    fn check_slots(&mut self, family: &Prefix) -> Result<(), Violation> {
        // Nothing changes between two neighbouring bounds.
        let mut bounds = vec![0, Slot::COUNT];
        for (&shard, latest) in &self.shards {
            let ranges = owned(&latest.slots, family, shard);
            let ranges = ranges.chain(latest.leaving.iter().copied());
            bounds.extend(ranges.flat_map(|range| [range.first.index(), range.last.index() + 1]));
        }
        bounds.sort_unstable();
        bounds.dedup();
        let mut count = 0;
        for bounds in bounds.windows(2) {
            let slot = Slot::new(u16::try_from(bounds[0]).expect("it is a slot"));
            let owners = self.shards.iter();
            let owners = owners.filter(|(shard, latest)| {
                owned(&latest.slots, family, **shard).any(|it| it.contains(slot))
            });
            count += owners.clone().next().map_or(0, |_| bounds[1] - bounds[0]);
            let mut serving =
                owners.filter(|(_, it)| !it.leaving.iter().any(|it| it.contains(slot)));
            if let (Some((one, _)), Some((other, _))) = (serving.next(), serving.next()) {
                let text = format!(
                    "shards {} and {} both own slot {} of {family:?}",
                    one.0, other.0, bounds[0]
                );
                return violated(Invariant::Ownership, text);
            }
        }
        // A new family has had the owners of its parent.
        let before = family.longest_in(&self.owned).map_or(0, |(_, it)| *it);
        self.owned.insert(*family, count);
        match before.checked_sub(count) {
            Some(lost @ 1..) => violated(
                Invariant::Ownership,
                format!("{lost} slots of {family:?} have no owner"),
            ),
            _ => Ok(()),
        }
    }
}

fn owned<'m>(
    slots: &'m SlotMap,
    family: &Prefix,
    shard: ShardId,
) -> impl Iterator<Item = SlotRange> + use<'m> {
    (slots.ranges_in(family)).filter_map(move |(range, owner)| (owner == shard).then_some(range))
}

fn check_keys(shard: ShardId, keyspace: &ShardState) -> Result<(), Violation> {
    let mut stray = None;
    for db in Db::standard().filter(|db| !keyspace.slots.is_whole() && keyspace.len(*db) > 0) {
        keyspace.for_each(db, Timestamp::ZERO, &mut |entry| {
            if !keyspace.slots.is_for(entry.key()) {
                stray = Some(String::from_utf8_lossy(entry.key()).into_owned());
            }
        });
    }
    stray.map_or(Ok(()), |key| {
        let text = format!(
            "shard {} has the key {key}, but does not own its slot",
            shard.0
        );
        violated(Invariant::Ownership, text)
    })
}
