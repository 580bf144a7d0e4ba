//! Distinguishes a stalled request from a slow one.
//!
//! A request has no deadline. It is stalled once it has shown no progress for the sum of:
//!
//! 1. The time that its buffered bytes may need, at its share of a slow link. A client cannot see them move.
//! 2. The timeout of its [`Class`]. Like TCP's, it doubles with each stall, so a store that answers slowly still works.
//! 3. Half the time for which it has made progress, since a restart would lose that.
//!
//! A proxy or the server may buffer a whole upload, so silence cannot tell a slow upload from a lost one. It is then only
//! *suspect*, and goes on until all its bytes have had time at a far lower rate. A copy that is sent meanwhile ends the wait
//! if the link is fast. If the original wins, the timeout of its class grows, so later uploads need no copy.
//!
//! A download may be queued behind others, so it does not stall while a large one progresses.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use hyper::Method;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The bounds of the second and third part together.
const TIMEOUT_MIN: Duration = Duration::from_secs(4);
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// Time is counted in ticks, so that a pause of the process stalls no request.
const TICK: Duration = Duration::from_millis(250);
/// A slow link: 64 KiB/s.
const TICK_BYTES_MIN: usize = 16 << 10;
/// The slowest link behind a buffer of unknown size: 16 KiB/s.
const TICK_BYTES_HIDDEN: usize = 4 << 10;
/// A copy may be lost too, but each one also burdens a slow link. So their number grows only with the logarithm of the wait.
const COPY_TIME_FACTOR: u32 = 4;
/// Smaller responses arrive all the time, and hold nothing up.
const LARGE_DOWNLOAD_BYTES: usize = 128 << 10;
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
    /// Counts the ticks in which a large download has progressed.
    downloads: AtomicUsize,
    /// Only one upload at a time gets a copy, because copies slow a slow link further.
    copy: tokio::sync::Mutex<()>,
}

impl Link {
    /// Sends copies while an upload is suspect, each for [`COPY_TIME_FACTOR`] times the upload's age. Only ends with the response
    /// to one of them.
    pub(crate) async fn race<T, F: Future<Output = Option<T>>>(
        &self,
        mut is_suspect: watch::Receiver<bool>,
        copy: impl Fn() -> F,
    ) -> T {
        let began = Instant::now();
        while is_suspect.wait_for(|it| *it).await.is_ok() {
            let _turn = self.copy.lock().await;
            // The upload that had the turn may have raised the timeout.
            sleep(2 * TICK).await;
            if !*is_suspect.borrow() {
                continue;
            }
            let has_resumed = async { drop(is_suspect.wait_for(|it| !*it).await) };
            tokio::select! {
                Some(response) = copy() => return response,
                () = has_resumed => {}
                () = sleep(COPY_TIME_FACTOR * began.elapsed()) => {}
            }
        }
        std::future::pending().await
    }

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
    /// The bytes of an upload that may still be in a buffer of unknown size.
    hidden: usize,
    pub(crate) is_suspect: watch::Sender<bool>,
    /// [`Link::downloads`] at the last tick.
    downloads: usize,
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
            hidden: 0,
            is_suspect: watch::Sender::new(false),
            downloads: link.downloads.load(Relaxed),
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
        let (is_download, requests) = (
            self.class.method == Method::GET,
            self.link.requests.load(Relaxed),
        );
        if has_progressed && is_download && self.bytes > LARGE_DOWNLOAD_BYTES {
            self.link.downloads.fetch_add(1, Relaxed);
        }
        let downloads = std::mem::replace(&mut self.downloads, self.link.downloads.load(Relaxed));
        self.hidden = self
            .hidden
            .saturating_sub(TICK_BYTES_HIDDEN.div_ceil(requests));
        if has_progressed {
            self.buffered = self.bytes.min(self.buffered_max);
            self.hidden = if self.class.method == Method::PUT {
                self.bytes
            } else {
                0
            };
            (self.progressed_at, self.silence) = (self.age, Duration::ZERO);
        } else if is_download && downloads != self.downloads {
            self.silence = Duration::ZERO;
        } else if self.buffered > 0 {
            let drained = TICK_BYTES_MIN.max(self.link_bytes.wrapping_sub(before) / UNFAIRNESS);
            self.buffered = self.buffered.saturating_sub(drained.div_ceil(requests));
        } else {
            self.silence += TICK;
            self.silence_max = self.silence_max.max(self.silence);
        }
        let has_outlasted =
            |timeout| self.silence >= TIMEOUT_MAX.min(timeout + self.progressed_at / 2);
        let learned = self.link.timeouts().get(&self.class).copied();
        let is_suspect =
            self.hidden > 0 && has_outlasted(self.timeout.max(learned.unwrap_or_default()));
        self.is_suspect.send_replace(is_suspect);
        if self.hidden > 0 || !has_outlasted(self.timeout) {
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

    fn seconds_until_suspect(watchdog: &mut Watchdog<'_>) -> u64 {
        let mut is_suspect = |_: &_| watchdog.tick().is_ok() && *watchdog.is_suspect.borrow();
        (1..10_000).find(&mut is_suspect).unwrap() / 4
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
            let mut watchdog = watch(&link, Method::PUT);
            watchdog.progress.add(4 << 20);
            assert_eq!(seconds_until_suspect(&mut watchdog), expected);
            assert_eq!(seconds_until_stalled(watchdog), 256 * (others + 1));
        }
    }

    #[test]
    fn a_download_does_not_stall_behind_a_large_one() {
        let link = Link::default();
        let (mut large, mut queued) = (watch(&link, Method::GET), watch(&link, Method::GET));
        large.progress.add(LARGE_DOWNLOAD_BYTES);
        for _ in 0..1_000 {
            large.progress.add(1);
            large.tick().unwrap();
            (0..4).for_each(|_| queued.tick().unwrap());
        }
        assert_eq!(seconds_until_stalled(queued), 1_003);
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
