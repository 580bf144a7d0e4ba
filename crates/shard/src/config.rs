//! Who a replica is, and the times that it goes by.

use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};

/// What a shard is told when it starts.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// Which shard this is.
    pub shard: ShardId,
    /// Which replica of it. Never used before for another copy.
    pub replica: ReplicaId,
    /// Where the replica is.
    pub node: NodeId,
    /// How often a leader is heard from.
    pub heartbeat: Duration,
    /// The least time without a leader after which another is elected; several heartbeats.
    pub election: Duration,
    /// So long after this replica was deposed those who wait for its entries are told that what became of
    /// them is uncertain, unless that is known before.
    pub patience: Duration,
    /// What election timeouts are drawn from. Replicas of a shard need different ones.
    pub seed: u64,
    /// Whether a leader may read under a lease, which trusts the clocks. Otherwise a majority confirms each read.
    pub lease: bool,
}

impl Config {
    /// When the next heartbeat after `now` is due. All that a node leads beats in the same moments, so that what it has for
    /// another node, and what that answers, travels together.
    pub(crate) fn beat_after(&self, now: Duration) -> Duration {
        multiple_after(self.heartbeat, now)
    }

    /// The shortest promise that a leader asks for. Its lease is one and a half heartbeats.
    pub(crate) fn short_promise(&self) -> Duration {
        (self.heartbeat * 5 / 2)
            .max(self.election / 2)
            .min(self.election)
    }

    /// Raft's clock: a tick is a heartbeat.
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
