//! Stores a segment that is received from another node.

use std::io::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::lock;
use keyspace::tier::{Segment, SegmentId};
use tracing::warn;
use wal::{Disk, DiskFile, SegmentRef, segment_path};

use super::{File, Tiering};

/// A segment that is being received, under a temporary name. Dropping it removes the file.
pub struct Adoption<D: Disk> {
    tiering: Arc<Tiering<D>>,
    named: SegmentRef,
    file: Arc<File<D>>,
}

pub(super) fn temporary_path(dir: &Path, id: SegmentId) -> PathBuf {
    segment_path(dir, id).with_extension("tmp")
}

impl<D: Disk> Tiering<D> {
    /// Begins to store a received segment, regardless of the disk limit.
    pub fn adopt(self: &Arc<Self>, named: SegmentRef) -> Result<Adoption<D>> {
        Ok(Adoption {
            tiering: Arc::clone(self),
            named,
            file: File::create(&self.io, named.id, temporary_path(&self.io.dir, named.id))?,
        })
    }
}

impl<D: Disk> Adoption<D> {
    /// Appends the next bytes of the segment.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.file.append(bytes).map(drop)
    }

    /// Makes the segment durable, replacing any local copy. Hold the handle until a published snapshot names the segment.
    ///
    /// # Errors
    /// An I/O error, or `InvalidData` for a wrong length or checksum.
    pub fn finish(self) -> Result<Arc<Segment>> {
        let (tiering, io, id) = (&self.tiering, &self.tiering.io, self.named.id);
        if self.file.content() != (self.named.bytes, self.named.checksum) {
            let text = format!("segment {id:016x}: the checksum does not match");
            return Err(Error::new(ErrorKind::InvalidData, text));
        }
        let writer = self.file.take_writer().expect("it is finished once");
        writer.sync()?;
        writer.drop_cache();
        let (_naming, path) = (lock(&tiering.naming), segment_path(&io.dir, id));
        io.disk.rename(&self.file.path(), &path)?;
        io.disk.sync_dir(&io.dir)?;
        let new = || File::sealed(io, id, path, 0);
        let file = Arc::clone(lock(&tiering.files).entry(id).or_insert_with(new));
        file.replace_with(&self.file);
        tiering.segment(self.named)
    }
}

impl<D: Disk> Drop for Adoption<D> {
    fn drop(&mut self) {
        if let Err(error) = self.file.remove() {
            warn!(%error, "cannot delete an unfinished value segment; the next start does it");
        }
    }
}
