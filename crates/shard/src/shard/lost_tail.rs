//! Raft over logs that are not synced before each acknowledgement (`docs/adr/0025-unsynced-logs.md`).
//!
//! 1. Terms, votes, truncations, membership and the cluster map are always synced, so a power cut takes only a suffix
//!    of client writes.
//! 2. After an unclean stop in term T a replica is suspect until its log has an entry of a later term. Such a log has
//!    everything that was committed up to T.
//! 3. A suspect does not follow the leader of T, whose `matched` index for it is stale. It moves to T + 1, and that
//!    leader campaigns again at once.
//! 4. A suspect's votes carry its suspicion, and [`Ballot`] decides what they are worth.
//! 5. If a majority lost committed entries, a replica that still has them is forked. It acknowledges nothing more, and is
//!    quarantined. It is replaced once its state is set aside.
//! 6. A restored disk has also forgotten terms, and forks within one term cannot be seen. So an election skips many terms if it
//!    rests on a replica that has had no leader since it started.

use base::ReplicaId;
use meta::{Role, TermStarts};
use raft::eraftpb::{Message, MessageType};
use raft::{Ready, StateRole};

use super::Shard;
use crate::ballot::{Ballot, Outage, Streak, Suspicion};
use crate::effects::Effects;
use crate::entry;
use crate::message::Offer;

#[derive(Debug, Default)]
pub(super) struct LostTail {
    /// The latest suspicion, even if it has ended.
    suspicion: Option<Suspicion>,
    pub(super) ballot: Ballot,
    /// Vote requests of format 1 nodes.
    old_candidates: Streak,
    /// The last term in which this process led.
    led: u64,
    /// The term in which this leader stepped down to campaign again.
    renews: Option<u64>,
    fork: Option<Fork>,
    /// This replica, or one that would vote for it, has had no leader since it restarted.
    skips_terms: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fork {
    /// Its state may be the only copy of acknowledged writes, and is still to be saved.
    SetAside,
    Replace,
    /// A standby whose voter lost synced entries holds their only copy.
    KeepForRescue,
}

impl LostTail {
    pub(super) fn is_forked(&self) -> bool {
        self.fork.is_some()
    }

    /// Whether the replica has ever been suspect.
    pub(super) fn was_suspect(&self) -> bool {
        self.suspicion.is_some()
    }

    /// A recovery continues from this standby, whose voter is gone.
    pub(super) fn end_rescue(&mut self) {
        self.fork.take_if(|it| *it == Fork::KeepForRescue);
    }
}

impl Shard {
    /// At the start: restores the `stored` suspicion and adds the outage of the last process. Returns what to store.
    pub fn suspect(
        &mut self,
        stored: Option<Suspicion>,
        outage: Option<Outage>,
    ) -> Option<Suspicion> {
        self.tail.suspicion = stored;
        if let Some(outage) = outage.filter(|_| self.last_index() > 0) {
            let outage = self
                .suspicion()
                .map_or(outage, |open| open.outage.max(outage));
            // A sole voter has begun a new term already.
            let term = self.term() - u64::from(self.is_leader());
            self.tail.suspicion = Some(Suspicion { term, outage });
        }
        self.tail.suspicion
    }

    /// Continues from what a restart has found.
    pub(crate) fn restore_terms(&mut self, starts: TermStarts) {
        self.term_starts = starts;
        self.tail.skips_terms = self.term() > 1;
    }

    /// Why this replica may still lack entries that it acknowledged.
    pub fn suspicion(&self) -> Option<Suspicion> {
        self.tail
            .suspicion
            .filter(|it| self.raft.raft.raft_log.last_term() <= it.term)
    }

    /// Whether this replica has committed entries that its leader has lost, as by a restored disk, and may hold their only copy.
    /// It takes no further entries. A standby stays so for a rescue; any other is quarantined, and [set aside](Shard::awaits_set_aside).
    pub fn has_forked(&self) -> bool {
        matches!(self.tail.fork, Some(Fork::SetAside | Fork::KeepForRescue))
    }

    /// Restores [`Shard::has_forked`] after a restart: after the quarantine, and before the first message.
    pub fn restore_fork(&mut self) {
        self.tail.fork = Some(match self.is_quarantined() {
            true => Fork::SetAside,
            false => Fork::KeepForRescue,
        });
    }

    /// Whether the replica must stay until a snapshot with all its committed entries has been copied aside.
    pub fn awaits_set_aside(&self) -> bool {
        self.tail.fork == Some(Fork::SetAside)
    }

    /// That copy is durable.
    pub fn note_set_aside(&mut self) {
        if self.awaits_set_aside() {
            self.tail.fork = Some(Fork::Replace);
        }
    }

    /// Whether the records of `ready` must be synced in every mode. To be called before the store takes them.
    pub(super) fn must_sync(&self, ready: &Ready) -> bool {
        let store = self.raft.store();
        let before = store.hard_state();
        let has_map = self.config.shard.0 == 0;
        ready
            .hs()
            .is_some_and(|now| (now.term, now.vote) != (before.term, before.vote))
            || !ready.snapshot().is_empty()
            || ready.committed_entries().iter().any(entry::is_of_members)
            || ready
                .entries()
                .iter()
                .any(|new| new.index <= store.last() || entry::is_structural(new, has_map))
    }

    /// Adds what the receiver needs to know of lost tails to an outgoing message.
    pub(super) fn annotate(&self, message: &mut Message) {
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => message.reject_hint = 1,
            MessageType::MsgAppend | MessageType::MsgSnapshot => {
                let replaces = self.tail.was_suspect() || self.membership().voter_count() > 1;
                message.reject_hint = u64::from(replaces);
            }
            // The suspicion may have ended since the vote was cast, so the candidate judges that.
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                message.reject_hint = self.tail.skips_terms.into();
                message.context = self
                    .tail
                    .suspicion
                    .map(Suspicion::encode)
                    .unwrap_or_default()
                    .into();
            }
            MessageType::MsgAppendResponse => {
                if let Some(suspicion) = self.suspicion() {
                    message.context = suspicion.encode().into();
                }
            }
            _ => {}
        }
    }

    /// Looks at an incoming message before Raft does. True if Raft must not see it.
    pub(super) fn intercept(&mut self, message: &Message, offer: Option<&Offer>) -> bool {
        let (now, election) = (self.now, self.config.election);
        if self.replicates() {
            self.tail.led = self.term();
        }
        self.tail.skips_terms &= self.raft.raft.leader_id == 0;
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                // A heartbeat commits only what this replica has acknowledged.
                if message.term >= self.term() && message.commit > self.last_index() {
                    let (term, outage) = (message.term, Outage::PowerLoss);
                    self.tail.suspicion = Some(Suspicion { term, outage });
                }
                self.leave_suspect_term(message);
                false
            }
            MessageType::MsgAppend | MessageType::MsgSnapshot => {
                self.leave_suspect_term(message);
                self.detect_fork(message, offer);
                self.tail.fork.is_some()
            }
            MessageType::MsgTimeoutNow => self.suspicion().is_some(),
            MessageType::MsgAppendResponse
                if !message.context.is_empty() && message.term == self.term() + 1 =>
            {
                let term = self.term();
                if self.replicates() {
                    self.raft.raft.become_follower(term, 0);
                    self.tail.renews = Some(term);
                }
                self.tail.renews == Some(term)
            }
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let log = &self.raft.raft.raft_log;
                if (message.log_term, message.index) > (log.last_term(), log.last_index())
                    && self.votes(message.from)
                {
                    self.tail.ballot.outranked(now, election);
                }
                // A format 1 candidate would take the vote for an intact one.
                message.reject_hint == 0
                    && self
                        .suspicion()
                        .is_some_and(|it| message.log_term <= it.term)
                    && !self.tail.old_candidates.has_lasted(now, election)
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
                if !message.reject =>
            {
                self.count_vote(message);
                true
            }
            _ => false,
        }
    }

    pub(super) fn votes(&self, replica: u64) -> bool {
        self.membership()
            .get(ReplicaId(replica))
            .is_some_and(|it| it.role == Role::Voter)
    }

    /// Raft then answers the leader with the higher term and ignores the message.
    fn leave_suspect_term(&mut self, message: &Message) {
        if message.term >= self.term() && self.suspicion().is_some_and(|it| message.term <= it.term)
        {
            self.raft.raft.become_follower(message.term + 1, 0);
        }
    }

    fn count_vote(&mut self, grant: &Message) {
        let is_pre_vote = grant.get_msg_type() == MessageType::MsgRequestPreVoteResponse;
        let expected = match is_pre_vote {
            true => (StateRole::PreCandidate, self.term() + 1),
            false => (StateRole::Candidate, self.term()),
        };
        if (self.raft.raft.state, grant.term) != expected || !self.votes(grant.from) {
            return;
        }
        self.tail.skips_terms |= grant.reject_hint != 0;
        // The leader of a term has all that was committed up to it.
        let last_term = self.raft.raft.raft_log.last_term();
        let complete_term = self.tail.led.max(last_term.saturating_sub(1));
        let own = self.config.replica.0;
        for (voter, suspicion) in [
            (own, self.suspicion()),
            (grant.from, Suspicion::decode(&grant.context)),
        ] {
            let outage = suspicion
                .filter(|it| it.term > complete_term)
                .map(|it| it.outage);
            self.tail
                .ballot
                .grant((grant.term, is_pre_vote), voter, outage);
        }
        let voters = self.membership().voters().count();
        if self
            .tail
            .ballot
            .is_won(voters, self.now, self.config.election)
        {
            let skipped = match is_pre_vote && self.tail.skips_terms {
                true => self.election.terms_to_skip(),
                false => 0,
            };
            self.raft.raft.term += skipped;
            for from in self.tail.ballot.take() {
                // Raft ignores the votes beyond its majority.
                drop(self.raft.step(Message {
                    from,
                    term: grant.term + skipped,
                    ..grant.clone()
                }));
            }
        }
    }

    /// Those of the applied entries.
    pub fn term_starts(&self) -> &TermStarts {
        &self.term_starts
    }

    /// For a replica that was removed, and gets no more messages: has it [set aside](Shard::awaits_set_aside) if the leader's log
    /// contradicts its own.
    pub fn compare_with_leader(&mut self, theirs: &TermStarts) {
        if self.tail.fork == Some(Fork::KeepForRescue) {
            self.tail.fork = Some(Fork::SetAside);
        }
        self.fork_if_contradicted(u64::MAX, theirs.entries(), Fork::SetAside);
    }

    fn detect_fork(&mut self, message: &Message, offer: Option<&Offer>) {
        if message.term < self.term() {
            return;
        }
        let first = offer.map_or((message.index, message.log_term), |it| (it.index, it.term));
        let entries = message.entries.iter().map(|it| (it.index, it.term));
        let compacted = offer.into_iter().flat_map(|it| it.term_starts.entries());
        let fork = match message.reject_hint != 0 || self.is_voter() {
            true => Fork::SetAside,
            false => Fork::KeepForRescue,
        };
        self.fork_if_contradicted(message.term, entries.chain([first]).chain(compacted), fork);
    }

    /// Notices that one of a leader's entries, each an index and a term, contradicts one that is committed here.
    fn fork_if_contradicted(
        &mut self,
        leader_term: u64,
        entries: impl Iterator<Item = (u64, u64)>,
        fork: Fork,
    ) {
        let log = &self.raft.raft.raft_log;
        let Ok(committed_term @ 1..) = log.term(log.committed) else {
            return;
        };
        if self.tail.fork.is_some() || self.is_frozen() || leader_term <= committed_term {
            return;
        }
        let mut committed = entries.filter(|(index, term)| *index <= log.committed && *term > 0);
        // The term of a compacted entry is unknown, but terms never fall along a log.
        if committed.any(|(index, term)| {
            term > committed_term || matches!(log.term(index), Ok(own @ 1..) if own != term)
        }) {
            self.tail.fork = Some(fork);
            // Its last writes may have been acknowledged too, and no leader will tell. Other changes would affect the cluster.
            let is_data = |it: &_| !entry::is_structural(it, true);
            let tail = self.committed() + 1..=self.persisted_index();
            let data = tail.take_while(|index| self.raft.store().get(*index).is_some_and(is_data));
            if let Some(last) = data.last() {
                self.raft.raft.raft_log.commit_to(last);
            }
        }
    }

    /// Raft answers a message that ends below the commit index by acknowledging that index unseen. Until an entry of
    /// the leader's term is committed here, the logs may have forked above `last_sent`.
    pub(super) fn limit_acknowledgement(&mut self, last_sent: u64) {
        if !self.raft.raft.commit_to_current_term()
            && let Some(answer) = self.raft.raft.msgs.last_mut()
            && answer.get_msg_type() == MessageType::MsgAppendResponse
            && !answer.reject
        {
            answer.index = answer.index.min(last_sent);
        }
    }

    /// Carries out what [`Shard::intercept`] has decided.
    pub(super) fn repair_tail(&mut self, effects: &mut Effects) {
        if self.awaits_set_aside() && !self.is_quarantined() {
            self.quarantine(effects);
        }
        if self.tail.renews == Some(self.term()) && self.may_campaign() {
            // As in a leadership transfer, nobody needs to wait for the lease: it was this replica's own.
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgTimeoutNow);
            drop(self.raft.raft.step(message));
        }
    }

    /// Whether the term and all entries are persisted.
    pub(super) fn is_persisted(&self) -> bool {
        self.persisted == self.handed_out
            && self.persisted_index() == self.last_index()
            && self.raft.store().hard_state().term == self.term()
    }
}
