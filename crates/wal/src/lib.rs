//! The persistent state of a node: the log of all its shards, their snapshots, its identity.
//!
//! # The log
//! One ordered stream of [`Record`]s per node ([`Wal`]). Order matters across shards and kinds alike: a vote that overtakes an entry loses
//! data. A group commit is one block, one write and one sync; blocks are stored in segments, files of a fixed size whose space is reserved
//! ahead of use, so that an append allocates nothing on the disk and a full disk is detected before an append fails.
//!
//! Invariants:
//! - A block is valid only if its checksum, its position and its link to the previous block are right; the checksum is seeded with the
//!   segment's sequence number.
//! - Every block records up to where the log was durable when it was written. So recovery can distinguish a torn tail, which is truncated,
//!   from corruption, which stops the node: see [`Wal::open`].
//! - The first block of each segment repeats the latest hard state, snapshot marker and purge point of every replica, so that older
//!   segments can be removed.
//! - After a failed write or sync the log is poisoned: nothing is retried.
//!
//! Entries can be read back ([`Wal::entries`]) until they are purged, on any thread and while the log is written.
//!
//! The crate contains no Raft logic and no sync or snapshot policy, and payloads are opaque to it.
//!
//! # The life of an append
//! 1. A worker thread encodes its records ([`Records`]), outside any lock.
//! 2. [`Wal::append`] writes them as one block; in `always` mode [`Wal::sync`] follows, in the other modes another thread runs a
//!    [`SyncJob`] periodically and reports to [`Wal::synced`].
//! 3. When nothing has been pending for a while, [`Wal::mark_synced`] notes on disk that the whole log is durable.
//! 4. When a segment is full, the log switches to the spare segment; [`Wal::upkeep`] creates the next spare on another thread and removes
//!    unneeded segments.

mod block;
mod data_dir;
mod disk;
mod entries;
mod error;
mod identity;
mod kept;
mod ledger;
mod read_only;
mod record;
mod records;
mod recovery;
mod redis_load;
mod segment;
mod snapshot;
mod stock;
mod wal;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use data_dir::{DataDir, DataDirError, Holder};
pub use disk::{Disk, DiskFile, RealDisk};
pub use entries::{EntryReader, StoredEntry};
pub use error::{ReplayError, WalError};
pub use identity::{Identity, RunId, RunIdError};
pub use kept::KeptFile;
pub use read_only::{ReadOnlyDisk, ReadOnlyFile};
pub use record::{Body, Record, RecordError};
pub use records::Records;
pub use recovery::{Progress, Recovery, TornTail};
pub use redis_load::RedisLoad;
pub use snapshot::{
    SET_ASIDE, SealedSnapshot, SegmentRef, SnapshotError, SnapshotId, SnapshotReader,
    SnapshotWriter, Snapshots, VALUES, segment_path,
};
pub use stock::Upkeep;
pub use wal::{Carry, LogPosition, MAX_APPEND_BYTES, Options, Pin, RoomOnDisk, SyncJob, Wal};
