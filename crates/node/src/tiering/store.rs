//! The value segments of one replica's state.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use base::{ShardId, lock};
use keyspace::ShardState;
use keyspace::tier::{Counters, Segment, SegmentId, Store};
use wal::Disk;

use super::Tiering;

pub(super) struct ReplicaStore<D: Disk> {
    tiering: Arc<Tiering<D>>,
    pub(super) shard: ShardId,
    counters: Arc<Counters>,
    segments: Mutex<BTreeMap<SegmentId, Weak<Segment>>>,
    /// The two segments that are open for appends: one for spills, and one for the values that compaction moves. Values that have outlived
    /// one segment tend to live long, so they are kept apart.
    heads: [Mutex<Option<SegmentId>>; 2],
    /// The memory of the state, as last reported.
    used_bytes: AtomicUsize,
}

/// Whether the state uses this store. If not, the state that did has been replaced.
pub(super) fn belongs_to(store: &dyn Store, state: &ShardState) -> bool {
    (state.tier.store.as_ref()).is_some_and(|it| Arc::ptr_eq(it.counters(), store.counters()))
}

impl<D: Disk> ReplicaStore<D> {
    pub(super) fn new(tiering: Arc<Tiering<D>>, shard: ShardId) -> ReplicaStore<D> {
        ReplicaStore {
            tiering,
            shard,
            counters: Arc::default(),
            segments: Mutex::default(),
            heads: Default::default(),
            used_bytes: 0.into(),
        }
    }

    /// The segments that the state or a running snapshot references.
    pub(super) fn segments(&self) -> Vec<Arc<Segment>> {
        let mut segments = lock(&self.segments);
        segments.retain(|_, it| it.strong_count() > 0);
        segments.values().filter_map(Weak::upgrade).collect()
    }

    fn report(&self, memory_bytes: usize) -> usize {
        let change = memory_bytes.wrapping_sub(self.used_bytes.swap(memory_bytes, Relaxed));
        (self.tiering.used_bytes.fetch_add(change, Relaxed)).wrapping_add(change)
    }

    fn append_to(&self, head: usize, bytes: &[u8]) -> Result<(Arc<Segment>, u32)> {
        let (tiering, mut head) = (&self.tiering, lock(&self.heads[head]));
        // `file` fails if the open segment was deleted, which happens once all its values are. A new segment is created then.
        if let Some(Ok(file)) = head.map(|id| tiering.file(id)) {
            if file.bytes() < tiering.segment_bytes()
                && !file.is_condemned.load(Relaxed)
                && let Some(offset) = file.append(bytes)?
            {
                return Ok((self.open(file.id)?, offset as u32));
            }
            file.close()?;
        }
        let file = tiering.create_file()?;
        *head = Some(file.id);
        file.append(bytes)?;
        Ok((self.open(file.id)?, 0))
    }

    /// Appends values that come from other segments.
    pub(super) fn append_moved(&self, bytes: &[u8]) -> Result<(Arc<Segment>, u32)> {
        let place = self.append_to(1, bytes)?;
        (self.tiering.copied_bytes).fetch_add(bytes.len() as u64, Relaxed);
        lock(&self.tiering.totals).compacted_bytes += bytes.len() as u64;
        Ok(place)
    }
}

impl<D: Disk> Store for ReplicaStore<D> {
    fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    fn open(&self, id: SegmentId) -> Result<Arc<Segment>> {
        let file = self.tiering.file(id)?;
        let mut segments = lock(&self.segments);
        let known = segments.entry(id).or_default();
        let segment = (known.upgrade()).unwrap_or_else(|| Segment::new(id, file, &self.counters));
        *known = Arc::downgrade(&segment);
        Ok(segment)
    }

    fn append(&self, bytes: &[u8]) -> Result<(Arc<Segment>, u32)> {
        let (tiering, size) = (&self.tiering, bytes.len() as u64);
        if tiering.spill_room_bytes() == 0
            || tiering.disk_bytes() + size > tiering.capacity_bytes.load(Relaxed)
        {
            let text = "tiering.disk_limit is reached, or the disk is almost full";
            return Err(Error::new(ErrorKind::StorageFull, text));
        }
        let place = self.append_to(0, bytes)?;
        lock(&tiering.totals).spilled_bytes += size;
        Ok(place)
    }

    fn min_bytes(&self) -> Option<usize> {
        self.tiering
            .spills()
            .then_some(self.tiering.settings.min_bytes)
    }

    fn excess_bytes(&self, memory_bytes: usize) -> usize {
        let tiering = &self.tiering;
        tiering.note_memory(self.report(memory_bytes));
        match tiering.spills() && tiering.spill_room_bytes() > 0 {
            true => tiering.excess_bytes(),
            false => tiering.excess_bytes().min(self.counters.loaded_bytes()),
        }
    }

    fn admit(&self, memory_bytes: usize) -> Result<()> {
        self.report(memory_bytes);
        self.tiering.check_ceiling()
    }
}

impl<D: Disk> Drop for ReplicaStore<D> {
    fn drop(&mut self) {
        self.report(0);
        let mut totals = lock(&self.tiering.totals);
        totals.loads += self.counters.loads();
        totals.damaged += self.counters.damaged();
    }
}
