//! Snapshots on request, and the record of all snapshots that `INFO` and `LASTSAVE` report.

use base::ShardId;
use thiserror::Error;
use wal::{RealDisk, SnapshotId, SnapshotReader};

use crate::store::Store;

/// A snapshot that is complete and synced.
pub struct DurableSnapshot {
    /// Its replica and the last entry that it covers.
    pub id: SnapshotId,
    /// The open file. It stays readable after a newer snapshot has replaced it.
    pub reader: SnapshotReader<RealDisk>,
}

/// Why a requested snapshot was not taken.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum SnapshotFailure {
    /// The node has no replica of the shard, or the replica's state is being replaced.
    #[error("this node has no replica of the shard, or it is still catching up")]
    NoReplica,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The file could not be written; the message names the path and the cause.
    #[error("{0}")]
    Disk(String),
}

impl Store {
    /// Takes a snapshot of this node's replica, at or after the index that it has applied now, and waits until it is
    /// durable. Writes continue meanwhile. Concurrent calls share a snapshot, and an unchanged replica reuses its file.
    ///
    /// # Errors
    /// [`SnapshotFailure`].
    pub async fn snapshot(&self, shard: ShardId) -> Result<DurableSnapshot, SnapshotFailure> {
        let threads = self.cell_of(shard).and(self.traffic.snapshots());
        let done = threads.ok_or(SnapshotFailure::NoReplica)?.request(shard);
        done.await.unwrap_or(Err(SnapshotFailure::Stopping))
    }
}
