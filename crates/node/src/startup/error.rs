//! Why a node cannot start.

use base::{ReplicaId, ShardId};
use shard::SnapshotMetaError;
use thiserror::Error;
use wal::{SnapshotError, WalError};

/// The node's data cannot be opened.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The state of a stopped node cannot be rebuilt.
    #[error(transparent)]
    Replay(std::io::Error),
    /// The cluster map and the data belong to different clusters.
    #[error(
        "this node holds a replica of shard {}, but the cluster's shard count is {shards}: the data belongs to \
         another cluster; restore the matching identity file, or move the data directory aside", shard.0
    )]
    OtherCluster {
        /// The shard whose data is on this node.
        shard: ShardId,
        /// The number of shards in the map.
        shards: u32,
    },
    /// A small file of the data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] wal::DataDirError),
    /// The log cannot be opened.
    #[error("cannot open the log: {0}")]
    Log(#[from] WalError),
    /// A snapshot cannot be read or written.
    #[error("the snapshot of shard {} cannot be used: {source}", shard.0)]
    Snapshot {
        /// The snapshot's shard.
        shard: ShardId,
        /// The underlying error.
        source: SnapshotError,
    },
    /// The snapshot directory cannot be used.
    #[error("cannot list the snapshots: {0}")]
    Snapshots(SnapshotError),
    /// The header of a snapshot is damaged.
    #[error("the snapshot of shard {} at entry {index} has a damaged header: {source}; restore the file", shard.0)]
    SnapshotHead {
        /// The snapshot's shard.
        shard: ShardId,
        /// The snapshot's log index.
        index: u64,
        /// The decoding error.
        source: SnapshotMetaError,
    },
    /// The content of a snapshot is damaged.
    #[error("the snapshot of shard {} at entry {index} is damaged: {source}; restore the file", shard.0)]
    SnapshotContent {
        /// The snapshot's shard.
        shard: ShardId,
        /// The snapshot's log index.
        index: u64,
        /// The decoding error.
        source: keyspace::SnapshotError,
    },
    /// The directory of the value segments cannot be used.
    #[error("cannot read {folder}: {source}")]
    Values {
        /// The path of the directory.
        folder: String,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A segment that a snapshot names is missing or truncated.
    #[error(
        "the snapshot of shard {} at entry {index} is damaged: {source}. If other nodes hold replicas, move the data \
         directory aside: the node rejoins empty and catches up. Otherwise restore the file", shard.0
    )]
    Segment {
        /// The snapshot's shard.
        shard: ShardId,
        /// The snapshot's log index.
        index: u64,
        /// The I/O error, which names the segment's file.
        source: std::io::Error,
    },
    /// The data exceeds the memory and the disk limit. The text has the remedy.
    #[error("this node cannot hold its data: {0}")]
    TooLarge(String),
    /// The log shows that a replica held data, but its snapshot is missing.
    #[error(
        "replica {} of shard {} has no snapshot in {folder}, but the log shows that it held data; restore the directory", replica.0, shard.0
    )]
    NoSnapshot {
        /// The replica's shard.
        shard: ShardId,
        /// The replica whose snapshot is missing.
        replica: ReplicaId,
        /// The snapshot directory.
        folder: String,
    },
    /// The node belongs to a cluster, but its log is missing.
    #[error(
        "the log is missing from {folder} (no file log-*.seg), but this node is a cluster member; writes since \
         the last snapshot would be lost: restore the directory"
    )]
    NoLog {
        /// The log directory.
        folder: String,
    },
    /// The node is about to bootstrap or join a cluster, but already has data.
    #[error(
        "{folder} holds data, but this node belongs to no cluster: restore the matching identity file, or move \
         the data directory aside"
    )]
    NotEmpty {
        /// The directory that holds the data.
        folder: String,
    },
    /// A value that the replay needs cannot be read.
    #[error("shard {}: {source}", shard.0)]
    UnreadableValue {
        /// The shard that was being replayed.
        shard: ShardId,
        /// The read error.
        source: shard::RecoveryError,
    },
    /// The records of the log do not form a valid replica.
    #[error("the log is inconsistent: shard {}, replica {}: {source}", shard.0, replica.0)]
    Recovery {
        /// The replica's shard.
        shard: ShardId,
        /// The replica whose records are inconsistent.
        replica: ReplicaId,
        /// The inconsistency.
        source: shard::RecoveryError,
    },
}
