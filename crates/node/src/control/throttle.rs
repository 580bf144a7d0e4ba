//! Rate limits for work that visits all shards.
//!
//! During a rebalance every node reports at every tick, and each move changes the map three times. Planning, evaluating the
//! cluster state and broadcasting the map after each such event would cost nodes times shards per tick.

use std::time::Duration;

use super::{Control, SECOND};

/// The pause is a millisecond for each this many pairs of a node and a shard, so small clusters have none.
const PAIRS_PER_MILLISECOND: u64 = 50;

/// Runs work at once if it has not run lately, and otherwise once for all requests when the pause is over.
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

impl Control {
    /// The pause of all throttles: 256 ms for 50 nodes and 256 shards.
    pub(super) fn pause(&self) -> Duration {
        let pairs = self
            .map
            .as_ref()
            .map_or(0, |map| map.nodes.len() as u64 * u64::from(map.shards));
        Duration::from_millis(pairs / PAIRS_PER_MILLISECOND).min(SECOND)
    }
}
