//! The errors of the log: one variant per decision of a caller.

use std::io;
use std::path::{Path, PathBuf};

/// Why the caller's replay refused a record.
pub type ReplayError = Box<dyn std::error::Error + Send + Sync>;

/// A failure of the log.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// The disk is full: nothing was appended, nothing is damaged. Refuse writes and try again when there is free space.
    #[error(
        "no space for a log file of {bytes} bytes at {}: {source}; free some space on that disk", path.display()
    )]
    NoSpace {
        /// The file that could not be created.
        path: PathBuf,
        /// The intended size of the file.
        bytes: u64,
        /// The system's error.
        source: io::Error,
    },

    /// The batches together exceed the size limit of one append, so nothing was appended. Append fewer at once.
    #[error("an append of {bytes} bytes is over the limit of {limit}")]
    TooLarge {
        /// The size of the append.
        bytes: u64,
        /// [`crate::MAX_APPEND_BYTES`].
        limit: u64,
    },

    /// An operation on a file failed. Unless it was while opening, the log is poisoned now: stop
    /// the process.
    #[error(
        "cannot {operation} {}: {source}; the state on disk is unknown until the node restarts", path.display()
    )]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },

    /// A write or a sync failed before, and it is never retried, because the kernel may have
    /// dropped what it could not write: stop the process.
    #[error("the log is closed after a failed write or sync; restart the node")]
    Poisoned,

    /// Synced data of the log is damaged. Refuse to start.
    #[error(
        "{} is damaged at byte {offset}: {what}. This is corruption of synced data, not a torn tail. If other \
         nodes hold replicas, move the data directory aside: the node rejoins empty and catches up. Restore the \
         file from a backup only if there are no other replicas: an old copy can make them lose acknowledged \
         writes", path.display()
    )]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The offset of the damage in the file.
        offset: u64,
        /// A description of the damage.
        what: String,
    },

    /// The file is of a format that this version does not know. Refuse to start.
    #[error(
        "{} has format {found}, this version reads {supported}; start the version that wrote it", path.display()
    )]
    Version {
        /// The file with that format.
        path: PathBuf,
        /// The format of the file.
        found: u32,
        /// The format that this version reads.
        supported: u32,
    },

    /// The caller cannot apply a committed entry. Stop the process.
    #[error("shard {shard}: {source}")]
    Apply {
        /// The shard of the entry.
        shard: u32,
        /// The cause of the failure.
        source: ReplayError,
    },

    /// The caller's replay refused a record of an undamaged log. Refuse to start.
    #[error("{}, byte {offset}: the record cannot be replayed: {source}", path.display())]
    Replay {
        /// The segment file of the record.
        path: PathBuf,
        /// The offset of the record's block in the file.
        offset: u64,
        /// The caller's error.
        source: ReplayError,
    },
}

impl WalError {
    /// A failed operation on a file.
    pub fn io(operation: &'static str, path: &Path, source: io::Error) -> WalError {
        WalError::Io {
            operation,
            path: path.to_owned(),
            source,
        }
    }

    pub(crate) fn corrupt(path: &Path, offset: u64, what: impl Into<String>) -> WalError {
        WalError::Corrupt {
            path: path.to_owned(),
            offset,
            what: what.into(),
        }
    }
}

/// Whether the error means that the disk or the user's quota is full.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}
