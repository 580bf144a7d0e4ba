//! Writes and loads the snapshot files of one replica, and defines the types in which turns and background tasks refer to them.

mod load;
mod making;

use base::{Feature, NodeId, ReplicaId, ShardId};
use keyspace::{LogPosition, ShardState};
use shard::{Shard, SnapshotMeta};
use wal::{Disk, SnapshotError, SnapshotId, Snapshots};

pub(crate) use load::Loading;
pub use load::{LoadError, SnapshotDecoder};
pub use making::{Making, Step};

/// A snapshot that a local replica needs from another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The local replica.
    pub replica: ReplicaId,
    /// The node that has the snapshot.
    pub from: NodeId,
    /// The snapshot's id on that node.
    pub id: SnapshotId,
}

impl Wanted {
    /// The snapshot that the local replica `shard` has been offered.
    pub fn new(shard: &Shard, incoming: shard::Incoming) -> Wanted {
        Wanted {
            replica: shard.replica(),
            from: incoming.from,
            id: SnapshotId {
                shard: shard.id(),
                replica: incoming.from_replica,
                term: incoming.term,
                index: incoming.index,
            },
        }
    }

    /// The snapshot's id on this node.
    pub(crate) fn local_id(&self) -> SnapshotId {
        SnapshotId {
            replica: self.replica,
            ..self.id
        }
    }
}

/// A report that a replica has dropped its state to free its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unloaded {
    /// The replica that has no state now.
    pub replica: ReplicaId,
    /// The number of the snapshot transfer for which the state was dropped. Its received snapshot may now be loaded.
    pub transfer: u64,
    /// The last entry that was applied to the dropped state.
    pub position: LogPosition,
    /// The newest `maxmemory` that the node knows. The value in a snapshot may be out of date.
    pub maxmemory: usize,
}

/// The state with which a voter of a new shard begins.
pub struct InitialSnapshot {
    pub(crate) replica: ReplicaId,
    pub(crate) meta: SnapshotMeta,
    pub(crate) hash_seed: u64,
}

/// The initial state of a shard that a resize adds.
pub fn empty_keyspace(shard: ShardId, hash_seed: u64) -> ShardState {
    let mut keyspace = ShardState::new(hash_seed);
    keyspace.set_format(Feature::Resize.first_format());
    keyspace.slots.set_empty(shard);
    keyspace
}

/// Makes the initial state of a replica durable, and returns the size of its snapshot.
pub(crate) fn write_snapshot<D: Disk>(
    snapshots: &Snapshots<D>,
    (shard, replica): (ShardId, ReplicaId),
    meta: &SnapshotMeta,
    mut keyspace: ShardState,
) -> Result<u64, SnapshotError> {
    let mut bytes = Vec::new();
    meta.encode(&mut bytes);
    keyspace.begin_snapshot();
    while !keyspace.snapshot_step(usize::MAX, &mut bytes) {}
    let mut writer = snapshots.create(SnapshotId {
        shard,
        replica,
        term: meta.term,
        index: meta.index,
    })?;
    writer.write(&bytes)?;
    writer.finish()
}

/// The size of the value segments that a snapshot refers to. A leader includes it in the snapshot's size when it decides between keeping
/// its log for a follower and sending the snapshot.
pub(crate) fn segment_bytes<D: Disk>(snapshots: &Snapshots<D>, id: SnapshotId) -> u64 {
    let reader = snapshots.read(id);
    reader.map_or(0, |it| it.segments().iter().map(|it| it.bytes).sum())
}
