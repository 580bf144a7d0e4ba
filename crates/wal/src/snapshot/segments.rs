//! The value segments that a snapshot refers to, and the pins that keep them from being deleted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use base::ShardId;

use super::{CRC_BYTES, SnapshotId};
use crate::block::{u32_at, u64_at};

/// The directory of the value segments, beside that of the snapshots.
pub const VALUES: &str = "values";
const REF_BYTES: usize = 20;
/// Three million segments: 200 TiB in one shard.
pub(super) const LIST_BYTES_MAX: u64 = 64 << 20;

/// A sealed file of cold values.
///
/// # Layout
/// A list is the fields of each (8, 8 and 4 bytes, little-endian), then a CRC-32C seeded with the snapshot's checksum. An
/// empty list takes no bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentRef {
    /// The segment's id, which is the same on every node.
    pub id: u64,
    /// The length of the file.
    pub bytes: u64,
    /// The CRC-32C of the whole file.
    pub checksum: u32,
}

/// The file of a value segment in that directory.
pub fn segment_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.val"))
}

pub(super) fn encode(list: &[SegmentRef], seed: u32) -> Vec<u8> {
    let mut out = Vec::new();
    for segment in list {
        out.extend(segment.id.to_le_bytes());
        out.extend(segment.bytes.to_le_bytes());
        out.extend(segment.checksum.to_le_bytes());
    }
    if !list.is_empty() {
        out.extend(base::crc32c_append(seed, &out).to_le_bytes());
    }
    out
}

pub(super) fn decode(bytes: &[u8], seed: u32) -> Option<Vec<SegmentRef>> {
    let (body, _) = bytes.split_last_chunk::<CRC_BYTES>()?;
    let list = body.as_chunks::<REF_BYTES>().0.iter().map(|it| SegmentRef {
        id: u64_at(it, 0),
        bytes: u64_at(it, 8),
        checksum: u32_at(it, 16),
    });
    Some(list.collect::<Vec<_>>()).filter(|list| encode(list, seed) == bytes)
}

pub(super) type List = Arc<Vec<SegmentRef>>;

/// The segment lists that are in use. Their lock is never held during I/O.
#[derive(Default)]
pub(super) struct Pins {
    /// A snapshot has several lists while it is unknown which file a power cut would leave under its name.
    pub(super) files: BTreeMap<SnapshotId, Vec<List>>,
    pub(super) readers: Vec<Weak<Vec<SegmentRef>>>,
}

impl Pins {
    pub(super) fn add_file(&mut self, id: SnapshotId, list: &List) {
        if !list.is_empty() {
            self.files.entry(id).or_default().push(Arc::clone(list));
        }
    }

    pub(super) fn set_file(&mut self, id: SnapshotId, list: &List) {
        self.files.remove(&id);
        self.add_file(id, list);
    }

    /// Unpins the `removed` lists. A file that was published under that name since then keeps its list.
    pub(super) fn remove_file(&mut self, id: SnapshotId, removed: &[List]) {
        for list in self.files.remove(&id).unwrap_or_default() {
            if !removed.iter().any(|it| Arc::ptr_eq(it, &list)) {
                self.add_file(id, &list);
            }
        }
    }

    pub(super) fn add_reader(&mut self, list: &List) {
        self.readers
            .retain(|it| it.strong_count() > 0 && it.as_ptr() != Arc::as_ptr(list));
        self.readers.push(Arc::downgrade(list));
    }

    pub(super) fn all(&self) -> BTreeMap<u64, Option<ShardId>> {
        let mut all = BTreeMap::new();
        for list in self.readers.iter().filter_map(Weak::upgrade) {
            all.extend(list.iter().map(|it| (it.id, None)));
        }
        for (id, lists) in &self.files {
            let segments = lists.iter().flat_map(|list| list.iter());
            all.extend(segments.map(|it| (it.id, Some(id.shard))));
        }
        all
    }
}
