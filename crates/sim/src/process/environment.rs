//! What lies around a turn in the simulated world.

use std::time::Duration;

use base::{Moment, Rng};
use keyspace::ShardState;
use node::{Environment, Interest, LogNumber};
use shard::{Job, Priority};
use wal::WalError;

use super::log::NodeLog;
use crate::clock::MachineClock;

/// A turn of one shard of one process.
pub(super) struct SimEnvironment<'t> {
    pub(super) clock: &'t MachineClock,
    pub(super) clock_limits: node::ClockLimits,
    /// The true time at which the turn began.
    pub(super) now: Duration,
    /// How long the process was stopped in the middle of the turn.
    pub(super) paused: Duration,
    /// It will be, in its next read.
    pub(super) pause_in_read: Option<Duration>,
    pub(super) log: &'t mut NodeLog,
    pub(super) keyspace: &'t mut ShardState,
    /// A job is applying an entry to it.
    pub(super) is_lent: bool,
    pub(super) chance: &'t mut Rng,
    pub(super) interest: Interest,
    /// What was handed to the log.
    pub(super) records: Vec<u8>,
}

impl Environment for SimEnvironment<'_> {
    fn now(&mut self) -> Moment {
        self.clock_limits
            .correct(self.clock.moment(self.now + self.paused))
    }

    fn is_clock_in_doubt(&self) -> bool {
        self.clock_limits
            .is_in_doubt(|| self.clock.moment(self.now + self.paused))
    }

    fn majority_clock(&self) -> i64 {
        self.clock_limits.majority
    }

    fn draw(&mut self) -> u64 {
        self.chance.draw()
    }

    fn append(&mut self, records: &mut wal::Records) -> Result<(LogNumber, bool), WalError> {
        let appended = self.log.append(&mut records.to_vec())?;
        self.records.extend(std::mem::take(records).to_vec());
        Ok(appended)
    }

    fn request_sync(&mut self) -> LogNumber {
        self.log.request_sync()
    }

    fn durable(&self) -> LogNumber {
        self.log.durable()
    }

    fn has_space(&self, bytes: usize, priority: Priority) -> bool {
        self.log.has_space(bytes, priority)
    }

    fn is_full(&self) -> bool {
        self.log.is_full()
    }

    fn waiting_elsewhere(&self) -> usize {
        0
    }

    fn is_congested(&self) -> bool {
        self.log.is_congested()
    }

    fn fail(&mut self, failure: &WalError) {
        self.log.fail(failure);
    }

    fn write_keyspace<R>(&mut self, work: impl FnOnce(&mut ShardState) -> R) -> R {
        assert!(!self.is_lent, "a turn uses the keyspace of a job");
        work(self.keyspace)
    }

    fn apply(&mut self, work: impl FnOnce(&mut ShardState) -> Option<Job>) -> Option<Job> {
        let job = self.write_keyspace(work);
        self.is_lent = job.is_some();
        job
    }

    fn interest(&self) -> Interest {
        self.interest
    }

    fn read_keyspace<R>(&mut self, work: impl FnOnce(&ShardState) -> R) -> R {
        assert!(!self.is_lent, "a turn uses the keyspace of a job");
        let result = work(self.keyspace);
        self.paused += self.pause_in_read.take().unwrap_or_default();
        result
    }
}
