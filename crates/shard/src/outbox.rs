//! Raft messages that have not been sent yet.
//!
//! A message can wait for three reasons, in this order: the records that it depends on are not durable, [`Batching`] batches it with
//! later appends, or [`Pacing`] spaces out large entries.

use std::collections::VecDeque;
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use crate::batching::Batching;
use crate::durability::Durability;
use crate::effects::Mark;
use crate::pacing::Pacing;
use crate::raft_node::RaftNode;

/// The maximum number of message batches that wait for a hung disk. A further batch replaces the last one, which Raft sees as message
/// loss.
const HELD_LIMIT: usize = 1024;

#[derive(Default)]
pub(crate) struct Outbox {
    /// Messages that wait until their mark is durable.
    held: VecDeque<(Mark, Vec<Message>)>,
    /// Messages that no longer depend on the disk.
    outgoing: Vec<Message>,
    batching: Batching,
    pacing: Pacing,
}

impl Outbox {
    /// Queues messages that do not depend on the disk.
    pub(crate) fn push(&mut self, messages: Vec<Message>) {
        self.outgoing.extend(messages);
    }

    /// Queues messages until all records that were handed out so far are durable.
    pub(crate) fn push_after_sync(&mut self, messages: Vec<Message>, durability: &Durability) {
        if messages.is_empty() {
            return;
        }
        if durability.is_idle() {
            self.outgoing.extend(messages);
            return;
        }
        // A heartbeat response acknowledges no state that a crash could lose.
        let (now, later): (Vec<_>, Vec<_>) = messages
            .into_iter()
            .partition(|message| message.get_msg_type() == MessageType::MsgHeartbeatResponse);
        self.outgoing.extend(now);
        if !later.is_empty() {
            self.held.truncate(HELD_LIMIT - 1);
            self.held.push_back((durability.handed_out(), later));
        }
    }

    pub(crate) fn note_persisted(&mut self, mark: Mark) {
        while let Some((_, messages)) = self.held.pop_front_if(|(held, _)| *held <= mark) {
            self.outgoing.extend(messages);
        }
    }

    /// Takes the messages to send now. Return the vector with [`Outbox::recycle`].
    pub(crate) fn take_due(&mut self, raft: &RaftNode) -> Vec<Message> {
        let mut outgoing = std::mem::take(&mut self.outgoing);
        self.batching.hold_back(raft, &mut outgoing);
        self.pacing.pace(&mut outgoing);
        outgoing
    }

    /// Reuses the allocation of messages that were sent.
    pub(crate) fn recycle(&mut self, mut outgoing: Vec<Message>) {
        outgoing.clear();
        self.outgoing = outgoing;
    }

    pub(crate) fn tick(&mut self) {
        self.pacing.tick();
    }

    /// If an entry of this size may delay heartbeats, announces a [grace period](Pacing) in which the followers do not campaign. Returns
    /// whether it did.
    pub(crate) fn announce(&mut self, raft: &mut RaftNode, bytes: usize) -> bool {
        let announces =
            raft.membership().members().len() > 1 && self.pacing.begin_grace(raft.now(), bytes);
        if announces {
            raft.ping();
        }
        announces
    }

    pub(crate) fn is_announcing(&self) -> bool {
        self.pacing.is_announcing()
    }

    /// The remaining time of the grace period.
    pub(crate) fn grace(&self, now: Duration) -> Duration {
        self.pacing.grace(now)
    }

    pub(crate) fn batching(&self) -> &Batching {
        &self.batching
    }

    pub(crate) fn batching_mut(&mut self) -> &mut Batching {
        &mut self.batching
    }
}
