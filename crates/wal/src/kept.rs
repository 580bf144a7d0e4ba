//! Small files beside the log that are replaced as a whole: state that a node needs before it has a log, and caches.

use std::io;
use std::path::Path;

use crate::block::{u32_at, u64_at};
use crate::data_dir::DataDirError;
use crate::segment::{PAGE_BYTES, temporary};
use crate::{Disk, DiskFile};

/// A small file in a data directory whose content is opaque here.
///
/// # Layout
/// Numbers are little-endian: magic `b"PICCOKPT"` (8 bytes), format version 1 (4), length of the content (8), the content, and a CRC-32C
/// (4) of the file's name and of all preceding bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptFile {
    name: &'static str,
}

const MAGIC: [u8; 8] = *b"PICCOKPT";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 20;
const CRC_BYTES: usize = 4;
/// An upper bound on the size of a file: a cluster map of a thousand shards is about a hundred KiB.
const SIZE_MAX: u64 = 64 << 20;

impl KeptFile {
    /// Why the node must not serve the data of this directory, as text.
    pub const BARRED: KeptFile = KeptFile { name: "barred" };
    /// The recent events of the cluster. Other nodes have them too.
    pub const EVENTS: KeptFile = KeptFile { name: "events" };
    /// The bootstrap proposal that the node has made or accepted, until the cluster is bootstrapped.
    pub const FOUNDING: KeptFile = KeptFile { name: "founding" };
    /// Findings that keep a copy of the data from being replaced until the operator decides.
    pub const HOLDS: KeptFile = KeptFile { name: "holds" };
    /// The last known cluster map, which names the nodes to contact after a restart. A node can start without it.
    pub const MAP: KeptFile = KeptFile { name: "map" };
    /// See [`RedisLoad`](crate::RedisLoad).
    pub const REDIS_LOAD: KeptFile = KeptFile { name: "redis-load" };
    /// The replicas that may have lost the end of their log.
    pub const SUSPECTS: KeptFile = KeptFile { name: "suspects" };

    /// Replaces the content, atomically and durably.
    ///
    /// # Errors
    /// [`DataDirError::Io`]: whether the old or the new content is stored is unknown until a restart.
    pub fn store<D: Disk>(
        self,
        disk: &D,
        data_dir: &Path,
        content: &[u8],
    ) -> Result<(), DataDirError> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + content.len() + CRC_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&(content.len() as u64).to_le_bytes());
        bytes.extend_from_slice(content);
        bytes.extend_from_slice(&self.crc(&bytes).to_le_bytes());
        replace(disk, data_dir, self.name, &bytes)
    }

    /// Reads the content; `None` if there is no such file.
    ///
    /// # Errors
    /// [`DataDirError::Damaged`], [`DataDirError::Version`], [`DataDirError::Io`].
    pub fn load<D: Disk>(self, disk: &D, data_dir: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
        let path = data_dir.join(self.name);
        let damaged = |what: &str| DataDirError::Damaged {
            path: path.clone(),
            what: what.to_owned(),
        };
        let io = |operation| {
            let path = &path;
            move |error| DataDirError::io(operation, path, error)
        };
        let file = match disk.open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io("open")(error)),
        };
        let size = file.length().map_err(io("stat"))?;
        if size > SIZE_MAX {
            return Err(damaged("the file is too large"));
        }
        let mut bytes = vec![0; size as usize];
        let count = file.read_at(&mut bytes, 0).map_err(io("read"))?;
        let Some(end) = count
            .checked_sub(CRC_BYTES)
            .filter(|&end| end >= HEADER_BYTES && bytes[..8] == MAGIC && count == bytes.len())
        else {
            return Err(damaged("the file is truncated or of another type"));
        };
        if u32_at(&bytes, end) != self.crc(&bytes[..end]) {
            return Err(damaged("checksum mismatch"));
        }
        let found = u32_at(&bytes, 8);
        if found != VERSION {
            return Err(DataDirError::Version {
                path,
                found,
                supported: VERSION,
            });
        }
        if u64_at(&bytes, 12) != (end - HEADER_BYTES) as u64 {
            return Err(damaged("length mismatch"));
        }
        bytes.truncate(end);
        bytes.drain(..HEADER_BYTES);
        Ok(Some(bytes))
    }

    /// Removes the file durably, if it is there.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn remove<D: Disk>(self, disk: &D, data_dir: &Path) -> Result<(), DataDirError> {
        let path = data_dir.join(self.name);
        match disk.remove(&path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(DataDirError::io("remove", &path, error)),
        }
        // Sync even if the file was missing, because an earlier removal may not be durable yet.
        disk.sync_dir(data_dir)
            .map_err(|error| DataDirError::io("sync", data_dir, error))
    }

    fn crc(self, bytes: &[u8]) -> u32 {
        base::crc32c_append(base::crc32c(self.name.as_bytes()), bytes)
    }
}

/// Replaces a file in a data directory, atomically and durably.
pub(crate) fn replace<D: Disk>(
    disk: &D,
    data_dir: &Path,
    name: &str,
    bytes: &[u8],
) -> Result<(), DataDirError> {
    let path = data_dir.join(name);
    let temporary = temporary(&path);
    let io = |operation| {
        let temporary = &temporary;
        move |error| DataDirError::io(operation, temporary, error)
    };
    // An existing temporary file already has its disk space: see `keep_room`.
    let file = disk.open(&temporary).or_else(|_| disk.create(&temporary));
    let file = file.map_err(io("create"))?;
    file.write_at(bytes, 0).map_err(io("write"))?;
    file.set_length(bytes.len() as u64)
        .map_err(io("truncate"))?;
    file.sync().map_err(io("sync"))?;
    disk.rename(&temporary, &path).map_err(io("rename"))?;
    disk.sync_dir(data_dir)
        .map_err(|error| DataDirError::io("sync", data_dir, error))
}

/// Reserves a page in which [`replace`] can write that file on a full disk. Directly after a replacement, the old file's space is free for
/// it.
pub(crate) fn keep_room<D: Disk>(disk: &D, data_dir: &Path, name: &str) -> io::Result<()> {
    let file = disk.create(&temporary(&data_dir.join(name)))?;
    file.write_at(&[b'\n'; PAGE_BYTES as usize], 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fault, MemDisk, Operation};

    const DIR: &str = "node";
    const ALL: [KeptFile; 2] = [KeptFile::FOUNDING, KeptFile::MAP];

    #[test]
    fn contents_read_back_until_they_are_removed() {
        let disk = MemDisk::new();
        let dir = Path::new(DIR);
        for kept in ALL {
            assert_eq!(kept.load(&disk, dir).unwrap(), None);
            kept.remove(&disk, dir).unwrap();
            for content in [&b"first"[..], b"", &[7; 5000]] {
                kept.store(&disk, dir, content).unwrap();
                assert_eq!(kept.load(&disk, dir).unwrap().unwrap(), content);
            }
        }
        KeptFile::FOUNDING.remove(&disk, dir).unwrap();
        disk.crash(1);
        assert_eq!(KeptFile::FOUNDING.load(&disk, dir).unwrap(), None);
        assert!(KeptFile::MAP.load(&disk, dir).unwrap().is_some());
    }

    #[test]
    fn a_power_cut_leaves_the_old_content_or_the_new_one() {
        for seed in 0..500 {
            let disk = MemDisk::new();
            let dir = Path::new(DIR);
            KeptFile::FOUNDING.store(&disk, dir, b"old").unwrap();
            disk.inject(Fault {
                operation: Operation::Sync,
                after: seed % 2,
                kind: io::ErrorKind::Other,
            });
            KeptFile::FOUNDING.store(&disk, dir, b"new").unwrap_err();
            disk.crash(seed);
            let found = KeptFile::FOUNDING.load(&disk, dir).unwrap().unwrap();
            assert!(found == b"old" || found == b"new");
        }
    }

    #[test]
    fn no_damage_passes_nor_does_the_content_of_another_file() {
        let disk = MemDisk::new();
        let dir = Path::new(DIR);
        KeptFile::MAP.store(&disk, dir, b"some content").unwrap();
        let path = dir.join("map");
        let intact = disk.contents(&path);
        for offset in 0..intact.len() {
            disk.flip(&path, offset, 0x10);
            KeptFile::MAP.load(&disk, dir).unwrap_err();
            disk.flip(&path, offset, 0x10);
            disk.set_contents(&path, &intact[..offset]);
            KeptFile::MAP.load(&disk, dir).unwrap_err();
            disk.set_contents(&path, &intact);
        }
        disk.put(&dir.join("founding"), &intact);
        assert!(matches!(
            KeptFile::FOUNDING.load(&disk, dir),
            Err(DataDirError::Damaged { .. })
        ));
    }
}
