//! Keeps a follower from starting an election after its own process has stalled. The leader then only seems silent, because its messages
//! are still unread.

use std::time::Duration;

use super::TurnConfig;

/// The time since the leader's last message, on the clock and in ticks. A stalled node misses ticks.
#[derive(Default)]
pub(super) struct Silence {
    since: Duration,
    ticks: u32,
    ticked_at: Duration,
}

impl Silence {
    /// Notes a message from the leader.
    pub(super) fn end(&mut self, now: Duration) {
        (self.since, self.ticks) = (now, 0);
    }

    /// Returns the time since the last tick.
    pub(super) fn tick(&mut self, now: Duration) -> Duration {
        self.ticks = self.ticks.saturating_add(1);
        now.saturating_sub(std::mem::replace(&mut self.ticked_at, now))
    }

    /// Whether the leader's silence is probably due to a stall of this node: an election timeout has passed since the leader's last
    /// message, but fewer than half of the expected ticks have run.
    pub(super) fn is_own_fault(&self, now: Duration, config: &TurnConfig) -> bool {
        now >= self.since + config.election && config.heartbeat * self.ticks < config.election
    }
}
