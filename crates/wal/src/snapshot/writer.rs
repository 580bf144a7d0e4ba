//! Writing a snapshot file.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use base::lock;

use super::segments::{self, List, Pins, SegmentRef};
use super::{
    CHUNK_BYTES, CRC_BYTES, HEADER_BYTES, Header, SnapshotError, SnapshotId, SnapshotReader,
    chunk_crc,
};
use crate::segment::temporary;
use crate::{Disk, DiskFile};

/// The most unsynced bytes of a snapshot, because a concurrent sync of the log waits behind them.
const SYNC_BYTES: u64 = 4 << 20;

/// A snapshot that is being written. Dropped without [`SnapshotWriter::finish`] or
/// [`SnapshotWriter::abandon`], it leaves a file that the next [`Snapshots::open`](crate::Snapshots::open) removes.
pub struct SnapshotWriter<D: Disk> {
    id: SnapshotId,
    disk: Arc<D>,
    dir: PathBuf,
    path: PathBuf,
    file: D::File,
    chunk: Vec<u8>,
    seed: u32,
    /// The number of the chunk that is being filled.
    number: u64,
    length: u64,
    /// The checksum of all data so far.
    crc: u32,
    /// Where in the file the next chunk goes.
    offset: u64,
    synced: u64,
    segments: List,
    pins: Arc<Mutex<Pins>>,
}

impl<D: Disk> SnapshotWriter<D> {
    pub(super) fn create(
        disk: &Arc<D>,
        dir: &Path,
        id: SnapshotId,
        pins: &Arc<Mutex<Pins>>,
    ) -> Result<Self, SnapshotError> {
        let path = dir.join(id.file_name());
        let temporary = temporary(&path);
        let io = |operation| {
            let temporary = &temporary;
            move |error| SnapshotError::io(operation, temporary, error)
        };
        let file = disk.create(&temporary).map_err(io("create"))?;
        let header = Header(id);
        if let Err(error) = file.write_at(&header.encode(), 0) {
            // The write error is returned, even if the removal fails too.
            drop(disk.remove(&temporary));
            return Err(io("write")(error));
        }
        Ok(SnapshotWriter {
            id,
            disk: Arc::clone(disk),
            dir: dir.to_owned(),
            path,
            file,
            chunk: Vec::with_capacity(CHUNK_BYTES + CRC_BYTES),
            seed: header.seed(),
            number: 0,
            length: 0,
            crc: header.seed(),
            offset: HEADER_BYTES,
            synced: 0,
            segments: List::default(),
            pins: Arc::clone(pins),
        })
    }

    /// Sets the value segments that the snapshot refers to. They must be durable when it is published, which pins them.
    pub fn set_segments(&mut self, segments: Vec<SegmentRef>) {
        self.segments = segments.into();
    }

    /// Appends bytes.
    ///
    /// # Errors
    /// [`SnapshotError::NoSpace`], [`SnapshotError::Io`]. Abandon the writer then.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        self.length += bytes.len() as u64;
        self.crc = base::crc32c_append(self.crc, bytes);
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.extend_from_slice(now);
            bytes = later;
            if self.chunk.len() == CHUNK_BYTES {
                self.put_chunk()?;
            }
        }
        Ok(())
    }

    fn put_chunk(&mut self) -> Result<(), SnapshotError> {
        let crc = chunk_crc(self.seed, self.number, &self.chunk);
        self.chunk.extend_from_slice(&crc.to_le_bytes());
        let temporary = temporary(&self.path);
        self.file
            .write_at(&self.chunk, self.offset)
            .map_err(|e| SnapshotError::io("write", &temporary, e))?;
        self.offset += self.chunk.len() as u64;
        self.number += 1;
        self.chunk.clear();
        if self.offset - self.synced >= SYNC_BYTES {
            self.file
                .sync()
                .map_err(|e| SnapshotError::io("sync", &temporary, e))?;
            self.synced = self.offset;
        }
        Ok(())
    }

    /// Makes the file durable and gives it its name. Returns the size of the data. Put the marker ([`crate::Body::Snapshot`]) into the log
    /// after this. On an error the unfinished file is removed.
    ///
    /// # Errors
    /// [`SnapshotError::NoSpace`], [`SnapshotError::Io`].
    pub fn finish(self) -> Result<u64, SnapshotError> {
        self.seal()?.publish()
    }

    /// Completes the file and makes it durable, still under its temporary name, so that it can be verified before it becomes visible. On
    /// an error the unfinished file is removed.
    ///
    /// # Errors
    /// [`SnapshotError::NoSpace`], [`SnapshotError::Io`].
    pub fn seal(mut self) -> Result<SealedSnapshot<D>, SnapshotError> {
        match self.complete() {
            Ok(()) => Ok(SealedSnapshot { writer: self }),
            Err(error) => {
                // The first error is returned. If the removal fails as well, the next opening removes the file.
                self.abandon().ok();
                Err(error)
            }
        }
    }

    fn complete(&mut self) -> Result<(), SnapshotError> {
        if !self.chunk.is_empty() {
            self.put_chunk()?;
        }
        let temporary = temporary(&self.path);
        let io = |operation| {
            let temporary = &temporary;
            move |error| SnapshotError::io(operation, temporary, error)
        };
        let mut trailer = self.length.to_le_bytes().to_vec();
        trailer.extend_from_slice(&self.crc.to_le_bytes());
        let crc = base::crc32c_append(self.seed, &trailer);
        trailer.extend_from_slice(&crc.to_le_bytes());
        let end = [segments::encode(&self.segments, self.crc), trailer].concat();
        self.file.write_at(&end, self.offset).map_err(io("write"))?;
        self.file.sync().map_err(io("sync"))
    }

    /// Removes the unfinished file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn abandon(self) -> Result<(), SnapshotError> {
        let temporary = temporary(&self.path);
        self.disk
            .remove(&temporary)
            .map_err(|e| SnapshotError::io("remove", &temporary, e))
    }
}

/// A snapshot that is complete and durable under its temporary name. Dropped without
/// [`SealedSnapshot::publish`] or [`SealedSnapshot::abandon`], it leaves a file that the next
/// [`Snapshots::open`](crate::Snapshots::open) removes.
pub struct SealedSnapshot<D: Disk> {
    writer: SnapshotWriter<D>,
}

impl<D: Disk> SealedSnapshot<D> {
    /// Opens the snapshot for reading, as [`Snapshots::read`](crate::Snapshots::read) does a published one.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`], [`SnapshotError::Io`].
    pub fn read(&self) -> Result<SnapshotReader<D>, SnapshotError> {
        let writer = &self.writer;
        SnapshotReader::open(&*writer.disk, temporary(&writer.path), writer.id)
    }

    /// Gives the file its name, durably. Returns the size of the data. On an error the file is removed, if it still has its temporary
    /// name.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]: whether it has its name is unknown until a restart.
    pub fn publish(self) -> Result<u64, SnapshotError> {
        let SnapshotWriter {
            disk,
            dir,
            path,
            length,
            id,
            segments,
            pins,
            ..
        } = &self.writer;
        let temporary = temporary(path);
        lock(pins).add_file(*id, segments);
        let renamed = disk
            .rename(&temporary, path)
            .map_err(|e| SnapshotError::io("rename", &temporary, e));
        if let Err(error) = renamed {
            // The first error is returned. If the removal fails as well, the next opening removes the file.
            self.abandon().ok();
            return Err(error);
        }
        disk.sync_dir(dir)
            .map_err(|e| SnapshotError::io("sync", dir, e))?;
        lock(pins).set_file(*id, segments);
        Ok(*length)
    }

    /// Removes the file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn abandon(self) -> Result<(), SnapshotError> {
        self.writer.abandon()
    }
}
