//! Flow control of appends, by bytes.
//!
//! Raft limits only the number of appends in flight to a follower, and one append can have many megabytes. Those for a
//! stalled follower stay in the leader's memory, and fill the send queue that all shards share.

use std::time::Duration;

use raft::ProgressState;

use super::Shard;

/// The most appends in flight to one follower.
pub(super) const WINDOW_MESSAGES: usize = 64;
/// With this many bytes in flight, a follower gets no further entries.
pub(super) const WINDOW_BYTES: u64 = 32 << 20;
/// The smallest window for entries that are read back from the disk.
pub(super) const READ_BYTES: u64 = 2 << 20;
/// That window holds what the follower acknowledges in this time. Other messages to its node wait behind it, so it grows
/// further only while the follower falls behind.
const READ_AHEAD: Duration = Duration::from_millis(500);

/// The speed of a follower that gets entries from the disk.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// The start of the current measurement, and the follower's last entry and lag then.
    since: Duration,
    matched: u64,
    lag_bytes: u64,
    window_bytes: u64,
}

impl Shard {
    /// The limit of the bytes in flight to a follower whose next entry is on the disk. With a fixed small one, a follower that has
    /// fallen behind would be slower than the others, and never catch up under load.
    pub(super) fn read_back_window(&self, replica: u64) -> u64 {
        // These entries are copies, so the shards of a node share one full window by default.
        let most = (self.catch_up_bytes as u64 / 32).clamp(READ_BYTES, WINDOW_BYTES);
        let measured = self.paces.get(&replica).map_or(0, |it| it.window_bytes);
        measured.clamp(READ_BYTES, most)
    }

    fn measure_pace(&mut self, replica: u64) {
        let (log, now, matched) = (self.raft.store(), self.now, self.matched(replica));
        if !(log.base().max(1)..log.stored()).contains(&matched) {
            self.paces.remove(&replica);
            return;
        }
        let (lag_bytes, window_bytes) = (
            log.outline().bytes_after(matched),
            self.read_back_window(replica),
        );
        let mut new = Pace {
            since: now,
            matched,
            lag_bytes,
            window_bytes,
        };
        let old = self.paces.entry(replica).or_insert(new);
        let elapsed = now.saturating_sub(old.since);
        if elapsed < READ_AHEAD / 2 {
            return;
        }
        let acknowledged = log
            .outline()
            .bytes_after(old.matched)
            .saturating_sub(lag_bytes);
        let paced = (acknowledged as f64 * READ_AHEAD.div_duration_f64(elapsed)) as u64;
        new.window_bytes = match lag_bytes > old.lag_bytes {
            true => paced.max(2 * window_bytes),
            false => paced.max(window_bytes * 7 / 8),
        };
        *old = new;
    }

    /// Sets each follower's window. Entries count once the log store has them.
    pub(super) fn adjust_windows(&mut self) {
        if !self.replicates() {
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
        self.measure_pace(replica);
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
