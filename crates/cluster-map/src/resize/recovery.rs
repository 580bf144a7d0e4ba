//! The steps that a recovery puts in front of a resize, or of an empty one if there is none (format 4). See ADR 43.
//!
//! ```text
//! Change::Recover -> Survey -> Reconcile -> Assign -> Equip -> ...
//! ```
//!
//! Until Reconcile, the slot map and the remaining moves only tell where the keys should end up.

use std::collections::BTreeSet;

use base::{KeyFilter, NodeId, Prefix, Reconciled, ShardId, Slot};

use super::layout::owners_in;
use super::planner::moves_between;
use super::{Resize, ResizeChange, SlotMove, Work, require};
use crate::ClusterMap;

/// What the map holds about recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recoveries {
    /// How many have begun.
    pub count: u32,
    /// [`Reconciled::missing`] of the last one.
    pub missing: Vec<String>,
    /// [`Reconciled::outdated`] of the last one.
    pub outdated: Vec<String>,
}

impl Recoveries {
    /// A number between those of the tasks before and after the recovery with that count, even if shard 0 has lost some of them.
    pub fn fence(count: u32) -> u64 {
        u64::from(count) << 32
    }
}

impl ClusterMap {
    fn work(&self) -> Option<Work> {
        Some(self.resize()?.task?.work)
    }

    /// Whether a recovery has yet to choose the owners of the slots. Only then may a shard lose the end of its log.
    pub fn is_surveying(&self) -> bool {
        self.work() == Some(Work::Survey)
    }

    /// Whether slots may have two owners, or none.
    pub fn is_recovering(&self) -> bool {
        matches!(self.work(), Some(Work::Survey | Work::Assign))
    }

    /// Replaces the task in progress by [`Work::Survey`]. Without lost nodes, it continues the last recovery.
    pub(crate) fn begin_survey(&mut self, has_lost_nodes: bool) {
        if has_lost_nodes && !self.is_recovering() {
            self.resizing.recovery.missing.clear();
            self.resizing.recovery.outdated.clear();
        }
        let mut remaining = Vec::new();
        if let Some(moving) = self.resize().and_then(Resize::moving) {
            let (future, bytes) = (
                self.future_slots(),
                vec![moving.bytes / u64::from(moving.slots()); Slot::COUNT],
            );
            for family in self
                .families_under(&self.resizing.rules)
                .into_iter()
                .chain([Prefix::EMPTY])
            {
                let [before, after] = [&self.slots, &future].map(|it| owners_in(it, &family));
                remaining.extend(moves_between(family, &before, &after, &bytes));
            }
        }
        remaining.extend(self.resize().iter().flat_map(|it| &it.remaining));
        let (shards, slots, bytes) = self
            .resize()
            .map_or((self.shards, 0, 0), |it| (it.shards, it.slots, it.bytes));
        self.resizing.recovery.count = self.resizing.recovery.count.saturating_add(1);
        self.resizing.version = self.epoch + 1;
        self.use_added_shards();
        self.resizing.current = Some(Resize {
            shards,
            slots,
            bytes,
            remaining,
            task: Some(self.task(Work::Survey)),
            is_equipped: false,
            is_retired: false,
            failure: String::new(),
            moving_keys: KeyFilter::ALL,
        });
    }

    /// The step after [`Work::Survey`]. Its moves lead from the owners that were found to the planned ones.
    pub fn reconciliation(&self, found: Reconciled) -> ResizeChange {
        let (rules, planned) = (
            &self.resizing.rules,
            self.resize().map_or(&[][..], |it| &it.remaining),
        );
        let mut known = self.families_under(rules);
        known.extend(planned.iter().map(|it| it.family));
        let mut moves = Vec::new();
        for family in BTreeSet::from_iter(
            found
                .slots
                .families()
                .chain(rules.placed_apart())
                .chain([Prefix::EMPTY]),
        ) {
            let planned_as = known
                .iter()
                .rfind(|it| family.starts_with(it))
                .unwrap_or(&Prefix::EMPTY);
            let (mut after, mut bytes) = (owners_in(&self.slots, &family), vec![0; Slot::COUNT]);
            for it in planned.iter().filter(|it| it.family == *planned_as) {
                after[it.indexes()].fill(it.to);
                bytes[it.indexes()].fill(it.bytes / u64::from(it.slots()));
            }
            moves.extend(moves_between(
                family,
                &owners_in(&found.slots, &family),
                &after,
                &bytes,
            ));
        }
        moves.sort_by_key(|it| rules.group_of(&it.family).unwrap_or(u32::MAX));
        ResizeChange::Reconcile { found, moves }
    }

    pub(super) fn reconcile(
        &mut self,
        resize: &mut Resize,
        found: &Reconciled,
        moves: &[SlotMove],
    ) -> Option<()> {
        require(found.slots.shards() <= self.shards)?;
        let Recoveries {
            missing, outdated, ..
        } = &mut self.resizing.recovery;
        for (all, new) in [(missing, &found.missing), (outdated, &found.outdated)] {
            all.retain(|it| !new.contains(it));
            all.extend_from_slice(new);
        }
        (self.slots, self.resizing.routed_at) = (found.slots.clone(), self.epoch + 1);
        let left = moves
            .iter()
            .map(SlotMove::whole_slots)
            .fold(0, u32::saturating_add);
        (resize.remaining, resize.slots) = (moves.to_vec(), resize.slots.max(left));
        resize.task = Some(self.task(Work::Assign));
        resize.failure.clear();
        Some(())
    }

    pub(super) fn recreate(
        &mut self,
        shard: ShardId,
        voters: &[NodeId],
        reached: (u64, u64),
    ) -> Option<()> {
        require((1..self.shards).contains(&shard.0))?;
        self.raise_floor(reached)?;
        self.create_shard(shard, voters)?;
        self.use_added_shards();
        Some(())
    }
}
