//! The [`Store`] to which a shard's state spills its values when the state is rebuilt outside a running node: to restore or verify a
//! backup, or to rescue the data of a node.
//!
//! Its segments are unnamed temporary files. Each is deleted with its last value, and none outlives the process.

use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use base::{ShardId, lock};
use keyspace::tier::{Counters, Segment, SegmentFile, SegmentId, Store};
use node::tiering::{Settings, Tiering};
use platform::temporary::{self, TemporaryFile};
use wal::ReadOnlyDisk;

/// The memory reserved for the process and for backup objects in flight. All states together may use half of the rest of the limit.
const RESERVED_BYTES: usize = 192 << 20;
/// A spill brings the memory use `target_bytes / SLACK_DIVISOR` below `target_bytes`, so that the next spill is not due at once.
const SLACK_DIVISOR: usize = 64;
/// Smaller values stay in memory.
const MIN_BYTES: usize = 128;
/// The size step and the maximum size of a segment. A new segment's size is the step times the number of segments in use, so segments grow
/// with the data and few files are open.
const SEGMENT_BYTES: [usize; 2] = [16 << 20, 2 << 30];

/// Spills the values of one state to temporary files when the state exceeds its share of the memory.
pub struct Scratch {
    target_bytes: usize,
    /// The most memory that the state may use after a write to the disk has failed.
    ceiling_bytes: usize,
    counters: Arc<Counters>,
    /// The value segments in a stopped node's directory, if the state's snapshot refers to them.
    source: Option<Arc<dyn Store>>,
    written: Mutex<Written>,
    /// The error of the first failed write.
    failure: OnceLock<String>,
}

#[derive(Default)]
struct Written {
    /// A segment's id is its position here. The segments of a node have random ids instead.
    segments: Vec<Weak<Segment>>,
    /// The segment that is being written, and the size at which it is full.
    current: Option<(Arc<Segment>, Arc<File>, u64)>,
}

struct File(Mutex<TemporaryFile>);

impl SegmentFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut file = lock(&self.0);
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(buffer)
    }
}

impl Scratch {
    /// A store for the only state that the process holds in memory. The state's snapshot must contain all its values, and not refer to
    /// value segments.
    pub fn store() -> Arc<dyn Store> {
        Scratch::shared_by(1, None)
    }

    /// Returns a function that creates the store for each of `states` states. Their snapshots refer to the value segments in `directory`,
    /// which is only read.
    pub(crate) fn reading(
        directory: &Path,
        states: usize,
    ) -> io::Result<impl Fn(ShardId) -> Arc<dyn Store> + use<>> {
        let source = Tiering::new(Arc::new(ReadOnlyDisk), directory, Settings::default());
        source.scan()?;
        Ok(move |shard| Scratch::shared_by(states, Some(source.store(shard))))
    }

    fn write(&self, bytes: &[u8]) -> io::Result<(Arc<Segment>, u32)> {
        let Written { segments, current } = &mut *lock(&self.written);
        if current.is_none() {
            let file = Arc::new(File(TemporaryFile::create()?.into()));
            let segment = Segment::new(segments.len() as u64, file.clone(), &self.counters);
            segments.push(Arc::downgrade(&segment));
            let used = segments.iter().filter(|it| it.strong_count() > 0).count();
            *current = Some((
                segment,
                file,
                SEGMENT_BYTES[1].min(used * SEGMENT_BYTES[0]) as u64,
            ));
        }
        let (segment, file, full_bytes) = current.clone().expect("it was just set");
        let mut file = lock(&file.0);
        let offset = file.seek(SeekFrom::End(0))?;
        current.take_if(|_| offset + bytes.len() as u64 >= full_bytes);
        file.write_all(bytes)?;
        Ok((segment, offset as u32))
    }

    fn shared_by(states: usize, source: Option<Arc<dyn Store>>) -> Arc<dyn Store> {
        let (memory, states) = (temporary::memory_bytes() as usize, states.max(1));
        Arc::new(Scratch {
            target_bytes: (memory.saturating_sub(RESERVED_BYTES) / 2).max(memory / 8) / states,
            ceiling_bytes: memory / 8 * 5 / states,
            counters: source
                .as_ref()
                .map_or_else(Arc::default, |it| Arc::clone(it.counters())),
            source,
            written: Mutex::default(),
            failure: OnceLock::new(),
        })
    }
}

impl Store for Scratch {
    fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    fn open(&self, id: SegmentId) -> io::Result<Arc<Segment>> {
        self.source.as_ref().ok_or(ErrorKind::NotFound)?.open(id)
    }

    fn append(&self, bytes: &[u8]) -> io::Result<(Arc<Segment>, u32)> {
        self.write(bytes).inspect_err(|error| {
            self.failure.get_or_init(|| error.to_string());
        })
    }

    fn admit(&self, memory_bytes: usize) -> io::Result<()> {
        let failure = self
            .failure
            .get()
            .filter(|_| memory_bytes > self.ceiling_bytes);
        failure.map_or(Ok(()), |text| {
            Err(io::Error::new(ErrorKind::StorageFull, text.clone()))
        })
    }

    fn min_bytes(&self) -> Option<usize> {
        Some(MIN_BYTES)
    }

    fn excess_bytes(&self, memory_bytes: usize) -> usize {
        let excess = memory_bytes
            .checked_sub(self.target_bytes)
            .filter(|_| self.failure.get().is_none());
        excess.map_or(0, |it| it + self.target_bytes / SLACK_DIVISOR)
    }
}
