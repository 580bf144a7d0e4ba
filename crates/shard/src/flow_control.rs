//! Flow control of appends, by bytes.
//!
//! Raft limits only the number of appends in flight to a follower, and one append can have many megabytes. The appends to a stalled
//! follower stay in the leader's memory, and fill the send queue that all shards share.
//!
//! Entries that are no longer in memory are read back from the disk:
//! 1. Raft asks the log store for them, which reports them as temporarily unavailable.
//! 2. [`FlowControl::wanted_entries`] picks a lagging follower whose window is open, and names the entries that it needs.
//! 3. The driver reads them on another thread. [`FlowControl::entries_read`] sends them at once, and does not keep them.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, Storage};
use wal::StoredEntry;

use crate::entry;
use crate::peers::Peers;
use crate::raft_node::RaftNode;
use crate::wanted_entries::WantedEntries;

/// The most appends in flight to one follower.
pub(crate) const WINDOW_MESSAGES: usize = 64;
/// With this many bytes in flight, a follower gets no further entries.
const WINDOW_BYTES: u64 = 32 << 20;
/// The smallest window for entries that are read back from the disk.
const READ_BYTES: u64 = 2 << 20;
/// The window for entries that are read back from the disk is the number of bytes that the follower acknowledges in this time. Other
/// messages to the follower's node wait behind those bytes, so the window grows beyond that size only while the follower's lag grows.
const READ_AHEAD: Duration = Duration::from_millis(500);

/// The speed of a follower that gets entries from the disk.
#[derive(Clone, Copy)]
struct Pace {
    /// The start of the current measurement. `matched` and `lag_bytes` are as of that time.
    since: Duration,
    matched: u64,
    lag_bytes: u64,
    window_bytes: u64,
}

pub(crate) struct FlowControl {
    /// The followers that get entries from the disk, by replica id.
    paces: BTreeMap<u64, Pace>,
    /// The largest window for entries that are read back.
    max_read_back_bytes: u64,
    /// Whether the driver is reading entries back.
    is_reading: bool,
    /// The follower for which entries were last read back.
    last_read_for: u64,
}

impl FlowControl {
    pub(crate) fn new(catch_up_bytes: usize) -> FlowControl {
        FlowControl {
            paces: BTreeMap::new(),
            max_read_back_bytes: max_read_back_bytes(catch_up_bytes),
            is_reading: false,
            last_read_for: 0,
        }
    }

    pub(crate) fn set_catch_up_bytes(&mut self, bytes: usize) {
        self.max_read_back_bytes = max_read_back_bytes(bytes);
    }

    /// The limit on the bytes in flight to a follower whose next entry is on the disk. With a small fixed window, a follower that has
    /// fallen behind would be slower than the others, and would never catch up under load.
    fn read_back_window(&self, replica: u64) -> u64 {
        let measured = self.paces.get(&replica).map_or(0, |it| it.window_bytes);
        measured.clamp(READ_BYTES, self.max_read_back_bytes)
    }

    fn measure_pace(&mut self, raft: &RaftNode, replica: u64) {
        let (log, now, matched) = (raft.store(), raft.now(), raft.matched(replica));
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

    /// Handles a follower's append response, and sends more entries if that has opened its window.
    pub(crate) fn reopen_window(&mut self, raft: &mut RaftNode, replica: u64) {
        self.measure_pace(raft, replica);
        let is_full =
            |raft: &RaftNode| raft.raft.prs().get(replica).is_some_and(|it| it.ins.full());
        if is_full(raft) {
            adjust_windows(raft);
            if !is_full(raft) {
                raft.raft.send_append(replica);
            }
        }
    }

    /// Sends an empty append to a follower that gets no entries until it acknowledges more.
    ///
    /// Appends can be dropped while the connection stays up. Raft finds that out when the follower rejects a later append, but it sends
    /// none while the window is closed or the next entry is on the disk.
    pub(crate) fn check_for_lost_appends(&self, raft: &mut RaftNode, replica: u64) {
        let log = raft.store();
        if let Some(progress) = raft.raft.prs().get(replica)
            && let limit = if progress.next_idx <= log.stored() {
                self.read_back_window(replica)
            } else {
                WINDOW_BYTES
            }
            && unacknowledged_bytes(raft, progress) >= limit
            && let Ok(log_term) = log.term(progress.next_idx - 1)
        {
            let append = Message {
                msg_type: MessageType::MsgAppend,
                from: raft.replica().0,
                to: replica,
                term: raft.term(),
                index: progress.next_idx - 1,
                log_term,
                commit: raft.committed(),
                ..Message::default()
            };
            raft.raft.msgs.push(append);
        }
    }

    /// Names entries that a lagging follower needs from the disk. Returns no others until `entries_read` is called.
    pub(crate) fn wanted_entries(&mut self, raft: &RaftNode) -> Option<WantedEntries> {
        let log = raft.store();
        if self.is_reading || !log.take_missed() || !raft.replicates() {
            return None;
        }
        let on_disk = |next: u64| next > log.base() && next <= log.stored();
        let free_window = |replica, progress| {
            self.read_back_window(replica)
                .saturating_sub(unacknowledged_bytes(raft, progress))
        };
        let waiting = raft.raft.prs().iter().filter(|(replica, progress)| {
            on_disk(progress.next_idx)
                && !progress.is_paused()
                && free_window(**replica, progress) > 0
        });
        // Followers are served round-robin, because one with a full or hung disk needs the same entries again and again.
        let (&replica, progress) =
            waiting.min_by_key(|(it, _)| (**it <= self.last_read_for, **it))?;
        let (first, bytes) = (
            progress.next_idx,
            READ_BYTES.max(free_window(replica, progress)),
        );
        (self.is_reading, self.last_read_for) = (true, replica);
        Some(WantedEntries::new(
            raft,
            first,
            log.stored(),
            bytes as usize,
        ))
    }

    /// Sends the entries that the driver has read for `wanted_entries`. If there are none, all entries on the disk count as lost, and
    /// followers that need them get a snapshot.
    pub(crate) fn entries_read(&mut self, raft: &mut RaftNode, entries: Vec<StoredEntry>) {
        self.is_reading = false;
        if entries.is_empty() {
            let stored = raft.store().stored();
            raft.mut_store().purge(stored);
        }
        if entries.is_empty() || !raft.replicates() {
            return;
        }
        let entries = entries
            .into_iter()
            .map(|stored| entry::from_payload(stored.term, stored.index, stored.payload));
        raft.mut_store().lend(entries.collect());
        let lent = raft.store().lent();
        let replicas: Vec<u64> = raft.raft.prs().iter().map(|(id, _)| *id).collect();
        for replica in replicas {
            let mut sent_from = None;
            while let Some(progress) = raft.raft.prs().get(replica)
                && lent.contains(&progress.next_idx)
                && !progress.is_paused()
                // If the log was compacted meanwhile, Raft makes no progress until it has a snapshot to send.
                && sent_from != Some(progress.next_idx)
            {
                sent_from = Some(progress.next_idx);
                raft.raft.send_append(replica);
            }
        }
        raft.mut_store().lend(Vec::new());
        // Another follower may have been waiting for its turn.
        raft.store().note_missed();
    }

    /// The lowest matched index among the responsive followers that get entries from the disk.
    pub(crate) fn least_read_back(
        &self,
        raft: &RaftNode,
        peers: &Peers,
        catch_up_bytes: usize,
    ) -> Option<u64> {
        let log = raft.store();
        if !raft.replicates() {
            return None;
        }
        let snapshot = log.snapshot_offer().map_or(0, |snapshot| snapshot.bytes);
        let limit = snapshot.max(catch_up_bytes as u64);
        let all = raft.raft.prs().iter();
        let lagging = all.filter(|(replica, progress)| {
            let is_sent = progress.state != ProgressState::Snapshot && progress.matched > 0;
            // A follower that is catching up is busy, and may take longer to respond.
            let elections = if self.paces.contains_key(replica) {
                10
            } else {
                1
            };
            is_sent
                && progress.matched < log.stored()
                && peers.has_answered(raft, **replica, elections * raft.config().election)
                && log.outline().bytes_after(progress.matched) <= limit
        });
        lagging.map(|(_, progress)| progress.matched).min()
    }
}

/// The largest window for entries that are read back from the disk. Those entries take extra memory until they are sent. `catch_up_bytes`
/// is this shard's share of the node's limit on the log that is kept for lagging replicas, so by default the windows of a node's shards add
/// up to one `WINDOW_BYTES`.
fn max_read_back_bytes(catch_up_bytes: usize) -> u64 {
    (catch_up_bytes as u64 / 32).clamp(READ_BYTES, WINDOW_BYTES)
}

/// Closes the window of each follower that has `WINDOW_BYTES` in flight, and opens the others. An entry counts towards that size only once
/// the log store has it.
pub(crate) fn adjust_windows(raft: &mut RaftNode) {
    if !raft.replicates() {
        return;
    }
    for position in 0..raft.membership().members().len() {
        let replica = raft.membership().members()[position].replica;
        if replica != raft.replica()
            && let Some(progress) = raft.raft.prs().get(replica.0)
        {
            let window = match unacknowledged_bytes(raft, progress) >= WINDOW_BYTES {
                // The window must be zero: if it were merely full, Raft would allow one more append after each heartbeat response.
                true => 0,
                false => WINDOW_MESSAGES,
            };
            raft.raft.adjust_max_inflight_msgs(replica.0, window);
        }
    }
}

/// The approximate size of the appends in flight to a follower.
fn unacknowledged_bytes(raft: &RaftNode, progress: &raft::Progress) -> u64 {
    // Outside `Replicate`, Raft sends one probe at a time, and the entries between `matched` and `next_idx` are not in flight.
    if progress.state != ProgressState::Replicate {
        return 0;
    }
    let log = raft.store();
    // The log's summary of entry sizes (`outline`) rounds them up, even at the end of the log.
    let after = |index| match index < log.last() {
        true => log.outline().bytes_after(index),
        false => 0,
    };
    after(progress.matched).saturating_sub(after(progress.next_idx - 1))
}
