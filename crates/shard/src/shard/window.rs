//! Flow control of appends, by bytes.
//!
//! Raft limits only the number of appends in flight to a follower, and one append can have many megabytes. Those for a
//! stalled follower stay in the leader's memory, and fill the send queue that all shards share.

use raft::ProgressState;

use super::Shard;

/// The most appends in flight to one follower.
pub(super) const WINDOW_MESSAGES: usize = 64;
/// With this many bytes in flight, a follower gets no further entries.
pub(super) const WINDOW_BYTES: u64 = 32 << 20;

impl Shard {
    /// Sets each follower's window. Entries count once the log store has them.
    pub(super) fn adjust_windows(&mut self) {
        if !self.is_leader() {
            return;
        }
        for position in 0..self.membership().members().len() {
            let replica = self.membership().members()[position].replica;
            if replica != self.config.replica
                && let Some(progress) = self.raft.raft.prs().get(replica.0)
            {
                let window = match self.unacknowledged_bytes(progress) >= WINDOW_BYTES {
                    // In any other window, each heartbeat response would free a slot.
                    true => 0,
                    false => WINDOW_MESSAGES,
                };
                self.raft.raft.adjust_max_inflight_msgs(replica.0, window);
            }
        }
    }

    /// A follower has answered an append. Sends it more if that has opened its window.
    pub(super) fn reopen_window(&mut self, replica: u64) {
        let is_full = |shard: &Shard| {
            shard
                .raft
                .raft
                .prs()
                .get(replica)
                .is_some_and(|it| it.ins.full())
        };
        if is_full(self) {
            self.adjust_windows();
            if !is_full(self) {
                self.raft.raft.send_append(replica);
            }
        }
    }

    /// The approximate size of the appends in flight to a follower.
    pub(super) fn unacknowledged_bytes(&self, progress: &raft::Progress) -> u64 {
        // Probes go one at a time, and the entries before them are not in flight.
        if progress.state != ProgressState::Replicate {
            return 0;
        }
        let log = self.raft.store();
        // The outline rounds up, also at the end of the log.
        let after = |index| match index < log.last() {
            true => log.outline().bytes_after(index),
            false => 0,
        };
        after(progress.matched).saturating_sub(after(progress.next_idx - 1))
    }
}
