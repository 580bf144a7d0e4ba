//! The proofs that a leader's state is current, which a linearizable read needs. See ADR 59.
//!
//! The state is current for a read if a majority of the voters was still in the leader's term after the read arrived: no other leader
//! can have been elected before then. There are three ways to learn that, and only the last one trusts a clock.
//!
//! - The voters [report their terms](TermReport), in answer to a call or together with a forwarded read.
//! - A majority answers a [round of heartbeats](crate::reads).
//! - The leader holds a lease.

use std::sync::Arc;
use std::time::Duration;

use base::NodeId;
use raft::ReadState;

use super::{Shard, is_sole_voter};

/// What a replica contributes to the proof for a read, as of its last turn.
///
/// A driver must publish it before the messages of that turn leave. Otherwise it could name a term after the replica has voted in the next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermReport {
    /// The replica's Raft term; 0 without a replica.
    pub term: u64,
    /// It leads, and its state has all that any client has seen up to this term.
    pub leads: bool,
    /// The nodes of the voters.
    pub voters: Arc<[NodeId]>,
}

impl Shard {
    /// Updates a report. It allocates only if the voters have changed.
    pub fn report_term(&self, report: &mut TermReport) {
        (report.term, report.leads) = (self.term(), self.shows_all() && self.has_stable_voters());
        let voters = || self.membership().voters().map(|voter| voter.node);
        if !voters().eq(report.voters.iter().copied()) {
            report.voters = voters().collect();
        }
    }

    /// Whether this replica leads, and has applied all that any client has seen up to its term.
    pub fn shows_all(&self) -> bool {
        self.is_leader() && self.applied_term == self.term() && !self.lags_followers()
    }

    fn has_stable_voters(&self) -> bool {
        !self.raft.raft.has_pending_conf() && self.lost_voters.is_none()
    }

    /// Whether a read is confirmed that this node has forwarded while its replica was in that term.
    pub fn is_confirmed_by(&self, node: NodeId, term: u64) -> bool {
        let members = self.membership();
        term == self.term()
            && self.applied_term == term
            && self.has_stable_voters()
            && members.voter_count() <= 3
            && node != self.config.node
            && members.voters().any(|voter| voter.node == node)
    }

    /// Reads of the keyspace are linearizable while the monotonic clock shows less than this. Check it after they have run too.
    ///
    /// It is [`Duration::MAX`] for a sole voter. Otherwise it is zero unless [`Config::lease`](crate::Config::lease) is set.
    pub fn lease_until(&self) -> Duration {
        match self.promised_until() {
            until if self.config.lease || until == Duration::MAX => until,
            _ => Duration::ZERO,
        }
    }

    /// Until when a majority has promised to elect no other leader, if the clocks can be trusted.
    pub fn promised_until(&self) -> Duration {
        if !self.is_leader() || self.applied_term != self.term() {
            Duration::ZERO
        } else if self.lags_followers() && self.raft.raft.has_pending_conf() {
            // A learner may have applied its promotion, and serve reads.
            Duration::ZERO
        } else if is_sole_voter(self.membership(), self.config.replica) {
            Duration::MAX
        } else if self.offered_in == self.term() || self.lags_followers() {
            Duration::ZERO
        } else {
            self.reads.lease_until()
        }
    }

    /// Has the next [`Shard::answer_reads`] begin a round of heartbeats, and returns its number.
    pub fn request_round(&mut self) -> u64 {
        self.reads.request_round()
    }

    /// The last round that a majority has answered, and whose entries are applied. It confirms earlier rounds too.
    pub fn confirmed_round(&mut self) -> u64 {
        self.reads.confirmed_round(self.applied)
    }

    /// Begins a round for the reads that wait. A leader does not know what is committed before it has applied its first entry.
    pub(super) fn ask(&mut self) {
        if self.applied_term == self.term() {
            let round = self.reads.begin(self.now, &self.config);
            self.raft.read_index(round.to_le_bytes().to_vec());
        }
    }

    /// Each heartbeat begins a round, which renews the followers' promises.
    pub(super) fn begin_round(&mut self) {
        if self.is_leader() && !is_sole_voter(self.membership(), self.config.replica) {
            self.ask();
        }
    }

    pub(super) fn round_answered(&mut self, state: &ReadState) {
        if let Ok(round) = state.request_ctx.as_slice().try_into() {
            self.reads.note_renewal(self.now, &self.config);
            // A follower with a shorter one would vote for another while a lease of the longer one lasts.
            let told = self.elections.values().copied().min();
            let election = told.map_or(self.config.election, |told| told.min(self.config.election));
            let index = state.index.min(self.visible_index());
            self.reads
                .answered(u64::from_le_bytes(round), index, election);
            self.confirmed_round();
        }
    }
}
