//! The thread that moves data out of sparse allocator pages, so that a [purge](super::purge) can return them.
//!
//! A pass walks all keyspaces twice, in short steps: first for a [`Census`], then to move the blocks of the sparsest pages.
//!
//! The *waste* is the free space in sparse pages. The *surplus* is all resident memory beyond the data, including that waste.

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
/// A step locks a keyspace for this long. It reads the clock after every [`VISITS`] visited items.
const STEP: Duration = Duration::from_micros(500);
const VISITS: usize = 1024;
/// Replaces `STEP` while writes fragment memory faster than the pass compacts it. To keep up, the pass must then hold the keyspace for
/// about as long as the writes do.
const LONG_STEP: Duration = Duration::from_millis(3);
/// A pass polls this many times, every [`PURGE_POLL`], for the end of its purge. A slow job can delay that purge.
const PURGE_POLLS: u32 = 200;
const PURGE_POLL: Duration = Duration::from_millis(5);
/// Concurrent writes can raise the surplus by as much as a pass lowers it. So the thread backs off only after this many consecutive passes
/// have moved data without lowering the surplus.
const SETBACKS_MAX: u32 = 8;
/// If a pass begins within this time after one that moved data, the writes that fragmented memory are probably still going on. Such a pass
/// may use `LONG_STEP` even during its census.
const RECENT: Duration = Duration::from_secs(5);
/// Less waste than this is never worth a pass: the last page of each size class is sparse anyway.
const THRESHOLD_BYTES_MIN: usize = 4 << 20;

/// When and how fast a node defragments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragSettings {
    /// Waste below this size is ignored.
    pub ignore_bytes: usize,
    /// Waste below this percentage of the data is ignored too.
    pub ignore_percent: usize,
    /// The percentage of one core that a pass uses: normally, and while writes fragment memory faster than the pass compacts it.
    pub cpu_percent: [u32; 2],
}

/// The counters of defragmentation.
#[derive(Clone, Copy, Debug, Default)]
pub struct DefragStats {
    /// The start of the current pass.
    pub running_since: Option<Instant>,
    /// The percentage of one core that the current pass uses.
    pub cpu_percent: u32,
    /// The duration of the finished passes.
    pub time: Duration,
    /// The number of allocations that were moved.
    pub hits: u64,
    /// The number of allocations that were left in place by passes that moved others.
    pub misses: u64,
}

/// A node's handle on the thread, which ends when this is dropped.
#[derive(Default)]
pub struct Defragmenter {
    settings: Mutex<Option<DefragSettings>>,
    stats: Mutex<DefragStats>,
}

impl Defragmenter {
    /// Changes the settings. `None` turns defragmentation off, and ends the current pass.
    pub fn configure(&self, settings: Option<DefragSettings>) {
        *lock(&self.settings) = settings;
    }

    /// The current counters.
    pub fn stats(&self) -> DefragStats {
        *lock(&self.stats)
    }

    /// Resets the counters to zero.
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
    // While passes follow each other without a pause: the `Sample` from before the first of them.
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

    /// Runs a pass. Returns whether it has lowered the surplus; `None` if it has moved nothing.
    ///
    /// `start` is the sample from just before this pass, and `series` the one from before a run of consecutive passes. If the process grows
    /// beyond them, the pass speeds up.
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

    /// Visits all allocations of all keyspaces, and moves those that `pick` selects. Returns false if a change of the settings has ended
    /// the walk early.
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
                let (started, cpu) = (Instant::now(), cpu_time());
                cell.with_keyspace(&self.running.log, |state| {
                    let until = Instant::now() + step;
                    while !is_done && Instant::now() < until {
                        is_done = state.defrag(&mut cursor, VISITS, pick);
                    }
                });
                // The time spent waiting for the lock or a CPU counts as part of the pause, or a busy machine would get less than `percent`.
                let period = (cpu_time() - cpu) * 100 / percent;
                (self.purges).serve_for(period.saturating_sub(started.elapsed()));
            }
        }
        true
    }
}

/// Runs `work` on a new heap. The thread's own heap would refill the sparse pages that it has from earlier passes.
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
