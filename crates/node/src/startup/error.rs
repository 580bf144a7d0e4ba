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
    /// The map is of another cluster than the data.
    #[error(
        "this node holds a replica of shard {}, but the cluster's shard count is {shards}: the data belongs to \
         another cluster; restore the matching identity file, or move the data directory aside", shard.0
    )]
    OtherCluster {
        /// Whose data is there.
        shard: ShardId,
        /// How many there are.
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
        /// Whose.
        shard: ShardId,
        /// Why.
        source: SnapshotError,
    },
    /// The folder of snapshots cannot be used.
    #[error("cannot list the snapshots: {0}")]
    Snapshots(SnapshotError),
    /// The head of a snapshot is damaged.
    #[error("the snapshot of shard {} at entry {index} has a damaged header: {source}; restore the file", shard.0)]
    SnapshotHead {
        /// Whose.
        shard: ShardId,
        /// Which one.
        index: u64,
        /// Why.
        source: SnapshotMetaError,
    },
    /// The content of a snapshot is damaged.
    #[error("the snapshot of shard {} at entry {index} is damaged: {source}; restore the file", shard.0)]
    SnapshotContent {
        /// Whose.
        shard: ShardId,
        /// Which one.
        index: u64,
        /// Why.
        source: keyspace::SnapshotError,
    },
    /// The directory of the value segments cannot be used.
    #[error("cannot read {folder}: {source}")]
    Values {
        /// Where it is.
        folder: String,
        /// Why.
        source: std::io::Error,
    },
    /// A segment that a snapshot names is missing or truncated.
    #[error(
        "the snapshot of shard {} at entry {index} is damaged: {source}. If other nodes hold replicas, move the data \
         directory aside: the node rejoins empty and catches up. Otherwise restore the file", shard.0
    )]
    Segment {
        /// Whose.
        shard: ShardId,
        /// Which snapshot.
        index: u64,
        /// Names the file.
        source: std::io::Error,
    },
    /// The data exceeds the memory and the disk limit. The text has the remedy.
    #[error("this node cannot hold its data: {0}")]
    TooLarge(String),
    /// The log knows of a replica that held data, but its snapshot is not there.
    #[error(
        "replica {} of shard {} has no snapshot in {folder}, but the log shows that it held data; restore the directory", replica.0, shard.0
    )]
    NoSnapshot {
        /// Of which shard.
        shard: ShardId,
        /// Whose.
        replica: ReplicaId,
        /// Where it should be.
        folder: String,
    },
    /// The node belongs to a cluster, but its log is not there.
    #[error(
        "the log is missing from {folder} (no file log-*.seg), but this node is a cluster member; writes since \
         the last snapshot would be lost: restore the directory"
    )]
    NoLog {
        /// Where it should be.
        folder: String,
    },
    /// A cluster is to be founded or joined where there is data already.
    #[error(
        "{folder} holds data, but this node belongs to no cluster: restore the matching identity file, or move \
         the data directory aside"
    )]
    NotEmpty {
        /// Where it is.
        folder: String,
    },
    /// A value that the replay needs cannot be read.
    #[error("shard {}: {source}", shard.0)]
    UnreadableValue {
        /// Of which shard.
        shard: ShardId,
        /// Why.
        source: shard::RecoveryError,
    },
    /// The records of the log do not make a state.
    #[error("the log is inconsistent: shard {}, replica {}: {source}", shard.0, replica.0)]
    Recovery {
        /// Of which shard.
        shard: ShardId,
        /// Whose records.
        replica: ReplicaId,
        /// Why.
        source: shard::RecoveryError,
    },
}
