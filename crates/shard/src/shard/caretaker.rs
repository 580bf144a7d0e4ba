//! Lets a quarantined replica pass on its log, which is sound although its state is not (ADR 20).
//!
//! It must refuse its vote to a shorter log, since it may have the only reachable copy of committed entries. If that leaves the shard
//! without a leader, it has itself elected as a *caretaker*: it replicates its log, and steps down once a majority has all of it.
//! [`Shard::is_leader`] is false meanwhile, so it serves no request. It never sends a snapshot.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::Message;

use super::Shard;

/// What a quarantined replica has seen since it last had a leader.
#[derive(Default)]
pub(super) struct Caretaker {
    /// When it first refused a candidate.
    needed_since: Option<Duration>,
    /// The replicas that need entries which its log no longer has.
    out_of_reach: BTreeSet<u64>,
}

impl Shard {
    /// Whether this replica is the leader or a caretaker.
    pub(super) fn replicates(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Whether a recovery can continue from this replica's log.
    pub fn can_supply_log(&self) -> bool {
        self.membership().get(self.config.replica).is_some()
            && !self.tail.is_forked()
            && self.caretaker.out_of_reach.is_empty()
    }

    pub(super) fn note_candidate(&mut self, request: &Message) {
        let log = &self.raft.raft.raft_log;
        if self.is_quarantined
            && !self.tail.is_forked()
            && !log.is_up_to_date(request.index, request.log_term)
            && !self.caretaker.out_of_reach.contains(&request.from)
        {
            self.caretaker.needed_since.get_or_insert(self.now);
        }
    }

    /// The others get one election timeout to do without it.
    pub(super) fn is_caretaker_needed(&self) -> bool {
        (self.caretaker.needed_since).is_some_and(|since| self.now >= since + self.config.election)
    }

    /// Steps down if this is a caretaker that can do no more. Call it at each tick.
    pub(super) fn end_caretaking(&mut self) {
        if !self.is_quarantined || !self.replicates() {
            return;
        }
        let (base, last) = (self.raft.store().base(), self.last_index());
        // A learner can succeed it only in a recovery.
        let needs_learners = self.lost_voters.is_some() || self.membership().voter_count() == 1;
        let all = self.raft.raft.prs().iter();
        let (out_of_reach, catching_up): (Vec<_>, Vec<_>) = all
            .filter(|(id, it)| it.matched < last && self.has_answered(**id, self.config.election))
            .filter(|(id, _)| needs_learners || self.votes(**id))
            .partition(|(_, it)| it.next_idx <= base);
        let is_done = self.committed() == last
            && self.lost_voters.is_none()
            && (!needs_learners || catching_up.is_empty());
        if is_done || catching_up.is_empty() && !out_of_reach.is_empty() {
            (self.caretaker.out_of_reach).extend(out_of_reach.into_iter().map(|(id, _)| *id));
            (self.caretaker.needed_since, self.lost_voters) = (None, None);
            let term = self.term();
            self.raft.raft.become_follower(term, 0);
        }
    }
}
