//! Reads the replicas in the data directory of a stopped node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::layout::Versioned;
use base::{NodeId, ShardId};
use cluster_map::ClusterMap;
use keyspace::ShardState;
use keyspace::tier::Store;
use wal::{Body, Disk, KeptFile, Record, SnapshotId, Snapshots, Wal};

use super::recover::{begin, load, unfit};
use super::{Dirs, OpenError};
use crate::control::holds::Holds;

/// The log is never appended to, so the segment size does not matter.
const OPTIONS: wal::Options = wal::Options {
    segment_size_bytes: 1 << 20,
};

/// A replica that has data.
#[derive(Clone, Copy, Debug)]
pub struct StoredReplica {
    /// The snapshot from which the replica's state can be rebuilt.
    pub snapshot: SnapshotId,
    /// The term and index of the last entry. Among a majority, the replica with the highest has all committed entries.
    pub last: (u64, u64),
    /// Whether the replica's state was found to differ from the majority's.
    pub is_quarantined: bool,
}

/// The data directory of a stopped node, opened for reading its replicas.
pub struct StoppedNode<D: Disk> {
    disk: Arc<D>,
    dirs: Dirs,
    snapshots: Snapshots<D>,
    /// The newest cluster map that the node has stored.
    pub map: Option<ClusterMap>,
    /// The replica of each shard that has one here.
    pub replicas: BTreeMap<ShardId, StoredReplica>,
}

impl<D: Disk> StoppedNode<D> {
    /// Reads the log without applying it. Like a normal start, this truncates a torn tail, unless `disk` discards writes.
    ///
    /// # Errors
    /// The log or the header of a snapshot is missing or damaged.
    pub fn open(disk: Arc<D>, path: &Path) -> Result<StoppedNode<D>, OpenError> {
        let dirs = Dirs::of(path);
        if !Wal::exists(&*disk, &dirs.log)? {
            let folder = dirs.log.display().to_string();
            return Err(OpenError::NoLog { folder });
        }
        let map = KeptFile::MAP.load(&*disk, path).ok().flatten();
        let mut node = StoppedNode {
            snapshots: Snapshots::open(Arc::clone(&disk), &dirs.snapshots)
                .map_err(OpenError::Snapshots)?,
            map: map.and_then(|bytes| ClusterMap::decode(&bytes).ok()),
            replicas: BTreeMap::new(),
            disk,
            dirs,
        };
        let (mut ends, mut removed) = (BTreeMap::new(), BTreeSet::new());
        node.read_log(&mut |Record {
                                shard,
                                replica,
                                body,
                            }| match body {
            Body::Entry { term, index, .. } => drop(ends.insert((shard, replica), (term, index))),
            Body::Truncate { index } => {
                if let Some((_, last)) = ends.get_mut(&(shard, replica)) {
                    *last = index.saturating_sub(1).min(*last);
                }
            }
            Body::Forget => drop(removed.insert((shard, replica))),
            _ => {}
        })?;
        let holds = KeptFile::HOLDS.load(&*node.disk, path).ok().flatten();
        let holds = holds.and_then(|bytes| Holds::decode(&bytes, Duration::ZERO).ok());
        let quarantined = holds.unwrap_or_default().quarantined;
        // The list is sorted, so the newest snapshot of the newest replica wins.
        for snapshot in node.snapshots.list().map_err(OpenError::Snapshots)? {
            let (key, oldest) = (
                (snapshot.shard, snapshot.replica),
                (snapshot.term, snapshot.index),
            );
            let end = ends.get(&key).filter(|(_, index)| *index > snapshot.index);
            let last = end.map_or(oldest, |end| oldest.max(*end));
            if !removed.contains(&key) {
                node.replicas.insert(
                    key.0,
                    StoredReplica {
                        snapshot,
                        last,
                        is_quarantined: quarantined.contains(&key),
                    },
                );
            }
        }
        if let Some(first) = node.replicas.get(&ShardId(0)) {
            let (_, meta, _) = begin(&node.snapshots, first.snapshot, &mut config)?;
            node.map = node
                .map
                .into_iter()
                .chain(meta.map)
                .max_by_key(|it| it.epoch);
        }
        Ok(node)
    }

    /// Rebuilds the state of each given shard at the given log index, which its replica must have. `store` supplies each shard's store for
    /// cold values.
    ///
    /// # Errors
    /// A snapshot or the log is damaged, or a state fits neither in memory nor on disk.
    pub fn states_at(
        &self,
        indexes: &BTreeMap<ShardId, u64>,
        store: &dyn Fn(ShardId) -> Arc<dyn Store>,
    ) -> Result<Vec<(ShardId, ShardState)>, OpenError> {
        let mut recoveries = BTreeMap::new();
        for (shard, index) in indexes {
            let snapshot = self.replicas[shard].snapshot;
            let (mut recovery, ..) = begin(&self.snapshots, snapshot, &mut config)?;
            recovery.set_keyspace(load(
                &self.snapshots,
                snapshot,
                |_| Ok(Some(store(*shard))),
                &|_, _| {},
            )?);
            recoveries.insert((*shard, snapshot.replica), (recovery, *index));
        }
        let mut failure = None;
        self.read_log(&mut |Record {
                                shard,
                                replica,
                                mut body,
                            }| {
            let Some((recovery, index)) = recoveries
                .get_mut(&(shard, replica))
                .filter(|_| failure.is_none())
            else {
                return;
            };
            if let Body::HardState { commit, .. } = &mut body {
                *commit = (*index).min(*commit);
            }
            if let Err(source) = recovery.record(&body) {
                failure.get_or_insert(unfit((shard, replica), source));
            } else if let Err(error) = recovery.keyspace_mut().check_replay() {
                failure = Some(OpenError::Replay(error));
            }
        })?;
        failure.map_or(Ok(()), Err)?;
        let state = |(key, (recovery, index)): ((ShardId, _), (shard::Recovery, u64))| {
            let state = recovery.into_state_at(index);
            let state = state.map_err(|source| unfit(key, source))?;
            state.check_replay().map_err(OpenError::Replay)?;
            Ok((key.0, state))
        };
        recoveries.into_iter().map(state).collect()
    }

    fn read_log(&self, visit: &mut dyn FnMut(Record<'_>)) -> Result<(), OpenError> {
        let mut replay = |record: Record<'_>| {
            visit(record);
            Ok(())
        };
        let disk = Arc::clone(&self.disk);
        Wal::open(disk, &self.dirs.log, OPTIONS, &mut replay, &mut |_| {})?;
        Ok(())
    }
}

/// Loads the state from a snapshot file in `dir`.
///
/// # Errors
/// The file is missing or damaged.
pub fn read_snapshot<D: Disk>(
    disk: Arc<D>,
    dir: &Path,
    id: SnapshotId,
    store: Arc<dyn Store>,
) -> Result<ShardState, OpenError> {
    let snapshots = Snapshots::open(disk, dir).map_err(OpenError::Snapshots)?;
    load(&snapshots, id, |_| Ok(Some(store)), &|_, _| {})
}

/// A placeholder configuration for a replica that never runs.
fn config(shard: ShardId, replica: base::ReplicaId) -> shard::Config {
    shard::Config {
        shard,
        replica,
        node: NodeId(0),
        heartbeat: Duration::ZERO,
        election: Duration::ZERO,
        patience: Duration::ZERO,
        seed: 0,
        lease: false,
    }
}
