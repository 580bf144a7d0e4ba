//! Keeps recovery within the node's memory by spilling values to disk, and refuses data that the node cannot hold.
//!
//! It does nothing on a node that has tiering off and no segments.

use std::cell::Cell;
use std::sync::Arc;

use base::ShardId;
use base::layout::Versioned;
use cluster_map::ClusterMap;
use keyspace::tier::Store;
use keyspace::{Eviction, ShardState};
use wal::{Disk, KeptFile, SnapshotId, Snapshots};

use super::{Dirs, OpenError, RecoveredReplica};
use crate::tiering::{Settings, Tiering};

pub(super) struct Fit<D: Disk> {
    pub(super) tiering: Arc<Tiering<D>>,
    has_segments: bool,
    /// The version of the newest settings so far, and their `maxmemory`.
    maxmemory: Cell<(u64, usize)>,
}

impl<D: Disk> Fit<D> {
    pub(super) fn open(
        disk: &Arc<D>,
        dirs: &Dirs,
        settings: Settings,
    ) -> Result<Fit<D>, OpenError> {
        let tiering = Tiering::new(Arc::clone(disk), &dirs.values, settings);
        let has_segments = tiering.scan().map_err(|source| OpenError::Values {
            folder: dirs.values.display().to_string(),
            source,
        })?;
        let mut maxmemory = (0, 0);
        if tiering.is_on() || has_segments {
            let root = dirs.log.parent().unwrap_or(&dirs.log);
            let map = KeptFile::MAP.load(&**disk, root).ok().flatten();
            if let Some(Ok(map)) = map.map(|bytes| ClusterMap::decode(&bytes)) {
                tiering.note_format(map.format());
                // Start with `maxmemory` from the stored map. It can be newer than what the replay finds, if the log does not show yet
                // that the last change of the settings is committed.
                if let Ok(settings) = keyspace::Settings::decode(map.settings.bytes()) {
                    maxmemory = (settings.version(), Eviction::of(&settings).limit_bytes);
                    tiering.set_maxmemory(maxmemory.1);
                }
            }
            tiering.measure_disk();
        }
        Ok(Fit {
            tiering,
            has_segments,
            maxmemory: Cell::new(maxmemory),
        })
    }

    fn is_active(&self) -> bool {
        self.has_segments || self.tiering.spills()
    }

    /// The store with which to load a snapshot.
    pub(super) fn store(
        &self,
        id: SnapshotId,
        named: &[wal::SegmentRef],
    ) -> Result<Option<Arc<dyn Store>>, OpenError> {
        let SnapshotId { shard, index, .. } = id;
        let store = self.tiering.store_for(shard, named);
        let store = store.map_err(|source| OpenError::Segment {
            shard,
            index,
            source,
        })?;
        Ok(store.or_else(|| self.is_active().then(|| self.tiering.store(shard))))
    }

    /// Adopts `maxmemory` from `state`, which may be partly loaded, if its settings are the newest so far.
    pub(super) fn follow(&self, state: &ShardState) {
        let newest = (state.settings().version(), state.eviction().limit_bytes);
        if newest > self.maxmemory.get() {
            self.maxmemory.set(newest);
            self.tiering.set_maxmemory(newest.1);
        }
    }

    /// Spills values of a state to disk while the node is above its memory target.
    pub(super) fn relieve(&self, shard: ShardId, state: &mut ShardState) {
        self.follow(state);
        if !self.is_active() {
            return;
        }
        let store = Arc::clone(
            state
                .tier
                .store
                .get_or_insert_with(|| self.tiering.store(shard)),
        );
        // Ignore a failed spill: even if the disk is full, the data may still fit into memory.
        state.relieve().ok();
        store.excess_bytes(state.memory_used());
    }

    /// Whether the node is still above its memory target, so that the states of other shards must spill too.
    pub(super) fn has_excess(&self) -> bool {
        self.tiering.excess_bytes() > 0
    }

    /// Checks that the data fits, once all replicas are recovered. Returns their `maxmemory`.
    pub(super) fn finish(&self, replicas: &mut [RecoveredReplica]) -> Result<usize, OpenError> {
        for replica in replicas.iter_mut() {
            self.relieve(replica.shard.id(), &mut replica.keyspace);
        }
        let (_, maxmemory) = self.maxmemory.get();
        if self.is_active() {
            (self.tiering.check_fit(maxmemory))
                .map_err(|it| OpenError::TooLarge(it.to_string()))?;
        }
        if !self.tiering.spills() {
            replicas
                .iter_mut()
                .for_each(|it| it.keyspace.tier.store = None);
        }
        Ok(maxmemory)
    }

    /// Stops counting against the disk limit the segments that none of the snapshots `ids` refers to. An interrupted catch-up leaves
    /// such orphans. They are deleted only once the start succeeds, and until then must not keep the replay from spilling.
    pub(super) fn discount_orphans(
        &self,
        snapshots: &Snapshots<D>,
        ids: impl Iterator<Item = SnapshotId>,
    ) {
        if self.has_segments {
            let readers = ids.filter_map(|id| snapshots.read(id).ok());
            let named: u64 = readers
                .flat_map(|it| it.segments().to_vec())
                .map(|it| it.bytes)
                .sum();
            let all = self.tiering.stats().disk_bytes;
            self.tiering.set_replaced_bytes(all.saturating_sub(named));
        }
    }

    /// Deletes the segments that the remaining snapshots do not name.
    pub(super) fn delete_orphans(&self, snapshots: &Snapshots<D>) -> Result<(), OpenError> {
        if self.has_segments {
            snapshots.pin_segments().map_err(OpenError::Snapshots)?;
            self.tiering.collect(snapshots);
            self.tiering.set_replaced_bytes(0);
        }
        Ok(())
    }
}
