//! The disk space and the memory of a replica that catches up by snapshot (ADR 10).

use std::collections::BTreeSet;
use std::io::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use base::{ShardId, lock};
use keyspace::ShardState;
use keyspace::tier::{SegmentId, Segments};
use wal::{Disk, SnapshotError, SnapshotReader, Snapshots, segment_path};

use super::{LOG_RESERVE_BYTES, Tiering};
use crate::snapshot::{LoadError, Loading};

impl<D: Disk> Tiering<D> {
    /// Whether a segment was [retired](Tiering::retire) for damage.
    pub(crate) fn is_damaged(&self, id: SegmentId) -> bool {
        lock(&self.files)
            .get(&id)
            .is_some_and(|it| it.is_damaged.load(Relaxed))
    }

    pub(crate) fn segment_error(
        &self,
        operation: &'static str,
        id: SegmentId,
        source: Error,
    ) -> SnapshotError {
        SnapshotError::io(operation, &segment_path(&self.io.dir, id), source)
    }

    /// The size of the segments that a shard's states and snapshots name, without those that are `kept`.
    pub(crate) fn shard_bytes(
        &self,
        shard: ShardId,
        snapshots: &Snapshots<D>,
        kept: &Segments,
    ) -> u64 {
        let named = snapshots.pinned_segments().into_iter();
        let mut ids: BTreeSet<_> = named
            .filter(|it| it.1 == Some(shard))
            .map(|it| it.0)
            .collect();
        for store in self.stores().iter().filter(|it| it.shard == shard) {
            ids.extend(store.segments().iter().map(|it| it.id()));
        }
        ids.retain(|id| !kept.contains_key(id));
        let files = lock(&self.files);
        ids.iter()
            .filter_map(|id| Some(files.get(id)?.bytes()))
            .sum()
    }

    /// Sets the size of the segments of replicas that are being replaced, which does not count against the disk limit.
    pub(crate) fn set_replaced_bytes(&self, bytes: u64) {
        if self.replaced_bytes.swap(bytes, Relaxed) != bytes {
            self.measure_disk();
        }
    }

    /// The free disk space, less a reserve for the log.
    pub(crate) fn room_for_transfer(&self) -> u64 {
        let free = self.free_bytes();
        free - (free / 8).min(LOG_RESERVE_BYTES)
    }

    /// Begins to load a snapshot whose segments are on this node.
    pub(crate) fn loading(
        self: &Arc<Self>,
        shard: ShardId,
        reader: SnapshotReader<D>,
    ) -> Result<Loading<D>, LoadError> {
        self.measure_disk();
        let store = self.store_for(shard, reader.segments());
        let store = store.map_err(|it| keyspace::SnapshotError::Tier(it.to_string()))?;
        Ok(Loading::with_store(reader, store))
    }

    /// Sets the memory of the states that have no store, and so do not report it themselves.
    pub(crate) fn set_untiered_bytes(&self, bytes: usize) {
        let before = self.untiered_bytes.swap(bytes, Relaxed);
        self.used_bytes
            .fetch_add(bytes.wrapping_sub(before), Relaxed);
    }

    /// With tiering off, fails once the cold values that a load has brought into `state` exceed the node's limit.
    pub(crate) fn check_untiered(&self, state: &ShardState) -> Result<(), LoadError> {
        if self.is_on() || !state.tier.is_on() {
            return Ok(());
        }
        match self.beyond_limit(self.maxmemory.load(Relaxed)) {
            (_, 0) => Ok(()),
            (limit, _) => {
                Err(keyspace::SnapshotError::TooLarge(self.too_large(limit).to_string()).into())
            }
        }
    }

    /// Whether values cannot spill because the disk is full, although the configured limit is not reached.
    pub(crate) fn lacks_disk(&self) -> bool {
        let limit = self.disk_limit_bytes().unwrap_or(0);
        self.spills()
            && self.spill_room_bytes() == 0
            && self.capacity_bytes.load(Relaxed)
                < limit.saturating_add(self.replaced_bytes.load(Relaxed))
    }
}
