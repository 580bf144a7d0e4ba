//! When shards are to have a turn though nobody asks for one.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use base::Clock;
use tokio::time::{Instant, Sleep, sleep};

use crate::clock::SystemClock;

/// The alarms of one core, by the monotonic clock.
///
/// Most are called off before their time, and to set a timer can cost a system call. So there is one timer, which is only ever
/// brought forward, and may ring for nobody.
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

    /// In the place of the one that the shard had.
    pub(crate) fn set(&mut self, shard: usize, at: Option<Duration>) {
        match at {
            Some(at) => self.by_shard.insert(shard, at),
            None => self.by_shard.remove(&shard),
        };
    }

    /// Waits until one may be due. Dropping the future loses nothing.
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

    /// The shards whose time has come.
    pub(crate) fn take_due(&mut self) -> impl Iterator<Item = usize> {
        let now = SystemClock.monotonic();
        let due = self.by_shard.extract_if(.., move |_, at| *at <= now);
        due.map(|(shard, _)| shard)
    }
}
