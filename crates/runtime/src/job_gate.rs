//! Limits how many slow jobs of a node run at once.
//!
//! The memory of each job is limited as if it ran alone. So a job starts beside others only if the process has memory for all of them.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// What a job may take even on a full node: a script's heap, the reply to a call, its own reply, and their copies.
const JOB_BYTES: u64 = 256 << 20;
/// The memory of an older job counts as measured, so that an endless script does not stop the jobs of other shards.
const MEASURED_AFTER: Duration = Duration::from_secs(3);

/// See the module.
#[derive(Default)]
pub(crate) struct JobGate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The process limit less the resident memory; `None` without a limit.
    free_bytes: Option<u64>,
    /// When each running job began.
    running: Vec<Instant>,
    waiting: usize,
}

impl State {
    fn admits(&self, now: Instant) -> bool {
        let is_new = |began: &&Instant| now.duration_since(**began) < MEASURED_AFTER;
        let needed = JOB_BYTES * (self.running.iter().filter(is_new).count() as u64 + 1);
        self.running.is_empty() || self.free_bytes.is_none_or(|free| free >= needed)
    }
}

impl JobGate {
    /// To be called once a second.
    pub(crate) fn set_free_memory(&self, bytes: Option<u64>) {
        self.state().free_bytes = bytes;
        self.changed.notify_all();
    }

    /// Whether the free memory does not cover a job with much to spare.
    pub(crate) fn is_memory_short(&self) -> bool {
        (self.state().free_bytes).is_some_and(|free| free < JOB_BYTES + JOB_BYTES / 2)
    }

    /// Blocks until a job may start, and runs it.
    pub(crate) fn run<T>(&self, job: impl FnOnce() -> T) -> T {
        let mut state = self.state();
        state.waiting += 1;
        let is_closed = |state: &mut State| !state.admits(Instant::now());
        let waited = self.changed.wait_while(state, is_closed);
        let (mut state, began) = (
            waited.unwrap_or_else(PoisonError::into_inner),
            Instant::now(),
        );
        state.waiting -= 1;
        state.running.push(began);
        drop(state);

        let result = job();

        let mut state = self.state();
        let own = state.running.iter().position(|other| *other == began);
        state.running.swap_remove(own.expect("the job was added"));
        if state.waiting > 0 {
            self.changed.notify_all();
        }
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
            (Some(0), vec![old], false),
            (Some(1), vec![old], true),
            (Some(1), vec![new], false),
            (Some(2), vec![old, new], true),
            (None, vec![new, new], true),
        ] {
            let state = State {
                free_bytes: free_jobs.map(|jobs| jobs * JOB_BYTES),
                running,
                waiting: 0,
            };
            assert_eq!(
                state.admits(new),
                admits,
                "{free_jobs:?} {:?}",
                state.running
            );
        }
    }
}
