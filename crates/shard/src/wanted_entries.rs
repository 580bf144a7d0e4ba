//! Requests to read log entries back from the disk, for a lagging follower or for the continuous backup.

use base::ReplicaId;
use keyspace::LogPosition;
use raft::Storage;

use crate::raft_node::RaftNode;

/// A range of log entries for the driver to read from the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedEntries {
    /// The replica whose log has the entries.
    pub replica: ReplicaId,
    /// The index of the first entry.
    pub first: u64,
    /// The index of the last entry.
    pub last: u64,
    /// The driver may stop after reading this many bytes.
    pub bytes: usize,
    /// The first index and the term of each run of entries with the same term.
    terms: Vec<(u64, u64)>,
}

impl WantedEntries {
    pub(crate) fn new(raft: &RaftNode, first: u64, last: u64, bytes: usize) -> WantedEntries {
        WantedEntries {
            replica: raft.replica(),
            first,
            last,
            bytes,
            terms: raft.store().outline().terms(first..last + 1),
        }
    }

    /// Names the committed entries after `after` and up to `last`, for the driver to read up to `bytes` of them. Fails if this replica does
    /// not have all of them.
    pub(crate) fn committed(
        raft: &RaftNode,
        applied_term: u64,
        after: LogPosition,
        last: LogPosition,
        bytes: usize,
    ) -> Result<WantedEntries, LogError> {
        let log = raft.store();
        let has = |it: LogPosition| log.term(it.index).is_ok_and(|term| term == it.term);
        // If an entry of a later term is applied and the log does not have `last`, then `last` was replaced.
        let may_come = applied_term <= last.term;
        match raft.persisted_index().min(raft.committed()) >= last.index {
            _ if after.index < log.purged() => Err(LogError::Gone),
            false if may_come || has(last) => Err(LogError::Lags),
            true if has(after) && has(last) => {
                Ok(WantedEntries::new(raft, after.index + 1, last.index, bytes))
            }
            _ => Err(LogError::Gone),
        }
    }

    /// The term of the entry at `index`; `None` outside the range.
    pub fn term(&self, index: u64) -> Option<u64> {
        let after = self.terms.partition_point(|(first, _)| *first <= index);
        let (_, term) = self.terms.get(after.checked_sub(1)?)?;
        (index <= self.last).then_some(*term)
    }
}

/// Why a replica cannot supply committed entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogError {
    /// The last entry is not committed and persisted here yet.
    Lags,
    /// The log no longer has the first entry, or has different entries at those indexes.
    Gone,
}
