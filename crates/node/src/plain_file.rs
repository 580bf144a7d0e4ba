//! A self-contained snapshot file for exports and backups, with the cold values in place of their stubs.

use std::io::{self, Read, Seek, SeekFrom};

use base::ShardId;
use keyspace::PlainSnapshot;
use keyspace::tier::Segments;
use shard::{SnapshotMeta, SnapshotMetaError};
use wal::{Disk, SnapshotReader};

use crate::tiering::Tiering;

/// Reads a snapshot in chunks, with its cold values inlined. It keeps the snapshot's segments from being deleted.
pub struct PlainFile<D: Disk> {
    file: Option<Chunks<D>>,
    segments: Segments,
    /// Takes over `file` at the first read, if the snapshot has segments.
    plain: Option<PlainSnapshot<Chunks<D>>>,
}

impl<D: Disk> PlainFile<D> {
    /// Pins the snapshot's segments, without any I/O.
    ///
    /// # Errors
    /// A segment is missing.
    pub fn new(
        reader: SnapshotReader<D>,
        shard: ShardId,
        tiering: &Tiering<D>,
    ) -> io::Result<PlainFile<D>> {
        Ok(PlainFile {
            segments: tiering.segments_of(shard, reader.segments())?,
            file: Some(Chunks {
                reader,
                offset: 0,
                last: None,
            }),
            plain: None,
        })
    }

    /// Reads the chunk with that number, of [`SnapshotReader::CHUNK_BYTES`], or an empty one past the end. Blocks on the disk.
    ///
    /// # Errors
    /// The file or a value is damaged.
    pub fn chunk(&mut self, number: u64) -> io::Result<Vec<u8>> {
        if !self.segments.is_empty()
            && let Some(mut file) = self.file.take()
        {
            let start = file.meta_bytes()?;
            self.plain = Some(PlainSnapshot::open(
                file,
                start,
                std::mem::take(&mut self.segments),
            )?);
        }
        if let Some(file) = &mut self.file {
            return file.chunk(number);
        }
        let plain = (self.plain.as_mut())
            .ok_or_else(|| io::Error::other("the snapshot's header is damaged"))?;
        let (size, mut chunk) = (Chunks::<D>::BYTES, Vec::new());
        plain.seek(SeekFrom::Start(number.saturating_mul(size)))?;
        plain.take(size).read_to_end(&mut chunk)?;
        Ok(chunk)
    }
}

/// The file as a stream.
struct Chunks<D: Disk> {
    reader: SnapshotReader<D>,
    offset: u64,
    /// The chunk that was read last, with its number.
    last: Option<(u64, Vec<u8>)>,
}

impl<D: Disk> Chunks<D> {
    const BYTES: u64 = SnapshotReader::<D>::CHUNK_BYTES as u64;

    fn chunk(&mut self, number: u64) -> io::Result<Vec<u8>> {
        match number < self.reader.chunks() {
            true => (self.reader.chunk(number).map(Vec::from)).map_err(io::Error::other),
            false => Ok(Vec::new()),
        }
    }

    fn meta_bytes(&mut self) -> io::Result<usize> {
        let mut head = Vec::new();
        loop {
            let read = self.take(Self::BYTES).read_to_end(&mut head)?;
            match SnapshotMeta::decode(&head) {
                Err(SnapshotMetaError::Truncated) if read > 0 => {}
                decoded => return Ok(decoded.map_err(io::Error::other)?.1),
            }
        }
    }
}

impl<D: Disk> Read for Chunks<D> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let (number, at) = (self.offset / Self::BYTES, self.offset % Self::BYTES);
        let chunk = match self.last.take() {
            Some((last, chunk)) if last == number => chunk,
            _ => self.chunk(number)?,
        };
        let read = chunk.get(at as usize..).unwrap_or_default().read(out)?;
        (self.offset, self.last) = (self.offset + read as u64, Some((number, chunk)));
        Ok(read)
    }
}

impl<D: Disk> Seek for Chunks<D> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Start(offset) = to else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        self.offset = offset;
        Ok(offset)
    }
}
