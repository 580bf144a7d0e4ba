//! The threads that drive the [`Spiller`] and the [`Compactor`]. A node that has tiering off has neither.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use base::{Clock, Moment};
use node::tiering::{Access, Compactor, Hook, Settings, Spiller, Stats};
use wal::{RealDisk, Snapshots};

use super::Demands;
use crate::clock::SystemClock;
use crate::memory::purge;
use crate::store::Store;
use crate::{METRICS, MemoryLimit};

/// How often a thread returns its free memory.
const PURGE_EVERY: Duration = Duration::from_secs(1);
/// A thread that has worked for this long pauses for a tenth of this time. The keyspace's lock is not fair, so without the pause the cores
/// might not get it.
const BURST: Duration = Duration::from_millis(1);

impl Store {
    /// The counters of tiering; `None` if tiering is off, or the node has no data yet.
    pub fn tiering_stats(&self) -> Option<Stats> {
        let tiering = &self.running()?.tiering;
        tiering.is_on().then(|| tiering.stats())
    }

    /// The tiering status that this node reports to the others, including its read counters; `None` without tiering.
    pub fn tier_report(&self) -> Option<cluster_map::TierStatus> {
        let (mut status, stats) = (
            self.tier_status()?,
            self.tiering_stats().unwrap_or_default(),
        );
        let (_, reads, seconds) = METRICS.tier_read.read();
        status.usage = cluster_map::TierUsage {
            lookups: self
                .keyspace_metrics()
                .map(|it| it.lookups.hits)
                .sum::<u64>()
                + self.local_hits.get().map_or(0, |count| count()),
            loads: stats.loads,
            read_micros: (seconds * 1e6 / reads.max(1) as f64).ceil() as u64,
            damaged_reads: stats.damaged,
            ..status.usage
        };
        Some(status)
    }

    /// The configured tiering settings, completed with this process's memory limit, seed and metrics hook.
    pub(crate) fn tiering_settings(&self, seed: u64) -> Settings {
        let settings = self.config().tiering.clone();
        let hook = Hook::new(move |access, work| match access {
            Access::Read => METRICS.tier_read.time(|| settings.hook.wrap(access, work)),
            Access::Write => settings.hook.wrap(access, work),
        });
        Settings {
            process_bytes: MemoryLimit::detect(self.cores()).map_or(0, |it| it.bytes as usize),
            seed,
            hook,
            ..settings
        }
    }
}

pub(super) fn start(
    store: &Arc<Store>,
    snapshots: &Arc<Snapshots<RealDisk>>,
    demands: &Arc<Demands>,
) -> std::io::Result<Vec<JoinHandle<()>>> {
    if store.config().tiering.disk_limit_bytes.is_none() {
        return Ok(Vec::new());
    }
    let named = |name: &str| thread::Builder::new().name(name.into());
    let shared = (Arc::clone(store), Arc::clone(demands));
    let spiller = named("spiller").spawn(move || spill(&shared.0, &shared.1))?;
    let (store, snapshots, demands) = (
        Arc::clone(store),
        Arc::clone(snapshots),
        Arc::clone(demands),
    );
    let compactor = named("compactor").spawn(move || {
        let mut compactor = Compactor::new(Arc::clone(&store.wait_running().tiering), snapshots);
        repeat(&demands, |now| compactor.step(now, &mut store.driver()));
    })?;
    Ok(vec![spiller, compactor])
}

fn spill(store: &Store, demands: &Demands) {
    let (running, thread) = (store.wait_running(), thread::current());
    running.tiering.set_waker(move || thread.unpark());
    let mut spiller = Spiller::new(Arc::clone(&running.tiering), Arc::clone(&running.memory));
    repeat(demands, |monotonic| {
        running.tiering.note_format(store.format());
        let wall = SystemClock.now();
        let step = spiller.step(Moment { wall, monotonic }, &mut store.driver());
        step.unwrap_or_else(|failure| {
            running.log.fail(&failure);
            Duration::MAX
        })
    });
}

/// Calls `step` until the node stops. Each call returns the time to wait before the next.
fn repeat(demands: &Demands, mut step: impl FnMut(Duration) -> Duration) {
    let (mut purge_at, mut pause_at) = (Duration::ZERO, Duration::ZERO);
    while !demands.is_stopping() {
        let now = SystemClock.monotonic();
        if now >= purge_at {
            purge_at = now + PURGE_EVERY;
            purge::collect_all();
        }
        let wait = step(now);
        if !wait.is_zero() || now >= pause_at {
            thread::park_timeout(wait.max(BURST / 10));
            pause_at = SystemClock.monotonic() + BURST;
        }
    }
}
