//! Distinguishes a stalled request from a slow one.
//!
//! A request has no deadline. It is stalled once it has shown no progress for the sum of:
//!
//! 1. The time that its buffered bytes may need, at its share of a slow link. A client cannot see them move.
//! 2. The timeout of its [`Class`]. Like TCP's, it doubles with each stall, so a store that answers slowly still works.
//! 3. Half the time for which it has made progress, since a restart would lose that.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hyper::Method;

/// The bounds of the second and third part together.
const TIMEOUT_MIN: Duration = Duration::from_secs(4);
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// Time is counted in ticks, so that a pause of the process stalls no request.
const TICK: Duration = Duration::from_millis(250);
/// A slow link: 64 KiB/s.
const TICK_BYTES_MIN: usize = 16 << 10;
/// On a faster link, a request is assumed to get at least an eighth of its fair share.
const UNFAIRNESS: usize = 8;

/// Requests that a store answers about equally fast.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Class {
    pub(crate) method: Method,
    pub(crate) has_query: bool,
    /// The order of magnitude of the body's length.
    pub(crate) magnitude: Option<u32>,
}

/// The state that the requests to one server share.
#[derive(Debug, Default)]
pub(crate) struct Link {
    timeouts: Mutex<HashMap<Class, Duration>>,
    requests: AtomicUsize,
    bytes: AtomicUsize,
}

impl Link {
    fn timeouts(&self) -> MutexGuard<'_, HashMap<Class, Duration>> {
        self.timeouts.lock().expect("no holder panics")
    }
}

/// Counts the bytes of one request and its response.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<AtomicUsize>);

impl Progress {
    pub(crate) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes, Relaxed);
    }
}

/// Watches one request.
pub(crate) struct Watchdog<'l> {
    link: &'l Link,
    class: Class,
    timeout: Duration,
    pub(crate) progress: Progress,
    buffered_max: usize,
    buffered: usize,
    /// The totals of the request and of the link at the last tick.
    bytes: usize,
    link_bytes: usize,
    age: Duration,
    progressed_at: Duration,
    /// The time without progress or buffered bytes, and its maximum so far.
    silence: Duration,
    silence_max: Duration,
}

impl Watchdog<'_> {
    pub(crate) fn new(link: &Link, class: Class, buffered_max: usize) -> Watchdog<'_> {
        link.requests.fetch_add(1, Relaxed);
        let timeout = link.timeouts().get(&class).copied();
        Watchdog {
            link,
            class,
            timeout: timeout.unwrap_or(TIMEOUT_MIN),
            progress: Progress::default(),
            buffered_max,
            buffered: 0,
            bytes: 0,
            link_bytes: link.bytes.load(Relaxed),
            age: Duration::ZERO,
            progressed_at: Duration::ZERO,
            silence: Duration::ZERO,
            silence_max: Duration::ZERO,
        }
    }

    /// Runs the request to its end, or returns for how long it has stalled.
    pub(crate) async fn run<T>(mut self, request: impl Future<Output = T>) -> Result<T, Duration> {
        let mut request = std::pin::pin!(request);
        loop {
            match tokio::time::timeout(TICK, &mut request).await {
                Ok(outcome) => {
                    self.count_progress();
                    self.set_timeout(|it| (it / 2).max(2 * self.silence_max));
                    return Ok(outcome);
                }
                Err(_) => self.tick()?,
            }
        }
    }

    fn count_progress(&mut self) -> bool {
        let bytes = self.progress.0.swap(0, Relaxed);
        self.link.bytes.fetch_add(bytes, Relaxed);
        self.bytes += bytes;
        bytes > 0
    }

    fn tick(&mut self) -> Result<(), Duration> {
        self.age += TICK;
        let has_progressed = self.count_progress();
        let before = std::mem::replace(&mut self.link_bytes, self.link.bytes.load(Relaxed));
        if has_progressed {
            self.buffered = self.bytes.min(self.buffered_max);
            (self.progressed_at, self.silence) = (self.age, Duration::ZERO);
        } else if self.buffered > 0 {
            let drained = TICK_BYTES_MIN.max(self.link_bytes.wrapping_sub(before) / UNFAIRNESS);
            let share = drained.div_ceil(self.link.requests.load(Relaxed));
            self.buffered = self.buffered.saturating_sub(share);
        } else {
            self.silence += TICK;
            self.silence_max = self.silence_max.max(self.silence);
        }
        if self.silence < TIMEOUT_MAX.min(self.timeout + self.progressed_at / 2) {
            return Ok(());
        }
        self.set_timeout(|it| it.max(2 * self.timeout));
        Err(self.age - self.progressed_at)
    }

    fn set_timeout(&self, update: impl FnOnce(Duration) -> Duration) {
        let mut timeouts = self.link.timeouts();
        let timeout = timeouts.entry(self.class.clone()).or_default();
        *timeout = update(*timeout).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
    }
}

impl Drop for Watchdog<'_> {
    fn drop(&mut self) {
        self.link.requests.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch(link: &Link, method: Method) -> Watchdog<'_> {
        let class = Class {
            method,
            has_query: false,
            magnitude: None,
        };
        Watchdog::new(link, class, 128 << 10)
    }

    fn seconds_until_stalled(mut watchdog: Watchdog<'_>) -> u64 {
        let stalled = (0..10_000).find_map(|_| watchdog.tick().err());
        stalled.unwrap().as_secs()
    }

    #[test]
    fn the_timeout_of_a_class_doubles_up_to_a_bound() {
        let link = Link::default();
        for expected in [4, 8, 16, 32, 64, 120, 120] {
            assert_eq!(seconds_until_stalled(watch(&link, Method::PUT)), expected);
        }
        assert_eq!(seconds_until_stalled(watch(&link, Method::GET)), 4);
    }

    #[test]
    fn buffered_bytes_get_their_share_of_a_slow_link() {
        for (others, expected) in [(0, 6), (7, 20)] {
            let link = Link::default();
            let _others = Vec::from_iter((0..others).map(|_| watch(&link, Method::PUT)));
            let watchdog = watch(&link, Method::PUT);
            watchdog.progress.add(4 << 20);
            assert_eq!(seconds_until_stalled(watchdog), expected);
        }
    }

    #[test]
    fn a_request_runs_for_as_long_as_it_progresses() {
        let link = Link::default();
        let mut watchdog = watch(&link, Method::PUT);
        for _ in 0..10_000 {
            watchdog.progress.add(1);
            (0..12).for_each(|_| watchdog.tick().unwrap());
        }
        assert_eq!(seconds_until_stalled(watchdog), 120);
    }
}
