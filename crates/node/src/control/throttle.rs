//! Rate limits for work that visits all shards.
//!
//! During a rebalance every node reports at every tick, and each move changes the map three times. Planning, evaluating the
//! cluster state and broadcasting the map after each such event would cost nodes times shards per tick.

use std::time::Duration;

use cluster_map::ClusterMap;

use super::SECOND;

/// The pause is one millisecond per this many (node, shard) pairs, so small clusters have none.
const PAIRS_PER_MILLISECOND: u64 = 50;

/// Lets work run at once if the pause since its last run is over. Otherwise all requests are merged into one run at the end of the
/// pause.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    is_requested: bool,
    not_before: Duration,
}

impl Throttle {
    pub(super) fn request(&mut self) {
        self.is_requested = true;
    }

    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.is_requested && now >= self.not_before
    }

    /// Whether the work is to run now. If so, the next pause begins.
    pub(super) fn take(&mut self, now: Duration, pause: Duration) -> bool {
        let is_due = self.is_due(now);
        if is_due {
            (self.is_requested, self.not_before) = (false, now + pause);
        }
        is_due
    }
}

/// The pause for a cluster of that size: 256 ms for 50 nodes and 256 shards.
pub(super) fn pause_for(map: &ClusterMap) -> Duration {
    let pairs = map.nodes.len() as u64 * u64::from(map.shards);
    Duration::from_millis(pairs / PAIRS_PER_MILLISECOND).min(SECOND)
}
