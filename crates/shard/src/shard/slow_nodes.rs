//! Keeps slow nodes from leading the shard, and from holding it up. See ADR 50.

use std::cmp::Reverse;
use std::time::Duration;

use base::{Feature, NodeId, ReplicaId};
use meta::{Member, SlowNodes, slowness_rank};

use super::Shard;

impl Shard {
    /// Replaces the list of slow nodes, and of those that should not lead for other reasons.
    pub fn set_slow_nodes(&mut self, slow: SlowNodes, unfit: Vec<NodeId>) {
        (self.slow, self.unfit) = (slow, unfit);
    }

    /// The [rank](slowness_rank) of a member's node.
    pub fn slowness_rank(&self, replica: ReplicaId) -> u8 {
        let member = self.membership().get(replica);
        member.map_or(0, |it| slowness_rank(&self.slow, it.node))
    }

    /// Greater for a member that is a better successor.
    pub fn fitness(&self, replica: ReplicaId) -> impl Ord + use<> {
        let is_unfit = self
            .membership()
            .get(replica)
            .is_none_or(|it| self.unfit.contains(&it.node));
        Reverse((
            self.is_sick(replica.0),
            is_unfit,
            self.slowness_rank(replica),
        ))
    }

    /// Whether the node of the member with that id is sick.
    pub fn is_sick(&self, replica: u64) -> bool {
        let member = self.membership().get(ReplicaId(replica));
        member
            .and_then(|it| self.slow.get(&it.node))
            .is_some_and(|it| it.is_sick)
    }

    /// Whether this replica leads, and a majority of faster ones answer it.
    pub fn is_too_slow_to_lead(&self) -> bool {
        let is_up = |it: &Member| self.has_answered(it.replica.0, self.config.election);
        let may_lead = |node| !self.unfit.contains(&node);
        // The balancer of an older version would keep handing shards back to a distant node.
        self.is_leader()
            && (self.format.has(Feature::SlowNodes) || self.is_sick(self.config.replica.0))
            && self
                .membership()
                .outranks(self.config.node, &self.slow, is_up, may_lead)
    }

    /// Stops leading without a successor. The others elect one after their timeout.
    pub fn step_down(&mut self) {
        let term = self.term();
        self.raft.raft.become_follower(term, 0);
    }

    /// A slow replica lets the others campaign first.
    pub(super) fn campaign_delay(&self) -> Duration {
        self.config.election * u32::from(self.slow.contains_key(&self.config.node))
    }
}
