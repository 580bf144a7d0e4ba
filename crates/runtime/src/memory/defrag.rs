//! The thread that moves data out of sparse allocator pages, so that a [purge](super::purge) can return them.
//!
//! A pass walks all keyspaces twice, in short steps: first for a [`Census`], then to move the blocks of the sparsest pages.

mod census;
mod schedule;

use std::cell::Cell;
use std::ffi::c_void;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use base::defrag::{Cursor, Pick};
use base::lock;
use rustix::time::{ClockId, clock_gettime};
use tracing::debug;

use self::census::Census;
use self::schedule::{Sample, Schedule};
use super::purge::{Purge, Purges};
use crate::store::{Running, Store};

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// A step holds a keyspace for this long, and reads the clock after each so many visits.
const STEP: Duration = Duration::from_micros(500);
const VISITS: usize = 1024;
/// While writes outrun it, it needs about as much of the keyspace's time as they get.
const LONG_STEP: Duration = Duration::from_millis(3);
/// A pass waits this often and long for its purge, which a slow job delays.
const PURGE_POLLS: u32 = 200;
const PURGE_POLL: Duration = Duration::from_millis(5);
/// Writes can hide the gain of a pass. Only so many in a row without any show that moving does not help.
const SETBACKS_MAX: u32 = 8;
/// A pass that begins so soon after one that has moved data expects the same writes, and speeds up with them from its start.
const RECENT: Duration = Duration::from_secs(5);
/// Less waste is never worth a pass: the last page of each size class is sparse anyway.
const THRESHOLD_BYTES_MIN: usize = 4 << 20;

/// When and how fast a node defragments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragSettings {
    /// Less waste is ignored.
    pub ignore_bytes: usize,
    /// So is less than this percentage of the data.
    pub ignore_percent: usize,
    /// The share of one core that a pass takes: usually, and while writes fragment more than it compacts.
    pub cpu_percent: [u32; 2],
}

/// The counters of defragmentation.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefragStats {
    /// The start of the current pass.
    pub running_since: Option<Instant>,
    /// The share of one core that it takes now.
    pub cpu_percent: u32,
    /// The duration of the finished passes.
    pub time: Duration,
    /// The allocations that were moved.
    pub hits: u64,
    /// Those that were left in place while others moved.
    pub misses: u64,
}

/// A node's handle on the thread, which ends when this is dropped.
#[derive(Default)]
pub struct Defragmenter {
    settings: Mutex<Option<DefragSettings>>,
    stats: Mutex<DefragStats>,
}

impl Defragmenter {
    /// `None` turns it off, and ends the current pass.
    pub fn configure(&self, settings: Option<DefragSettings>) {
        *lock(&self.settings) = settings;
    }

    /// The current counters.
    pub fn stats(&self) -> DefragStats {
        *lock(&self.stats)
    }

    /// Counts from zero.
    pub fn reset_stats(&self) {
        let mut stats = lock(&self.stats);
        (stats.time, stats.hits, stats.misses) = Default::default();
    }

    pub(crate) fn start(store: &Arc<Store>) -> io::Result<()> {
        let purges = store.subscribe_to_purges();
        let store = Arc::downgrade(store);
        let thread = std::thread::Builder::new().name("defrag".into());
        thread.spawn(move || serve(&store, &purges)).map(drop)
    }

    fn settings(&self) -> Option<DefragSettings> {
        *lock(&self.settings)
    }
}

fn serve(store: &Weak<Store>, purges: &Purges) {
    let (mut schedule, mut known, origin) = (Schedule::default(), None, Instant::now());
    // The memory before the first of several passes in a row.
    let mut series = None;
    let (mut setbacks, mut moved_at) = (0, None);
    loop {
        let start: Option<Sample> = series.take();
        purges.serve_for(start.map_or(CHECK_EVERY, |_| Duration::ZERO));
        let Some(store) = &store.upgrade() else {
            return;
        };
        if let Some(running) = store.running() {
            super::huge_pages::follow(running.usage(), running.memory.used_bytes());
        }
        let settings = store.defrag.settings();
        if std::mem::replace(&mut known, settings) != settings {
            schedule = Schedule::default();
        }
        let (Some(running), Some(settings)) = (store.running(), settings) else {
            continue;
        };
        let pass = Pass {
            store,
            running,
            settings,
            purges,
        };
        let sample = pass.sample();
        if !schedule.is_due(sample, origin.elapsed()) {
            continue;
        }
        let (started, cpu) = (Instant::now(), cpu_time());
        lock(&store.defrag.stats).running_since = Some(started);
        let is_recent = moved_at.is_some_and(|at| started < at + RECENT);
        let has_gained = pass.run(start.or(is_recent.then_some(sample)), sample);
        moved_at = has_gained.map(|_| Instant::now()).or(moved_at);
        setbacks = match has_gained {
            Some(false) => SETBACKS_MAX.min(setbacks + 1),
            _ => 0,
        };
        match has_gained.is_some() && setbacks < SETBACKS_MAX {
            true => (schedule, series) = (Schedule::default(), start.or(Some(sample))),
            false => schedule.note_futile(pass.sample(), cpu_time() - cpu, origin.elapsed()),
        }
        let mut stats = lock(&store.defrag.stats);
        (stats.running_since, stats.cpu_percent) = (None, 0);
        stats.time += started.elapsed();
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime)
        .try_into()
        .unwrap_or_default()
}

struct Pass<'p> {
    store: &'p Store,
    running: &'p Running,
    settings: DefragSettings,
    purges: &'p Purges,
}

impl Pass<'_> {
    fn sample(&self) -> Sample {
        let (resident, data_bytes) = (
            super::resident_bytes() as usize,
            self.running.memory.used_bytes(),
        );
        let limit = self.running.monitor.latest().limit_bytes;
        Sample {
            data_bytes,
            surplus_bytes: resident.saturating_sub(data_bytes),
            free_bytes: limit.map_or(usize::MAX, |it| (it as usize).saturating_sub(resident)),
            threshold_bytes: (data_bytes / 100 * self.settings.ignore_percent)
                .max(self.settings.ignore_bytes)
                .max(THRESHOLD_BYTES_MIN),
        }
    }

    /// Returns whether it has lowered the surplus; `None` if it has moved nothing.
    fn run(&self, series: Option<Sample>, start: Sample) -> Option<bool> {
        let mut census = Census::default();
        let is_outrun = || series.is_some_and(|it| self.sample().has_outrun(it, 0));
        let is_complete = self.walk(&is_outrun, &mut |address, bytes| {
            census.count(address, bytes);
            false
        });
        let before = self.sample();
        let mut plan = census.plan(before.budget_bytes());
        debug!(
            before.data_bytes,
            before.surplus_bytes, plan.waste_bytes, plan.gain_bytes, "counted the sparse pages"
        );
        if !is_complete || plan.waste_bytes < before.threshold_bytes || plan.gain_bytes == 0 {
            return None;
        }
        let (mut hits, mut misses, moved_bytes) = (0, 0, Cell::new(0));
        let is_outrun = || {
            self.sample()
                .has_outrun(series.unwrap_or(start), moved_bytes.get())
        };
        super::huge_pages::note_fragmented();
        in_new_pages(|| {
            self.walk(&is_outrun, &mut |address, bytes| {
                let moves = plan.takes(address, bytes);
                *if moves { &mut hits } else { &mut misses } += 1;
                moved_bytes.set(moved_bytes.get() + usize::from(moves) * bytes);
                moves
            });
        });
        let mut stats = lock(&self.store.defrag.stats);
        stats.hits += hits;
        stats.misses += misses;
        drop(stats);
        let purged = Purge::track(|purge| self.store.send_purge(purge));
        for _ in (0..PURGE_POLLS).take_while(|_| !purged.is_closed()) {
            self.purges.serve_for(PURGE_POLL);
        }
        let after = self.sample();
        debug!(hits, after.surplus_bytes, "defragmented");
        Some(after.surplus_bytes + plan.gain_bytes / 4 < before.surplus_bytes)
    }

    /// Returns false if a change of the settings has ended it early.
    fn walk(&self, is_outrun: &dyn Fn() -> bool, pick: Pick<'_>) -> bool {
        let [least, most] = self.settings.cpu_percent.map(|it| it.clamp(1, 99));
        for cell in self.running.cells.iter() {
            let (mut cursor, mut is_done) = (Cursor::default(), false);
            while !is_done {
                if self.store.defrag.settings() != Some(self.settings) {
                    return false;
                }
                let (percent, step) = match is_outrun() {
                    true => (most, LONG_STEP),
                    false => (least.min(most), STEP),
                };
                lock(&self.store.defrag.stats).cpu_percent = percent;
                let cpu = cpu_time();
                cell.with_keyspace(&self.running.log, |state| {
                    let until = Instant::now() + step;
                    while !is_done && Instant::now() < until {
                        is_done = state.defrag(&mut cursor, VISITS, pick);
                    }
                });
                self.purges
                    .serve_for((cpu_time() - cpu) * (100 - percent) / percent);
            }
        }
        true
    }
}

/// Runs `work` on a new heap. The thread's own would refill the sparse pages that it has from earlier passes.
#[allow(unsafe_code)]
fn in_new_pages(work: impl FnOnce()) {
    unsafe extern "C" {
        fn mi_heap_new() -> *mut c_void;
        fn mi_heap_set_default(heap: *mut c_void) -> *mut c_void;
        fn mi_heap_delete(heap: *mut c_void);
    }
    if crate::small_address_space().is_some() {
        return work();
    }
    // SAFETY: these are the signatures in `mimalloc.h`, and both setters ignore a null heap. Only this thread uses the heap.
    // Deleting it frees no block: its pages pass to the thread's own heap.
    unsafe {
        let heap = mi_heap_new();
        let own = mi_heap_set_default(heap);
        work();
        mi_heap_set_default(own);
        mi_heap_delete(heap);
    }
}
