//! The leader of each shard, as derived from the statuses of the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};
use cluster_map::{ClusterMap, Membership, NodeStatus, ReplicaStatus};

use super::action::ShardOrder;
use super::output::Output;

/// The leader of a shard according to one replica's status. Among several reports, the greatest by the derived order wins: first by
/// term, then by `is_self_reported`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leader {
    pub(super) term: u64,
    /// Whether the leader itself reported this, rather than a follower.
    pub(super) is_self_reported: bool,
    pub(super) node: NodeId,
    pub(super) replica: ReplicaId,
    /// Whether the leader reports a script that has run for longer than `busy-reply-threshold`.
    pub(super) is_busy: bool,
    commit: u64,
}

/// The known leaders. Every change is also passed to the shard on this node, which routes requests by it.
#[derive(Debug, Default)]
pub(super) struct Leaders {
    current: BTreeMap<ShardId, Leader>,
    /// When each shard's leader last reported, and the membership in that report.
    memberships: BTreeMap<ShardId, (Duration, Membership)>,
}

impl Leaders {
    pub(super) fn get(&self, shard: &ShardId) -> Option<&Leader> {
        self.current.get(shard)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ShardId, &Leader)> {
        self.current.iter().map(|(shard, leader)| (*shard, leader))
    }

    /// The number of shards that the node leads.
    pub(super) fn count_on(&self, node: NodeId) -> usize {
        self.current.values().filter(|it| it.node == node).count()
    }

    /// The membership that the shard's leader reported last, and the time of that report.
    pub(super) fn last_membership(&self, shard: ShardId) -> Option<&(Duration, Membership)> {
        self.memberships.get(&shard)
    }

    pub(super) fn memberships(&self) -> impl Iterator<Item = (ShardId, &Membership)> {
        self.memberships.iter().map(|(shard, (_, it))| (*shard, it))
    }

    pub(super) fn record_memberships(&mut self, now: Duration, all: Vec<(ShardId, Membership)>) {
        (self.memberships).extend(all.into_iter().map(|(shard, it)| (shard, (now, it))));
    }

    pub(super) fn retain_shards(&mut self, kept: &BTreeSet<ShardId>) {
        self.memberships.retain(|shard, _| kept.contains(shard));
    }

    /// Recomputes the leaders of all shards.
    pub(super) fn refresh_all<'s>(
        &mut self,
        map: &ClusterMap,
        statuses: impl Iterator<Item = (NodeId, &'s NodeStatus)>,
        out: &mut Output,
    ) {
        let mut leaders: BTreeMap<ShardId, Leader> = BTreeMap::new();
        for (node, status) in statuses {
            for replica in &status.replicas {
                if let Some(leader) = reported_leader(map, node, replica) {
                    let best = leaders.entry(replica.shard).or_insert(leader);
                    *best = (*best).max(leader);
                }
            }
        }
        for shard in map.shard_ids() {
            self.hint(shard, leaders.get(&shard), out);
        }
        self.current = leaders;
    }

    /// Recomputes the leader of one shard.
    pub(super) fn refresh<'s>(
        &mut self,
        map: &ClusterMap,
        statuses: impl Iterator<Item = (NodeId, &'s NodeStatus)>,
        shard: ShardId,
        out: &mut Output,
    ) {
        let reported = statuses.flat_map(|(node, status)| {
            let replicas = replicas_of(status, shard);
            replicas.filter_map(move |replica| reported_leader(map, node, replica))
        });
        let leader = reported.max();
        if shard.0 < map.shards {
            self.hint(shard, leader.as_ref(), out);
        }
        match leader {
            Some(leader) => self.current.insert(shard, leader),
            None => self.current.remove(&shard),
        };
    }

    fn hint(&self, shard: ShardId, leader: Option<&Leader>, out: &mut Output) {
        let is_busy = |leader: Option<&Leader>| leader.is_some_and(|leader| leader.is_busy);
        if is_busy(self.current.get(&shard)) != is_busy(leader) {
            let order = ShardOrder::Busy(is_busy(leader));
            out.order(shard, order);
        }
        if let Some(leader) = leader.filter(|it| self.current.get(&shard) != Some(it)) {
            let order = ShardOrder::Progress(leader.term, leader.commit);
            out.order(shard, order);
        }
        let leader = leader.map(|leader| leader.node);
        if self.current.get(&shard).map(|before| before.node) != leader {
            let order = ShardOrder::Hint { leader };
            out.order(shard, order);
        }
    }
}

/// The leader according to the status of a replica on that node.
fn reported_leader(map: &ClusterMap, node: NodeId, status: &ReplicaStatus) -> Option<Leader> {
    if !map.is_current(status.shard, status.replica) {
        return None;
    }
    let (node, replica) = if status.leads {
        (node, status.replica)
    } else {
        let replica = status.leader?;
        let placement = map.placements.get(&status.shard)?.get(&replica)?;
        (placement.node, replica)
    };
    Some(Leader {
        term: status.term,
        is_self_reported: status.leads,
        is_busy: status.busy,
        commit: status.commit,
        node,
        replica,
    })
}

fn replicas_of(status: &NodeStatus, shard: ShardId) -> impl Iterator<Item = &ReplicaStatus> {
    let first = status.replicas.partition_point(|it| it.shard < shard);
    let rest = status.replicas[first..].iter();
    rest.take_while(move |it| it.shard == shard)
}
