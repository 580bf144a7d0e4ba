//! The identity and the timeouts of a replica.

use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};

/// The configuration of a replica, fixed at its start.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The id of the shard.
    pub shard: ShardId,
    /// The id of this replica. An id is never reused for another copy.
    pub replica: ReplicaId,
    /// The node that holds this replica.
    pub node: NodeId,
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The election timeout: the minimum time without a leader before an election. It is several heartbeat intervals.
    pub election: Duration,
    /// How long a replica that cannot commit waits for the outcome of its proposals, before it reports them as uncertain.
    pub patience: Duration,
    /// The seed for randomized election timeouts. The replicas of a shard need different seeds.
    pub seed: u64,
    /// Whether a leader may read under a lease, which trusts the clocks. Otherwise a majority confirms each read.
    pub lease: bool,
}

impl Config {
    /// The time of the first heartbeat after `now`. All leaders on a node send heartbeats at the same moments, so that their messages to
    /// another node, and the responses, share packets.
    pub(crate) fn beat_after(&self, now: Duration) -> Duration {
        multiple_after(self.heartbeat, now)
    }

    /// The shortest [promise](crate::election) that a leader asks for: the time for which a follower refuses its vote to other candidates.
    /// It gives the leader a lease of at least one and a half heartbeat intervals.
    pub(crate) fn short_promise(&self) -> Duration {
        (self.heartbeat * 5 / 2)
            .max(self.election / 2)
            .min(self.election)
    }

    /// The election timeout in Raft ticks. One tick is one heartbeat interval.
    pub(crate) fn election_ticks(&self) -> usize {
        let ticks = self.election.as_micros() / self.heartbeat.as_micros().max(1);
        (ticks as usize).max(2)
    }
}

/// The first multiple of the period that is later than `now`.
pub(crate) fn multiple_after(period: Duration, now: Duration) -> Duration {
    let period = period.as_micros().max(1);
    Duration::from_micros(((now.as_micros() / period + 1) * period) as u64)
}
