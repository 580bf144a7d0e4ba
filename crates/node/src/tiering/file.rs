//! One segment file. It holds values without any framing: their places and hashes are in the keyspace.
//!
//! It has a provisional name until a snapshot needs it. So a start knows which files it may delete before it has checked that no
//! snapshot is missing.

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
    /// Until it is closed.
    writer: Mutex<Option<D::File>>,
    pub(super) is_damaged: AtomicBool,
    /// See [`Tiering::condemn_all`](super::Tiering::condemn_all).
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

    /// Its length and checksum.
    pub(super) fn content(&self) -> (u64, u32) {
        (self.bytes(), self.checksum.load(Relaxed))
    }

    /// Checks its length against a snapshot's list, and takes its checksum from there.
    pub(super) fn confirm(&self, named: SegmentRef) -> Result<()> {
        let (path, found, expected) = (self.path(), self.bytes(), named.bytes);
        if found != expected {
            let text = format!("{} has {found} bytes, expected {expected}", path.display());
            return Err(Error::new(ErrorKind::InvalidData, text));
        }
        self.checksum.store(named.checksum, Relaxed);
        Ok(())
    }

    /// The other file was renamed to this one's path.
    pub(super) fn replace_with(&self, other: &File<D>) {
        let old = self.bytes.swap(other.bytes.swap(0, Relaxed), Relaxed);
        self.io.disk_bytes.fetch_sub(old, Relaxed);
        self.is_damaged.store(false, Relaxed);
        self.io.close(self.id);
    }

    /// Returns the offset of the bytes; `None` if it is closed.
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
            .store(crc32c::crc32c_append(checksum, bytes), Relaxed);
        self.io.disk_bytes.fetch_add(bytes.len() as u64, Relaxed);
        if offset / WRITE_BACK_BYTES != end / WRITE_BACK_BYTES {
            file.drop_cache();
        }
        Ok(Some(offset))
    }

    /// Ends its appends, and returns the file if they had not ended. It must not be named by a snapshot afterwards.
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

    /// Ends its appends, and syncs its content.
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
