//! A replica that cannot read one of its values from the disk.
//!
//! | found by | its state | with other voters | as the only voter |
//! | --- | --- | --- | --- |
//! | a read, compaction or the scrub | is still correct | it reports the damage, and is [retired](Shard::retire) when that is safe | it reports the damage |
//! | a logged command | has diverged: the command failed only here | it is quarantined before anything is served | the node stops |
//!
//! The failure of a logged command never becomes its result (ADR 61), except after the operator has accepted that for a replay, or
//! when all voters have failed before any could reply. A sole voter [screens](Shard::must_screen_writes) its writes, so it rarely stops.
//!
//! A diverged, quarantined replica takes no snapshot until its quarantine is durable, so a restart cannot make its state look correct.

use std::collections::BTreeSet;

use base::ReplicaId;
use commands::Reply;
use commands::blocking::{FINDS, Wait};
use commands::cross::{Halt, is_batched};
use keyspace::ShardState;
use meta::DamageReport;

use super::{Shard, is_sole_voter};
use crate::effects::Effects;
use crate::job::JobDone;
use crate::recovery::RecoveryError;
use crate::request::{Refusal, Request, Response};

/// At most this many different damaged values are reported.
const REPORTED_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Damaged {
    pub(super) report: Option<DamageReport>,
    reported: BTreeSet<String>,
    /// The store's count of failed reads, when it was last checked.
    failed_reads: u64,
    /// A logged command has failed only here, and the replica is quarantined.
    has_diverged: bool,
    is_quarantine_durable: bool,
    /// The last entry that the log had at startup. It may have acknowledged all up to there.
    replayed: u64,
    /// The operator accepts that commands of those entries fail.
    skips_replayed: bool,
    /// One has failed without that consent, so the state must never become that of the shard.
    has_lost_writes: bool,
    failure: Option<RecoveryError>,
    /// One was skipped while it was the only voter, and its learners were not replaced since.
    has_left_learners: bool,
    /// The result of a job that has met damage, until the quarantine is published.
    pub(super) held: Option<Box<JobDone>>,
    /// The applied index when it was reinstated, or had its learners replaced. An older snapshot and the log would not reproduce its state.
    pub(super) reinstated_at: u64,
}

impl Shard {
    /// The damage that this replica has found since it started.
    pub fn damage(&self) -> Option<&DamageReport> {
        self.damaged.report.as_ref()
    }

    /// Whether a write may have met damage here, so that the state differs from that of other replicas.
    #[inline]
    pub fn may_have_diverged(&self) -> bool {
        self.is_quarantined() && self.damage().is_some()
    }

    /// Notices the reads that have failed on any thread. Call it at each tick.
    pub fn check_for_damage(&mut self, state: &ShardState) {
        let counters = state.tier.store.as_ref().map(|store| store.counters());
        let count = counters.map_or(0, |counters| counters.damaged());
        let before = std::mem::replace(&mut self.damaged.failed_reads, count);
        if let Some(counters) = counters.filter(|_| count != before && count > 0) {
            self.report_damage(counters.last_damage(), "");
        }
    }

    fn report_damage(&mut self, cause: String, consequence: &str) {
        let Damaged {
            report, reported, ..
        } = &mut self.damaged;
        if reported.len() < REPORTED_MAX && reported.insert(cause.clone()) || report.is_none() {
            report.get_or_insert_default().cause = cause + consequence;
        }
    }

    /// Whether a write that needs a damaged value must be refused before it is logged, because no other replica could apply it.
    #[inline]
    pub fn must_screen_writes(&self) -> bool {
        self.prefetch.is_on && is_sole_voter(self.membership(), self.config.replica)
    }

    /// Answers a request that needs a damaged value, and was not logged. A pipeline is divided, so that only that call gets `error`.
    pub fn refuse_damaged(request: Request, error: Reply<'static>, effects: &mut Effects) {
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

    /// Why this sole voter cannot apply its log. The process must end, and hand out no further effects.
    #[inline]
    pub fn take_failure(&mut self) -> Option<RecoveryError> {
        self.damaged.failure.take()
    }

    /// Follows up on the replay at startup, of a log that ends with `last_index`.
    pub(crate) fn note_replay(
        &mut self,
        state: &mut ShardState,
        (sound_index, last_index): (u64, u64),
        skips_damaged_writes: bool,
    ) {
        (self.damaged.replayed, self.damaged.skips_replayed) = (last_index, skips_damaged_writes);
        self.follow_tier(state);
        if let Some(damage) = state.tier.damage.take() {
            self.report_damage(
                damage.cause.clone(),
                "; logged writes that need this value could not be replayed, see docs/tiering.md",
            );
            self.diverge(sound_index, damage.cause, &mut Effects::default());
        }
    }

    /// A logged command has met damage.
    #[cold]
    pub(super) fn note_applied_damage(&mut self, cause: String, effects: &mut Effects) {
        self.report_damage(cause.clone(), "");
        let was_quarantined = self.is_quarantined;
        self.diverge(self.applied, cause, effects);
        if self.is_quarantined && !was_quarantined {
            for response in effects.responses.iter_mut().filter(|it| it.outcome.is_ok()) {
                response.outcome = Err(Refusal::Uncertain);
            }
        }
    }

    fn diverge(&mut self, mut sound_index: u64, cause: String, effects: &mut Effects) {
        let is_sole = is_sole_voter(self.membership(), self.config.replica);
        let is_in_job = self.is_applying();
        let damaged = &mut self.damaged;
        let is_replay = sound_index + u64::from(is_in_job) <= damaged.replayed;
        let is_skipped = is_replay && damaged.skips_replayed;
        if is_sole && is_skipped {
            (damaged.has_left_learners, damaged.reinstated_at) = (true, damaged.replayed);
            return;
        }
        damaged.has_diverged = true;
        if is_replay && !is_skipped {
            // A voter outranks it only with all writes that it may have acknowledged.
            (damaged.has_lost_writes, sound_index) = (true, damaged.replayed);
        }
        if is_sole {
            damaged.failure = Some(RecoveryError::Unreadable(cause));
        }
        // The keyspace of a failed job is never returned, and a quarantine would outlast the restart.
        if !(self.is_quarantined || is_sole && is_in_job) {
            self.quarantine_damaged(sound_index, effects);
        }
    }

    /// Whether a learner that is about to vote must be replaced first. Until then it may keep the only good copy of a value.
    pub(super) fn rejects_learner(&mut self, learner: ReplicaId) -> bool {
        if std::mem::take(&mut self.damaged.has_left_learners) {
            let newest = self.membership().learners().map(|it| it.replica.0).max();
            self.damaged.report.get_or_insert_default().stale_learners = newest.unwrap_or(0);
            self.damaged.reinstated_at = self.applied;
        }
        self.damage()
            .is_some_and(|it| learner.0 <= it.stale_learners)
    }

    /// A restart would restore the quarantine of that replica with that [`DamageReport::sound_index`].
    pub fn note_durable_quarantine(&mut self, replica: ReplicaId, sound_index: u64) {
        let is_current = self
            .damage()
            .is_some_and(|it| it.sound_index == sound_index);
        self.damaged.is_quarantine_durable |=
            self.is_quarantined && replica == self.config.replica && is_current;
    }

    pub(super) fn withholds_snapshots(&self) -> bool {
        let damaged = &self.damaged;
        damaged.has_diverged
            && (!damaged.is_quarantine_durable || damaged.has_lost_writes)
            && !self.awaits_set_aside()
    }

    /// Quarantines the replica so that it can be [reinstated](Shard::reinstate).
    pub fn quarantine_damaged(&mut self, sound_index: u64, effects: &mut Effects) {
        self.quarantine(effects);
        self.damaged.report.get_or_insert_default().sound_index = sound_index;
    }

    /// Quarantines a damaged replica, unless it leads. So damage that no write has met never leaves a shard without a usable replica.
    pub fn retire(&mut self, effects: &mut Effects) {
        if self.damaged.report.is_some() && !self.is_quarantined && !self.replicates() {
            self.quarantine_damaged(self.applied, effects);
        }
    }

    /// Ends a quarantine for damage if all other voters are `outranked`: quarantined, and no later than this one. Its state then
    /// has every acknowledged write, and becomes that of the shard.
    pub fn reinstate(&mut self, outranked: &[ReplicaId]) {
        let is_covered = |id| id == self.config.replica || outranked.contains(&id);
        if self.damage().is_some_and(|it| it.sound_index > 0)
            && self.is_voter()
            && !self.damaged.has_lost_writes
            && !(self.is_applying() || self.replicates() || self.has_forked())
            && self.membership().voters().all(|it| is_covered(it.replica))
        {
            let damaged = &mut self.damaged;
            (damaged.report, damaged.has_diverged) = (None, false);
            (damaged.is_quarantine_durable, damaged.has_left_learners) = (false, false);
            (damaged.reinstated_at, self.is_quarantined) = (self.applied, false);
        }
    }
}
