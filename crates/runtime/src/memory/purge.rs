//! Returns freed memory to the operating system.
//!
//! mimalloc releases a page only when the thread that allocated it calls into the allocator. Large values and flushed
//! databases are freed on another thread, so an idle node would keep their memory. A purge visits the threads that
//! allocate data: the cores, the workers, the defragmenter, and the thread that loads received snapshots.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

// Links the library that defines `mi_collect`.
use mimalloc as _;
use tokio::sync::mpsc;

use super::resident_bytes;
use crate::core::mailbox::Message;
use crate::snapshots::transfers::Job;
use crate::store::Store;

// SAFETY: these are the signatures in `mimalloc.h` and `malloc.h`. The functions have no preconditions and may be called on any thread.
#[allow(unsafe_code)]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
}

/// A purge is due if the resident memory is more than nine eighths of the data's size plus this much.
const SLACK_BYTES: usize = 32 << 20;
/// The time between full purges while there is such a surplus.
const FULL_EVERY: Duration = Duration::from_secs(5);
/// The time between full purges while the process is near its limit.
const FULL_EVERY_IF_SHORT: Duration = Duration::from_millis(500);
/// For this long after the data has shrunk, each tick does a partial purge (`collect_some`). That spreads the work, so that no single full
/// purge (`collect_all`) stalls a core.
const FOLLOW_FOR: Duration = Duration::from_secs(10);

/// Returns those free pages of the calling thread's heap that are cheap to find.
pub(crate) fn collect_some() {
    mi_collect(false);
}

/// Returns all free pages of the calling thread's heap.
pub(crate) fn collect_all() {
    mi_collect(true);
    // The first pass only schedules the release of the pages that it frees.
    mi_collect(true);
    // With a small address space, the data is in the system's allocator instead of mimalloc.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    malloc_trim(0);
}

/// Asks one thread to return its free memory.
#[derive(Clone, Debug)]
pub(crate) struct Purge {
    is_full: bool,
    /// The channel closes when all threads have dropped their requests.
    _done: Option<mpsc::Sender<()>>,
}

impl Purge {
    fn new(is_full: bool, _done: Option<mpsc::Sender<()>>) -> Purge {
        Purge { is_full, _done }
    }

    /// Purges the heap of the calling thread.
    pub(crate) fn run(self) {
        match self.is_full {
            true => collect_all(),
            false => collect_some(),
        }
    }

    /// Passes a full purge to `send`. The returned channel closes once every thread that received the purge has run it.
    pub(super) fn track(send: impl FnOnce(Purge)) -> mpsc::Receiver<()> {
        let (done, all_done) = mpsc::channel(1);
        send(Purge::new(true, Some(done)));
        all_done
    }

    async fn wait_for(send: impl FnOnce(Purge)) {
        Purge::track(send).recv().await;
    }
}

/// The purge requests for a thread that has no other mailbox.
pub struct Purges(std::sync::mpsc::Receiver<Purge>);

impl Purges {
    /// Sleeps, but purges the heap of the calling thread when asked.
    pub fn serve_for(&self, time: Duration) {
        let until = Instant::now() + time;
        while let Ok(purge) = self
            .0
            .recv_timeout(until.saturating_duration_since(Instant::now()))
        {
            purge.run();
        }
    }
}

/// Decides when a node purges its memory automatically.
#[derive(Default)]
pub(crate) struct Purger {
    used_bytes: usize,
    follow_until: Duration,
    last_full: Duration,
}

impl Purger {
    pub(crate) fn tick(&mut self, store: &Store, now: Duration) {
        let used = store
            .running()
            .map_or(0, |running| running.memory.used_bytes());
        if std::mem::replace(&mut self.used_bytes, used) > used + SLACK_BYTES {
            self.follow_until = now + FOLLOW_FOR;
        }
        let interval = match store.running() {
            Some(running) if running.monitor.latest().is_short() => FULL_EVERY_IF_SHORT,
            _ => FULL_EVERY,
        };
        let is_full = now >= self.last_full + interval;
        if is_full {
            self.last_full = now;
        }
        if now < self.follow_until
            || (is_full && resident_bytes() as usize > used + used / 8 + SLACK_BYTES)
        {
            store.send_purge(Purge::new(is_full, None));
        }
    }
}

impl Store {
    /// Includes one more thread in all later purges. That thread must serve the returned [`Purges`].
    pub fn subscribe_to_purges(&self) -> Purges {
        let (sender, receiver) = std::sync::mpsc::channel();
        base::lock(&self.purged_threads).push(sender);
        Purges(receiver)
    }

    /// The number of deleted values that wait to be freed in the background, and the number that were already freed.
    pub fn lazy_frees(&self) -> (usize, usize) {
        self.running().map_or((0, 0), |running| {
            let pending = running.log.pending_drops.load(Ordering::Acquire);
            (pending, running.log.drops.load(Ordering::Relaxed))
        })
    }

    /// Resets the count of freed values in [`Store::lazy_frees`].
    pub fn reset_lazy_frees(&self) {
        if let Some(running) = self.running() {
            running.log.drops.store(0, Ordering::Relaxed);
        }
    }

    /// Waits until the values that were deleted so far are freed.
    pub async fn lazy_frees_done(&self) {
        if let Some(running) = self.running() {
            running.log.dropped().await;
        }
    }

    /// Waits until deleted values are freed, then returns the free memory of this node to the operating system.
    pub async fn purge_memory(&self) {
        if let Some(running) = self.running() {
            Purge::wait_for(|purge| running.log.purge_after_drops(purge)).await;
        }
        Purge::wait_for(|purge| self.send_purge(purge)).await;
    }

    /// Starts a purge without waiting for it.
    pub fn begin_memory_purge(&self) {
        self.send_purge(Purge::new(true, None));
    }

    /// Asks each thread to return the free pages that are cheap to find.
    pub(crate) fn begin_partial_purge(&self) {
        self.send_purge(Purge::new(false, None));
    }

    pub(super) fn send_purge(&self, purge: Purge) {
        base::lock(&self.purged_threads).retain(|it| it.send(purge.clone()).is_ok());
        for core in 0..self.cores() {
            self.mailbox(core).post(Message::Purge(purge.clone()));
        }
        for cell in self.all_cells() {
            cell.worker.purge(purge.clone());
        }
        if let Some(threads) = self.traffic.snapshots() {
            threads.transfers.post(Job::Purge(purge));
        }
    }
}
