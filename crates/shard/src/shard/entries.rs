//! Applies committed entries to the keyspace: within the turn, as a [`Job`], or ahead of their commit as a [`Trial`](crate::Trial).

use base::Moment;
use cluster_map::ReplicaDigest;
use engine::watch::Watch;
use keyspace::{Budget, Classes, ShardState};
use raft::eraftpb::Entry;

use super::Shard;
use crate::apply::{Batch, UNLIMITED};
use crate::effects::Effects;
use crate::entry::{self, Content, MemberChange};
use crate::in_flight::Waiting;
use crate::job::{Done, Job, JobDone, LongApply};
use crate::origins::Origin;
use crate::request::{Commands, Refusal, Request};
use crate::trial::Trial;

impl Shard {
    /// Whether [`Shard::apply`] has work: committed entries, a snapshot to install, or a trial to begin.
    pub fn has_committed(&self) -> bool {
        !self.applier.queue().is_empty() && self.has_state()
            || self.snapshots.is_durable(self.durability.persisted())
            || self.trials.is_ready()
    }

    /// Whether a [`Job::Apply`] or a trial is outstanding. The keyspace is then in the middle of an entry, and must not be used.
    pub fn is_applying(&self) -> bool {
        self.applier.is_applying()
    }

    /// Whether no request waits for its entry, and no entry or trial is running.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && !self.is_applying() && !self.has_trial()
    }

    /// The size of the committed entries that wait to be applied.
    pub fn unapplied_bytes(&self) -> usize {
        self.applier.queue().bytes()
    }

    /// Sets the classes of keyspace events whose keys are listed in [`Effects::touched`].
    pub fn heed(&mut self, classes: Classes) {
        self.applier.heed(classes);
    }

    /// The digest of this replica's state from the last consistency check that it completed. A check compares the digests of the replicas.
    pub fn digest(&self) -> Option<ReplicaDigest> {
        self.applier.check().last()
    }

    /// Applies the committed entries to the shard's keyspace. `forwarded` returns the commands that a client of this node has forwarded
    /// to the leader under that id, if they are still unanswered.
    ///
    /// Once the [cost](engine::cost) of the commands exceeds `allowance`, returns the rest of the current entry as a job. With an
    /// allowance of `usize::MAX`, only a value that is not in memory causes a job.
    ///
    /// # Panics
    /// If a committed entry cannot be decoded: the shard must not continue with a state that differs from its log.
    pub fn apply<'c>(
        &mut self,
        keyspace: &mut ShardState,
        mut allowance: usize,
        forwarded: impl Fn(u64) -> Option<&'c Commands>,
        effects: &mut Effects,
    ) -> Option<Job> {
        assert!(!self.is_applying(), "entries are applied in order");
        self.finish_install(keyspace, effects);
        keyspace.events.track_keys(self.applier.watched_classes());
        let is_watched = keyspace.events.wanted() != Classes::default()
            || self.follower_reads.has_waiting_reads(self.raft.now());
        self.outbox.batching_mut().set_watched(is_watched);
        keyspace.metrics.answers_clients = self.is_leader();
        let data_bytes = keyspace.data_bytes();
        let mut job = None;
        if keyspace.tier.is_on() {
            allowance = allowance.min(UNLIMITED - 1);
        }
        while job.is_none()
            && !self.awaits_values()
            && let Some(entry) = self.applier.pop()
        {
            job = self.apply_entry(entry, keyspace, &mut allowance, &forwarded, effects);
        }
        let job = job.or_else(|| self.trials.begin(&self.raft, effects));
        self.applier.set_applying(job.is_some());
        self.note_applied(data_bytes, keyspace, effects);
        job
    }

    /// Applies one entry, or returns the rest of it as a job.
    #[inline]
    fn apply_entry<'c>(
        &mut self,
        entry: Entry,
        keyspace: &mut ShardState,
        allowance: &mut usize,
        forwarded: &impl Fn(u64) -> Option<&'c Commands>,
        effects: &mut Effects,
    ) -> Option<Job> {
        let waiting = self.in_flight.take(entry.index, entry.term, effects);
        match entry::content(&entry) {
            Content::Nothing => {
                if let Some(waiting) = waiting {
                    // Raft replaces a proposal that it must not accept with an empty entry.
                    waiting.refuse(Refusal::NotLeader { leader: None }, effects);
                }
            }
            Content::Batch(origins, bytes) => {
                let requests = match waiting {
                    Some(Waiting::Requests(requests)) => requests,
                    _ => Vec::new(),
                };
                let kept = if requests.is_empty() {
                    origins.kept()
                } else {
                    Vec::new()
                };
                let awaited = origins.awaited(&kept, self.raft.config().node, forwarded);
                let own = || awaited.iter().copied();
                let answered = effects.responses.len();
                let mut batch = Batch::begin(entry.index, bytes, requests, keyspace);
                let finished = batch.run(bytes, own(), allowance, keyspace, effects);
                if finished.is_none() {
                    let own = own().map(|(before, id, all)| (before, id, all.without_writes()));
                    batch.watch = Some(self.watch().clone());
                    return Some(Job::Apply(Box::new(LongApply {
                        forwarded: own.collect(),
                        entry,
                        batch,
                        effects: Effects {
                            responses: effects.responses.split_off(answered),
                            discarded: std::mem::take(&mut effects.discarded),
                            ..Effects::default()
                        },
                        data_bytes: keyspace.data_bytes(),
                    })));
                }
                self.applier.follow_settings(keyspace);
            }
            Content::Members(change) => self.apply_members(change),
            Content::Check(step) => {
                self.applier.check_mut().apply(entry.index, step, keyspace);
                effects.discarded.extend(keyspace.take_discarded());
            }
            Content::Meta(bytes) => {
                let outcome = self.applier.apply_change(entry.index, bytes, keyspace);
                if let Some(Waiting::Change(ticket)) = waiting {
                    effects.changes.push((ticket, Ok(outcome)));
                }
            }
        }
        self.applier.finish_entry(&entry);
        None
    }

    pub(super) fn apply_members(&mut self, change: MemberChange) {
        if let MemberChange::Remove { replica } = change {
            self.disks.note_report(replica.0, 0);
        }
        self.peers.apply_change(&mut self.raft, change);
        // A leader never proposes its own removal, but it can be elected with that entry in its log. Raft would let it keep leading,
        // and panic at the next commit.
        if !self.raft.is_member() {
            self.lost_voters.end();
            if self.raft.replicates() {
                self.raft.step_down();
            }
        }
    }

    /// Takes the result of the outstanding job. If the result [is open](JobDone::is_open), meaning that the keyspace holds changes that
    /// must not be served yet, pass it to [`Shard::hold_trial`] instead.
    pub fn finish_job(&mut self, done: JobDone, keyspace: &mut ShardState, effects: &mut Effects) {
        let mut data_bytes = keyspace.data_bytes();
        match done.0 {
            Done::Read(reads) => {
                self.reads
                    .finish_long(&self.raft, self.trials.watch(), reads, effects);
                return self.watch().reset(false);
            }
            Done::Apply(mut job) => {
                data_bytes = job.data_bytes;
                if self.raft.is_quarantined() {
                    for response in &mut job.effects.responses {
                        response.outcome = Err(Refusal::Uncertain);
                    }
                }
                self.applier.finish_job(*job, keyspace, effects);
            }
            Done::Tried(trial) => self.finish_trial(trial, effects),
            Done::Damaged(..) => unreachable!("it is open"),
            Done::Undone(mut discarded) => effects.discarded.append(&mut discarded),
        }
        self.watch().reset(false);
        self.applier.set_applying(false);
        self.note_applied(data_bytes, keyspace, effects);
    }

    /// Updates the other parts after entries were applied. `data_bytes` is the size of the data before them.
    fn note_applied(
        &mut self,
        data_bytes: usize,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) {
        let maxmemory = keyspace.eviction().limit_bytes;
        let freed_bytes = data_bytes.saturating_sub(keyspace.data_bytes());
        self.durability
            .note_applied(&self.raft, maxmemory, freed_bytes, effects);
        if keyspace.tier.is_on() {
            self.prefetch.read_ahead(keyspace, self.raft.now(), effects);
            if let Some(damage) = keyspace.tier.damage.take() {
                self.note_applied_damage(damage.cause, effects);
            }
        }
        if self.raft.is_quarantined() {
            // Replies computed from this state must not reach a client.
            effects.learnt.clear();
            effects.passed_over = true;
        }
        self.applier.collect_effects(&self.raft, keyspace, effects);
        if !effects.notices.is_empty() {
            self.outbox
                .batching_mut()
                .note_notices(self.raft.now(), &effects.notices);
        }
        self.time.follow(keyspace, self.raft.now());
        keyspace.position = self.readable_position();
        self.report_applied();
    }

    fn report_applied(&mut self) {
        self.raft.advance_apply_to(self.applier.reportable_index());
        self.retention.compact(&mut self.raft);
    }

    /// Queues committed entries [ahead of this replica's sync](crate::apply_ahead).
    ///
    /// An entry may be applied before it is synced, but not before it is written. So nothing is queued while `effects` has records that the
    /// driver has not taken. `Disks::is_full` alone does not show whether all records are written: once the log has refused records, the
    /// driver offers them again only at the next tick, even if space is freed earlier.
    pub(super) fn queue_ahead(&mut self, effects: &Effects) {
        if self.raft.applied_and_persisted() < self.applier.reportable_index() {
            self.report_applied();
        }
        if !self.disks.is_full() && effects.records.is_empty() {
            self.applier.queue_ahead(&self.raft);
        }
    }

    /// Whether [`Shard::prefetch`] has entries to scan. Also forgets the fetches that are done.
    #[inline]
    pub fn wants_prefetch(&mut self) -> bool {
        if !self.prefetch.is_on() {
            return false;
        }
        self.prefetch.prune(self.term(), self.applied());
        !self.is_applying()
            && self
                .prefetch
                .next_to_scan(&self.raft, self.applied())
                .is_some()
    }

    /// Hands out fetches for the cold values that newly appended entries need.
    pub fn prefetch(&mut self, state: &ShardState, effects: &mut Effects) {
        self.prefetch.scan(
            &self.raft,
            self.applier.index(),
            &self.in_flight,
            state,
            effects,
        );
    }

    /// Whether some entry, committed or not, waits for the disk.
    pub fn is_prefetching(&self) -> bool {
        self.prefetch.has_pending()
    }

    /// Whether the next entry to apply waits for the disk, so that [`Shard::apply`] would do nothing.
    #[inline]
    pub fn awaits_values(&self) -> bool {
        self.prefetch.delays(self.applied() + 1)
    }

    /// Notices that tiering was turned on or off, and drops values that were read ahead long ago. Call it at each tick.
    pub fn follow_tier(&mut self, state: &ShardState) {
        self.prefetch.follow_tier(state, self.raft.now());
    }

    /// The handle that observes and kills the scripts of this replica's jobs.
    pub fn watch(&self) -> &Watch {
        self.trials.watch()
    }

    /// Sets the number of steps after which a logged script is rolled back, to be rerun as a trial. It applies to the entries that this
    /// replica proposes (from format 3). With 0, scripts have no such limit.
    pub fn set_slice_steps(&mut self, steps: u64) {
        self.trials.set_slice_steps(steps);
    }

    /// Whether a trial may be prepared: this replica leads, is idle, and has applied all of its log.
    pub fn may_try_out(&self) -> bool {
        self.is_leader()
            && self.is_idle()
            && (self.applied_term(), self.applied()) == (self.term(), self.last_index())
    }

    /// Whether a trial is prepared, running or undecided.
    pub fn has_trial(&self) -> bool {
        !self.trials.is_empty()
    }

    /// Prepares the trial of a request, which the next [`Shard::apply`] begins. Call it only if [`Shard::may_try_out`]. The arguments are
    /// those of [`Shard::propose_within`].
    pub fn try_out(
        &mut self,
        budget: Budget,
        now: Moment,
        seed: u64,
        request: Request,
        origin: Option<Origin>,
    ) {
        let (header, refuses_damage) = (self.header(now, seed, budget), self.must_screen_writes());
        self.trials
            .prepare(&self.raft, header, request, origin, refuses_damage);
        self.time.advance(now);
    }

    /// Takes the result of a job that [is open](JobDone::is_open): the keyspace holds the changes of an undecided trial, or of commands
    /// that could not read a value from the disk. [`Shard::settle_trial`] returns the next job.
    pub fn hold_trial(&mut self, done: JobDone, effects: &mut Effects) {
        match done.0 {
            Done::Tried(trial) => {
                self.finish_trial(trial, effects);
                self.watch().reset(false);
            }
            Done::Damaged(done, cause) => {
                self.note_applied_damage(cause, effects);
                self.damage.hold_job(done);
            }
            _ => unreachable!("no other job stays open"),
        }
    }

    fn finish_trial(&mut self, trial: Box<Trial>, effects: &mut Effects) {
        self.trials.finish(
            &mut self.raft,
            &mut self.outbox,
            &mut self.in_flight,
            trial,
            effects,
        );
    }

    /// Returns the job that keeps or undoes an open trial, once that is decided. Undoing is always safe: if the trial's entry commits, it
    /// is then applied like any other.
    #[inline]
    pub fn settle_trial(&mut self, effects: &mut Effects) -> Option<Job> {
        match self.trials.is_open() {
            true => self
                .trials
                .settle(&self.raft, &mut self.applier, &mut self.in_flight, effects),
            false => self.damage.take_held_job().map(Job::Release),
        }
    }
}
