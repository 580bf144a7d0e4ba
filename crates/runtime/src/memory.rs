//! Compares the resident memory of this process with its limit, for all limits that are local to a node.
//!
//! Each measurement is a [`Usage`]. It decides which large requests run ([`base::spare`]), when slow jobs start ([`job_gate`]),
//! when freed memory is returned ([`purge`]), and how far the budget of clients shrinks. [`node::NodeMemory`] has the limits on data.

pub(crate) mod defrag;
pub(crate) mod huge_pages;
pub(crate) mod job_gate;
pub(crate) mod limit;
pub(crate) mod purge;

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::lock;

use crate::store::{Running, Store};

/// What a job may take even on a full node: a script's heap, the reply to a call, its own reply, and their copies.
const JOB_BYTES: u64 = 256 << 20;
/// With less free memory than this, memory is short.
const SHORT_BYTES: u64 = JOB_BYTES + JOB_BYTES / 2;
/// With less than this, it is measured often: a few large requests can fill half of a small process within a second.
const NEAR_BYTES: u64 = 640 << 20;
/// A surge is this much more overhead than in one of the last [`SAMPLES`], while memory is short.
const SURGE_BYTES: u64 = 48 << 20;
const SAMPLES: usize = 5;
/// See [`RELEASES_MEDIUM`].
const RELEASING_BYTES: usize = 320 << 20;

/// Tells the allocator to return the pages of medium blocks as they are freed. A node sets it while it has less than 320 MiB to spare.
pub static RELEASES_MEDIUM: AtomicBool = AtomicBool::new(false);

/// The memory of the process at one moment.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    limit_bytes: Option<u64>,
    resident_bytes: u64,
    /// The resident memory that is not data.
    overhead_bytes: u64,
    /// The most by which that exceeds one of the last [`SAMPLES`].
    rise_bytes: u64,
}

impl Usage {
    fn has_free(self, bytes: u64) -> bool {
        (self.limit_bytes).is_none_or(|limit| self.resident_bytes + bytes <= limit)
    }

    fn has_surge(self) -> bool {
        !self.has_free(SHORT_BYTES) && self.rise_bytes > SURGE_BYTES
    }
}

/// The recent samples, newest first.
#[derive(Default)]
pub(crate) struct Monitor(Mutex<VecDeque<Usage>>);

impl Monitor {
    /// Records a measurement and the current limit.
    fn sample(&self, limit_bytes: Option<u64>, mut usage: Usage) {
        usage.limit_bytes = limit_bytes;
        let mut samples = lock(&self.0);
        samples.push_front(usage);
        samples.truncate(SAMPLES);
    }

    fn latest(&self) -> Usage {
        lock(&self.0).front().copied().unwrap_or_default()
    }

    fn usage(&self, resident_bytes: u64, data_bytes: u64) -> Usage {
        let mut usage = self.latest();
        usage.resident_bytes = resident_bytes;
        usage.overhead_bytes = resident_bytes.saturating_sub(data_bytes);
        let least = lock(&self.0).iter().map(|it| it.overhead_bytes).min();
        usage.rise_bytes = least.map_or(0, |it| usage.overhead_bytes.saturating_sub(it));
        usage
    }
}

/// 0 if the system does not report it.
pub(crate) fn resident_bytes() -> u64 {
    platform::Process::current().resident_bytes().unwrap_or(0)
}

impl Running {
    /// Takes a sample with the current limit. Call it before the first request, and then once a second.
    pub(crate) fn sample_memory(&self, limit_bytes: Option<u64>) {
        self.monitor.sample(limit_bytes, self.usage());
        self.usage();
    }

    /// Measures the process, and updates [`base::spare`].
    pub(crate) fn usage(&self) -> Usage {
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
    /// The memory of the data that cannot spill; `None` without tiering.
    pub fn pinned_bytes(&self) -> Option<u64> {
        Some(self.tier_status()?.pinned_bytes())
    }

    /// It has the disk limit even before the shards run, because placement depends on that.
    pub(crate) fn tier_status(&self) -> Option<meta::TierStatus> {
        let mut empty = meta::TierStatus::default();
        empty.disk.limit_bytes = self.config().tiering.disk_limit_bytes?;
        self.running()
            .map_or(Some(empty), |it| it.memory.tier_status())
    }

    /// Keeps measuring the process, purges in a surge, and reports the resident memory. A `limit_bytes` of 0 means none.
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
