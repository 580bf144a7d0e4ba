//! Segments, and the extents that keep them alive.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use xxhash_rust::xxh3::xxh3_64;

use super::fetch::Pending;
use crate::snapshot::encoding::{decode_length, encode_length, take};

/// Names a segment's content, on every node.
pub type SegmentId = u64;

/// A set of segments, which it keeps alive.
pub type Segments = BTreeMap<SegmentId, Arc<Segment>>;

/// The bytes of a segment.
pub trait SegmentFile: Send + Sync {
    /// Fills the buffer from an offset on. It may block.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Ends its appends and makes it durable, so that a snapshot file may name it. Returns its length and CRC-32C. It blocks.
    fn seal(&self) -> io::Result<(u64, u32)> {
        Err(ErrorKind::Unsupported.into())
    }
}

/// The sums over the segments of one [`Store`](super::Store). A copy of a value, as in a running snapshot, counts again.
#[derive(Debug, Default)]
pub struct Counters {
    pub(super) loaded_bytes: AtomicUsize,
    pub(super) cold_keys: AtomicUsize,
    pub(super) loads: AtomicU64,
    damaged: AtomicU64,
    pub(super) last_damage: Mutex<String>,
    /// That of the keyspace, to rebuild the tables of cold collections.
    pub(super) hash_seed: AtomicU64,
}

impl Counters {
    /// The memory of the loaded copies of cold values.
    pub fn loaded_bytes(&self) -> usize {
        self.loaded_bytes.load(Relaxed)
    }

    /// The keys whose whole value is on disk.
    pub fn cold_keys(&self) -> usize {
        self.cold_keys.load(Relaxed)
    }

    /// How often a cold value or part was brought into memory.
    pub fn loads(&self) -> u64 {
        self.loads.load(Relaxed)
    }

    /// The reads that failed, or found a wrong checksum.
    pub fn damaged(&self) -> u64 {
        self.damaged.load(Relaxed)
    }

    /// The segment, the offset and the error of the last damaged value.
    pub fn last_damage(&self) -> String {
        base::lock(&self.last_damage).clone()
    }
}

/// A file of values. Its store may delete it once it has the only handle.
pub struct Segment {
    id: SegmentId,
    file: Arc<dyn SegmentFile>,
    pub(super) counters: Arc<Counters>,
    live_bytes: AtomicU64,
    is_retiring: AtomicBool,
    /// By offset and length.
    pub(super) fetches: Mutex<BTreeMap<(u32, u32), Weak<Pending>>>,
}

impl Segment {
    /// A handle without extents.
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

    /// Its name.
    pub fn id(&self) -> SegmentId {
        self.id
    }

    /// See [`SegmentFile::read_at`]. Nothing is verified.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset)
    }

    /// See [`SegmentFile::seal`].
    pub fn seal(&self) -> io::Result<(u64, u32)> {
        self.file.seal()
    }

    /// The total length of its extents.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed)
    }

    /// Sets whether [relocation](super::Spill::relocate) moves its values elsewhere.
    pub fn set_retiring(&self, is_retiring: bool) {
        self.is_retiring.store(is_retiring, Relaxed);
    }

    /// See [`Segment::set_retiring`].
    pub fn is_retiring(&self) -> bool {
        self.is_retiring.load(Relaxed)
    }
}

/// A range of a segment, with the XXH3 hash of its bytes.
pub struct Extent {
    pub(super) segment: Arc<Segment>,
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

    /// The extent of bytes that were written at that offset.
    pub(crate) fn of(segment: &Arc<Segment>, offset: u32, bytes: &[u8]) -> Extent {
        let len = u32::try_from(bytes.len()).expect("values are shorter than 4 GiB");
        Extent::new(segment, offset, len, xxh3_64(bytes))
    }

    /// Its segment.
    pub fn segment(&self) -> &Arc<Segment> {
        &self.segment
    }

    /// Its length.
    pub fn size_bytes(&self) -> usize {
        self.len as usize
    }

    /// The hash of its bytes.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Reads and verifies its bytes. It blocks.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let (segment, offset) = (&self.segment, self.offset);
        if self.size_bytes() > super::WARM_BYTES {
            // A length from a snapshot must not allocate more than the segment holds.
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

    /// Counts it as damaged, and returns the description.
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

    /// Takes one from the front.
    pub(crate) fn decode(body: &mut &[u8], open: &mut Open<'_>) -> Result<Extent, &'static str> {
        let (words, _) = take(body, 16)?.as_chunks();
        let [id, hash] = [words[0], words[1]].map(u64::from_le_bytes);
        let (offset, len) = (decode_length(body)? as u32, decode_length(body)? as u32);
        let segment = open(id).ok_or("a segment is missing")?;
        Ok(Extent::new(&segment, offset, len, hash))
    }
}

/// Finds the segments that a snapshot names.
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
