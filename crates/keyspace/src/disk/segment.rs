//! A *segment* is an append-only file of spilled values. An *extent* is the byte range of one value in a segment, and holds a reference
//! that keeps the segment from being deleted.

use std::collections::BTreeMap;
use std::io;
use std::io::ErrorKind;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, Weak};

use xxhash_rust::xxh3::xxh3_64;

use super::fetch::Pending;
use crate::codec::{decode_length, encode_length, take};

/// Identifies a segment. Segments with the same id have the same content, even on different nodes.
pub type SegmentId = u64;

/// A set of segments. Holding it keeps them alive.
pub type Segments = BTreeMap<SegmentId, Arc<Segment>>;

/// The bytes of a segment.
pub trait SegmentFile: Send + Sync {
    /// Fills `buffer` from `offset`. May block.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Closes the segment to appends and makes it durable, so that a snapshot may reference it. Returns its length and CRC-32C. Blocks.
    fn seal(&self) -> io::Result<(u64, u32)> {
        Err(ErrorKind::Unsupported.into())
    }
}

/// The totals over the segments of one [`Store`]. A copy of a value, such as in a running snapshot, is counted again.
#[derive(Debug, Default)]
pub struct Counters {
    pub(super) loaded_bytes: AtomicUsize,
    pub(crate) cold_keys: AtomicUsize,
    pub(super) loads: AtomicU64,
    damaged: AtomicU64,
    pub(crate) last_damage: Mutex<String>,
    /// The keyspace's hash seed, needed to rebuild the tables of cold collections.
    pub(crate) hash_seed: AtomicU64,
}

impl Counters {
    /// The memory of the loaded copies of cold values.
    pub fn loaded_bytes(&self) -> usize {
        self.loaded_bytes.load(Relaxed)
    }

    /// The number of keys whose whole value is on disk.
    pub fn cold_keys(&self) -> usize {
        self.cold_keys.load(Relaxed)
    }

    /// How often a cold value or part was brought into memory.
    pub fn loads(&self) -> u64 {
        self.loads.load(Relaxed)
    }

    /// The number of reads that failed or found a wrong checksum.
    pub fn damaged(&self) -> u64 {
        self.damaged.load(Relaxed)
    }

    /// The segment, the offset and the error of the last damaged value.
    pub fn last_damage(&self) -> String {
        base::lock(&self.last_damage).clone()
    }
}

/// A file of values. The store may delete it once no other handle exists.
pub struct Segment {
    id: SegmentId,
    file: Arc<dyn SegmentFile>,
    pub(crate) counters: Arc<Counters>,
    live_bytes: AtomicU64,
    is_retiring: AtomicBool,
    /// The fetches in flight, by offset and length.
    pub(super) fetches: Mutex<BTreeMap<(u32, u32), Weak<Pending>>>,
}

impl Segment {
    /// Creates a handle that no extent references yet.
    pub fn new(
        id: SegmentId,
        file: Arc<dyn SegmentFile>,
        counters: &Arc<Counters>,
    ) -> Arc<Segment> {
        Arc::new(Segment {
            id,
            file,
            counters: Arc::clone(counters),
            live_bytes: AtomicU64::new(0),
            is_retiring: AtomicBool::new(false),
            fetches: Mutex::default(),
        })
    }

    /// The segment's id.
    pub fn id(&self) -> SegmentId {
        self.id
    }

    /// Fills `buffer` from `offset`, without verifying a checksum. May block.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset)
    }

    /// Closes the segment to appends and makes it durable. Returns its length and CRC-32C. Blocks.
    pub fn seal(&self) -> io::Result<(u64, u32)> {
        self.file.seal()
    }

    /// The total length of the extents that reference the segment.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed)
    }

    /// Sets whether the segment is being compacted: `Spill::relocate` then moves its values to another segment.
    pub fn set_retiring(&self, is_retiring: bool) {
        self.is_retiring.store(is_retiring, Relaxed);
    }

    /// Whether the segment is being compacted, by moving its values to another segment.
    pub fn is_retiring(&self) -> bool {
        self.is_retiring.load(Relaxed)
    }
}

/// A range of a segment, with the XXH3 hash of its bytes.
pub struct Extent {
    pub(crate) segment: Arc<Segment>,
    pub(super) offset: u32,
    pub(super) len: u32,
    hash: u64,
}

impl Extent {
    fn new(segment: &Arc<Segment>, offset: u32, len: u32, hash: u64) -> Extent {
        segment.live_bytes.fetch_add(len.into(), Relaxed);
        Extent {
            segment: Arc::clone(segment),
            offset,
            len,
            hash,
        }
    }

    /// The extent of `bytes`, which were written at `offset`.
    pub(crate) fn of(segment: &Arc<Segment>, offset: u32, bytes: &[u8]) -> Extent {
        let len = u32::try_from(bytes.len()).expect("values are shorter than 4 GiB");
        Extent::new(segment, offset, len, xxh3_64(bytes))
    }

    /// The segment that holds the bytes.
    pub fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// The length in bytes.
    pub fn size_bytes(&self) -> usize {
        self.len as usize
    }

    /// The XXH3 hash of the bytes.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Reads and verifies the bytes. Blocks.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let (segment, offset) = (&self.segment, self.offset);
        if self.size_bytes() > WARM_BYTES {
            // The length may come from a corrupt snapshot. Before allocating a large buffer, check that the segment has the last byte.
            let last = u64::from(offset) + u64::from(self.len) - 1;
            (segment.file.read_at(&mut [0], last)).map_err(|it| {
                io::Error::new(ErrorKind::InvalidData, self.note_damage(&it.to_string()))
            })?;
        }
        let mut bytes = vec![0; self.size_bytes()];
        let cause = match segment.file.read_at(&mut bytes, offset.into()) {
            Ok(()) if xxh3_64(&bytes) == self.hash => return Ok(bytes),
            Ok(()) => "the checksum does not match".to_owned(),
            Err(error) => error.to_string(),
        };
        let text = self.note_damage(&cause);
        Err(io::Error::new(ErrorKind::InvalidData, text))
    }

    /// Counts the extent as damaged, and returns a description.
    pub(super) fn note_damage(&self, cause: &str) -> String {
        let (segment, offset) = (&self.segment, self.offset);
        let text = format!("segment {:016x}, offset {offset}: {cause}", segment.id);
        base::lock(&segment.counters.last_damage).clone_from(&text);
        segment.counters.damaged.fetch_add(1, Relaxed);
        text
    }

    /// Appends the segment's id and the hash (8 bytes each), then the offset and the length (LEB128). Adds the segment to `named`.
    pub(crate) fn encode(&self, named: &mut Segments, out: &mut Vec<u8>) {
        (named.entry(self.segment.id)).or_insert_with(|| Arc::clone(&self.segment));
        out.extend_from_slice(&self.segment.id.to_le_bytes());
        out.extend_from_slice(&self.hash.to_le_bytes());
        encode_length(self.offset as usize, out);
        encode_length(self.len as usize, out);
    }

    /// Decodes an extent from the front of `body`.
    pub(crate) fn decode(body: &mut &[u8], open: &mut Open<'_>) -> Result<Extent, &'static str> {
        let (words, _) = take(body, 16)?.as_chunks();
        let [id, hash] = [words[0], words[1]].map(u64::from_le_bytes);
        let (offset, len) = (decode_length(body)? as u32, decode_length(body)? as u32);
        let segment = open(id).ok_or("a segment is missing")?;
        Ok(Extent::new(&segment, offset, len, hash))
    }
}

/// Opens the segments that a snapshot references.
pub(crate) type Open<'o> = dyn FnMut(SegmentId) -> Option<Arc<Segment>> + 'o;

impl PartialEq for Extent {
    fn eq(&self, other: &Extent) -> bool {
        (self.segment.id, self.offset, self.len) == (other.segment.id, other.offset, other.len)
    }
}

impl Clone for Extent {
    fn clone(&self) -> Extent {
        Extent::new(&self.segment, self.offset, self.len, self.hash)
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.segment.live_bytes.fetch_sub(self.len.into(), Relaxed);
    }
}

/// A command that reads more than this from the disk runs on a thread that may block.
pub const WARM_BYTES: usize = 4 << 20;

/// The segments of one replica.
pub trait Store: Send + Sync {
    /// The counters shared by all segments of the store.
    fn counters(&self) -> &Arc<Counters>;

    /// Opens a segment that a snapshot references. The same id returns the same handle while one exists.
    fn open(&self, id: SegmentId) -> io::Result<Arc<Segment>>;

    /// Appends bytes to a segment, and returns the segment and the offset. The bytes need not be durable until a snapshot references the
    /// segment.
    fn append(&self, bytes: &[u8]) -> io::Result<(Arc<Segment>, u32)>;

    /// The minimum size of a value that spills. `None` if tiering is off, in which case a snapshot's cold values are loaded into memory.
    fn min_bytes(&self) -> Option<usize>;

    /// How many bytes a shard state that uses `memory_bytes` must spill before it may load more. `ShardState::relieve` spills that much.
    fn excess_bytes(&self, memory_bytes: usize) -> usize;

    /// Checks that the process can hold a shard state of this size, while that state is being loaded. If not, the error gives the
    /// reason.
    fn admit(&self, _memory_bytes: usize) -> io::Result<()> {
        Ok(())
    }
}
