//! Blocks worker threads until the node's [`JobGate`] lets their jobs start.

use std::sync::{Condvar, Mutex, PoisonError};

use base::{Clock, ShardId, lock};
use node::{JobGate, ProcessUsage};

use crate::clock::SystemClock;

#[derive(Default)]
pub(crate) struct SharedJobGate {
    gate: Mutex<JobGate>,
    changed: Condvar,
}

impl SharedJobGate {
    /// Blocks until the job of a shard may start, and runs it.
    pub(crate) fn run<T>(
        &self,
        shard: ShardId,
        measure: impl Fn() -> ProcessUsage,
        job: impl FnOnce() -> T,
    ) -> T {
        lock(&self.gate).enqueue(shard, SystemClock.monotonic());
        loop {
            let (usage, now) = (measure(), SystemClock.monotonic());
            let mut gate = lock(&self.gate);
            if gate.try_start(shard, usage, now) {
                self.wake(&gate);
                break;
            }
            let waited = self.changed.wait_timeout(gate, JobGate::RETRY_INTERVAL);
            let (gate, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            drop(gate);
            if wait.timed_out() {
                // Return this thread's free memory now, which may let the job start. A purge request could not do that, because it would be
                // queued behind the job.
                super::purge::collect_all();
            }
        }

        let result = job();

        let mut gate = lock(&self.gate);
        gate.finish(shard);
        self.wake(&gate);
        result
    }

    fn wake(&self, gate: &JobGate) {
        if gate.waiting().next().is_some() {
            self.changed.notify_all();
        }
    }
}
