//! Limits when the slow jobs of a node start.
//!
//! The memory of each job is limited as if it ran alone. So a job starts beside others only if the process has memory for all of them. Near
//! the limit it also waits briefly while other requests, such as the replies of earlier jobs, have raised the resident memory.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base::lock;

/// What a job may take even on a full node: a script's heap, the reply to a call, its own reply, and their copies.
const JOB_BYTES: u64 = 256 << 20;
/// With less free memory than this, memory is short.
const SHORT_BYTES: u64 = JOB_BYTES + JOB_BYTES / 2;
/// The memory of an older job counts as measured, so that an endless script does not stop the jobs of other shards.
const MEASURED_AFTER: Duration = Duration::from_secs(1);
/// A surge is this much more resident memory beside the data than in one of the last [`SAMPLES`].
const SURGE_BYTES: u64 = 48 << 20;
const SAMPLES: usize = 5;
/// A job waits for the end of a surge for at most this long.
const SURGE_WAIT: Duration = Duration::from_secs(1);
const MEASURE_EVERY: Duration = Duration::from_millis(20);

/// See the module.
#[derive(Default)]
pub(crate) struct JobGate {
    state: Mutex<State>,
    changed: Condvar,
}

/// The memory of the process at one moment.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) resident_bytes: u64,
    pub(crate) data_bytes: u64,
}

impl Usage {
    fn overhead_bytes(self) -> u64 {
        self.resident_bytes.saturating_sub(self.data_bytes)
    }
}

#[derive(Default)]
struct State {
    limit_bytes: Option<u64>,
    /// One for each second, the newest last.
    samples: VecDeque<Usage>,
    /// When each running job began.
    running: Vec<Instant>,
    /// When each waiting job arrived. They start in this order.
    waiting: VecDeque<Instant>,
}

impl State {
    fn has_free(&self, usage: Usage, bytes: u64) -> bool {
        (self.limit_bytes).is_none_or(|limit| usage.resident_bytes + bytes <= limit)
    }

    fn has_surge(&self, usage: Usage) -> bool {
        let is_lower = |it: &Usage| it.overhead_bytes() + SURGE_BYTES < usage.overhead_bytes();
        !self.has_free(usage, SHORT_BYTES) && self.samples.iter().any(is_lower)
    }

    /// Whether a job that arrived at `since` may start.
    fn admits(&self, usage: Usage, since: Instant, now: Instant) -> bool {
        let is_new = |began: &&Instant| now.duration_since(**began) < MEASURED_AFTER;
        let new = self.running.iter().filter(is_new).count() as u64;
        self.waiting.front().is_none_or(|first| *first == since)
            && (new == 0 || self.has_free(usage, JOB_BYTES * (new + 1)))
            && (now >= since + SURGE_WAIT || !self.has_surge(usage))
    }
}

impl JobGate {
    /// To be called once a second.
    pub(crate) fn sample(&self, limit_bytes: Option<u64>, usage: Usage) {
        let mut state = self.state();
        if state.samples.len() == SAMPLES {
            state.samples.pop_front();
        }
        state.samples.push_back(usage);
        state.limit_bytes = limit_bytes;
    }

    /// The limit of the process, as of the last sample.
    pub(crate) fn limit_bytes(&self) -> Option<u64> {
        self.state().limit_bytes
    }

    /// Whether the free memory did not cover a job with much to spare, at the last sample.
    pub(crate) fn is_memory_short(&self) -> bool {
        let state = self.state();
        (state.samples.back()).is_some_and(|usage| !state.has_free(*usage, SHORT_BYTES))
    }

    /// Whether memory is short because of requests in progress, or of what they have freed.
    pub(crate) fn has_surge(&self, usage: Usage) -> bool {
        self.state().has_surge(usage)
    }

    /// Blocks until a job may start, and runs it.
    pub(crate) fn run<T>(&self, measure: impl Fn() -> Usage, job: impl FnOnce() -> T) -> T {
        let since = Instant::now();
        self.state().waiting.push_back(since);
        let began = loop {
            let (usage, now) = (measure(), Instant::now());
            let mut state = self.state();
            if state.admits(usage, since, now) {
                state.waiting.pop_front();
                state.running.push(now);
                self.wake(&state);
                break now;
            }
            let waited = self.changed.wait_timeout(state, MEASURE_EVERY);
            let (state, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            drop(state);
            if wait.timed_out() {
                // The requests to purge wait behind this job.
                crate::memory::purge::collect_all();
            }
        };

        let result = job();

        let mut state = self.state();
        let own = state.running.iter().position(|other| *other == began);
        state.running.swap_remove(own.expect("the job was added"));
        self.wake(&state);
        result
    }

    fn wake(&self, state: &State) {
        if !state.waiting.is_empty() {
            self.changed.notify_all();
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_joins_others_only_if_the_memory_suffices_for_the_new_ones() {
        let old = Instant::now();
        let new = old + MEASURED_AFTER;
        for (free_jobs, running, admits) in [
            (Some(0), vec![], true),
            (Some(0), vec![old], true),
            (Some(1), vec![new], false),
            (Some(2), vec![old, new], true),
            (None, vec![new, new], true),
        ] {
            let state = State {
                limit_bytes: free_jobs.map(|jobs| jobs * JOB_BYTES),
                running,
                ..State::default()
            };
            let found = state.admits(Usage::default(), new, new);
            assert_eq!(found, admits, "{free_jobs:?} {:?}", state.running);
        }
    }

    #[test]
    fn a_job_waits_briefly_for_a_surge_near_the_limit() {
        let usage = |resident: u64, data: u64| Usage {
            resident_bytes: resident << 20,
            data_bytes: data << 20,
        };
        let gate = JobGate::default();
        gate.sample(Some(1 << 30), usage(500, 400));
        let now = Instant::now();
        let admits = |usage, later| gate.state().admits(usage, now, now + later);
        assert!(admits(usage(630, 400), Duration::ZERO), "enough is free");
        assert!(
            admits(usage(900, 800), Duration::ZERO),
            "the data has grown"
        );
        assert!(!admits(usage(700, 400), Duration::ZERO));
        assert!(admits(usage(700, 400), SURGE_WAIT));
        (0..SAMPLES).for_each(|_| gate.sample(Some(1 << 30), usage(700, 400)));
        assert!(admits(usage(700, 400), Duration::ZERO), "it lasts");
        gate.state().waiting.push_back(now + SURGE_WAIT);
        assert!(!admits(usage(0, 0), SURGE_WAIT), "another is first");
    }
}
