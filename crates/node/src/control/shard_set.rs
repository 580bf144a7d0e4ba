//! Follows a map that has other shards than the last one.

use base::{ReplicaId, ShardId};
use meta::ClusterMap;
use shard::SnapshotMeta;

use super::Control;
use super::action::{Action, ShardOrder};

impl Control {
    /// Forgets the shards that `map` has removed, though it may have their ids again, and passes on their number.
    pub(super) fn follow_shard_set(&mut self, map: &ClusterMap, actions: &mut Vec<Action>) {
        let before = self.map.as_ref();
        if before.map_or(0, |before| before.resizing.version) == map.resizing.version {
            return;
        }
        let first_replica =
            |map: &ClusterMap, shard: &ShardId| Some(map.resizing.added.get(shard)?.first_replica);
        let is_kept = |shard: &ShardId| {
            shard.0 < map.shards
                && before.is_none_or(|it| first_replica(it, shard) == first_replica(map, shard))
        };
        self.placed.retain(|shard, _| is_kept(shard));
        self.led.retain(|shard, _| is_kept(shard));
        self.checks.retain(|shard, _| is_kept(shard));
        self.readiness.retain(is_kept);
        let count = before.map_or(0, |before| before.shards);
        if count != map.shards {
            actions.extend((0..count.max(map.shards)).map(|shard| Action::Shard {
                shard: ShardId(shard),
                order: ShardOrder::Shards(map.shards),
            }));
        }
    }

    /// The order that creates the replica, if it is an initial voter of an added shard.
    ///
    /// It must never be created twice. Only a map without it has it destroyed, and maps never go back within one start of
    /// a node. A map that has noted this start is newer than all that earlier starts have seen.
    pub(super) fn initial_voter(&self, shard: ShardId, replica: ReplicaId) -> Option<ShardOrder> {
        let added = self.map.as_ref()?.resizing.added.get(&shard)?;
        let membership = added.membership();
        let is_due = membership.get(replica).is_some() && self.is_noted();
        let meta = SnapshotMeta {
            term: added.term,
            index: added.index,
            membership,
            map: None,
            term_starts: meta::TermStarts::default(),
        };
        is_due.then(|| ShardOrder::Found {
            replica,
            meta: Box::new(meta),
        })
    }

    /// Whether a late order would bring a replica of a removed shard into its successor.
    pub(super) fn is_for_removed(&self, shard: ShardId, order: &ShardOrder) -> bool {
        let (Some(map), ShardOrder::AddLearner { replica, .. }) = (&self.map, order) else {
            return false;
        };
        !map.is_current(shard, *replica)
    }
}
