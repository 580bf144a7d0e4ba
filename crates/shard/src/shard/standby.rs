//! The duties of a learner that is the only copy beside a sole voter.

use raft::eraftpb::{Message, MessageType};

use super::Shard;
use crate::effects::Effects;
use crate::message::Offer;

impl Shard {
    /// Whether this learner has applied entries that its leader has lost, by a power cut without `fsync = always` or
    /// by a restored disk. It then keeps its state for a rescue and takes no further entries.
    pub fn has_forked(&self) -> bool {
        self.has_forked
    }

    /// Whether the message must be dropped because the logs have forked. Raft would acknowledge it unseen.
    pub(super) fn detect_fork(&mut self, message: &Message, offer: Option<&Offer>) -> bool {
        let kind = message.get_msg_type();
        if !matches!(kind, MessageType::MsgAppend | MessageType::MsgSnapshot) || self.is_voter() {
            return false;
        }
        // A restarted voter writes in a new term, and terms never fall along one log.
        let log = &self.raft.raft.raft_log;
        if message.term >= self.term()
            && let Ok(committed_term @ 1..) = log.term(log.committed)
        {
            let entries = message
                .entries
                .iter()
                .map(|entry| (entry.index, entry.term));
            self.has_forked |= entries
                .chain(offer.map(|offer| (offer.index, offer.term)))
                .any(|(index, term)| index <= log.committed && term > committed_term);
        }
        self.has_forked
    }

    /// Records the commit index without waiting for the next entry. A standby that restarts after the loss of its
    /// voter has nobody to learn it from, and would hide the last writes from a rescue.
    pub(super) fn record_standby_commit(&mut self, effects: &mut Effects) {
        let is_standby = !self.is_voter() && self.membership().voter_count() == 1;
        if self.commit_unrecorded && is_standby && self.takes_entries && !self.is_installing() {
            self.record_hard_state(effects);
            effects.mark = Some(self.handed_out);
        }
    }
}
