//! Makes the replicas on this node follow the cluster map.

use std::collections::{BTreeMap, BTreeSet};

use base::{Format, NodeId, ReplicaId, ShardId};
use cluster_map::{ClusterMap, NodeStatus, ReplicaStatus, Role};
use shard::SnapshotMeta;

use super::action::{Action, ShardOrder};
use super::damage;
use super::events::Recorder;
use super::output::Output;
use super::status_diff::has_forked;
use super::view::View;

/// The replicas on this node. They are created or destroyed only by a map that is known to be current.
#[derive(Debug, Default)]
pub(super) struct LocalReplicas {
    /// The replicas that exist, or whose creation was ordered.
    local: BTreeSet<(ShardId, ReplicaId)>,
    /// For each shard, the nodes with replicas, as last passed to it in [`ShardOrder::Placed`].
    placed: BTreeMap<ShardId, Vec<NodeId>>,
    /// Whether a peer or shard 0 has confirmed the map since this node started. The stored map may be stale.
    map_is_current: bool,
}

impl LocalReplicas {
    /// Whether this node has a replica of the shard, or has ordered one.
    pub(super) fn contains(&self, shard: ShardId) -> bool {
        let replicas = (shard, ReplicaId(0))..=(shard, ReplicaId(u64::MAX));
        self.local.range(replicas).next().is_some()
    }

    /// Marks the map as current if a map that has arrived from a peer or from shard 0 is at least as new.
    pub(super) fn note_epoch(&mut self, view: &View, epoch: u64) {
        self.map_is_current |= epoch >= view.epoch();
    }

    /// If a peer's status has the epoch of this node's map, marks the map as current, and creates and destroys replicas to match it.
    pub(super) fn confirm_map(&mut self, view: &View, epoch: u64, out: &mut Output) {
        if !self.map_is_current && view.map().is_some_and(|map| map.epoch == epoch) {
            self.map_is_current = true;
            self.reconcile(view, out);
        }
    }

    /// Records the replicas that the driver creates from the bootstrap map.
    pub(super) fn note_bootstrap(&mut self, view: &View, map: &ClusterMap) {
        for shard in map.shard_ids() {
            if let Some((replica, _)) = map.placed_on(shard, view.node()) {
                self.local.insert((shard, replica));
            }
        }
    }

    pub(super) fn note_status(&mut self, own: &NodeStatus) {
        self.local = own
            .replicas
            .iter()
            .map(|it| (it.shard, it.replica))
            .collect();
    }

    pub(super) fn retain_shards(&mut self, kept: &BTreeSet<ShardId>) {
        self.placed.retain(|shard, _| kept.contains(shard));
    }

    pub(super) fn announce_placements(&mut self, view: &View, out: &mut Output) {
        let Some(map) = view.map() else { return };
        for shard in map.shard_ids() {
            let nodes: Vec<NodeId> = map
                .placements_of(shard)
                .map(|(_, placement)| placement.node)
                .collect();
            if self.placed.get(&shard) != Some(&nodes) {
                self.placed.insert(shard, nodes.clone());
                out.order(shard, ShardOrder::Placed(nodes));
            }
        }
    }

    /// Creates and destroys local replicas to match the map. It does nothing before this node's first status, which lists the replicas
    /// that exist.
    pub(super) fn reconcile(&mut self, view: &View, out: &mut Output) {
        let (Some(map), Some(_), true) = (view.map(), view.own(), self.map_is_current) else {
            return;
        };
        let gone: Vec<(ShardId, ReplicaId)> = self
            .local
            .iter()
            .copied()
            .filter(|&(shard, replica)| {
                let is_listed = map
                    .placements
                    .get(&shard)
                    .is_some_and(|placed| placed.contains_key(&replica));
                // A replica with an id that the map has not allocated yet comes from a newer map.
                !is_listed && replica.0 < map.next_replica
            })
            .collect();
        for &(shard, replica) in &gone {
            // Before destroying the replica, compare its log with the leader's: it may hold writes that the other replicas lost while
            // this node was down.
            let own = view.replica_on(view.node(), shard, replica);
            if map.is_current(shard, replica) && own.is_some_and(|it| it.commit > 0) {
                let Some((_, leader)) = view.leading(shard) else {
                    continue;
                };
                let order = ShardOrder::Compare(replica, leader.term_starts.clone());
                out.order(shard, order);
            }
            self.local.remove(&(shard, replica));
            out.order(shard, ShardOrder::Destroy { replica });
        }
        for shard in map.shard_ids() {
            let Some((replica, placement)) = map.placed_on(shard, view.local().node) else {
                continue;
            };
            let has_one = self.contains(shard);
            if placement.role == Role::Learner && !has_one {
                self.local.insert((shard, replica));
                out.order(shard, ShardOrder::Create { replica });
            } else if !has_one && let Some(order) = initial_voter(view, shard, replica) {
                self.local.insert((shard, replica));
                out.order(shard, order);
            }
        }
    }
}

/// The order that creates the replica, if it is an initial voter of an added shard.
///
/// Such a voter must never be created twice, because it would forget its votes. It is destroyed only under a map that no longer lists
/// it, and a running node never goes back to an older map. After a restart, the order waits for a map that has recorded this start
/// (`is_registered`), because that map is newer than any that an earlier start has seen.
fn initial_voter(view: &View, shard: ShardId, replica: ReplicaId) -> Option<ShardOrder> {
    let added = view.map()?.resizing.added.get(&shard)?;
    let membership = added.membership();
    let is_due = membership.get(replica).is_some() && view.is_registered();
    let meta = SnapshotMeta {
        term: added.term,
        index: added.index,
        membership,
        map: None,
        term_starts: cluster_map::TermStarts::default(),
    };
    is_due.then(|| ShardOrder::Found {
        replica,
        meta: Box::new(meta),
    })
}

/// The shards that a new map keeps, or `None` if no resize has changed it. A shard that was removed and added again is not kept.
pub(super) fn kept_shards(view: &View, map: &ClusterMap) -> Option<BTreeSet<ShardId>> {
    let before = view.map();
    let first_replica =
        |map: &ClusterMap, shard: &ShardId| Some(map.resizing.added.get(shard)?.first_replica);
    let is_kept = |shard: &ShardId| {
        before.is_none_or(|it| first_replica(it, shard) == first_replica(map, shard))
    };
    let has_changed = before.map_or(0, |it| it.resizing.version) != map.resizing.version;
    has_changed.then(|| map.shard_ids().filter(is_kept).collect())
}

/// Passes the number of shards in a new map to the old and the new shards, if it has changed.
pub(super) fn announce_shard_count(view: &View, map: &ClusterMap, out: &mut Output) {
    let count = view.map().map_or(0, |before| before.shards);
    if count != map.shards {
        for shard in 0..count.max(map.shards) {
            out.order(ShardId(shard), ShardOrder::Shards(map.shards));
        }
    }
}

/// Passes the format of a new map to all shards if it has risen, and otherwise only to added shards. Those need it because the `Turn` of
/// a removed shard stays alive, and may have missed a rise before the shard was added again.
pub(super) fn announce_format(view: &View, map: &ClusterMap, out: &mut Output) {
    let (before, format) = (view.map().map(ClusterMap::format), map.format());
    let has_risen = before.unwrap_or(Format::FIRST) < format;
    let known = view.map().unwrap_or(map).shards;
    let shards = map.shard_ids().filter(|it| has_risen || it.0 >= known);
    let order = |shard| Action::Shard {
        shard,
        order: ShardOrder::Format(format),
    };
    out.extend(shards.map(order));
    if has_risen && before.is_some() {
        let text = format!(
            "all nodes support format {format}: the cluster uses it now, and nodes can no longer be rolled back"
        );
        out.info(text);
    }
}

/// Logs the faults that are new in this node's status.
pub(super) fn log_new_faults(
    view: &View,
    recorder: &mut Recorder,
    status: &NodeStatus,
    out: &mut Output,
) {
    if has_forked(status) && !view.own().is_some_and(has_forked) {
        let text = "this node's non-voting copy has writes that the voter has lost, and no longer follows it; \
                    `piccolo status` shows the remedy";
        out.warn(text.into());
    }
    damage::report(view, recorder, status, out);
    let has_diverged = |it: &&ReplicaStatus| it.quarantined && it.damage.is_none();
    for replica in status.replicas.iter().filter(has_diverged) {
        let before = view.replica_on(view.node(), replica.shard, replica.replica);
        if before.is_none_or(|before| !before.quarantined) {
            let shard = replica.shard.0;
            let text =
                format!("this node's replica of shard {shard} has diverged and will be replaced");
            out.warn(text);
        }
    }
    for replica in status.replicas.iter().filter(|it| it.busy) {
        let before = view.replica_on(view.node(), replica.shard, replica.replica);
        if before.is_none_or(|before| !before.busy) {
            out.warn(busy_warning(replica.shard));
        }
    }
}

pub(super) fn busy_warning(shard: ShardId) -> String {
    format!(
        "shard {} is busy: a script has run for longer than busy-reply-threshold; try SCRIPT KILL or FUNCTION KILL",
        shard.0
    )
}
