//! The system's clocks.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use base::{Clock, Moment, Timestamp};
use node::ClockLimits;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// The fields of this node's [`ClockLimits`]: the range of wall clocks that no majority of the nodes contradicts.
static LOW: AtomicI64 = AtomicI64::new(ClockLimits::NONE.low);
static HIGH: AtomicI64 = AtomicI64::new(ClockLimits::NONE.high);
static MAJORITY: AtomicI64 = AtomicI64::new(ClockLimits::NONE.majority);
static SETTLED: AtomicI64 = AtomicI64::new(ClockLimits::NONE.settled);

/// The node's clocks. The wall clock is the system's, but is corrected if the clocks of a majority of the nodes contradict it. The
/// monotonic clock keeps counting while the machine is suspended.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    /// Corrects a Unix time that was just read from the system clock, if it is outside the limits that the other nodes' clocks set.
    #[inline]
    pub fn correct(&self, time: Duration) -> Duration {
        let limits = ClockLimits {
            low: LOW.load(Relaxed),
            high: HIGH.load(Relaxed),
            ..ClockLimits::NONE
        };
        match limits == ClockLimits::NONE {
            true => time,
            false => within(limits, time),
        }
    }
}

#[inline(never)]
fn within(limits: ClockLimits, time: Duration) -> Duration {
    let (wall, monotonic) = (timestamp(time), platform::monotonic());
    match limits.correct(Moment { wall, monotonic }).wall {
        corrected if corrected == wall => time,
        corrected => Duration::from_millis(corrected.millis()),
    }
}

fn timestamp(time: Duration) -> Timestamp {
    Timestamp::from_millis(time.as_millis() as u64)
}

pub(crate) fn uncorrected() -> Moment {
    Moment {
        wall: timestamp(platform::unix_time()),
        monotonic: platform::monotonic(),
    }
}

pub(crate) fn set_limits(limits: ClockLimits) {
    LOW.store(limits.low, Relaxed);
    HIGH.store(limits.high, Relaxed);
    MAJORITY.store(limits.majority, Relaxed);
    SETTLED.store(limits.settled, Relaxed);
}

pub(crate) fn is_in_doubt() -> bool {
    ClockLimits {
        settled: SETTLED.load(Relaxed),
        ..ClockLimits::NONE
    }
    .is_in_doubt(uncorrected)
}

pub(crate) fn majority() -> i64 {
    MAJORITY.load(Relaxed)
}

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        timestamp(self.correct(platform::unix_time()))
    }

    fn monotonic(&self) -> Duration {
        platform::monotonic()
    }
}

/// Ticks at the multiples of `period` on the monotonic clock, so that the timers of a node share their wake-ups. Missed ticks are
/// skipped.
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
