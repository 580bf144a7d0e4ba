//! Keeps Raft safe with logs that are not synced before each acknowledgement (`docs/adr/0025-unsynced-logs.md`).
//!
//! 1. Terms, votes, truncations, membership and the cluster map are always synced, so a power loss removes only a suffix of client
//!    writes: the log's *tail*.
//! 2. After an unclean stop in term T, a replica is *suspect*: it may have lost entries that it acknowledged. That ends when its log has
//!    an entry of a later term, because such a log has everything that was committed up to T.
//! 3. A suspect replica does not follow the leader of T, whose `matched` index for it is stale. It moves to term T + 1, and that leader
//!    campaigns again at once.
//! 4. The votes of a suspect replica carry its [`Suspicion`], and [`Ballot`] decides whether they count.
//! 5. If a majority has lost committed entries, a replica that still has them has *forked*. It acknowledges no more entries, and is
//!    quarantined: it serves no requests. It is replaced once its state is *set aside*, which means saved for the operator.
//! 6. A disk that was restored from a copy has also forgotten terms. Reusing such a term could cause a fork, and a fork within one term
//!    cannot be detected. So an election skips many terms if the candidate or one of its voters has had no leader since it started.

use cluster_map::TermStarts;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use crate::ballot::{Ballot, Outage, Suspicion};
use crate::election::Election;
use crate::entry;
use crate::message::Offer;
use crate::raft_node::RaftNode;

#[derive(Debug, Default)]
pub(crate) struct LostTail {
    /// The latest suspicion, even if it has ended.
    suspicion: Option<Suspicion>,
    ballot: Ballot,
    /// The last term in which this process led.
    led: u64,
    /// The term in which this leader stepped down to campaign again.
    renews: Option<u64>,
    fork: Option<Fork>,
    /// Whether this replica, or one that would vote for it, has had no leader since it restarted.
    skips_terms: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fork {
    /// The state may be the only copy of acknowledged writes, and has not been saved yet.
    SetAside,
    Replace,
    /// This replica is the only learner of a sole voter that has lost synced entries. It stops following and keeps the only copy of those
    /// entries, so that an operator can recover the shard from it.
    KeepForRescue,
}

impl LostTail {
    /// Starts with a replica that has just restarted in that term.
    pub(crate) fn after_restart(term: u64) -> LostTail {
        LostTail {
            skips_terms: term > 1,
            ..LostTail::default()
        }
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.fork.is_some()
    }

    /// Whether the replica has ever been suspect.
    pub(crate) fn was_suspect(&self) -> bool {
        self.suspicion.is_some()
    }

    /// If this learner has forked from its sole voter, clears the fork. That voter is now lost, and the quorum recovery continues from this
    /// learner's log.
    pub(crate) fn end_rescue(&mut self) {
        self.fork.take_if(|it| *it == Fork::KeepForRescue);
    }

    /// Discards the votes of the last campaign.
    pub(crate) fn begin_campaign(&mut self) {
        self.ballot.clear();
    }

    /// At startup: restores the `stored` suspicion, and adds the `outage` (the unclean stop) of the previous process. Returns the suspicion
    /// to store.
    pub(crate) fn suspect(
        &mut self,
        raft: &RaftNode,
        stored: Option<Suspicion>,
        outage: Option<Outage>,
    ) -> Option<Suspicion> {
        self.suspicion = stored;
        if let Some(outage) = outage.filter(|_| raft.last_index() > 0) {
            let outage = self
                .suspicion(raft)
                .map_or(outage, |open| open.outage.max(outage));
            // A sole voter has already elected itself in a new term, so the outage happened in the term before.
            let term = raft.term() - u64::from(raft.is_leader());
            self.suspicion = Some(Suspicion { term, outage });
        }
        self.suspicion
    }

    /// The suspicion, unless it has ended.
    pub(crate) fn suspicion(&self, raft: &RaftNode) -> Option<Suspicion> {
        self.suspicion
            .filter(|it| raft.raft.raft_log.last_term() <= it.term)
    }

    /// Whether the replica has forked, and may hold the only copy of committed entries.
    pub(crate) fn holds_only_copy(&self) -> bool {
        matches!(self.fork, Some(Fork::SetAside | Fork::KeepForRescue))
    }

    pub(crate) fn restore_fork(&mut self, raft: &RaftNode) {
        self.fork = Some(match raft.is_quarantined() {
            true => Fork::SetAside,
            false => Fork::KeepForRescue,
        });
    }

    pub(crate) fn awaits_set_aside(&self) -> bool {
        self.fork == Some(Fork::SetAside)
    }

    pub(crate) fn note_set_aside(&mut self) {
        if self.awaits_set_aside() {
            self.fork = Some(Fork::Replace);
        }
    }

    /// Whether this replica stepped down in that term in order to campaign again.
    pub(crate) fn renews(&self, term: u64) -> bool {
        self.renews == Some(term)
    }

    /// Adds this replica's suspicion and related flags to an outgoing message.
    pub(crate) fn annotate(&self, raft: &RaftNode, message: &mut Message) {
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => message.reject_hint = 1,
            MessageType::MsgAppend | MessageType::MsgSnapshot => {
                let replaces = self.was_suspect() || raft.membership().voter_count() > 1;
                message.reject_hint = u64::from(replaces);
            }
            // The suspicion may have ended since the vote was cast, so the candidate decides whether it still applies.
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                message.reject_hint = self.skips_terms.into();
                message.context = self
                    .suspicion
                    .map(Suspicion::encode)
                    .unwrap_or_default()
                    .into();
            }
            MessageType::MsgAppendResponse => {
                if let Some(suspicion) = self.suspicion(raft) {
                    message.context = suspicion.encode().into();
                }
            }
            _ => {}
        }
    }

    /// Inspects an incoming message before Raft does. Returns true if Raft must not see it.
    pub(crate) fn intercept(
        &mut self,
        raft: &mut RaftNode,
        election: &mut Election,
        message: &Message,
        offer: Option<&Offer>,
    ) -> bool {
        let (now, timeout) = (raft.now(), raft.config().election);
        if raft.replicates() {
            self.led = raft.term();
        }
        self.skips_terms &= raft.raft.leader_id == 0;
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                // A heartbeat's commit index never exceeds what this replica has acknowledged, so a higher one proves that entries were
                // lost.
                if message.term >= raft.term() && message.commit > raft.last_index() {
                    let (term, outage) = (message.term, Outage::PowerLoss);
                    self.suspicion = Some(Suspicion { term, outage });
                }
                self.leave_suspect_term(raft, message);
                false
            }
            MessageType::MsgAppend | MessageType::MsgSnapshot => {
                self.leave_suspect_term(raft, message);
                self.detect_fork(raft, message, offer);
                self.fork.is_some()
            }
            MessageType::MsgTimeoutNow => self.suspicion(raft).is_some(),
            MessageType::MsgAppendResponse
                if !message.context.is_empty() && message.term == raft.term() + 1 =>
            {
                let term = raft.term();
                if raft.replicates() {
                    raft.raft.become_follower(term, 0);
                    self.renews = Some(term);
                }
                self.renews == Some(term)
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let log = &raft.raft.raft_log;
                if (message.log_term, message.index) > (log.last_term(), log.last_index())
                    && raft.votes(message.from)
                {
                    self.ballot.outranked(now, timeout);
                }
                false
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
                if !message.reject =>
            {
                self.count_vote(raft, election, message);
                true
            }
            _ => false,
        }
    }

    /// Moves a suspect replica past the term of the message. Raft then ignores the message, and responds with the higher term.
    fn leave_suspect_term(&self, raft: &mut RaftNode, message: &Message) {
        if message.term >= raft.term()
            && self
                .suspicion(raft)
                .is_some_and(|it| message.term <= it.term)
        {
            raft.raft.become_follower(message.term + 1, 0);
        }
    }

    fn count_vote(&mut self, raft: &mut RaftNode, election: &mut Election, grant: &Message) {
        let is_pre_vote = grant.get_msg_type() == MessageType::MsgRequestPreVoteResponse;
        let expected = match is_pre_vote {
            true => (StateRole::PreCandidate, raft.term() + 1),
            false => (StateRole::Candidate, raft.term()),
        };
        if (raft.raft.state, grant.term) != expected || !raft.votes(grant.from) {
            return;
        }
        self.skips_terms |= grant.reject_hint != 0;
        // A suspicion is ignored if this candidate is known to have all entries that were committed up to the suspicion's term. It has them
        // up to the last term in which it led, and up to the term before that of its last entry.
        let last_term = raft.raft.raft_log.last_term();
        let complete_term = self.led.max(last_term.saturating_sub(1));
        let own = raft.replica().0;
        for (voter, suspicion) in [
            (own, self.suspicion(raft)),
            (grant.from, Suspicion::decode(&grant.context)),
        ] {
            let outage = suspicion
                .filter(|it| it.term > complete_term)
                .map(|it| it.outage);
            self.ballot.grant((grant.term, is_pre_vote), voter, outage);
        }
        let voters = raft.membership().voters().count();
        if self
            .ballot
            .is_won(voters, raft.now(), raft.config().election)
        {
            let skipped = match is_pre_vote && self.skips_terms {
                true => election.terms_to_skip(),
                false => 0,
            };
            raft.raft.term += skipped;
            for from in self.ballot.take() {
                // Raft ignores the votes beyond its majority.
                drop(raft.step(Message {
                    from,
                    term: grant.term + skipped,
                    ..grant.clone()
                }));
            }
        }
    }

    /// Marks this removed replica, which gets no more appends, to be set aside if it was kept for a rescue, or if the leader's log
    /// contradicts its own. `theirs` has the first index of each term in the leader's log. The logs are not compared while this one
    /// `is_frozen` for loading a snapshot.
    pub(crate) fn compare_with_leader(
        &mut self,
        raft: &mut RaftNode,
        theirs: &TermStarts,
        is_frozen: bool,
    ) {
        if self.fork == Some(Fork::KeepForRescue) {
            self.fork = Some(Fork::SetAside);
        }
        if !is_frozen {
            self.fork_if_contradicted(raft, u64::MAX, theirs.entries(), Fork::SetAside);
        }
    }

    fn detect_fork(&mut self, raft: &mut RaftNode, message: &Message, offer: Option<&Offer>) {
        if message.term < raft.term() {
            return;
        }
        let first = offer.map_or((message.index, message.log_term), |it| (it.index, it.term));
        let entries = message.entries.iter().map(|it| (it.index, it.term));
        let compacted = offer.into_iter().flat_map(|it| it.term_starts.entries());
        let fork = match message.reject_hint != 0 || raft.is_voter() {
            true => Fork::SetAside,
            false => Fork::KeepForRescue,
        };
        self.fork_if_contradicted(
            raft,
            message.term,
            entries.chain([first]).chain(compacted),
            fork,
        );
    }

    /// Marks the replica as forked if one of the leader's entries, given as index and term, contradicts an entry that is committed here.
    fn fork_if_contradicted(
        &mut self,
        raft: &mut RaftNode,
        leader_term: u64,
        entries: impl Iterator<Item = (u64, u64)>,
        fork: Fork,
    ) {
        let log = &raft.raft.raft_log;
        let Ok(committed_term @ 1..) = log.term(log.committed) else {
            return;
        };
        if self.fork.is_some() || leader_term <= committed_term {
            return;
        }
        let mut committed = entries.filter(|(index, term)| *index <= log.committed && *term > 0);
        // The term of a compacted entry is unknown, but terms never decrease along a log.
        if committed.any(|(index, term)| {
            term > committed_term || matches!(log.term(index), Ok(own @ 1..) if own != term)
        }) {
            self.fork = Some(fork);
            // The client writes after the commit index may have been acknowledged too, and no leader will commit them now. So they are
            // committed here, to include them in the state that is set aside. That stops at the first change of membership, slots or
            // cluster map, because applying one would affect the cluster.
            let is_data = |it: &_| !entry::is_structural(it, true);
            let tail = raft.committed() + 1..=raft.persisted_index();
            let data = tail.take_while(|index| raft.store().get(*index).is_some_and(is_data));
            if let Some(last) = data.last() {
                raft.raft.raft_log.commit_to(last);
            }
        }
    }
}

/// Caps the index in the append response that Raft has just queued at `last_sent`, the last index in the leader's message.
///
/// If an append ends below the commit index, Raft acknowledges the commit index without comparing logs. Until an entry of the leader's
/// term is committed here, the logs may have forked above `last_sent`.
pub(crate) fn limit_acknowledgement(raft: &mut RaftNode, last_sent: u64) {
    if !raft.raft.commit_to_current_term()
        && let Some(answer) = raft.raft.msgs.last_mut()
        && answer.get_msg_type() == MessageType::MsgAppendResponse
        && !answer.reject
    {
        answer.index = answer.index.min(last_sent);
    }
}
