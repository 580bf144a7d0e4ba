//! Keeps a node from blaming the leader for its own stall, after which the leader's messages are still unread.

use std::time::Duration;

use super::TurnConfig;

/// The silence of the leader, on the clock and in ticks. A stalled node misses ticks.
#[derive(Default)]
pub(super) struct Silence {
    since: Duration,
    ticks: u32,
    ticked_at: Duration,
}

impl Silence {
    /// A message of the leader has arrived.
    pub(super) fn end(&mut self, now: Duration) {
        (self.since, self.ticks) = (now, 0);
    }

    /// Returns the time since the last tick.
    pub(super) fn tick(&mut self, now: Duration) -> Duration {
        self.ticks = self.ticks.saturating_add(1);
        now.saturating_sub(std::mem::replace(&mut self.ticked_at, now))
    }

    /// Whether an election timeout has passed with less than half of its ticks.
    pub(super) fn is_own_fault(&self, now: Duration, config: &TurnConfig) -> bool {
        now >= self.since + config.election && config.heartbeat * self.ticks < config.election
    }
}
