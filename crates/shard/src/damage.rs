//! Tracks the values that a replica cannot read from its disk.
//!
//! | damage found by | the replica's state | with other voters | as the only voter |
//! | --- | --- | --- | --- |
//! | a read, compaction or a background check | is still correct | reported, and the replica is quarantined when that is safe | reported |
//! | a logged command | has diverged: the command failed only here | the replica is quarantined before it serves anything | the node stops |
//!
//! A *quarantined* replica still votes and stores entries, but serves no requests. Its *sound index* is the last entry that it applied
//! correctly. If all voters are quarantined, one with the highest sound index is *reinstated*: its state becomes that of the shard.
//!
//! If a logged command fails on a damaged value, that failure does not become the command's result (ADR 61). There are two exceptions: the
//! operator has accepted such failures for the replay at startup (`tiering.skip_damaged_writes`), so that the command is *skipped*, or the
//! command has failed on all voters before any could reply. A sole voter refuses a write that needs a damaged value before it logs it, so
//! it rarely stops.
//!
//! A diverged replica takes no snapshot until its quarantine is durable, so a restart cannot make its state look correct.

use std::collections::BTreeSet;

use base::ReplicaId;
use cluster_map::DamageReport;
use engine::Reply;
use engine::blocking::{FINDS, Wait};
use engine::cross::{Halt, is_batched};
use keyspace::ShardState;

use crate::effects::Effects;
use crate::job::JobDone;
use crate::raft_node::RaftNode;
use crate::recovery::RecoveryError;
use crate::request::{Request, Response};

/// At most this many different damaged values are reported.
const REPORTED_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct DamageTracker {
    report: Option<DamageReport>,
    reported: BTreeSet<String>,
    /// The number of failed reads of cold values from disk, when `check_store` last ran.
    failed_reads: u64,
    /// A logged command has failed only here, and the replica is quarantined.
    has_diverged: bool,
    is_quarantine_durable: bool,
    /// The last index of the log at startup. The replica may have acknowledged all entries up to it.
    replayed: u64,
    /// Whether the operator accepts that commands of the replayed entries fail.
    skips_replayed: bool,
    /// Whether a replayed command has failed although `skips_replayed` is false. This replica must then never be reinstated.
    has_lost_writes: bool,
    failure: Option<RecoveryError>,
    /// Whether this replica skipped a replayed command as the only voter, and its learners have not been replaced since.
    has_left_learners: bool,
    /// The result of a job that has read a damaged value. It is held for one turn, so that the replica is quarantined before another thread
    /// can read the keyspace.
    held: Option<Box<JobDone>>,
    /// The applied index when this replica was reinstated, or had its learners replaced. An older snapshot plus the log would not
    /// reproduce its state.
    reinstated_at: u64,
}

impl DamageTracker {
    pub(crate) fn report(&self) -> Option<&DamageReport> {
        self.report.as_ref()
    }

    pub(crate) fn reinstated_at(&self) -> u64 {
        self.reinstated_at
    }

    pub(crate) fn take_failure(&mut self) -> Option<RecoveryError> {
        self.failure.take()
    }

    pub(crate) fn hold_job(&mut self, done: Box<JobDone>) {
        self.held = Some(done);
    }

    pub(crate) fn take_held_job(&mut self) -> Option<Box<JobDone>> {
        self.held.take()
    }

    /// Reports the reads that have failed on any thread since the last call.
    pub(crate) fn check_store(&mut self, state: &ShardState) {
        let counters = state.tier.store.as_ref().map(|store| store.counters());
        let count = counters.map_or(0, |counters| counters.damaged());
        let before = std::mem::replace(&mut self.failed_reads, count);
        if let Some(counters) = counters.filter(|_| count != before && count > 0) {
            self.note(counters.last_damage(), "");
        }
    }

    /// Records a damaged value in this replica's `DamageReport`, unless it was reported before. `cause` names the value's segment, its
    /// offset and the error.
    pub(crate) fn note(&mut self, cause: String, consequence: &str) {
        if self.reported.len() < REPORTED_MAX && self.reported.insert(cause.clone())
            || self.report.is_none()
        {
            self.report.get_or_insert_default().cause = cause + consequence;
        }
    }

    /// Notes the last index of the log at startup, and whether the operator accepts that its commands fail.
    pub(crate) fn note_replay(&mut self, last_index: u64, skips_damaged_writes: bool) {
        (self.replayed, self.skips_replayed) = (last_index, skips_damaged_writes);
    }

    /// Notes that a logged command after `sound_index` has failed only here. If the replica must now be quarantined, returns the
    /// sound index to report.
    pub(crate) fn diverge(
        &mut self,
        raft: &RaftNode,
        is_in_job: bool,
        mut sound_index: u64,
        cause: String,
    ) -> Option<u64> {
        let is_sole = raft.is_sole_voter();
        let is_replay = sound_index + u64::from(is_in_job) <= self.replayed;
        let is_skipped = is_replay && self.skips_replayed;
        if is_sole && is_skipped {
            (self.has_left_learners, self.reinstated_at) = (true, self.replayed);
            return None;
        }
        self.has_diverged = true;
        if is_replay && !is_skipped {
            // This replica may have acknowledged all replayed entries. Reporting the last of them as its sound index ensures that another
            // voter is reinstated only if it has all those writes.
            (self.has_lost_writes, sound_index) = (true, self.replayed);
        }
        if is_sole {
            self.failure = Some(RecoveryError::Unreadable(cause));
        }
        // If a sole voter fails in a job, the node stops without serving that keyspace again, so no quarantine is needed. One would only
        // remain in force after the restart.
        (!(raft.is_quarantined() || is_sole && is_in_job)).then_some(sound_index)
    }

    /// Notes a quarantine. Only with a sound index can the replica be reinstated.
    pub(crate) fn note_quarantine(&mut self, sound_index: Option<u64>) {
        match (sound_index, &mut self.report) {
            (Some(index), report) => report.get_or_insert_default().sound_index = index,
            (None, Some(report)) => report.sound_index = 0,
            (None, None) => {}
        }
    }

    /// Notes that a quarantine with that sound index is durable.
    pub(crate) fn note_durable_quarantine(&mut self, sound_index: u64) {
        self.is_quarantine_durable |= self
            .report()
            .is_some_and(|it| it.sound_index == sound_index);
    }

    /// Clears the report, because a received snapshot has replaced the damaged state.
    pub(crate) fn clear_report(&mut self) {
        self.report = None;
    }

    /// Whether a learner must be replaced instead of promoted, because it has applied writes that this replica skipped. Until its
    /// promotion it is kept, as it may have the only good copy of a value.
    pub(crate) fn rejects_learner(
        &mut self,
        raft: &RaftNode,
        applied: u64,
        learner: ReplicaId,
    ) -> bool {
        if std::mem::take(&mut self.has_left_learners) {
            let newest = raft.membership().learners().map(|it| it.replica.0).max();
            self.report.get_or_insert_default().stale_learners = newest.unwrap_or(0);
            self.reinstated_at = applied;
        }
        self.report()
            .is_some_and(|it| learner.0 <= it.stale_learners)
    }

    /// Whether snapshots are forbidden because the state has diverged, and a restart from a snapshot would mistake it for a correct state.
    pub(crate) fn forbids_snapshots(&self) -> bool {
        self.has_diverged && (!self.is_quarantine_durable || self.has_lost_writes)
    }

    /// Whether the state has every write that this replica may have acknowledged.
    pub(crate) fn may_reinstate(&self) -> bool {
        self.report().is_some_and(|it| it.sound_index > 0) && !self.has_lost_writes
    }

    /// Accepts the state at index `applied` as the state of the shard.
    pub(crate) fn reinstate(&mut self, applied: u64) {
        (self.report, self.has_diverged) = (None, false);
        (self.is_quarantine_durable, self.has_left_learners) = (false, false);
        self.reinstated_at = applied;
    }
}

/// Answers a request that needs a damaged value and was not logged. If it has several calls, its sender is told to send it again in two
/// parts, so that in the end only the affected call gets `error`.
pub(crate) fn refuse_damaged(request: Request, error: Reply<'static>, effects: &mut Effects) {
    let (Request { ticket, commands }, mut calls) = (request, 0);
    commands.for_each(|command, _, args| {
        let is_call = is_batched(command, args) || Wait::of(command, args).is_some();
        calls += usize::from(is_call && command.id != FINDS.id);
    });
    let replies = match calls {
        0 | 1 => vec![error; commands.len()],
        _ => vec![Halt::Divide(calls / 2).reply()],
    };
    effects.responses.push(Response {
        ticket,
        outcome: Ok(replies),
        commands,
    });
}
