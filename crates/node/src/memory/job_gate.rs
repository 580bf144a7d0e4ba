//! Decides when the slow jobs of a node start.
//!
//! The memory of each job is limited as if it ran alone. So a job starts beside others only if the process has memory for all of them.
//! Near the limit, a job also waits briefly during a surge: a sudden rise of the resident memory, for example from the replies of earlier
//! jobs.

use std::collections::VecDeque;
use std::time::Duration;

use base::ShardId;

use super::process::{JOB_BYTES, ProcessUsage, SURGE_BYTES};

/// After this time, a job's memory is assumed to show in the measurements. So an endless script does not block the jobs of other shards.
const MEASURED_AFTER: Duration = Duration::from_secs(1);
/// If the process's overhead (its resident memory that is not data) has grown much since a job began, and no further job would fit, new
/// jobs wait for that job until it is this old.
const HOLDS_FOR: Duration = Duration::from_secs(15);
/// A job waits at most this long for a surge to end, because the requests that cause the surge may themselves be waiting for the job.
const SURGE_WAIT: Duration = Duration::from_secs(1);

/// The running and waiting jobs of a node. A shard has at most one job, so its id names the job. All times are monotonic.
#[derive(Debug, Default)]
pub struct JobGate {
    running: Vec<RunningJob>,
    /// The waiting jobs with their times of arrival. They start in this order.
    waiting: VecDeque<(ShardId, Duration)>,
}

#[derive(Debug)]
struct RunningJob {
    shard: ShardId,
    began: Duration,
    /// The overhead of the process when the job began.
    overhead_bytes: u64,
}

impl JobGate {
    /// How often the driver calls [`JobGate::try_start`] for a waiting job, each time with a new measurement.
    pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);

    /// Queues the job of a shard.
    pub fn enqueue(&mut self, shard: ShardId, now: Duration) {
        self.waiting.push_back((shard, now));
    }

    /// Returns whether the queued job of a shard may start now. If so, it counts as running until [`JobGate::finish`].
    pub fn try_start(&mut self, shard: ShardId, usage: ProcessUsage, now: Duration) -> bool {
        let first = self.waiting.front().filter(|(first, _)| *first == shard);
        let may_start = first.is_some_and(|&(_, since)| self.admits(usage, since, now));
        if may_start {
            self.waiting.pop_front();
            self.running.push(RunningJob {
                shard,
                began: now,
                overhead_bytes: usage.overhead_bytes,
            });
        }
        may_start
    }

    /// Records the end of a shard's running job.
    pub fn finish(&mut self, shard: ShardId) {
        self.running.retain(|job| job.shard != shard);
    }

    /// The shards whose jobs are queued, in order.
    pub fn waiting(&self) -> impl Iterator<Item = ShardId> {
        self.waiting.iter().map(|(shard, _)| *shard)
    }

    /// Whether the memory suffices for a job that arrived at `since`.
    fn admits(&self, usage: ProcessUsage, since: Duration, now: Duration) -> bool {
        let is_new = |job: &&RunningJob| now < job.began + MEASURED_AFTER;
        let new = self.running.iter().filter(is_new).count() as u64;
        let holds_back = |job: &RunningJob| {
            now < job.began + HOLDS_FOR && job.overhead_bytes + SURGE_BYTES < usage.overhead_bytes
        };
        (new == 0 || usage.has_free(JOB_BYTES * (new + 1)))
            && (usage.has_free(JOB_BYTES) || !self.running.iter().any(holds_back))
            && (now >= since + SURGE_WAIT || !usage.has_surge())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::process::{ProcessMonitor, SAMPLES};

    const ZERO: Duration = Duration::ZERO;

    /// A gate whose jobs began at these times, with this overhead.
    fn running(began: &[Duration], overhead_bytes: u64) -> JobGate {
        let mut gate = JobGate::default();
        let usage = ProcessUsage {
            overhead_bytes,
            ..ProcessUsage::default()
        };
        for (shard, &began) in (0..).map(ShardId).zip(began) {
            gate.enqueue(shard, began);
            assert!(gate.try_start(shard, usage, began));
        }
        gate
    }

    #[test]
    fn a_job_joins_others_only_if_the_memory_suffices_for_the_new_ones() {
        let (old, new) = (ZERO, MEASURED_AFTER);
        for (free_jobs, began, admits) in [
            (Some(0), vec![], true),
            (Some(0), vec![old], true),
            (Some(1), vec![new], false),
            (Some(2), vec![old, new], true),
            (None, vec![new, new], true),
        ] {
            let usage = ProcessUsage {
                limit_bytes: free_jobs.map(|jobs| jobs * JOB_BYTES),
                ..ProcessUsage::default()
            };
            let found = running(&began, 0).admits(usage, new, new);
            assert_eq!(found, admits, "{free_jobs:?} {began:?}");
        }
    }

    #[test]
    fn jobs_start_in_the_order_of_their_arrival() {
        let full = ProcessUsage {
            limit_bytes: Some(0),
            ..ProcessUsage::default()
        };
        let (mut gate, [first, second, third]) = (running(&[ZERO], 0), [0, 1, 2].map(ShardId));
        gate.enqueue(second, ZERO);
        gate.enqueue(third, ZERO);
        assert!(!gate.try_start(second, full, ZERO));
        gate.finish(first);
        assert!(!gate.try_start(third, full, ZERO));
        assert!(gate.try_start(second, full, ZERO));
        assert!(gate.waiting().eq([third]));
    }

    #[test]
    fn a_job_waits_briefly_for_a_surge_near_the_limit() {
        let (gate, monitor) = (JobGate::default(), ProcessMonitor::default());
        let usage = |resident: u64, data: u64| monitor.usage(resident << 20, data << 20);
        monitor.sample(Some(1 << 30), usage(500, 400));
        let admits = |usage, later| gate.admits(usage, ZERO, later);
        assert!(admits(usage(630, 400), ZERO), "enough is free");
        assert!(admits(usage(900, 800), ZERO), "the data has grown");
        assert!(!admits(usage(700, 400), ZERO));
        assert!(admits(usage(700, 400), SURGE_WAIT));
        (0..SAMPLES).for_each(|_| monitor.sample(Some(1 << 30), usage(700, 400)));
        assert!(admits(usage(700, 400), ZERO), "the rise has lasted");
    }

    #[test]
    fn a_job_that_might_not_fit_waits_for_an_old_one_that_holds_memory() {
        let monitor = ProcessMonitor::default();
        let usage = |resident: u64| monitor.usage(resident << 20, 600 << 20);
        monitor.sample(Some(1 << 30), usage(900));
        let admits = |before: u64, resident, age| {
            running(&[ZERO], usage(before).overhead_bytes).admits(usage(resident), age, age)
        };
        assert!(!admits(740, 900, 2 * MEASURED_AFTER));
        assert!(admits(740, 900, HOLDS_FOR), "it may be endless");
        assert!(admits(890, 900, MEASURED_AFTER), "it holds little");
        assert!(admits(600, 760, MEASURED_AFTER), "both fit");
    }
}
