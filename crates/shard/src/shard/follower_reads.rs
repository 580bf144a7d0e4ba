//! What a shard does so that its followers can serve linearizable reads. See ADR 37.
//!
//! A follower serves all that it has applied, which can be all that it was told is committed. A read at the leader must not
//! see less afterwards. So the leader serves no read while it has announced a commit that it has not applied, and announces
//! none while long reads keep it from applying.

use std::time::Duration;

use keyspace::LogPosition;
use raft::eraftpb::{Message, MessageType};

use super::Shard;

/// After reads have waited for a follower, its leader holds nothing back from it for this long.
const PROMPT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct FollowerReads {
    /// The highest commit index that this replica has sent as a leader.
    announced: u64,
    defers_apply: bool,
    /// A message has carried a lower commit index than the true one.
    has_withheld: bool,
    prompt_until: Duration,
}

impl Shard {
    /// Whether committed entries must wait although the keyspace can be read.
    pub fn defer_apply(&mut self, defers: bool) {
        self.follower_reads.defers_apply = defers;
        if !defers && std::mem::take(&mut self.follower_reads.has_withheld) {
            self.raft.ping();
        }
    }

    /// Reads on this node wait until the replica has applied more.
    pub fn note_waiting_reads(&mut self, now: Duration) {
        self.follower_reads.prompt_until = now + PROMPT;
        self.thrift.is_watched = true;
    }

    pub(super) fn has_waiting_reads(&self) -> bool {
        self.now < self.follower_reads.prompt_until
    }

    /// Call it for each message that leaves.
    pub(super) fn limit_commit(&mut self, message: &mut Message) {
        if !self.is_leader() {
            return;
        }
        let (limit, state) = (self.visible_index(), &mut self.follower_reads);
        let replicates = matches!(
            message.get_msg_type(),
            MessageType::MsgAppend | MessageType::MsgHeartbeat
        );
        if state.defers_apply && replicates && message.commit > limit {
            (message.commit, state.has_withheld) = (limit, true);
        }
        state.announced = state.announced.max(message.commit);
    }

    /// The last entry that a client may have seen, here or at a follower, while this replica leads.
    pub(super) fn visible_index(&self) -> u64 {
        self.follower_reads.announced.max(self.applied)
    }

    /// Whether a follower may have applied more than this leader.
    pub(super) fn lags_followers(&self) -> bool {
        self.applied < self.follower_reads.announced
    }

    /// A learner has none, because a sole voter keeps its lease whatever it has announced.
    pub(super) fn readable_position(&self) -> Option<LogPosition> {
        let (term, index) = (self.applied_term, self.applied);
        (term > 0 && self.is_voter() && !self.is_applying()).then_some(LogPosition { term, index })
    }
}
