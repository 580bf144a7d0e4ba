//! Faults that Raft does not cover: a state that has diverged, [damaged values](crate::damage) (unreadable on the disk), [lost log
//! entries](crate::lost_tail) and [lost voters](crate::lost_voters).
//!
//! A replica has *forked* if it has committed entries that its leader has lost. It is then *set aside*: a snapshot of its state is saved
//! for the operator before the replica is replaced.

use base::{ReplicaId, Timestamp};
use cluster_map::{DamageReport, TermStarts};
use engine::Reply;
use keyspace::ShardState;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Shard;
use crate::ballot::{Outage, Suspicion};
use crate::effects::Effects;
use crate::lost_voters::Survivors;
use crate::recovery::RecoveryError;
use crate::request::{Refusal, Request};
use crate::{damage, entry};

/// The log that a sole voter has found at startup. It has all entries that were ever committed, unless it is an old copy.
///
/// A sole voter may have a *standby*: a learner with the only other copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SoleLog {
    /// The first index of each term, including the term that has just begun.
    pub term_starts: TermStarts,
    /// In shard 0: the epoch (the version) of the cluster map, unless an entry that is yet to be applied may raise it.
    pub epoch: Option<u64>,
    /// Whether the voter has ever stopped uncleanly with an unsynced log. It may then have lost entries. A standby that still has those
    /// entries is set aside and replaced, instead of being kept for a recovery.
    pub is_lossy: bool,
}

impl Shard {
    /// Quarantines a replica whose state differs from the majority's. It steps down, never leads again and computes no replies.
    ///
    /// It still votes, stores entries and passes them on, so the shard keeps its quorum until the replica is replaced.
    pub fn quarantine(&mut self, effects: &mut Effects) {
        self.enter_quarantine(None, effects);
    }

    /// Quarantines the replica because of a damaged value, in a way that lets it be [reinstated](Shard::reinstate). `sound_index` is the
    /// last entry that it applied correctly.
    pub fn quarantine_damaged(&mut self, sound_index: u64, effects: &mut Effects) {
        self.enter_quarantine(Some(sound_index), effects);
    }

    fn enter_quarantine(&mut self, sound_index: Option<u64>, effects: &mut Effects) {
        self.raft.quarantine();
        self.damage.note_quarantine(sound_index);
        self.in_flight.skip(u64::MAX, effects);
        self.note_role(effects);
    }

    /// Whether the state must not be served: see [`Shard::quarantine`].
    pub fn is_quarantined(&self) -> bool {
        self.raft.is_quarantined()
    }

    /// Reports that the quarantine of `replica` is recorded on the disk, so that a restart would restore it. The record has that
    /// [`DamageReport::sound_index`]: the last entry that the replica applied correctly.
    pub fn note_durable_quarantine(&mut self, replica: ReplicaId, sound_index: u64) {
        if self.is_quarantined() && replica == self.replica() {
            self.damage.note_durable_quarantine(sound_index);
        }
    }

    /// The damage that this replica has found since it started.
    pub fn damage(&self) -> Option<&DamageReport> {
        self.damage.report()
    }

    /// Whether a write may have failed on a damaged value here, so that the state differs from that of other replicas.
    #[inline]
    pub fn may_have_diverged(&self) -> bool {
        self.is_quarantined() && self.damage().is_some()
    }

    /// Adds the disk reads that have failed on any thread to the damage report. Call it at each tick.
    pub fn check_for_damage(&mut self, state: &ShardState) {
        self.damage.check_store(state);
    }

    /// Whether a write that needs a damaged value must be refused before it is logged, because no other replica could apply it.
    #[inline]
    pub fn must_screen_writes(&self) -> bool {
        self.prefetch.is_on() && self.raft.is_sole_voter()
    }

    /// Answers a request that needs a damaged value and was not logged. A pipeline is split, so that only the affected call gets `error`.
    pub fn refuse_damaged(request: Request, error: Reply<'static>, effects: &mut Effects) {
        damage::refuse_damaged(request, error, effects);
    }

    /// Takes the reason why this sole voter cannot apply its log. The process must then exit without acting on further effects.
    #[inline]
    pub fn take_failure(&mut self) -> Option<RecoveryError> {
        self.damage.take_failure()
    }

    /// Handles the damage, if any, that was met at startup in replaying a log that ends with `last_index`.
    pub(crate) fn note_replay(
        &mut self,
        state: &mut ShardState,
        (sound_index, last_index): (u64, u64),
        skips_damaged_writes: bool,
    ) {
        self.damage.note_replay(last_index, skips_damaged_writes);
        self.follow_tier(state);
        if let Some(damage) = state.tier.damage.take() {
            self.damage.note(
                damage.cause.clone(),
                "; logged writes that need this value could not be replayed, see docs/tiering.md",
            );
            self.diverge(sound_index, damage.cause, &mut Effects::default());
        }
    }

    /// Handles damage that a logged command has met.
    #[cold]
    pub(super) fn note_applied_damage(&mut self, cause: String, effects: &mut Effects) {
        self.damage.note(cause.clone(), "");
        let was_quarantined = self.raft.is_quarantined();
        self.diverge(self.applied(), cause, effects);
        if self.raft.is_quarantined() && !was_quarantined {
            for response in effects.responses.iter_mut().filter(|it| it.outcome.is_ok()) {
                response.outcome = Err(Refusal::Uncertain);
            }
        }
    }

    fn diverge(&mut self, sound_index: u64, cause: String, effects: &mut Effects) {
        let is_in_job = self.is_applying();
        if let Some(index) = self
            .damage
            .diverge(&self.raft, is_in_job, sound_index, cause)
        {
            self.quarantine_damaged(index, effects);
        }
    }

    /// Quarantines a damaged replica, unless it is the leader. Exempting the leader ensures that the shard keeps a usable replica, as long
    /// as no write has failed on the damage.
    pub fn retire(&mut self, effects: &mut Effects) {
        if self.damage().is_some() && !self.raft.is_quarantined() && !self.raft.replicates() {
            self.quarantine_damaged(self.applied(), effects);
        }
    }

    /// Ends a quarantine for damage if all other voters are in `outranked`. That lists the voters that are quarantined too, and have
    /// applied no more entries correctly than this replica. This replica's state then has every acknowledged write, and becomes the state
    /// of the shard.
    pub fn reinstate(&mut self, outranked: &[ReplicaId]) {
        let is_covered = |id| id == self.raft.replica() || outranked.contains(&id);
        if self.damage.may_reinstate()
            && self.raft.is_voter()
            && !(self.is_applying() || self.raft.replicates() || self.has_forked())
            && self.raft.voter_ids().all(is_covered)
        {
            self.damage.reinstate(self.applier.index());
            self.raft.end_quarantine();
        }
    }

    /// At startup: restores the `stored` suspicion, which says why this replica may have lost entries that it acknowledged. Adds `outage`,
    /// the way in which the previous process ended, if it had unsynced records. Returns the suspicion to store.
    pub fn suspect(
        &mut self,
        stored: Option<Suspicion>,
        outage: Option<Outage>,
    ) -> Option<Suspicion> {
        self.tail.suspect(&self.raft, stored, outage)
    }

    /// The reason, if any, why this replica may still lack entries that it has acknowledged.
    pub fn suspicion(&self) -> Option<Suspicion> {
        self.tail.suspicion(&self.raft)
    }

    /// Whether this replica has committed entries that its leader has lost, for example through a restored disk. It may hold their only copy.
    ///
    /// It accepts no further entries. The learner of a sole voter stays in that state, so that an operator can recover the shard from it.
    /// Any other replica is quarantined and [set aside](Shard::awaits_set_aside).
    pub fn has_forked(&self) -> bool {
        self.tail.holds_only_copy()
    }

    /// Restores [`Shard::has_forked`] after a restart. Call it after restoring the quarantine, and before the first message.
    pub fn restore_fork(&mut self) {
        self.tail.restore_fork(&self.raft);
    }

    /// Whether this forked replica must be kept until a snapshot with all its committed entries has been saved for the operator.
    pub fn awaits_set_aside(&self) -> bool {
        self.tail.awaits_set_aside()
    }

    /// Reports that the copy for [`Shard::awaits_set_aside`] is durable.
    pub fn note_set_aside(&mut self) {
        self.tail.note_set_aside();
    }

    /// Marks this replica to be [set aside](Shard::awaits_set_aside) if the leader's log contradicts its own. This is for a removed
    /// replica, which gets no more messages.
    pub fn compare_with_leader(&mut self, theirs: &TermStarts) {
        self.tail
            .compare_with_leader(&mut self.raft, theirs, self.snapshots.is_frozen());
    }

    /// Quarantines this replica if it has forked. Also starts a new campaign if this replica has stepped down as leader because a follower
    /// that may have lost entries needs a new term (see `lost_tail`).
    pub(super) fn repair_tail(&mut self, effects: &mut Effects) {
        if self.awaits_set_aside() && !self.raft.is_quarantined() {
            self.quarantine(effects);
        }
        if self.tail.renews(self.term()) && self.may_campaign() {
            // As in a leadership transfer, the voters need not wait for the lease to end: it was this replica's own.
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgTimeoutNow);
            drop(self.raft.raft.step(message));
        }
    }

    /// The log of a sole voter; `None` for any other replica. Call it before the first turn.
    pub fn sole_log(&self) -> Option<SoleLog> {
        self.raft.is_sole_voter().then_some(())?;
        let (mut term_starts, tail) = (
            self.term_starts().clone(),
            self.applied() + 1..=self.last_index(),
        );
        for index in tail.clone() {
            term_starts.note(index, self.raft.raft.raft_log.term(index).unwrap_or(0));
        }
        let mut stored = tail.filter_map(|index| self.raft.store().get(index));
        let is_settled = !stored.any(|it| entry::is_structural(it, true));
        Some(SoleLog {
            term_starts,
            epoch: self.map().filter(|_| is_settled).map(|map| map.epoch),
            is_lossy: self.tail.was_suspect(),
        })
    }

    /// On the learner of a sole voter, records the commit index without waiting for the next entry. If the learner restarts after its voter
    /// is lost, it cannot learn that index again, and a recovery from its log would miss the last writes.
    pub(super) fn record_standby_commit(&mut self, effects: &mut Effects) {
        let is_standby = !self.raft.is_voter() && self.membership().voter_count() == 1;
        if is_standby && self.disks.takes_entries() && !self.is_installing() {
            self.durability.record_commit(&self.raft, effects);
        }
    }

    /// Whether a quorum recovery can continue from this replica's log.
    pub fn can_supply_log(&self) -> bool {
        self.raft.is_member() && !self.tail.is_forked() && self.caretaker.reaches_all()
    }

    /// The term and the time of the log's last entry, if this replica has data, and has had no leader for an election timeout.
    pub fn leaderless_end(&self) -> Option<(u64, Timestamp)> {
        (self.last_index() > 0
            && !self.raft.replicates()
            && self.election.may_vote(self.raft.now()))
        .then(|| (self.raft.raft.raft_log.last_term(), self.time.stamp()))
    }

    /// Begins to restore a quorum without the voters that are not among the survivors. Does nothing if all voters survive, or if the
    /// shard has a leader.
    pub fn recover(&mut self, survivors: Survivors) {
        let survives = |replica| survivors.replicas.contains_key(&replica);
        let Some((last_term, _)) = self.leaderless_end() else {
            return;
        };
        if self.raft.is_member() && survives(self.replica()) && !self.raft.voter_ids().all(survives)
        {
            self.tail.end_rescue();
            self.lost_voters.begin(&mut self.raft, survivors, last_term);
        }
    }

    /// During a recovery, votes and acknowledges in place of the lost voters.
    pub(super) fn tick_recovery(&mut self) {
        if !self.lost_voters.is_recovering() {
            return;
        }
        match self.raft.raft.state {
            StateRole::Leader => {
                let is_change_pending = self.change_pending();
                self.lost_voters
                    .lead(&mut self.raft, &self.peers, is_change_pending);
            }
            StateRole::PreCandidate | StateRole::Candidate => {
                let (stamp, slice_steps) = (self.time.stamp(), self.trials.slice_steps());
                self.lost_voters.campaign(
                    &mut self.raft,
                    &self.durability,
                    &mut self.outbox,
                    stamp,
                    slice_steps,
                );
            }
            StateRole::Follower => {}
        }
    }
}
