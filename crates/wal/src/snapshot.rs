//! Snapshot files: written once, under a temporary name until they are complete and durable.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use base::{ReplicaId, ShardId, lock};

use crate::Disk;
use crate::error::is_full;
use crate::segment::is_temporary;

mod reader;
mod segments;
mod writer;

pub use reader::SnapshotReader;
use segments::Pins;
pub use segments::{SegmentRef, VALUES, segment_path};
pub use writer::{SealedSnapshot, SnapshotWriter};

/// The directory beside that of the snapshots to which [`Snapshots::set_aside`] copies. Only an operator removes its files.
pub const SET_ASIDE: &str = "set-aside";

/// Identifies a snapshot by its replica and its last entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId {
    /// The shard of the replica.
    pub shard: ShardId,
    /// The replica that created or received the snapshot.
    pub replica: ReplicaId,
    /// The term of the entry at `index`.
    pub term: u64,
    /// The last index it covers.
    pub index: u64,
}

/// A failure of a snapshot file.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The disk is full; the unfinished file is gone. Try again later.
    #[error("no space for the snapshot {}: {source}; free some space on that disk", path.display())]
    NoSpace {
        /// The snapshot file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// An operation failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The file is damaged.
    #[error("{} is damaged at byte {offset}: {what}. If other nodes hold replicas, move the data directory aside: the node rejoins empty and catches up. Restore the file from a backup only if there are no other replicas: an old copy can make them lose acknowledged writes", path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The offset of the damage in the file.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The file is of a format that this version does not know.
    #[error("{} has format {found}, this version reads {supported}; start the version that wrote it", path.display())]
    Version {
        /// The file with that format.
        path: PathBuf,
        /// The format of the file.
        found: u32,
        /// The format that this version reads.
        supported: u32,
    },
}

impl SnapshotError {
    /// [`SnapshotError::NoSpace`] or [`SnapshotError::Io`], by the cause.
    pub fn io(operation: &'static str, path: &Path, source: io::Error) -> SnapshotError {
        if is_full(&source) {
            SnapshotError::NoSpace {
                path: path.to_owned(),
                source,
            }
        } else {
            SnapshotError::Io {
                operation,
                path: path.to_owned(),
                source,
            }
        }
    }

    fn corrupt(path: &Path, offset: u64, what: &'static str) -> SnapshotError {
        SnapshotError::Corrupt {
            path: path.to_owned(),
            offset,
            what,
        }
    }
}

impl SnapshotId {
    fn file_name(&self) -> String {
        let SnapshotId {
            shard,
            replica,
            term,
            index,
        } = self;
        format!("snapshot-{}-{}-{term}-{index}.snap", shard.0, replica.0)
    }

    /// The seed of the checksum over all of this snapshot's bytes; see [`SnapshotReader::checksum`].
    pub fn checksum_seed(&self) -> u32 {
        Header(*self).seed()
    }

    /// Parses the name of a finished snapshot; `None` for any other name.
    pub fn parse_file_name(name: &str) -> Option<SnapshotId> {
        let mut parts = name
            .strip_prefix("snapshot-")?
            .strip_suffix(".snap")?
            .split('-');
        let id = SnapshotId {
            shard: ShardId(parts.next()?.parse().ok()?),
            replica: ReplicaId(parts.next()?.parse().ok()?),
            term: parts.next()?.parse().ok()?,
            index: parts.next()?.parse().ok()?,
        };
        (id.file_name() == name).then_some(id)
    }
}

/// The fixed part of a snapshot file.
///
/// # Layout
/// Numbers are little-endian. The file is `snapshot-<shard>-<replica>-<term>-<index>.snap`.
///
/// | bytes | field |
/// | --- | --- |
/// | 8 | magic, `b"PICCOSNP"` |
/// | 4 | format version, 1 |
/// | 4 | shard |
/// | 8, 8, 8 | replica, term, index |
/// | 4 | CRC-32C of the above: the seed of all checksums that follow |
///
/// Then the chunks, of [`SnapshotReader::CHUNK_BYTES`] each but for a shorter last one, which is not empty: their bytes, and a CRC-32C of
/// the number of the chunk (8 bytes) and of them. Then the list of [segments](SegmentRef), which only a snapshot with cold values has.
/// Then the trailer: the total length of the data (8 bytes), a CRC-32C of the data (4) and one of this length and that checksum (4).
struct Header(SnapshotId);

const MAGIC: [u8; 8] = *b"PICCOSNP";
const VERSION: u32 = 1;
const HEADER_BYTES: u64 = 44;
const TRAILER_BYTES: u64 = 16;
const CRC_BYTES: usize = 4;
const CHUNK_BYTES: usize = 256 << 10;
const STRIDE: u64 = (CHUNK_BYTES + CRC_BYTES) as u64;

impl Header {
    fn encode(&self) -> Vec<u8> {
        let SnapshotId {
            shard,
            replica,
            term,
            index,
        } = self.0;
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&shard.0.to_le_bytes());
        for number in [replica.0, term, index] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes.extend_from_slice(&base::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn seed(&self) -> u32 {
        base::crc32c(&self.encode()[..HEADER_BYTES as usize - CRC_BYTES])
    }
}

fn chunk_crc(seed: u32, number: u64, bytes: &[u8]) -> u32 {
    base::crc32c_append(base::crc32c_append(seed, &number.to_le_bytes()), bytes)
}

/// The directory of snapshots.
pub struct Snapshots<D: Disk> {
    disk: Arc<D>,
    dir: PathBuf,
    pins: Arc<Mutex<Pins>>,
}

impl<D: Disk> Snapshots<D> {
    /// Opens the directory, creating it if necessary, and removes unfinished files.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn open(disk: Arc<D>, dir: &Path) -> Result<Snapshots<D>, SnapshotError> {
        disk.create_dir(dir)
            .map_err(|e| SnapshotError::io("create", dir, e))?;
        let snapshots = Snapshots {
            disk,
            dir: dir.to_owned(),
            pins: Arc::default(),
        };
        snapshots.remove_where(is_temporary)?;
        // A process that was killed may have left names that a power cut can still undo.
        snapshots.sync()?;
        Ok(snapshots)
    }

    /// All finished snapshots, ascending.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn list(&self) -> Result<Vec<SnapshotId>, SnapshotError> {
        let names = self.names()?;
        let mut ids: Vec<_> = names
            .iter()
            .filter_map(|name| SnapshotId::parse_file_name(name))
            .collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Starts a new file under a temporary name.
    ///
    /// # Errors
    /// [`SnapshotError::NoSpace`], [`SnapshotError::Io`].
    pub fn create(&self, id: SnapshotId) -> Result<SnapshotWriter<D>, SnapshotError> {
        SnapshotWriter::create(&self.disk, &self.dir, id, &self.pins)
    }

    /// Opens a finished snapshot. Its header, trailer and size are checked here, each chunk when it is read.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`], [`SnapshotError::Version`], [`SnapshotError::Io`].
    pub fn read(&self, id: SnapshotId) -> Result<SnapshotReader<D>, SnapshotError> {
        // The file may be removed while it is being opened.
        let mut pins = lock(&self.pins);
        let before = pins.files.get(&id).into_iter().flatten();
        let before = Vec::from_iter(before.map(|list| Arc::new(list.to_vec())));
        before.iter().for_each(|list| pins.add_reader(list));
        drop(pins);
        let reader = SnapshotReader::open(&*self.disk, self.dir.join(id.file_name()), id)?;
        lock(&self.pins).add_reader(&reader.segments);
        Ok(reader)
    }

    /// Pins the value segments that the snapshots of an earlier process refer to. Nothing else may use the directory meanwhile.
    ///
    /// # Errors
    /// Those of [`Snapshots::read`].
    pub fn pin_segments(&self) -> Result<(), SnapshotError> {
        // Files that were removed before this must not come back.
        self.sync()?;
        for id in self.list()? {
            let reader = self.read(id)?;
            lock(&self.pins).set_file(id, &Arc::new(reader.segments().to_vec()));
        }
        Ok(())
    }

    /// The value segments that must not be deleted: with their shard if a snapshot file refers to them, and without if only an open reader
    /// does. This call does no I/O.
    pub fn pinned_segments(&self) -> BTreeMap<u64, Option<ShardId>> {
        lock(&self.pins).all()
    }

    /// The value segments that an open reader refers to.
    pub fn segments_in_use(&self) -> std::collections::BTreeSet<u64> {
        let lists = Vec::from_iter(
            lock(&self.pins)
                .readers
                .iter()
                .filter_map(|it| it.upgrade()),
        );
        lists
            .iter()
            .flat_map(|list| list.iter().map(|it| it.id))
            .collect()
    }

    fn sync(&self) -> Result<(), SnapshotError> {
        (self.disk.sync_dir(&self.dir)).map_err(|e| SnapshotError::io("sync", &self.dir, e))
    }

    fn link_segments(&self, segments: &[SegmentRef], to: &Path) -> io::Result<()> {
        self.disk.create_dir(to)?;
        for SegmentRef { id, .. } in segments {
            let (from, to) = (
                segment_path(&self.dir.with_file_name(VALUES), *id),
                segment_path(to, *id),
            );
            // An earlier attempt may have left a part of a copy.
            self.disk.remove(&to).ok();
            self.disk.link(&from, &to)?;
        }
        self.disk.sync_dir(to)
    }

    /// Copies a finished snapshot into [`SET_ASIDE`], and returns the path of the copy. Its segments are linked into the directory of that
    /// name with the extension `values`.
    ///
    /// # Errors
    /// Those of reading and writing a snapshot.
    pub fn set_aside(&self, id: SnapshotId) -> Result<PathBuf, SnapshotError> {
        let dir = self.dir.with_file_name(SET_ASIDE);
        let mut reader = self.read(id)?;
        if !reader.segments.is_empty() {
            let to = dir.join(id.file_name()).with_extension(VALUES);
            (self.link_segments(&reader.segments, &to))
                .map_err(|e| SnapshotError::io("fill", &to, e))?;
        }
        let mut writer = Snapshots::open(Arc::clone(&self.disk), &dir)?.create(id)?;
        writer.set_segments(reader.segments.to_vec());
        let mut copy = || {
            while let Some(chunk) = reader.next_chunk()? {
                writer.write(chunk)?;
            }
            Ok(())
        };
        if let Err(error) = copy() {
            // The first error is returned. If the removal fails as well, the next attempt removes the file.
            writer.abandon().ok();
            return Err(error);
        }
        writer.finish().map(|_| dir.join(id.file_name()))
    }

    /// Whether [`SET_ASIDE`] has any file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn has_set_aside(&self) -> Result<bool, SnapshotError> {
        let dir = self.dir.with_file_name(SET_ASIDE);
        match self.disk.list(&dir) {
            Ok(names) => Ok(!names.is_empty()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(SnapshotError::io("list", &dir, error)),
        }
    }

    /// One of [Redis's files](crate::RedisLoad::remaining_file) that the node has loaded, if it still exists.
    ///
    /// # Errors
    /// The record of the load cannot be read.
    pub fn redis_file(&self) -> Result<Option<PathBuf>, crate::DataDirError> {
        crate::RedisLoad::remaining_file(&*self.disk, self.dir.parent().unwrap_or(&self.dir))
    }

    /// Removes this replica's snapshots below `keep.index`.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn remove_older(&self, keep: SnapshotId) -> Result<(), SnapshotError> {
        self.remove_where(|name| {
            SnapshotId::parse_file_name(name).is_some_and(|id| {
                (id.shard, id.replica) == (keep.shard, keep.replica) && id.index < keep.index
            })
        })
    }

    /// Removes a snapshot, if it exists.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn remove(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        self.remove_where(|name| SnapshotId::parse_file_name(name) == Some(id))
    }

    /// Removes all of a replica's snapshots.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn remove_replica(&self, shard: ShardId, replica: ReplicaId) -> Result<(), SnapshotError> {
        self.remove_where(|name| {
            SnapshotId::parse_file_name(name)
                .is_some_and(|id| (id.shard, id.replica) == (shard, replica))
        })
    }

    fn remove_where(&self, unwanted: impl Fn(&str) -> bool) -> Result<(), SnapshotError> {
        for name in self.names()?.iter().filter(|name| unwanted(name)) {
            let (path, id) = (self.dir.join(name), SnapshotId::parse_file_name(name));
            let pinned = id.and_then(|id| Some((id, lock(&self.pins).files.get(&id)?.clone())));
            self.disk
                .remove(&path)
                .map_err(|e| SnapshotError::io("remove", &path, e))?;
            if let Some((id, lists)) = pinned {
                // A power cut must not bring the snapshot back without its segments.
                self.sync()?;
                lock(&self.pins).remove_file(id, &lists);
            }
        }
        Ok(())
    }

    fn names(&self) -> Result<Vec<String>, SnapshotError> {
        self.disk
            .list(&self.dir)
            .map_err(|e| SnapshotError::io("list", &self.dir, e))
    }
}
