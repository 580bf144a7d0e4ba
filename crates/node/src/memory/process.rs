//! Measurements of the process's resident memory, which the driver takes, and the detection of surges in them.

use std::collections::VecDeque;
use std::sync::Mutex;

use base::lock;

/// The memory that a job may use even on a full node: a script's heap, the reply to one of its calls, its own reply, and their copies.
pub(super) const JOB_BYTES: u64 = 256 << 20;
/// With less free memory than this, memory is short.
const SHORT_BYTES: u64 = JOB_BYTES + JOB_BYTES / 2;
/// While memory is short, a *surge* is a rise of the overhead by this much within the last [`SAMPLES`] samples.
pub(super) const SURGE_BYTES: u64 = 48 << 20;
pub(super) const SAMPLES: usize = 5;

/// The memory of the process at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessUsage {
    /// The memory limit of the process, if it has one.
    pub limit_bytes: Option<u64>,
    /// The resident set size.
    pub resident_bytes: u64,
    /// The resident memory that is not data.
    pub overhead_bytes: u64,
    /// The rise of `overhead_bytes` above its minimum in the recent samples.
    pub rise_bytes: u64,
}

impl ProcessUsage {
    /// Whether the process can grow by `bytes` within its limit.
    pub fn has_free(self, bytes: u64) -> bool {
        (self.limit_bytes).is_none_or(|limit| self.resident_bytes + bytes <= limit)
    }

    /// Whether the free memory would not hold one and a half jobs.
    pub fn is_short(self) -> bool {
        !self.has_free(SHORT_BYTES)
    }

    /// Whether memory is short, and the overhead has risen suddenly.
    pub fn has_surge(self) -> bool {
        self.is_short() && self.rise_bytes > SURGE_BYTES
    }
}

/// The recent samples of the process's memory, newest first.
#[derive(Debug, Default)]
pub struct ProcessMonitor(Mutex<VecDeque<ProcessUsage>>);

impl ProcessMonitor {
    /// Records a measurement and the current limit. The driver calls this once a second.
    pub fn sample(&self, limit_bytes: Option<u64>, mut usage: ProcessUsage) {
        usage.limit_bytes = limit_bytes;
        let mut samples = lock(&self.0);
        samples.push_front(usage);
        samples.truncate(SAMPLES);
    }

    /// The newest sample; it has no limit before the first one.
    pub fn latest(&self) -> ProcessUsage {
        lock(&self.0).front().copied().unwrap_or_default()
    }

    /// Compares a new measurement with the samples, without recording it.
    pub fn usage(&self, resident_bytes: u64, data_bytes: u64) -> ProcessUsage {
        let mut usage = self.latest();
        usage.resident_bytes = resident_bytes;
        usage.overhead_bytes = resident_bytes.saturating_sub(data_bytes);
        let least = lock(&self.0).iter().map(|it| it.overhead_bytes).min();
        usage.rise_bytes = least.map_or(0, |it| usage.overhead_bytes.saturating_sub(it));
        usage
    }
}
