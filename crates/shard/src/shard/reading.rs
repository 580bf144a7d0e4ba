//! Reads, and the proofs that a leader's state is current, which a linearizable read needs. See ADR 59.
//!
//! The state is current for a read if a majority of the voters was still in the leader's term after the read arrived: no other leader
//! can have been elected before then. There are three ways to learn that, and only the last one trusts a clock.
//!
//! - The voters [report their terms](TermReport), in answer to a call or together with a forwarded read.
//! - A majority answers a [round of heartbeats](crate::reads).
//! - The leader holds a lease.

use std::sync::Arc;
use std::time::Duration;

use base::{Moment, NodeId, Timestamp};
use engine::Reply;
use keyspace::{LogPosition, ShardState};
use raft::ReadState;

use super::Shard;
use crate::Confirmation;
use crate::effects::Effects;
use crate::job::LongReads;
use crate::reads::ReadTurn;
use crate::request::{Commands, Refusal, Request};

/// A replica's term and role as of its last turn. Reports of the leader's term from a majority of the voters confirm a read.
///
/// The driver must publish the report before it sends the messages of that turn. Otherwise it could report a term after the replica has
/// voted in the next one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermReport {
    /// The replica's Raft term; 0 without a replica.
    pub term: u64,
    /// Whether the replica leads, and has applied every entry that any client has seen up to this term.
    pub leads: bool,
    /// The nodes of the voters.
    pub voters: Arc<[NodeId]>,
}

impl Shard {
    /// Writes this replica's term, role and voters into `report`. It allocates only if the voters have changed.
    pub fn report_term(&self, report: &mut TermReport) {
        (report.term, report.leads) = (self.term(), self.shows_all() && self.has_stable_voters());
        let voters = || self.membership().voters().map(|voter| voter.node);
        if !voters().eq(report.voters.iter().copied()) {
            report.voters = voters().collect();
        }
    }

    /// Whether this replica leads, and has applied every entry that any client has seen up to its term.
    pub fn shows_all(&self) -> bool {
        self.is_leader() && self.applied_term() == self.term() && !self.lags_followers()
    }

    fn has_stable_voters(&self) -> bool {
        !self.raft.raft.has_pending_conf() && !self.lost_voters.is_recovering()
    }

    /// Whether a follower may have applied more than this leader.
    fn lags_followers(&self) -> bool {
        self.follower_reads.may_be_ahead_of(self.applied())
    }

    fn visible_index(&self) -> u64 {
        self.follower_reads.visible_index(self.applied())
    }

    /// The position up to which this replica may serve follower reads. A learner serves none. Its leader may be a sole voter, which serves
    /// reads even while it has not applied the commit index that it has sent. Such a read could show an older state than the learner had
    /// shown.
    pub(super) fn readable_position(&self) -> Option<LogPosition> {
        let (term, index) = (self.applied_term(), self.applied());
        (term > 0 && self.raft.is_voter() && !self.is_applying())
            .then_some(LogPosition { term, index })
    }

    /// Whether a read is confirmed, given that `node` forwarded it while its replica was in `term`. With at most three voters, that voter
    /// and this leader form a majority.
    pub fn is_confirmed_by(&self, node: NodeId, term: u64) -> bool {
        let members = self.membership();
        term == self.term()
            && self.applied_term() == term
            && self.has_stable_voters()
            && members.voter_count() <= 3
            && node != self.raft.config().node
            && members.voters().any(|voter| voter.node == node)
    }

    /// The end of the lease: reads are linearizable while the monotonic clock is before this time. Check it again after they have run.
    ///
    /// It is [`Duration::MAX`] for a sole voter. Otherwise it is zero unless [`Config::lease`](crate::Config::lease) is set.
    pub fn lease_until(&self) -> Duration {
        match self.promised_until() {
            until if self.raft.config().lease || until == Duration::MAX => until,
            _ => Duration::ZERO,
        }
    }

    /// The time until which a majority has promised to elect no other leader, if the clocks can be trusted.
    pub fn promised_until(&self) -> Duration {
        if !self.is_leader() || self.applied_term() != self.term() {
            Duration::ZERO
        } else if self.lags_followers() && self.raft.raft.has_pending_conf() {
            // The pending change may promote a learner. That learner may have applied its promotion already, and serve reads of a newer
            // state than this leader has.
            Duration::ZERO
        } else if self.raft.is_sole_voter() {
            Duration::MAX
        } else if self.has_transferred_in(self.term()) || self.lags_followers() {
            Duration::ZERO
        } else {
            self.reads.rounds().lease_until()
        }
    }

    /// Makes the next [`Shard::answer_reads`] begin a round of heartbeats, and returns the round's number.
    pub fn request_round(&mut self) -> u64 {
        self.reads.request_round()
    }

    /// The last round that a majority has answered, and whose entries are applied. It confirms earlier rounds too.
    pub fn confirmed_round(&mut self) -> u64 {
        self.reads.confirmed_round(self.applied())
    }

    /// Begins a round for the reads that wait. A leader does not know what is committed before it has applied its first entry.
    pub(super) fn begin_read_round(&mut self) {
        if self.applied_term() == self.term() {
            self.reads.begin_round(&mut self.raft);
        }
    }

    pub(super) fn round_answered(&mut self, state: &ReadState) {
        if let Ok(round) = state.request_ctx.as_slice().try_into() {
            let election = self.peers.shortest_election_timeout(&self.raft);
            let index = state.index.min(self.visible_index());
            self.reads
                .round_answered(&self.raft, u64::from_le_bytes(round), index, election);
            self.confirmed_round();
        }
    }

    /// Sets whether committed entries cannot be applied for now, as during a job of long reads. Meanwhile the leader sends no newer commit
    /// index to its followers (see `follower_reads`).
    pub fn defer_apply(&mut self, defers: bool) {
        self.follower_reads.defer_apply(&mut self.raft, defers);
    }

    /// Reports that reads on this node wait for this replica to apply more entries.
    pub fn note_waiting_reads(&mut self, now: Duration) {
        self.follower_reads.note_waiting_reads(now);
        self.outbox.batching_mut().set_watched(true);
    }

    /// Queues read-only requests for [`Shard::answer_reads`], or refuses them if this replica does not lead.
    pub fn read(&mut self, requests: Vec<Request>, effects: &mut Effects) {
        if self.is_leader() {
            self.reads.push(requests);
        } else {
            Self::refuse(requests, self.raft.not_leader(), effects);
        }
    }

    /// Lets a read skip the round of heartbeats if a [later request](Confirmation::Later) of its transaction can confirm this leader's
    /// term. Returns whether it may. `is_confirmed` says that the read has its confirmation already.
    pub fn defer_confirmation(&self, commands: &mut Commands, is_confirmed: bool) -> bool {
        let (Confirmation::Later | Confirmation::Owed(_)) = commands.confirmation else {
            return false;
        };
        let defers = !is_confirmed && self.shows_all() && self.raft.now() >= self.lease_until();
        commands.confirmation = match defers {
            true => Confirmation::Owed(self.term()),
            false => Confirmation::Later,
        };
        defers
    }

    /// Queues reads for which a majority has confirmed this leader since they arrived, or [will confirm it](Shard::defer_confirmation).
    pub fn read_confirmed(&mut self, requests: Vec<Request>) {
        if !requests.is_empty() {
            self.reads.confirm(self.visible_index(), requests);
        }
    }

    /// Holds the replies to a request until a majority has confirmed this leader. They must come from a [current
    /// state](Shard::shows_all).
    pub fn answer_when_confirmed(&mut self, request: Request, replies: Vec<Reply<'static>>) {
        self.reads.push_computed(request, replies);
    }

    /// Whether this replica may answer the request from its own state without leading. During a long apply it leaves that to the leader.
    pub fn may_read_stale(&self, request: &Request) -> bool {
        request.commands.stale && self.serves_stale()
    }

    fn serves_stale(&self) -> bool {
        self.applied() > 0 && self.has_state() && !self.is_quarantined() && !self.is_applying()
    }

    /// Queues a request that [may be read stale](Shard::may_read_stale). A short stale read normally runs without the shard, and comes here
    /// only if it needs values from the disk.
    pub fn read_stale(&mut self, request: Request, now: Timestamp) {
        self.reads.push_stale(request, now);
    }

    /// Refuses the reads that wait here.
    pub fn refuse_reads(&mut self, refusal: Refusal, effects: &mut Effects) {
        Self::refuse(self.reads.take_all(), refusal, effects);
    }

    /// Whether reads wait here.
    pub fn has_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Restarts the reads whose cold values have arrived, and admits others up to `window_bytes` of fetches. Call it before
    /// [`Shard::answer_reads`].
    #[inline]
    pub fn resume_cold_reads(
        &mut self,
        now: Moment,
        keyspace: &ShardState,
        window_bytes: usize,
        effects: &mut Effects,
    ) {
        if keyspace.tier.is_on() || !self.reads.cold().is_empty() {
            self.reads.resume_cold(
                &self.raft,
                self.visible_index(),
                now,
                keyspace,
                window_bytes,
                effects,
            );
        }
    }

    /// Whether reads of cold values wait for memory. No event signals free memory, so the driver must poll.
    pub fn has_queued_reads(&self) -> bool {
        self.reads.cold().has_queue()
    }

    /// Whether a read has waited for cold values for longer than a heartbeat.
    pub fn has_slow_reads(&self) -> bool {
        self.reads.cold().has_waited(self.raft.config().heartbeat)
    }

    /// Sets whether the log accepts entries. A read of a key that has expired by the clock, but not by the last entry's timestamp, normally
    /// waits for a new entry. While the log accepts none, the read uses the last entry's timestamp instead. That is consistent, because no
    /// client has seen the key as expired.
    pub fn note_log(&mut self, takes_entries: bool) {
        self.reads.set_log_stopped(!takes_entries);
    }

    /// Runs the reads that may run, and begins a round of heartbeats for the others. Call [`Shard::advance`] afterwards. Expiry is judged
    /// at `now`, or at the time of the last entry if that is later.
    ///
    /// Three kinds of reads stay queued for a further call:
    /// - those that ran under the lease, for [`Shard::confirm_reads`];
    /// - those that would exceed a total of `short_bytes`, for [`Shard::take_long_reads`];
    /// - those whose result depends on which clock judges expiry, for [`Shard::take_unsettled`].
    pub fn answer_reads(
        &mut self,
        now: Moment,
        keyspace: &ShardState,
        random: u64,
        short_bytes: usize,
        effects: &mut Effects,
    ) {
        self.raft.set_now(now.monotonic);
        let mut turn = ReadTurn::new(keyspace, now.wall, random, short_bytes);
        let (applied, serves_stale) = (self.applied(), self.serves_stale());
        self.reads
            .answer_ready(&self.raft, &mut turn, applied, serves_stale, effects);
        if self.reads.has_fresh() && now.monotonic < self.lease_until() {
            self.reads.run_under_lease(&self.raft, &mut turn, effects);
        }
        if self.reads.wants_round() {
            self.begin_read_round();
        }
    }

    /// Sends the replies that were computed under the lease, if it still holds at `now`. Otherwise begins a round of heartbeats for their
    /// reads. Read `now` from the clock after [`Shard::answer_reads`] has returned.
    pub fn confirm_reads(&mut self, now: Duration, effects: &mut Effects) {
        self.raft.set_now(now);
        if self.reads.has_unconfirmed() {
            let has_lease = now < self.lease_until();
            self.reads.release_unconfirmed(has_lease, effects);
            if !has_lease {
                self.begin_read_round();
            }
        }
    }

    /// Takes the long reads that may run now, as a job. No entry may be applied until [`Shard::finish_job`].
    ///
    /// A read stays queued if the last entry is too old to judge expiry for it ([`Shard::wants_stamp`]). A job ends with the read that
    /// exceeds `bytes`, so that writes can be applied between jobs.
    pub fn take_long_reads(
        &mut self,
        keyspace: &ShardState,
        random: u64,
        bytes: usize,
    ) -> Option<LongReads> {
        self.reads
            .take_long(&self.raft, self.trials.watch(), keyspace, random, bytes)
    }

    /// Whether long reads wait for an entry with a later timestamp than the last proposal's, to decide whether their keys have expired.
    pub fn wants_stamp(&self) -> bool {
        self.reads.wants_stamp_after(self.time.stamp())
    }

    /// Takes the reads of keys that have expired by the clock of [`Shard::answer_reads`], but not by the stamp of any entry. The driver
    /// proposes them with that time, and they run when their entry is applied.
    pub fn take_unsettled(&mut self) -> Vec<Request> {
        self.reads.take_unsettled()
    }
}
