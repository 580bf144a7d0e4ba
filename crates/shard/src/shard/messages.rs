//! Messages from and to the other replicas.
//!
//! Piccolo's own information travels in fields that Raft ignores in that type of message. [`Shard::annotate`] writes them.

use std::time::Duration;

use base::{NodeId, ReplicaId};
use raft::eraftpb::{Message, MessageType};

use super::Shard;
use crate::caretaker::Caretaker;
use crate::effects::Effects;
use crate::lost_tail;
use crate::message::{self, MessageError};
use crate::pacing::GRACE_MAX;

/// The context that raft-rs gives the vote requests of a leadership transfer.
const TRANSFER: &[u8] = b"CampaignTransfer";

impl Shard {
    /// Processes a message that the replica on node `from` has put in its [`Effects::messages`].
    ///
    /// # Errors
    /// [`MessageError`] if the message is malformed or for another replica. It is dropped.
    pub fn step(
        &mut self,
        now: Duration,
        from: NodeId,
        message: &[u8],
    ) -> Result<(), MessageError> {
        self.raft.set_now(now);
        let (mut message, offer) = message::decode(message)?;
        if message.to != self.raft.replica().0 {
            return Err(MessageError::NotHere(message.to));
        }
        self.raft.note_route(message.from, from);
        // While a received snapshot is being loaded, the log must not change. Appends and snapshots must then be dropped before `tail`
        // compares them with the log, to find committed entries that the leader has lost.
        if self.lost_voters.intercept(&mut self.raft, &message)
            || self.snapshots.intercept_if_frozen(&self.raft, &mut message)
            || self
                .tail
                .intercept(&mut self.raft, &mut self.election, &message, offer.as_ref())
        {
            return Ok(());
        }
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if !self.raft.replicates() && message.context != TRANSFER =>
            {
                if !self.election.may_vote(now) {
                    return Ok(());
                }
                if !self.tail.is_forked() {
                    self.caretaker.note_candidate(&self.raft, &message);
                }
                // Raft has its own version of the `may_vote` check, which counts ticks. A follower is never ticked, so make that check
                // pass.
                self.raft.raft.election_elapsed = self.raft.config().election_ticks();
            }
            MessageType::MsgRequestVoteResponse if message.term == self.term() => {
                let voters = self.membership().voters();
                let rank = voters.filter(|it| it.replica < self.raft.replica()).count();
                self.election.vote_answered(now, rank);
            }
            MessageType::MsgAppend => self.disks.admit(&mut message),
            MessageType::MsgSnapshot => {
                let offer = offer.ok_or(MessageError::Truncated)?;
                self.snapshots
                    .take_offer(&self.raft, from, &mut message, &offer);
            }
            // This replica cannot campaign now, so it ignores the leadership transfer. The leader then aborts the transfer, or repeats the
            // message.
            MessageType::MsgTimeoutNow if !self.may_campaign() => return Ok(()),
            MessageType::MsgHeartbeatResponse => {
                let timeout = Duration::from_millis(std::mem::take(&mut message.reject_hint));
                self.peers
                    .note_election_timeout(&self.raft, message.from, timeout);
            }
            _ => {}
        }
        match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
                self.step_from_leader(message);
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                self.step_from_follower(message);
            }
            // Raft refuses responses from replicas that are not members. Such messages are dropped.
            _ => drop(self.raft.step(message)),
        }
        Ok(())
    }

    fn step_from_leader(&mut self, message: Message) {
        let (now, term, sender) = (self.raft.now(), message.term, message.from);
        let (grace, promise) = (message.reject_hint, message.index);
        let last_sent = match message.get_msg_type() {
            MessageType::MsgAppend => Some(
                message
                    .entries
                    .last()
                    .map_or(message.index, |last| last.index),
            ),
            MessageType::MsgSnapshot => Some(message.get_snapshot().get_metadata().index),
            _ => None,
        };
        drop(self.raft.step(message));
        if term != self.term() {
            return;
        }
        if let Some(last_sent) = last_sent {
            lost_tail::limit_acknowledgement(&mut self.raft, last_sent);
        }
        if self.raft.raft.leader_id == sender {
            let is_heartbeat = last_sent.is_none();
            if is_heartbeat {
                self.election
                    .grant_grace(now + Duration::from_millis(grace).min(GRACE_MAX));
                self.election.promise(now, Duration::from_millis(promise));
            }
            self.election.note_leader_message(now);
            if self.raft.is_quarantined() {
                self.caretaker = Caretaker::default();
            }
        }
    }

    fn step_from_follower(&mut self, mut message: Message) {
        let (kind, sender) = (message.get_msg_type(), message.from);
        let lowest_priority = std::mem::take(&mut message.commit_term);
        // A nonzero `log_term` asks the leader not to delay appends. A rejection cannot carry that flag, because Raft uses the field there.
        // So a rejection always counts as such a request.
        let is_watched = message.reject || message.log_term != 0;
        drop(self.raft.step(message));
        if self.raft.replicates()
            && let Some(progress) = self.raft.raft.prs().get(sender)
        {
            self.outbox
                .batching_mut()
                .note_response(sender, progress.matched, is_watched);
            self.peers.note_answer(sender, self.raft.now());
            self.disks.note_report(sender, lowest_priority);
            self.promote_on_answer(sender);
            match kind {
                MessageType::MsgHeartbeatResponse => {
                    self.flow.check_for_lost_appends(&mut self.raft, sender);
                }
                _ => self.flow.reopen_window(&mut self.raft, sender),
            }
        }
    }

    /// If an entry of this size may delay heartbeats, announces a grace period in which the followers do not campaign. If this returns
    /// true, propose the entry only once [`Shard::is_announcing`] is false.
    pub fn announce(&mut self, bytes: usize) -> bool {
        self.outbox.announce(&mut self.raft, bytes)
    }

    /// Whether the announcement of a grace period may not have been sent yet.
    pub fn is_announcing(&self) -> bool {
        self.outbox.is_announcing()
    }

    /// Reports that `node` is running, although a long operation delays its messages. If this replica leads, that node counts as responsive
    /// in the quorum check. If that node `leads`, this replica's election timer restarts. Leases are not extended.
    pub fn excuse(&mut self, now: Duration, node: NodeId, leads: bool) {
        if self.is_leader() {
            let voter = self
                .membership()
                .voters()
                .find(|it| it.node == node)
                .map(|it| it.replica.0);
            if let Some(progress) = voter.and_then(|it| self.raft.raft.mut_prs().get_mut(it)) {
                progress.recent_active = true;
            }
        } else if leads && self.leader().is_some_and(|it| it.node == node) {
            self.election.note_leader_message(now);
        }
    }

    /// The time until which appends may be held back for batching. Call [`Shard::release`] then.
    pub fn holds_back_until(&self) -> Option<Duration> {
        self.outbox.batching().holds_until()
    }

    /// Sets the time, so that the next [`Shard::advance`] sends the held appends that are due.
    pub fn release(&mut self, now: Duration) {
        self.raft.set_now(now);
    }

    /// Stops batching appends for a moment, because a client waits for the followers, as in `WAIT`.
    pub fn hurry(&mut self, now: Duration) {
        self.outbox.batching_mut().hurry(now);
    }

    /// Encodes the messages that are due into [`Effects::messages`].
    pub(super) fn send(&mut self, effects: &mut Effects) {
        let mut outgoing = self.outbox.take_due(&self.raft);
        for message in &mut outgoing {
            self.annotate(message);
        }
        for (at, message) in outgoing.iter().enumerate() {
            let kind = message.get_msg_type();
            // The round of heartbeats that confirms the leader for reads repeats those that the tick has just queued. The last ones are
            // enough.
            let is_repeated = |later: &Message| {
                later.get_msg_type() == kind && later.to == message.to && later.term == message.term
            };
            if kind == MessageType::MsgHeartbeat && outgoing[at + 1..].iter().any(is_repeated) {
                continue;
            }
            let node = self.raft.node_of(message.to);
            let Some(node) = node.filter(|_| !self.lost_voters.contains(ReplicaId(message.to)))
            else {
                continue;
            };
            let mut bytes = Vec::new();
            let tail = if kind == MessageType::MsgSnapshot {
                let offer = self.snapshots.offer_for(&self.raft, message);
                let Some(offer) = offer.filter(|it| it.index >= self.damage.reinstated_at()) else {
                    continue;
                };
                message::encode(message, Some(offer), &mut bytes)
            } else {
                message::encode(message, None, &mut bytes)
            };
            effects.messages.push((node, bytes, tail));
        }
        self.outbox.recycle(outgoing);
    }

    /// Adds Piccolo's own information to an outgoing message.
    fn annotate(&mut self, message: &mut Message) {
        self.tail.annotate(&self.raft, message);
        if self.is_leader() {
            self.follower_reads
                .limit_commit(message, self.applier.index());
        }
        match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                message.reject_hint = self.outbox.grace(self.raft.now()).as_millis() as u64;
                message.index = self.reads.rounds().promise().as_micros().div_ceil(1000) as u64;
            }
            MessageType::MsgAppend => {
                message.commit_term = u64::from(self.disks.needs_reserve(&self.raft, &self.peers));
            }
            kind @ (MessageType::MsgHeartbeatResponse | MessageType::MsgAppendResponse) => {
                if kind == MessageType::MsgHeartbeatResponse {
                    message.reject_hint = self.raft.config().election.as_millis() as u64;
                }
                message.commit_term = self.disks.reported_priority() as u64;
                if !message.reject {
                    message.log_term = u64::from(self.outbox.batching().is_watched());
                }
            }
            _ => {}
        }
    }
}
