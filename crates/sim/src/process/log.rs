//! Drives [`node::NodeLog`] in simulated time, and plants bugs around it.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use base::{ReplicaId, Rng, ShardId};
use node::{LogCursor, LogNumber, LogStep, LogSync, Woken};
use wal::testing::MemDisk;
use wal::{Body, Record, WalError};

use crate::newer;
use crate::planted::Planted;

/// The production log, with the state that its threads have on a real node.
pub struct NodeLog {
    log: node::NodeLog<MemDisk>,
    cursor: LogCursor,
    syncing: Option<LogSync<MemDisk>>,
    /// When the writer wants its next step.
    pub alarm: Option<Duration>,
    /// Records as they were handed over, until they count as durable.
    handed: VecDeque<(LogNumber, Vec<u8>)>,
    /// The process must end.
    failed: Option<String>,
    planted: Option<Planted>,
    is_newer: bool,
    /// For planted bugs.
    chance: Rng,
}

impl Deref for NodeLog {
    type Target = node::NodeLog<MemDisk>;

    fn deref(&self) -> &Self::Target {
        &self.log
    }
}

impl NodeLog {
    /// Takes over a log that was opened.
    pub fn new(
        log: node::NodeLog<MemDisk>,
        planted: Option<Planted>,
        is_newer: bool,
        chance: Rng,
    ) -> NodeLog {
        NodeLog {
            log,
            cursor: LogCursor::default(),
            syncing: None,
            alarm: None,
            handed: VecDeque::new(),
            failed: None,
            planted,
            is_newer,
            chance,
        }
    }

    /// Why the process must end, if it must.
    pub fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Ends the process, unless the disk is only full.
    pub fn fail(&mut self, failure: &WalError) {
        if !matches!(failure, WalError::NoSpace { .. }) {
            self.failed.get_or_insert_with(|| failure.to_string());
        }
    }

    fn check<T>(&mut self, outcome: Result<T, WalError>) -> Option<T> {
        outcome.inspect_err(|failure| self.fail(failure)).ok()
    }

    /// See [`node::Environment::append`].
    ///
    /// # Errors
    /// As there.
    pub fn append(&mut self, records: &mut Vec<u8>) -> Result<(LogNumber, bool), WalError> {
        let mut written = records.clone();
        if self.planted.is_some() {
            self.misplace(&mut written);
        }
        if self.is_newer {
            newer::records(&mut written);
        }
        let (number, is_durable) = self.log.append(&mut written.into())?;
        self.handed.push_back((number, std::mem::take(records)));
        Ok((
            number,
            is_durable || self.planted == Some(Planted::DurableTooSoon),
        ))
    }

    /// See [`node::Environment::request_sync`].
    pub fn request_sync(&mut self) -> LogNumber {
        if self.planted == Some(Planted::ClampedCommit)
            && let Some((number, _)) = self.handed.back()
        {
            return *number;
        }
        let number = self.log.request_sync();
        if let Some(last) = self.handed.back_mut() {
            last.0 = number;
        }
        number
    }

    /// What planted bugs do to records.
    fn misplace(&mut self, records: &mut Vec<u8>) {
        let mut all = Vec::new();
        let mut bytes = records.as_slice();
        while let Ok(record) = Record::decode(&mut bytes) {
            all.push(record);
        }
        match self.planted {
            Some(Planted::LostVotes) => {
                for record in &mut all {
                    if let Body::HardState { vote, .. } = &mut record.body {
                        *vote = 0;
                    }
                }
            }
            Some(Planted::SwappedEntries) => {
                for at in 1..all.len() {
                    if let (Body::Entry { payload: one, .. }, Body::Entry { payload: two, .. }) =
                        (all[at - 1].body, all[at].body)
                    {
                        set_payload(&mut all[at - 1], two);
                        set_payload(&mut all[at], one);
                    }
                }
            }
            Some(Planted::LostTail) if self.chance.per_mille(20) => {
                if let Some(last) = all.last()
                    && matches!(last.body, Body::Entry { .. })
                {
                    all.pop();
                }
            }
            _ => return,
        }
        let mut out = Vec::new();
        for record in all {
            record.encode(&mut out);
        }
        *records = out;
    }

    /// The next records that shards count as persisted.
    pub fn pop_durable(&mut self) -> Option<Vec<u8>> {
        let durable = self.log.durable();
        let (_, mut records) = self.handed.pop_front_if(|(number, _)| *number <= durable)?;
        if self.planted == Some(Planted::ClampedCommit) {
            // The witness would report a forgotten term before the wrong entry is applied.
            records.clear();
        }
        Some(records)
    }

    /// Whether records wait for the writer and no sync runs.
    pub fn is_due(&self) -> bool {
        self.syncing.is_none() && self.has_work()
    }

    /// Whether the writer has nothing left to do.
    pub fn is_settled(&self) -> bool {
        self.syncing.is_none() && !self.has_work() && self.alarm.is_none()
    }

    /// Runs the writer and upkeep. True if a sync has begun.
    pub fn write(&mut self, now: Duration) -> bool {
        let was_idle = self.syncing.is_none();
        if was_idle {
            let step = self.log.step(&mut self.cursor, now);
            (self.syncing, self.alarm) = match self.check(step) {
                Some(LogStep::Sync(sync)) => (Some(sync), None),
                Some(LogStep::Idle(until)) => (None, until),
                Some(LogStep::Blocked(until)) => (None, Some(until)),
                None => (None, None),
            };
        }
        if self.needs_upkeep() {
            self.keep_up();
        }
        was_idle && self.syncing.is_some()
    }

    /// Ends the sync that runs.
    pub fn finish_sync(&mut self) -> Option<Woken> {
        let outcome = self.log.finish(self.syncing.take()?);
        self.check(outcome)
    }

    /// Runs upkeep, which takes no simulated time.
    pub fn keep_up(&mut self) {
        self.check(self.log.keep_up(Duration::default, drop));
    }

    /// The log need not keep what the replica has up to that entry.
    pub fn purge(&mut self, shard: ShardId, (replica, index): (ReplicaId, u64)) {
        self.check(self.log.purge(shard, replica, index));
        self.keep_up();
    }

    /// A clean stop.
    pub fn close(mut self, now: Duration) {
        // As in the runtime, the writer takes no step after a failure.
        while self.finish_sync().is_some() || self.failed.is_none() && self.write(now) {}
        self.check(self.log.close());
    }

    /// The first records that were written and are not known to be durable, for planted bugs.
    pub fn unsynced(&self) -> Option<&[u8]> {
        Some(&self.syncing.as_ref().and(self.handed.front())?.1)
    }
}

fn set_payload<'a>(record: &mut Record<'a>, with: &'a [u8]) {
    if let Body::Entry { payload, .. } = &mut record.body {
        *payload = with;
    }
}

/// A disk of a machine that has just been delivered.
pub fn new_disk(size: Option<u64>) -> Arc<MemDisk> {
    let disk = MemDisk::new();
    disk.set_size(size);
    Arc::new(disk)
}
