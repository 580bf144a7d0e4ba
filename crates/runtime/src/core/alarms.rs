//! Timers for the turns that shards have scheduled for themselves.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use base::Clock;
use tokio::time::{Instant, Sleep, sleep};

use crate::clock::SystemClock;

/// The alarms of one core, by the monotonic clock.
///
/// Most alarms are cancelled before they are due, and setting a timer can cost a system call. So there is a single timer, which is only
/// ever moved earlier, and which may fire when no alarm is due.
pub(crate) struct Alarms {
    by_shard: BTreeMap<usize, Duration>,
    timer: Pin<Box<Sleep>>,
    rings_at: Option<Duration>,
}

impl Alarms {
    pub(crate) fn new() -> Alarms {
        Alarms {
            by_shard: BTreeMap::new(),
            timer: Box::pin(sleep(Duration::ZERO)),
            rings_at: None,
        }
    }

    /// Replaces the shard's alarm. `None` cancels it.
    pub(crate) fn set(&mut self, shard: usize, at: Option<Duration>) {
        match at {
            Some(at) => self.by_shard.insert(shard, at),
            None => self.by_shard.remove(&shard),
        };
    }

    /// Waits until an alarm may be due. The future is cancel-safe.
    pub(crate) async fn ringing(&mut self) {
        let Some(&next) = self.by_shard.values().min() else {
            return std::future::pending().await;
        };
        if self.rings_at.is_none_or(|at| next < at) {
            self.rings_at = Some(next);
            let wait = next.saturating_sub(SystemClock.monotonic());
            self.timer.as_mut().reset(Instant::now() + wait);
        }
        self.timer.as_mut().await;
        self.rings_at = None;
    }

    /// Removes the alarms that are due, and returns their shards.
    pub(crate) fn take_due(&mut self) -> impl Iterator<Item = usize> {
        let now = SystemClock.monotonic();
        let due = self.by_shard.extract_if(.., move |_, at| *at <= now);
        due.map(|(shard, _)| shard)
    }
}
