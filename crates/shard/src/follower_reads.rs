//! Keeps reads linearizable when followers serve them too. See ADR 37.
//!
//! A follower serves the entries that it has applied, which can be all entries up to the commit index that the leader has sent it. A
//! later read at the leader must not see an older state. So the leader serves no read while it has announced a commit that it has not
//! applied, and it announces no commit while long reads keep it from applying.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use crate::raft_node::RaftNode;

/// After reads have waited for a follower to apply entries, that follower asks the leader for this long not to delay its appends for
/// batching.
const UNBATCHED_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct FollowerReads {
    /// The highest commit index that this replica has sent as a leader.
    announced: u64,
    defers_apply: bool,
    /// Whether a message has carried a lower commit index than the true one.
    has_withheld: bool,
    unbatched_until: Duration,
}

impl FollowerReads {
    /// Sets whether committed entries cannot be applied for now, as during a job of long reads. Meanwhile the leader sends no newer commit
    /// index. Afterwards it sends the withheld one in a heartbeat.
    pub(crate) fn defer_apply(&mut self, raft: &mut RaftNode, defers: bool) {
        self.defers_apply = defers;
        if !defers && std::mem::take(&mut self.has_withheld) {
            raft.ping();
        }
    }

    pub(crate) fn note_waiting_reads(&mut self, now: Duration) {
        self.unbatched_until = now + UNBATCHED_TIME;
    }

    pub(crate) fn has_waiting_reads(&self, now: Duration) -> bool {
        now < self.unbatched_until
    }

    /// Notes the commit index of a message from the leader, and lowers it while applying is deferred.
    pub(crate) fn limit_commit(&mut self, message: &mut Message, applied: u64) {
        let limit = self.visible_index(applied);
        let replicates = matches!(
            message.get_msg_type(),
            MessageType::MsgAppend | MessageType::MsgHeartbeat
        );
        if self.defers_apply && replicates && message.commit > limit {
            (message.commit, self.has_withheld) = (limit, true);
        }
        self.announced = self.announced.max(message.commit);
    }

    /// The last entry that a client may have seen, here or at a follower, while this replica leads.
    pub(crate) fn visible_index(&self, applied: u64) -> u64 {
        self.announced.max(applied)
    }

    /// Whether a follower may have applied more entries than this leader.
    pub(crate) fn may_be_ahead_of(&self, applied: u64) -> bool {
        applied < self.announced
    }
}
