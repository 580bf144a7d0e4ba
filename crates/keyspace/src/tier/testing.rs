//! A store in memory, for tests.

use std::io;
use std::io::ErrorKind;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use base::lock;

use crate::disk::{Counters, Segment, SegmentFile, SegmentId, Store};
use crate::state::ShardState;

/// A store whose segments are in memory. Unless it has a memory target, each [`ShardState::relieve`] spills every value that can spill.
/// Each append creates a segment.
#[derive(Default)]
pub struct MemoryStore {
    counters: Arc<Counters>,
    segments: Mutex<Vec<Arc<Segment>>>,
    disk: Arc<Disk>,
    target_bytes: Option<usize>,
}

#[derive(Default)]
struct Disk {
    reads: AtomicUsize,
    /// The segments below this id are damaged.
    damaged_below: AtomicUsize,
}

impl MemoryStore {
    /// Gives the state a new store.
    pub fn attach(state: &mut ShardState) -> Arc<MemoryStore> {
        let store = Arc::new(MemoryStore::default());
        state.tier.store = Some(store.clone());
        store
    }

    /// A store that asks for spills only while the state uses more than `bytes`, and refuses to load a state that exceeds `bytes` by
    /// more than a quarter.
    pub fn with_target(bytes: usize) -> Arc<MemoryStore> {
        Arc::new(MemoryStore {
            target_bytes: Some(bytes),
            ..MemoryStore::default()
        })
    }

    /// A store that shares the segments written so far, the counters and the disk.
    pub fn fork(&self) -> Arc<MemoryStore> {
        Arc::new(MemoryStore {
            counters: Arc::clone(&self.counters),
            segments: Mutex::new(self.segments()),
            disk: Arc::clone(&self.disk),
            target_bytes: self.target_bytes,
        })
    }

    /// The number of reads so far.
    pub fn reads(&self) -> usize {
        self.disk.reads.load(Relaxed)
    }

    /// Sets whether each read flips a bit.
    pub fn set_damaged(&self, is_damaged: bool) {
        let below = if is_damaged { usize::MAX } else { 0 };
        self.disk.damaged_below.store(below, Relaxed);
    }

    /// Makes each read of a currently existing segment flip a bit.
    pub fn damage_existing(&self) {
        (self.disk.damaged_below).store(lock(&self.segments).len(), Relaxed);
    }

    /// All segments that were ever written.
    pub fn segments(&self) -> Vec<Arc<Segment>> {
        lock(&self.segments).clone()
    }
}

impl SegmentFile for (Vec<u8>, Arc<Disk>, usize) {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.1.reads.fetch_add(1, Relaxed);
        let bytes = self.0.get(offset as usize..offset as usize + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
        if let Some(last) = buffer.last_mut() {
            *last ^= u8::from(self.2 < self.1.damaged_below.load(Relaxed));
        }
        Ok(())
    }
}

impl Store for MemoryStore {
    fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    fn open(&self, id: SegmentId) -> io::Result<Arc<Segment>> {
        Ok((lock(&self.segments).get(id as usize).cloned()).ok_or(ErrorKind::NotFound)?)
    }

    fn append(&self, bytes: &[u8]) -> io::Result<(Arc<Segment>, u32)> {
        let mut segments = lock(&self.segments);
        let file = Arc::new((bytes.to_vec(), Arc::clone(&self.disk), segments.len()));
        let segment = Segment::new(segments.len() as u64, file, &self.counters);
        segments.push(Arc::clone(&segment));
        Ok((segment, 0))
    }

    fn min_bytes(&self) -> Option<usize> {
        Some(self.target_bytes.map_or(0, |_| 256))
    }

    fn excess_bytes(&self, memory_bytes: usize) -> usize {
        (self.target_bytes).map_or(usize::MAX, |it| memory_bytes.saturating_sub(it))
    }

    fn admit(&self, memory_bytes: usize) -> io::Result<()> {
        match self.target_bytes {
            Some(target) if memory_bytes > target + target / 4 => {
                Err(ErrorKind::OutOfMemory.into())
            }
            _ => Ok(()),
        }
    }
}
