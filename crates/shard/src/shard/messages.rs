//! Messages from and to the other replicas.

use std::time::Duration;

use base::{NodeId, ReplicaId};
use raft::eraftpb::{Message, MessageType};

use super::Shard;
use super::caretaker::Caretaker;
use crate::effects::Effects;
use crate::message::{self, MessageError};
use crate::pacing::GRACE_MAX;

/// What Raft calls a campaign that the leader has asked for.
const TRANSFER: &[u8] = b"CampaignTransfer";

/// More replicas than a shard ever has; of others the node is not remembered.
const ROUTES_LIMIT: usize = 1024;

/// The most batches of messages that wait for a hung disk. A further one replaces the last, which a network may drop too.
const HELD_LIMIT: usize = 1024;

impl Shard {
    /// Takes a message that another replica of the shard, on that node, had in [`Effects::messages`].
    ///
    /// # Errors
    /// [`MessageError`]: it was dropped.
    pub fn step(
        &mut self,
        now: Duration,
        from: NodeId,
        message: &[u8],
    ) -> Result<(), MessageError> {
        self.now = now;
        let (mut message, offer) = message::decode(message)?;
        if message.to != self.config.replica.0 {
            return Err(MessageError::NotHere(message.to));
        }
        if self.routes.len() < ROUTES_LIMIT || self.routes.contains_key(&message.from) {
            self.routes.insert(message.from, from);
        }
        if self.intercept_in_recovery(&message)
            || self.intercept_if_frozen(&mut message)
            || self.intercept(&message, offer.as_ref())
        {
            return Ok(());
        }
        match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if !self.replicates() && message.context != TRANSFER =>
            {
                if !self.election.may_vote(now) {
                    return Ok(());
                }
                self.note_candidate(&message);
                // Raft counts ticks to the same end, and has had none.
                self.raft.raft.election_elapsed = self.config.election_ticks();
            }
            MessageType::MsgRequestVoteResponse if message.term == self.term() => {
                let voters = self.membership().voters();
                let rank = voters.filter(|it| it.replica < self.config.replica).count();
                self.election.vote_answered(now, rank);
            }
            MessageType::MsgAppend => {
                let is_marked = std::mem::take(&mut message.commit_term) != 0;
                if !(self.takes_entries || is_marked && self.takes_marked_entries) {
                    // They would wait in memory. The leader has them, and hears where the log here ends.
                    message.entries.clear();
                }
            }
            MessageType::MsgSnapshot => {
                let offer = offer.ok_or(MessageError::Truncated)?;
                self.take_offer(from, &mut message, &offer);
            }
            // The leader will give up, or ask again.
            MessageType::MsgTimeoutNow if !self.may_campaign() => return Ok(()),
            MessageType::MsgHeartbeatResponse => {
                let told = Duration::from_millis(std::mem::take(&mut message.reject_hint));
                if !told.is_zero() && self.membership().get(ReplicaId(message.from)).is_some() {
                    self.elections.insert(message.from, told);
                }
            }
            _ => {}
        }
        let (kind, term, sender) = (message.get_msg_type(), message.term, message.from);
        let answers = matches!(
            kind,
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        // Raft makes nothing of this field in an answer.
        let lowest_priority = answers.then(|| std::mem::take(&mut message.commit_term));
        // Nor of this one, but in a rejection; who rejects is not spared either.
        let is_watched = message.reject || message.log_term != 0;
        let grace =
            (kind == MessageType::MsgHeartbeat).then(|| Duration::from_millis(message.reject_hint));
        let promise = Duration::from_millis(message.index);
        let last_sent = match kind {
            MessageType::MsgAppend => Some(
                message
                    .entries
                    .last()
                    .map_or(message.index, |last| last.index),
            ),
            MessageType::MsgSnapshot => Some(message.get_snapshot().get_metadata().index),
            _ => None,
        };
        // Raft refuses what comes from one that is no member; such is dropped.
        drop(self.raft.step(message));
        if let Some(last_sent) = last_sent.filter(|_| term == self.term()) {
            self.limit_acknowledgement(last_sent);
        }
        let from_leader = matches!(
            kind,
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
        );
        if from_leader && self.term() == term && self.raft.raft.leader_id == sender {
            if let Some(grace) = grace {
                self.election.grant_grace(now + grace.min(GRACE_MAX));
                self.election.promise(now, promise);
            }
            self.election.heard(now);
            if self.is_quarantined {
                self.caretaker = Caretaker::default();
            }
        }
        if let Some(lowest_priority) = lowest_priority
            && self.replicates()
            && let Some(progress) = self.raft.raft.prs().get(sender)
        {
            self.thrift.heard(sender, progress.matched, is_watched);
            self.answered.insert(sender, now);
            self.disks.heard(sender, lowest_priority);
            self.promote_on_answer(sender);
            match kind {
                MessageType::MsgHeartbeatResponse => self.check_for_lost_appends(sender),
                _ => self.reopen_window(sender),
            }
        }
        Ok(())
    }

    /// Warns the followers if an entry of this size may delay heartbeats. If it returns true, propose the entry only once
    /// [`Shard::is_announcing`] is false.
    pub fn announce(&mut self, bytes: usize) -> bool {
        let announces =
            self.membership().members().len() > 1 && self.pacing.begin_grace(self.now, bytes);
        if announces {
            self.raft.ping();
        }
        announces
    }

    /// A node is running, but a long step delays its messages. That counts against neither its leadership, if it `leads`, nor this
    /// replica's quorum. Leases are not extended.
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
            self.election.heard(now);
        }
    }

    /// Whether such a warning may still be waiting to be sent.
    pub fn is_announcing(&self) -> bool {
        self.pacing.is_announcing()
    }

    /// Whether the log has room for what a leader sends, and whether it has if the leader marks that as needing the reserve.
    pub fn take_entries(&mut self, takes_entries: bool, takes_marked_entries: bool) {
        self.takes_entries = takes_entries;
        self.takes_marked_entries = takes_marked_entries;
    }

    /// Keeps messages until what was handed out so far is durable.
    pub(super) fn hold(&mut self, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        if self.persisted == self.handed_out {
            self.outgoing.extend(messages);
            return;
        }
        // That a heartbeat came promises nothing that a crash could take back.
        let (now, later): (Vec<_>, Vec<_>) = messages
            .into_iter()
            .partition(|message| message.get_msg_type() == MessageType::MsgHeartbeatResponse);
        self.outgoing.extend(now);
        if !later.is_empty() {
            self.held.truncate(HELD_LIMIT - 1);
            self.held.push_back((self.handed_out, later));
        }
    }

    /// Hands out what may leave.
    pub(super) fn send(&mut self, effects: &mut Effects) {
        let mut outgoing = std::mem::take(&mut self.outgoing);
        self.hold_back(&mut outgoing);
        self.pacing.pace(&mut outgoing);
        for message in &mut outgoing {
            self.annotate(message);
            self.limit_commit(message);
            match message.get_msg_type() {
                MessageType::MsgHeartbeatResponse => {
                    message.reject_hint = self.config.election.as_millis() as u64;
                }
                MessageType::MsgHeartbeat => {
                    // Raft ignores these fields here, and so do nodes of format 1.
                    message.reject_hint = self.pacing.grace(self.now).as_millis() as u64;
                    message.index = self.reads.promise.as_micros().div_ceil(1000) as u64;
                    continue;
                }
                MessageType::MsgAppend => {
                    message.commit_term = u64::from(self.needs_reserve());
                    continue;
                }
                MessageType::MsgAppendResponse => {}
                _ => continue,
            }
            message.commit_term = self.reported_priority() as u64;
            if !message.reject {
                message.log_term = u64::from(self.thrift.is_watched);
            }
        }
        for (at, message) in outgoing.iter().enumerate() {
            let kind = message.get_msg_type();
            // A round of reads sends heartbeats again that the tick has just sent.
            let is_repeated = |later: &Message| {
                later.get_msg_type() == kind && later.to == message.to && later.term == message.term
            };
            if kind == MessageType::MsgHeartbeat && outgoing[at + 1..].iter().any(is_repeated) {
                continue;
            }
            let node = self.node_of(message.to);
            let Some(node) = node.filter(|_| !self.is_lost(ReplicaId(message.to))) else {
                continue;
            };
            let mut bytes = Vec::new();
            let tail = if kind == MessageType::MsgSnapshot {
                let Some(offer) = self.offer_for(message) else {
                    continue;
                };
                message::encode(message, Some(&offer), &mut bytes)
            } else {
                message::encode(message, None, &mut bytes)
            };
            effects.messages.push((node, bytes, tail));
        }
        outgoing.clear();
        self.outgoing = outgoing;
    }

    fn node_of(&self, replica: u64) -> Option<NodeId> {
        let member = self.membership().get(ReplicaId(replica));
        let member = member.map(|member| member.node);
        member.or_else(|| self.routes.get(&replica).copied())
    }
}
