//! Limits when the slow jobs of a node start.
//!
//! The memory of each job is limited as if it ran alone. So a job starts beside others only if the process has memory for all of them. Near
//! the limit it also waits briefly while other requests, such as the replies of earlier jobs, have raised the resident memory.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base::lock;

use super::{JOB_BYTES, SURGE_BYTES, Usage};

/// The memory of an older job counts as measured, so that an endless script does not stop the jobs of other shards.
const MEASURED_AFTER: Duration = Duration::from_secs(1);
/// Up to this age, a job that has taken much memory holds back those that might not fit beside it.
const HOLDS_FOR: Duration = Duration::from_secs(15);
/// A job waits for the end of a surge for at most this long. The requests that cause it may be waiting for the job.
const SURGE_WAIT: Duration = Duration::from_secs(1);
const MEASURE_EVERY: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(crate) struct JobGate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// When each running job began, and the overhead at that time.
    running: Vec<(Instant, u64)>,
    /// When each waiting job arrived. They start in this order.
    waiting: VecDeque<Instant>,
}

impl State {
    /// Whether a job that arrived at `since` may start.
    fn admits(&self, usage: Usage, since: Instant, now: Instant) -> bool {
        let is_new = |(began, _): &&(Instant, u64)| now.duration_since(*began) < MEASURED_AFTER;
        let new = self.running.iter().filter(is_new).count() as u64;
        let holds_back = |&(began, before): &(Instant, u64)| {
            now < began + HOLDS_FOR && before + SURGE_BYTES < usage.overhead_bytes
        };
        self.waiting.front().is_none_or(|first| *first == since)
            && (new == 0 || usage.has_free(JOB_BYTES * (new + 1)))
            && (usage.has_free(JOB_BYTES) || !self.running.iter().any(holds_back))
            && (now >= since + SURGE_WAIT || !usage.has_surge())
    }
}

impl JobGate {
    /// Blocks until a job may start, and runs it.
    pub(crate) fn run<T>(&self, measure: impl Fn() -> Usage, job: impl FnOnce() -> T) -> T {
        let since = Instant::now();
        lock(&self.state).waiting.push_back(since);
        let began = loop {
            let (usage, now) = (measure(), Instant::now());
            let mut state = lock(&self.state);
            if state.admits(usage, since, now) {
                state.waiting.pop_front();
                state.running.push((now, usage.overhead_bytes));
                self.wake(&state);
                break now;
            }
            let waited = self.changed.wait_timeout(state, MEASURE_EVERY);
            let (state, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            drop(state);
            if wait.timed_out() {
                // The requests to purge wait behind this job.
                super::purge::collect_all();
            }
        };

        let result = job();

        let mut state = lock(&self.state);
        let own = state.running.iter().position(|other| other.0 == began);
        state.running.swap_remove(own.expect("the job was added"));
        self.wake(&state);
        result
    }

    fn wake(&self, state: &State) {
        if !state.waiting.is_empty() {
            self.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Monitor, SAMPLES};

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
            let usage = Usage {
                limit_bytes: free_jobs.map(|jobs| jobs * JOB_BYTES),
                ..Usage::default()
            };
            let state = State {
                running: running.into_iter().map(|began| (began, 0)).collect(),
                ..State::default()
            };
            let found = state.admits(usage, new, new);
            assert_eq!(found, admits, "{free_jobs:?} {:?}", state.running);
        }
    }

    #[test]
    fn a_job_waits_briefly_for_a_surge_near_the_limit() {
        let (gate, monitor) = (JobGate::default(), Monitor::default());
        let usage = |resident: u64, data: u64| monitor.usage(resident << 20, data << 20);
        monitor.sample(Some(1 << 30), usage(500, 400));
        let now = Instant::now();
        let admits = |usage, later| lock(&gate.state).admits(usage, now, now + later);
        assert!(admits(usage(630, 400), Duration::ZERO), "enough is free");
        assert!(
            admits(usage(900, 800), Duration::ZERO),
            "the data has grown"
        );
        assert!(!admits(usage(700, 400), Duration::ZERO));
        assert!(admits(usage(700, 400), SURGE_WAIT));
        (0..SAMPLES).for_each(|_| monitor.sample(Some(1 << 30), usage(700, 400)));
        assert!(admits(usage(700, 400), Duration::ZERO), "it lasts");
        lock(&gate.state).waiting.push_back(now + SURGE_WAIT);
        assert!(!admits(usage(0, 0), SURGE_WAIT), "another is first");
    }

    #[test]
    fn a_job_that_might_not_fit_waits_for_an_old_one_that_holds_memory() {
        let (began, monitor) = (Instant::now(), Monitor::default());
        let usage = |resident: u64| monitor.usage(resident << 20, 600 << 20);
        monitor.sample(Some(1 << 30), usage(900));
        let admits = |before: u64, resident, age| {
            let state = State {
                running: vec![(began, usage(before).overhead_bytes)],
                ..State::default()
            };
            state.admits(usage(resident), began + age, began + age)
        };
        assert!(!admits(740, 900, 2 * MEASURED_AFTER));
        assert!(admits(740, 900, HOLDS_FOR), "it may be endless");
        assert!(admits(890, 900, MEASURED_AFTER), "it holds little");
        assert!(admits(600, 760, MEASURED_AFTER), "both fit");
    }
}
