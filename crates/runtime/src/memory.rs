//! Measures the resident memory of this process against its memory limit. All the memory limits that a node enforces on its own, without
//! the Raft log, depend on this measurement.
//!
//! Each measurement is a [`ProcessUsage`]. It decides which large requests run ([`base::spare`]), when slow jobs start
//! ([`node::JobGate`]), when freed memory is returned ([`purge`]), and how far the memory budget of clients shrinks. The limits on data
//! are in [`node::NodeMemory`].

pub(crate) mod defrag;
pub(crate) mod huge_pages;
pub(crate) mod job_gate;
pub(crate) mod limit;
pub(crate) mod purge;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use node::ProcessUsage;

use crate::store::{Running, Store};

/// With less free memory than this, the process is measured often. A few large requests can fill half of a small process within a second.
const NEAR_BYTES: u64 = 640 << 20;
/// [`RELEASES_MEDIUM`] is set while the process has less than this left below its memory limit.
const RELEASING_BYTES: usize = 320 << 20;

/// Whether the allocator should return the pages of medium-sized blocks to the operating system as soon as they are freed, as it always
/// does for large blocks. A node sets this while it is less than 320 MiB below its memory limit.
pub static RELEASES_MEDIUM: AtomicBool = AtomicBool::new(false);

/// The resident memory of the process; 0 if the system does not report it.
pub(crate) fn resident_bytes() -> u64 {
    platform::Process::current().resident_bytes().unwrap_or(0)
}

impl Running {
    /// Adds a measurement to the monitor's history, with the process's current memory limit. Call it before the first request, and then
    /// once a second.
    pub(crate) fn sample_memory(&self, limit_bytes: Option<u64>) {
        self.monitor.sample(limit_bytes, self.usage());
        self.usage();
    }

    /// Measures the process, and updates the spare memory from which large requests reserve ([`base::spare`]).
    pub(crate) fn usage(&self) -> ProcessUsage {
        let usage = (self.monitor).usage(resident_bytes(), self.memory.used_bytes() as u64);
        if let Some(limit_bytes) = usage.limit_bytes {
            let spare = &self.memory.spare;
            let resident = usage.resident_bytes as usize;
            let lasting = resident - usage.rise_bytes as usize;
            spare.measured(resident, lasting, limit_bytes as usize);
            let is_short = spare.bytes().is_some_and(|it| it < RELEASING_BYTES);
            RELEASES_MEDIUM.store(is_short, Ordering::Relaxed);
        }
        usage
    }
}

impl Store {
    /// The memory of the data that cannot be spilled to the disk; `None` without tiering.
    pub fn pinned_bytes(&self) -> Option<u64> {
        Some(self.tier_status()?.pinned_bytes())
    }

    /// The tiering status. It includes the disk limit even before the shards run, because replica placement depends on that limit.
    pub(crate) fn tier_status(&self) -> Option<cluster_map::TierStatus> {
        let mut empty = cluster_map::TierStatus::default();
        empty.disk.limit_bytes = self.config().tiering.disk_limit_bytes?;
        self.running()
            .map_or(Some(empty), |it| it.memory.tier_status())
    }

    /// Measures the process forever, and passes its resident memory to `report`. Starts a purge if memory is short and the overhead beyond
    /// the data has risen suddenly. `limit_bytes` is the memory limit of the process, or 0 if it has none.
    pub async fn watch_memory(&self, limit_bytes: usize, report: impl Fn(usize)) {
        loop {
            let usage = self.running().map(Running::usage).unwrap_or_default();
            if usage.has_surge() {
                self.begin_memory_purge();
            }
            report(usage.resident_bytes as usize);
            let is_near = (1..usage.resident_bytes + NEAR_BYTES).contains(&(limit_bytes as u64));
            tokio::time::sleep(Duration::from_millis(if is_near { 50 } else { 1000 })).await;
        }
    }
}
