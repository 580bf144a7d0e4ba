//! What the balancer asks about nodes and shards.

use std::collections::BTreeSet;
use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};

use super::{Move, Observed, ObservedShard, PlanConfig};
use crate::{ClusterMap, Indexing, Member, NodeEntry, NodeState, Placement, Role};

/// The map, the observation and the configuration together.
pub(super) struct View<'a> {
    pub(super) map: &'a ClusterMap,
    observed: &'a Observed,
    pub(super) config: &'a PlanConfig,
    superseded: BTreeSet<NodeId>,
}

impl<'a> View<'a> {
    pub(super) fn new(
        map: &'a ClusterMap,
        observed: &'a Observed,
        config: &'a PlanConfig,
    ) -> View<'a> {
        View {
            map,
            observed,
            config,
            superseded: superseded(map, observed),
        }
    }

    /// Whether the node can be counted on now.
    pub(super) fn is_live(&self, node: NodeId) -> bool {
        let silent = self.observed.alive.get(&node);
        silent.is_some_and(|&silent| silent <= self.config.alive_within)
            && !self.is_superseded(node)
    }

    /// Whether the node is down and another one runs in its place, as after the loss of a disk.
    pub(super) fn is_superseded(&self, node: NodeId) -> bool {
        self.superseded.contains(&node)
    }

    /// Whether the node has not been silent for a moment.
    pub(super) fn is_heard(&self, node: NodeId) -> bool {
        self.observed.alive.get(&node) == Some(&Duration::ZERO)
    }

    /// Whether the node is to be replaced for having been silent.
    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        let silent = self.observed.alive.get(&node);
        let is_overdue = silent.is_some_and(|&silent| silent > self.config.down_after);
        (is_overdue && !self.is_live(node)) || self.is_superseded(node)
    }

    /// What the node is used for; `None` if it does not belong to the cluster.
    pub(super) fn state(&self, node: NodeId) -> Option<NodeState> {
        self.map.nodes.get(&node).map(|entry| entry.state)
    }

    /// Whether the node may get replicas and leaderships now, as far as its disk has no say in it.
    pub(super) fn serves(&self, node: NodeId) -> bool {
        self.state(node) == Some(NodeState::Member) && self.is_live(node)
    }

    /// Whether the node may get a further replica now.
    pub(super) fn takes_replicas(&self, node: NodeId) -> bool {
        self.serves(node)
            && !self.observed.nearly_full.contains(&node)
            && !self.refuses_writes(node)
    }

    /// Whether the disk of the node refuses writes, so that it should not lead.
    pub(super) fn refuses_writes(&self, node: NodeId) -> bool {
        self.observed.refusing.contains(&node)
    }

    /// Whether the node is too slow to lead that shard.
    pub(super) fn is_too_slow(&self, node: NodeId, shard: &ObservedShard) -> bool {
        let may_lead = |it| self.serves(it) && !self.refuses_writes(it);
        (shard.membership).outranks(
            node,
            &self.observed.slow,
            |it| self.is_live(it.node),
            may_lead,
        )
    }

    /// The size of the shard's data; 0 if unknown.
    pub(super) fn shard_bytes(&self, shard: ShardId) -> u64 {
        self.observed.shard_bytes.get(&shard).copied().unwrap_or(0)
    }

    /// Whether the node's process can hold that much data, with an eighth to spare for overhead.
    pub(super) fn fits_memory(&self, node: NodeId, bytes: u64) -> bool {
        let limit = self.observed.memory_limits.get(&node);
        limit.is_none_or(|limit| bytes <= limit / 8 * 7)
    }

    /// Whether the node still accepts writes with that much data, likewise.
    pub(super) fn fits_guard(&self, node: NodeId, bytes: u64) -> bool {
        let guard = self.observed.memory_guards.get(&node);
        guard.is_none_or(|guard| bytes <= guard / 8 * 7) && self.fits_memory(node, bytes)
    }

    pub(super) fn is_over_guard(&self, node: NodeId, bytes: u64) -> bool {
        let guard = self.observed.memory_guards.get(&node);
        guard.is_some_and(|guard| bytes > *guard)
    }

    /// The nodes that [serve](Self::serves).
    pub(super) fn serving(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.map.nodes.keys().copied();
        nodes.filter(|&node| self.serves(node))
    }

    /// The shard as its leader sees it; `None` if no leader is known, or if that knowledge is old.
    pub(super) fn shard(&self, shard: ShardId) -> Option<&'a ObservedShard> {
        let seen = self.observed.shards.get(&shard)?;
        self.is_live(seen.leader_node).then_some(seen)
    }

    /// Where the map has the replica.
    pub(super) fn placement(&self, shard: ShardId, replica: ReplicaId) -> Option<Placement> {
        self.map.placements.get(&shard)?.get(&replica).copied()
    }

    /// Whether the replica lives and has what the leader has.
    pub(super) fn is_healthy(&self, shard: &ObservedShard, member: &Member) -> bool {
        self.has_log(shard, member) && !self.is_quarantined(member)
    }

    /// The same for its log alone, which is all that a quorum needs.
    pub(super) fn has_log(&self, shard: &ObservedShard, member: &Member) -> bool {
        let caught_up = member.replica == shard.leader || shard.caught_up.contains(&member.replica);
        caught_up
            && self.is_live(member.node)
            && (!self.is_quarantined(member) || self.is_damaged(member.replica))
    }

    /// Why this replica could not answer the searches that the leader can, if so.
    pub(super) fn indexing(&self, replica: ReplicaId, seen: &ObservedShard) -> Option<Indexing> {
        let all = &self.observed.indexing;
        all.get(&replica)
            .copied()
            .filter(|_| !all.contains_key(&seen.leader))
    }

    pub(super) fn is_damaged(&self, replica: ReplicaId) -> bool {
        self.observed.damaged.contains(&replica)
    }

    /// Whether the replica's state differs from the majority's.
    pub(super) fn is_quarantined(&self, member: &Member) -> bool {
        self.observed.quarantined.contains(&member.replica)
    }

    /// Whether the replica in the map has still to become a voter that has caught up.
    pub(super) fn is_catching_up(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        placement: Placement,
    ) -> bool {
        match self.shard(shard) {
            None => placement.role == Role::Learner,
            Some(seen) => match seen.membership.get(replica) {
                None => placement.role == Role::Learner,
                Some(member) => member.role == Role::Learner && !self.is_healthy(seen, member),
            },
        }
    }

    /// The move that an operator wants of the shard, if it can be done.
    pub(super) fn wish(&self, shard: ShardId) -> Option<Move> {
        let wish = self.config.moves.get(&shard)?;
        let can = self.takes_replicas(wish.to) || self.map.placed_on(shard, wish.to).is_some();
        (can && wish.from != wish.to).then_some(*wish)
    }
}

/// The nodes that are down while exactly one running node has their address or name. Several would indicate a cloned
/// configuration. A wrong guess only moves replicas early: the node stays a member.
fn superseded(map: &ClusterMap, observed: &Observed) -> BTreeSet<NodeId> {
    let is_up = |node: &NodeId| observed.alive.get(node) == Some(&Duration::ZERO);
    let (up, down): (Vec<_>, Vec<_>) = map.nodes.iter().partition(|(node, _)| is_up(node));
    let is_taken = |entry: &NodeEntry, field: fn(&NodeEntry) -> &str| {
        let same = up.iter().filter(|(_, other)| field(other) == field(entry));
        same.count() == 1
    };
    down.into_iter()
        .filter(|(_, entry)| is_taken(entry, |it| &it.address) || is_taken(entry, |it| &it.name))
        .map(|(&node, _)| node)
        .collect()
}
