//! Prepares the data directory of a node that bootstraps or joins a cluster.

use std::sync::Arc;

use base::{NodeId, ReplicaId, ShardId};
use cluster_map::ClusterMap;
use keyspace::ShardState;
use shard::SnapshotMeta;
use wal::{Disk, Snapshots, Wal};

use super::{Dirs, OpenError};
use crate::snapshot::write_snapshot;

/// Writes the files of an initial member: an empty log, and an initial snapshot for each replica that the map places on this node. The
/// caller then stores the node's identity with the cluster id, and starts the replicas with [`super::recover`].
///
/// An interrupted bootstrap leaves nothing that would affect a later one, even with different replicas.
///
/// # Errors
/// The files cannot be written, in which case the bootstrap can be retried; or the directory already holds data.
pub fn found<D: Disk>(
    disk: &Arc<D>,
    dirs: &Dirs,
    options: wal::Options,
    map: &ClusterMap,
    node: NodeId,
) -> Result<(), OpenError> {
    let mut replicas = Vec::new();
    for &shard in map.placements.keys() {
        let membership = map.membership_at_founding(shard);
        let Some(here) = membership.of_node(node).copied() else {
            continue;
        };
        let known = (shard == META_SHARD).then(|| map.clone());
        let meta = SnapshotMeta::founding(membership, known);
        replicas.push((shard, here.replica, meta));
    }
    let shards = u32::try_from(map.placements.len()).expect("there are 1024 at the most");
    begin(disk, dirs, options, &replicas, shards, map.hash_seed)
}

fn begin<D: Disk>(
    disk: &Arc<D>,
    dirs: &Dirs,
    options: wal::Options,
    replicas: &[(ShardId, ReplicaId, SnapshotMeta)],
    shards: u32,
    hash_seed: u64,
) -> Result<(), OpenError> {
    let snapshots =
        Snapshots::open(Arc::clone(disk), &dirs.snapshots).map_err(OpenError::Snapshots)?;
    let unfinished = snapshots.list().map_err(OpenError::Snapshots)?;
    if unfinished.iter().any(|id| id.index != FOUNDING_INDEX) {
        return Err(not_empty(&dirs.snapshots));
    }
    // Create the log now, so that a lost log can be distinguished from one that never existed.
    let (_, found) = Wal::open(
        Arc::clone(disk),
        &dirs.log,
        options,
        &mut |_| Ok(()),
        &mut |_| {},
    )?;
    if found.records > 0 {
        return Err(not_empty(&dirs.log));
    }
    for id in unfinished {
        snapshots.remove(id).map_err(OpenError::Snapshots)?;
    }
    for (shard, replica, meta) in replicas {
        let mut keyspace = ShardState::new(hash_seed);
        keyspace.slots.set_initial(*shard, shards);
        let written = write_snapshot(&snapshots, (*shard, *replica), meta, keyspace);
        written.map_err(|source| OpenError::Snapshot {
            shard: *shard,
            source,
        })?;
    }
    Ok(())
}

/// Prepares this node to join a cluster, by creating an empty log. The caller then stores the node's identity with the cluster id.
///
/// # Errors
/// The same as for [`found`].
pub fn join<D: Disk>(disk: &Arc<D>, dirs: &Dirs, options: wal::Options) -> Result<(), OpenError> {
    begin(disk, dirs, options, &[], 0, 0)
}

/// The shard whose state includes the cluster map.
const META_SHARD: ShardId = ShardId(0);
/// The log index of an initial snapshot.
const FOUNDING_INDEX: u64 = 1;

fn not_empty(folder: &std::path::Path) -> OpenError {
    OpenError::NotEmpty {
        folder: folder.display().to_string(),
    }
}
