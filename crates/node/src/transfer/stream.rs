//! A snapshot and its *segments*, the files that hold the values which were moved to disk, as one sequence of bytes. So a transfer needs
//! only one flow-control window, one offset and one length for them all.
//!
//! # Layout
//! A snapshot without segments is sent as it is. Any other follows a manifest and then its segments, in that order. The manifest is
//! the magic `PSEG`, a count (4 bytes), and the id, length and CRC-32C of each segment (8, 8 and 4 bytes, little-endian).

use std::io;
use std::sync::Arc;

use base::layout;
use base::layout::{Layout, Plain};
use wal::{Disk, SegmentRef, SnapshotError, SnapshotReader};

use super::TransferError;
use crate::tiering::Tiering;

const MAGIC: &[u8] = b"PSEG";
const HEAD_BYTES: usize = 8;
const ENTRY_BYTES: usize = 20;
/// The most segments that a snapshot file can name.
const SEGMENTS_MAX: usize = (64 << 20) / ENTRY_BYTES;
/// Segments are read in blocks of this size.
pub(super) const BLOCK_BYTES: u64 = 1 << 20;

struct Entry;

layout!(SegmentRef as Entry { id, bytes, checksum });

/// The segments of a stream, and where they are in it.
pub(super) struct Manifest {
    pub(super) segments: Vec<SegmentRef>,
    /// The offset of each segment, followed by the offset of the snapshot.
    pub(super) starts: Vec<u64>,
}

impl Manifest {
    fn new(segments: Vec<SegmentRef>) -> Manifest {
        let mut offset = match segments.len() {
            0 => 0,
            count => (HEAD_BYTES + count * ENTRY_BYTES) as u64,
        };
        let mut starts = vec![offset];
        for segment in &segments {
            offset = offset.saturating_add(segment.bytes);
            starts.push(offset);
        }
        Manifest { segments, starts }
    }

    pub(super) fn snapshot_start(&self) -> u64 {
        self.starts[self.segments.len()]
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        Plain::put(&(self.segments.len() as u32), &mut out);
        self.segments.iter().for_each(|it| Entry::put(it, &mut out));
        out
    }

    /// Decodes the manifest from the first bytes of a stream of `length` bytes. Returns `None` if more bytes are needed.
    pub(super) fn decode(bytes: &[u8], length: u64) -> Result<Option<Manifest>, TransferError> {
        let incomplete = || {
            ((bytes.len() as u64) < length)
                .then_some(None)
                .ok_or(TransferError::Manifest)
        };
        let Some(([magic @ .., a, b, c, d], rest)) = bytes.split_first_chunk::<HEAD_BYTES>() else {
            return incomplete();
        };
        if magic != MAGIC {
            return Ok(Some(Manifest::new(Vec::new())));
        }
        let count = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
        if !(1..=SEGMENTS_MAX).contains(&count) {
            return Err(TransferError::Manifest);
        }
        let Some(entries) = rest.get(..count * ENTRY_BYTES) else {
            return incomplete();
        };
        let segments = entries
            .chunks(ENTRY_BYTES)
            .map(|it| Entry::decode(it, "segment").ok());
        let manifest = segments.collect::<Option<_>>().map(Manifest::new);
        let manifest = manifest.filter(|it| it.snapshot_start() < length);
        manifest.map(Some).ok_or(TransferError::Manifest)
    }
}

/// The stream of a local snapshot. While it exists, the snapshot's segments are not deleted.
pub(super) struct Source<D: Disk> {
    reader: SnapshotReader<D>,
    tiering: Arc<Tiering<D>>,
    manifest: Manifest,
    head: Vec<u8>,
    /// The stream offset and the bytes of the block that was read last.
    block: (u64, Vec<u8>),
    /// The offset up to which the current segment was read without a gap, and the checksum of those bytes.
    checked: (u64, u32),
}

impl<D: Disk> Source<D> {
    pub(super) fn new(reader: SnapshotReader<D>, tiering: &Arc<Tiering<D>>) -> Source<D> {
        let manifest = Manifest::new(reader.segments().to_vec());
        Source {
            reader,
            tiering: Arc::clone(tiering),
            head: manifest.encode(),
            manifest,
            block: (u64::MAX, Vec::new()),
            checked: (0, 0),
        }
    }

    pub(super) fn length(&self) -> u64 {
        self.manifest.snapshot_start() + self.reader.length()
    }

    /// The checksum of the snapshot file, which includes the hashes of all cold values.
    pub(super) fn checksum(&self) -> u32 {
        self.reader.checksum()
    }

    /// Whether one of its segments is known to be damaged.
    pub(super) fn is_damaged(&self) -> bool {
        self.manifest
            .segments
            .iter()
            .any(|it| self.tiering.is_damaged(it.id))
    }

    /// Reads `bytes` bytes at `offset`, or fewer at the end of the stream.
    pub(super) fn read(&mut self, offset: u64, bytes: u32) -> Result<Vec<u8>, SnapshotError> {
        let wanted = self.length().saturating_sub(offset).min(bytes.into()) as usize;
        let mut out = Vec::with_capacity(wanted);
        while out.len() < wanted {
            let part = self.bytes_at(offset + out.len() as u64)?;
            out.extend_from_slice(&part[..part.len().min(wanted - out.len())]);
        }
        Ok(out)
    }

    /// The bytes from `offset` to the end of their block; at least one.
    fn bytes_at(&mut self, offset: u64) -> Result<&[u8], SnapshotError> {
        let starts = &self.manifest.starts;
        let Some(number) = starts.partition_point(|it| *it <= offset).checked_sub(1) else {
            return Ok(&self.head[offset as usize..]);
        };
        let (start, within) = (starts[number], offset - starts[number]);
        let segment = self.manifest.segments.get(number).copied();
        let size = segment.map_or(SnapshotReader::<D>::CHUNK_BYTES as u64, |_| BLOCK_BYTES);
        let first = within - within % size;
        if self.block.0 != start + first {
            let block = match segment {
                Some(segment) => self.read_block(segment, start, first).map_err(|source| {
                    self.tiering.retire(segment.id);
                    self.tiering.segment_error("read", segment.id, source)
                })?,
                None => self.reader.chunk(first / size)?.to_vec(),
            };
            self.block = (start + first, block);
        }
        Ok(&self.block.1[(within - first) as usize..])
    }

    /// Reads a block of a segment, and verifies the checksum at the segment's end. The receiver verifies it too, but damage must be
    /// noticed here, because only this node can repair its segment.
    fn read_block(&mut self, segment: SegmentRef, start: u64, first: u64) -> io::Result<Vec<u8>> {
        let end = segment.bytes.min(first + BLOCK_BYTES);
        let mut block = vec![0; (end - first) as usize];
        self.tiering.segment(segment)?.read_at(&mut block, first)?;
        if first == 0 {
            self.checked = (start, 0);
        }
        if self.checked.0 == start + first {
            self.checked = (start + end, base::crc32c_append(self.checked.1, &block));
            if end == segment.bytes && self.checked.1 != segment.checksum {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "the checksum does not match",
                ));
            }
        }
        Ok(block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_keeps_its_bytes_and_must_fit_its_stream() {
        let segment = |id, bytes| SegmentRef {
            id,
            bytes,
            checksum: 3,
        };
        let bytes = Manifest::new(vec![segment(1, 2), segment(4, 0)]).encode();
        let starts = |bytes: &[u8], length| {
            Manifest::decode(bytes, length)
                .map(|it| it.map(|it| it.starts))
                .ok()
        };
        assert_eq!(starts(&bytes, 51), Some(Some(vec![48, 50, 50])));
        assert_eq!(starts(&bytes, 50), None);
        assert_eq!(starts(b"PSEG\xff\xff\xff\xff", u64::MAX), None);
        assert_eq!(
            starts(
                &Manifest::new(vec![segment(1, u64::MAX)]).encode(),
                u64::MAX
            ),
            None
        );
        for end in 0..bytes.len() {
            assert_eq!(starts(&bytes[..end], 51), Some(None));
            assert_eq!(starts(&bytes[..end], end as u64), None);
        }
        crate::pins::check("manifest", [bytes], |bytes| {
            Some(Manifest::decode(bytes, 1 << 40).ok()??.encode())
        });
    }
}
