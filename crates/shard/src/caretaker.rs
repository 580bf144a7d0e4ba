//! Lets a quarantined replica replicate its log, which is intact although its state is not (ADR 20).
//!
//! A replica is *quarantined* if its state may differ from the majority's, so that it serves no requests. It must still refuse its vote to
//! a candidate with a shorter log, because it may have the only reachable copy of committed entries. If that leaves the shard without a
//! leader, it campaigns to become a *caretaker*: a Raft leader that only replicates its log, and steps down once a majority has all of it.
//! [`Shard::is_leader`](crate::Shard::is_leader) is false for a caretaker, so it serves no requests. It never sends a snapshot.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::eraftpb::Message;

use crate::lost_voters::LostVoters;
use crate::peers::Peers;
use crate::raft_node::RaftNode;

/// The candidates that a quarantined replica has seen since it last had a leader.
#[derive(Default)]
pub(crate) struct Caretaker {
    /// When this replica first refused a candidate.
    needed_since: Option<Duration>,
    /// The replicas that need entries which this replica's log no longer has.
    out_of_reach: BTreeSet<u64>,
}

impl Caretaker {
    /// Whether no replica is known to need entries that this log no longer has.
    pub(crate) fn reaches_all(&self) -> bool {
        self.out_of_reach.is_empty()
    }

    /// Notes a vote request that this quarantined replica must refuse, because the candidate's log is shorter.
    pub(crate) fn note_candidate(&mut self, raft: &RaftNode, request: &Message) {
        let log = &raft.raft.raft_log;
        if raft.is_quarantined()
            && !log.is_up_to_date(request.index, request.log_term)
            && !self.out_of_reach.contains(&request.from)
        {
            self.needed_since.get_or_insert(raft.now());
        }
    }

    /// Whether to campaign. The other replicas first get one election timeout to elect a leader among themselves.
    pub(crate) fn is_needed(&self, raft: &RaftNode) -> bool {
        (self.needed_since).is_some_and(|since| raft.now() >= since + raft.config().election)
    }

    /// Steps down if this replica is a caretaker with no entries left to replicate. Call it at each tick.
    pub(crate) fn tick(
        &mut self,
        raft: &mut RaftNode,
        peers: &Peers,
        lost_voters: &mut LostVoters,
    ) {
        if !raft.is_quarantined() || !raft.replicates() {
            return;
        }
        let (base, last) = (raft.store().base(), raft.last_index());
        // Learners need the log only if one of them may become the next leader. That takes a recovery from lost voters, which is either in
        // progress or the only way to replace a sole voter.
        let needs_learners = lost_voters.is_recovering() || raft.membership().voter_count() == 1;
        let all = raft.raft.prs().iter();
        let (out_of_reach, catching_up): (Vec<_>, Vec<_>) = all
            .filter(|(id, it)| {
                it.matched < last && peers.has_answered(raft, **id, raft.config().election)
            })
            .filter(|(id, _)| needs_learners || raft.votes(**id))
            .partition(|(_, it)| it.next_idx <= base);
        let is_done = raft.committed() == last
            && !lost_voters.is_recovering()
            && (!needs_learners || catching_up.is_empty());
        if is_done || catching_up.is_empty() && !out_of_reach.is_empty() {
            (self.out_of_reach).extend(out_of_reach.into_iter().map(|(id, _)| *id));
            self.needed_since = None;
            lost_voters.end();
            raft.step_down();
        }
    }
}
