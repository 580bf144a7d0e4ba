//! The system's clocks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base::{Clock, Timestamp};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// Wall-clock time from the system, and a monotonic clock that counts suspension.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or(Duration::ZERO);
        Timestamp::from_millis(since.as_millis() as u64)
    }

    fn monotonic(&self) -> Duration {
        platform::monotonic()
    }
}

/// Ticks at the multiples of the period on the monotonic clock, so that the timers of a node wake it together. What is missed
/// is left out.
///
/// # Panics
/// If the period is zero.
pub fn ticks(period: Duration) -> Interval {
    let since_last = SystemClock.monotonic().as_nanos() % period.as_nanos();
    let next = period.saturating_sub(Duration::from_nanos(since_last as u64));
    let mut ticks = interval_at(Instant::now() + next, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}
