//! One segment file. It holds values without any framing: their offsets and hashes are in the keyspace.
//!
//! The file has a provisional name until a snapshot refers to it. So startup can delete provisional files at once. It may delete any
//! other segment only after checking that no snapshot is missing, since a missing one might refer to it.

use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use base::lock;
use keyspace::tier::{SegmentFile, SegmentId};
use wal::{Disk, DiskFile, SegmentRef, segment_path};

use super::io::{Access, Io};

/// Write-back begins after this much, so that neither dirty pages nor the final sync grow large.
const WRITE_BACK_BYTES: u64 = 512 << 10;

pub(super) struct File<D: Disk> {
    io: Arc<Io<D>>,
    pub(super) id: SegmentId,
    /// Locked while the file is opened or renamed.
    path: Mutex<PathBuf>,
    bytes: AtomicU64,
    checksum: AtomicU32,
    /// The file handle for appends; `None` once the segment is closed.
    writer: Mutex<Option<D::File>>,
    pub(super) is_damaged: AtomicBool,
    /// Whether an erasure of deleted data needs this file gone. It then gets no more values, and compaction moves its live values out.
    pub(super) is_condemned: AtomicBool,
}

pub(super) fn provisional_path(dir: &Path, id: SegmentId) -> PathBuf {
    segment_path(dir, id).with_extension("new.val")
}

impl<D: Disk> File<D> {
    /// An existing file. Its checksum is unknown until [`File::confirm`].
    pub(super) fn sealed(
        io: &Arc<Io<D>>,
        id: SegmentId,
        path: PathBuf,
        bytes: u64,
    ) -> Arc<File<D>> {
        Arc::new(File {
            io: Arc::clone(io),
            id,
            path: Mutex::new(path),
            bytes: bytes.into(),
            checksum: 0.into(),
            writer: Mutex::new(None),
            is_damaged: false.into(),
            is_condemned: false.into(),
        })
    }

    pub(super) fn create(io: &Arc<Io<D>>, id: SegmentId, path: PathBuf) -> Result<Arc<File<D>>> {
        io.disk.create_dir(&io.dir)?;
        let file = File::sealed(io, id, path, 0);
        *lock(&file.writer) = Some(io.disk.create(&file.path())?);
        Ok(file)
    }

    pub(super) fn path(&self) -> PathBuf {
        lock(&self.path).clone()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The file's length and checksum.
    pub(super) fn content(&self) -> (u64, u32) {
        (self.bytes(), self.checksum.load(Relaxed))
    }

    /// Checks the file's length against a snapshot's list of segments, and takes its checksum from that list.
    pub(super) fn confirm(&self, named: SegmentRef) -> Result<()> {
        let (path, found, expected) = (self.path(), self.bytes(), named.bytes);
        if found != expected {
            let text = format!("{} has {found} bytes, expected {expected}", path.display());
            return Err(Error::new(ErrorKind::InvalidData, text));
        }
        self.checksum.store(named.checksum, Relaxed);
        Ok(())
    }

    /// Takes over the size of `other`, which was renamed to this file's path.
    pub(super) fn replace_with(&self, other: &File<D>) {
        let old = self.bytes.swap(other.bytes.swap(0, Relaxed), Relaxed);
        self.io.disk_bytes.fetch_sub(old, Relaxed);
        self.is_damaged.store(false, Relaxed);
        self.io.close(self.id);
    }

    /// Appends bytes and returns their offset, or `None` if the segment is closed.
    pub(super) fn append(&self, bytes: &[u8]) -> Result<Option<u64>> {
        let writer = lock(&self.writer);
        let Some(file) = &*writer else {
            return Ok(None);
        };
        let (offset, checksum) = self.content();
        self.io
            .hook
            .run(Access::Write, || file.write_at(bytes, offset))?;
        let end = offset + bytes.len() as u64;
        self.bytes.store(end, Relaxed);
        self.checksum
            .store(base::crc32c_append(checksum, bytes), Relaxed);
        self.io.disk_bytes.fetch_add(bytes.len() as u64, Relaxed);
        if offset / WRITE_BACK_BYTES != end / WRITE_BACK_BYTES {
            file.drop_cache();
        }
        Ok(Some(offset))
    }

    /// Ends the appends without syncing, and returns the handle if the file was open. No snapshot may refer to this `File` afterwards,
    /// because `seal` would no longer sync it.
    pub(super) fn take_writer(&self) -> Option<D::File> {
        lock(&self.writer).take()
    }

    pub(super) fn remove(&self) -> Result<()> {
        self.io.close(self.id);
        match self.io.disk.remove(&self.path()) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => self.io.disk_bytes.fetch_sub(self.bytes(), Relaxed),
        };
        Ok(())
    }

    fn sync(&self, file: &D::File) -> Result<()> {
        // A failed append may have left some bytes.
        if file.length()? != self.bytes() {
            file.set_length(self.bytes())?;
        }
        file.sync()?;
        file.drop_cache();
        Ok(())
    }

    /// Ends the appends, and syncs the content.
    pub(super) fn close(&self) -> Result<()> {
        // Held during the sync, so that a second caller waits for its outcome.
        let mut writer = lock(&self.writer);
        self.check(writer.take().map_or(Ok(()), |file| self.sync(&file)))
    }

    /// Fails if this sync or any earlier one has.
    fn check(&self, synced: Result<()>) -> Result<()> {
        if let Err(error) = synced {
            (self.io.failure).get_or_init(|| (self.path(), error.to_string()));
        }
        match self.io.failure.get() {
            Some((path, cause)) => Err(Error::other(format!("{}: {cause}", path.display()))),
            None => Ok(()),
        }
    }
}

impl<D: Disk> SegmentFile for File<D> {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.io.read(self.id, &self.path, buffer, offset)
    }

    fn seal(&self) -> Result<(u64, u32)> {
        self.close()?;
        let (mut path, sealed) = (lock(&self.path), segment_path(&self.io.dir, self.id));
        if *path == provisional_path(&self.io.dir, self.id) {
            self.io.disk.rename(&path, &sealed)?;
            *path = sealed;
            drop(path);
            self.check(self.io.disk.sync_dir(&self.io.dir))?;
        }
        Ok(self.content())
    }
}
