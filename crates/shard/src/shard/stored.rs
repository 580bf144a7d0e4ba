//! Entries that are no longer in memory, for followers that need them.
//!
//! 1. Raft asks its store for entries that are on the disk. It is told to wait.
//! 2. [`Shard::wanted_entries`] tells the driver which ones to read: of all who lag, those that one needs who has
//!    little on its way.
//! 3. The driver reads them on another thread and hands them over: [`Shard::entries_read`]. They are sent at once, and not
//!    kept.
//!
//! The continuous backup reads them too.

use base::ReplicaId;
use keyspace::LogPosition;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, Storage};
use wal::StoredEntry;

use super::Shard;
use super::window::{READ_BYTES, WINDOW_BYTES};
use crate::entry;

/// Entries of the log that are to be read back from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedEntries {
    /// Whose.
    pub replica: ReplicaId,
    /// The first one.
    pub first: u64,
    /// The last one.
    pub last: u64,
    /// After so many bytes it is enough.
    pub bytes: usize,
    /// The terms that they have, each with the first index that has it.
    terms: Vec<(u64, u64)>,
}

impl WantedEntries {
    /// The term of an entry that is wanted.
    pub fn term(&self, index: u64) -> Option<u64> {
        let behind = self.terms.partition_point(|(first, _)| *first <= index);
        let (_, term) = self.terms.get(behind.checked_sub(1)?)?;
        (index <= self.last).then_some(*term)
    }
}

/// Why a replica cannot give committed entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogError {
    /// It does not have the last one yet.
    Lags,
    /// Its log no longer has the first one, or has others.
    Gone,
}

impl Shard {
    /// The disk keeps the entries after this index for the continuous backup, unless it is full. `None` means that space is short.
    pub fn keep_log(&mut self, after: Option<u64>) {
        self.archived = after;
        if after.is_none() {
            self.purge_delay.suspend(self.now);
        }
    }

    /// Names the entries after `after` up to `last`, of which so many bytes are to be read.
    ///
    /// # Errors
    /// [`LogError`].
    pub fn committed_entries(
        &self,
        after: LogPosition,
        last: LogPosition,
        bytes: usize,
    ) -> Result<WantedEntries, LogError> {
        let log = self.raft.store();
        let has = |it: LogPosition| log.term(it.index).is_ok_and(|term| term == it.term);
        // Entries of a later term that end before it show that `last` is lost.
        let may_come = self.applied_term <= last.term;
        match self.persisted_index().min(self.committed()) >= last.index {
            _ if after.index < log.purged() => Err(LogError::Gone),
            false if may_come || has(last) => Err(LogError::Lags),
            true if has(after) && has(last) => Ok(WantedEntries {
                replica: self.config.replica,
                first: after.index + 1,
                last: last.index,
                bytes,
                terms: log.outline().terms(after.index + 1..last.index + 1),
            }),
            _ => Err(LogError::Gone),
        }
    }

    /// Entries that are to be read from the disk, if there are any. What came of it is for
    /// [`Shard::entries_read`]; until then there are no others.
    pub fn wanted_entries(&mut self) -> Option<WantedEntries> {
        let log = self.raft.store();
        if self.reads_entries || !log.take_missed() || !self.replicates() {
            return None;
        }
        let outline = log.outline();
        let on_disk = |next: u64| next > log.base() && next <= log.stored();
        let room = |replica, progress| {
            self.read_back_window(replica)
                .saturating_sub(self.unacknowledged_bytes(progress))
        };
        let waiting = self.raft.raft.prs().iter().filter(|(replica, progress)| {
            on_disk(progress.next_idx) && !progress.is_paused() && room(**replica, progress) > 0
        });
        // They take turns: one with a full or hung disk needs the same entries again and again.
        let (&replica, progress) =
            waiting.min_by_key(|(it, _)| (**it <= self.last_read_for, **it))?;
        let (first, bytes) = (progress.next_idx, READ_BYTES.max(room(replica, progress)));
        (self.reads_entries, self.last_read_for) = (true, replica);
        Some(WantedEntries {
            replica: self.config.replica,
            first,
            last: log.stored(),
            bytes: bytes as usize,
            terms: outline.terms(first..log.stored() + 1),
        })
    }

    /// Sends an empty append to a follower that gets no entries until it acknowledges more.
    ///
    /// Appends can be dropped while the connection stays up. Raft learns that when the follower rejects a later one, but
    /// sends none while the window is closed or the next entry is on the disk.
    pub(super) fn check_for_lost_appends(&mut self, replica: u64) {
        let log = self.raft.store();
        if let Some(progress) = self.raft.raft.prs().get(replica)
            && let limit = if progress.next_idx <= log.stored() {
                self.read_back_window(replica)
            } else {
                WINDOW_BYTES
            }
            && self.unacknowledged_bytes(progress) >= limit
            && let Ok(log_term) = log.term(progress.next_idx - 1)
        {
            let append = Message {
                msg_type: MessageType::MsgAppend,
                from: self.config.replica.0,
                to: replica,
                term: self.term(),
                index: progress.next_idx - 1,
                log_term,
                commit: self.committed(),
                ..Message::default()
            };
            self.raft.raft.msgs.push(append);
        }
    }

    /// The entries that were wanted, as many as could be read. Without any, all that is on the disk counts as lost to
    /// followers: they are sent a snapshot.
    pub fn entries_read(&mut self, entries: Vec<StoredEntry>) {
        self.reads_entries = false;
        if entries.is_empty() {
            let stored = self.raft.store().stored();
            self.raft.mut_store().purge(stored);
        }
        if entries.is_empty() || !self.replicates() {
            return;
        }
        let entries = entries
            .into_iter()
            .map(|stored| entry::from_payload(stored.term, stored.index, stored.payload));
        self.raft.mut_store().lend(entries.collect());
        let lent = self.raft.store().lent();
        let replicas: Vec<u64> = self.raft.raft.prs().iter().map(|(id, _)| *id).collect();
        for replica in replicas {
            let mut sent_from = None;
            while let Some(progress) = self.raft.raft.prs().get(replica)
                && lent.contains(&progress.next_idx)
                && !progress.is_paused()
                // Where the log was cut meanwhile, Raft wants to send a snapshot, and may have none yet.
                && sent_from != Some(progress.next_idx)
            {
                sent_from = Some(progress.next_idx);
                self.raft.raft.send_append(replica);
            }
        }
        self.raft.mut_store().lend(Vec::new());
        // Another follower may have been waiting for its turn.
        self.raft.store().note_missed();
    }

    /// The last entry that all have who are being sent entries from the disk.
    pub(super) fn least_read_back(&self) -> Option<u64> {
        let log = self.raft.store();
        if !self.replicates() || self.disks.is_full {
            return None;
        }
        let snapshot = log.snapshot_offer().map_or(0, |snapshot| snapshot.bytes);
        let limit = snapshot.max(self.catch_up_bytes as u64);
        let all = self.raft.raft.prs().iter();
        let lagging = all.filter(|(replica, progress)| {
            let is_sent = progress.state != ProgressState::Snapshot && progress.matched > 0;
            // One that is catching up has much to do, and may be silent for longer.
            let elections = if self.paces.contains_key(replica) {
                10
            } else {
                1
            };
            is_sent
                && progress.matched < log.stored()
                && self.has_answered(**replica, elections * self.config.election)
                && log.outline().bytes_after(progress.matched) <= limit
        });
        lagging.map(|(_, progress)| progress.matched).min()
    }
}
