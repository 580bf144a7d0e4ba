//! Stores a [stream](crate::transfer::stream) in order: each segment durably, and then the snapshot.
//!
//! A segment that this node already has is verified locally instead of fetched. Only its last byte is requested, so that the sender sees
//! how far the transfer has come.

use std::sync::Arc;

use keyspace::tier::Segments;
use wal::{Disk, SealedSnapshot, SegmentRef, SnapshotWriter, Snapshots};

use super::TransferError;
use super::incoming::Ended;
use crate::snapshot::Wanted;
use crate::tiering::{Adoption, Tiering};
use crate::transfer::stream::{BLOCK_BYTES, Manifest};

/// Where a transfer stores its files.
pub(super) struct Files<'f, D: Disk> {
    pub(super) snapshots: &'f Snapshots<D>,
    pub(super) tiering: &'f Arc<Tiering<D>>,
    /// The local copies of the snapshot's segments. They outlast a failed transfer.
    pub(super) pinned: &'f mut Segments,
}

pub(super) struct Sink<D: Disk> {
    wanted: Wanted,
    /// The offset of the next byte that the sink needs.
    pub(super) offset: u64,
    /// The offset at which requests must stop, because the segment there may already exist locally.
    pub(super) end: u64,
    manifest: Option<Manifest>,
    /// The number of complete segments.
    done: usize,
    part: Part<D>,
}

enum Part<D: Disk> {
    Manifest(Vec<u8>),
    /// A local copy is being verified: the bytes read so far, and their checksum.
    Checking(u64, u32),
    /// The local copy is intact, and only its last byte is fetched.
    Skipping,
    Segment(Adoption<D>),
    /// The snapshot file is being written, with the checksum so far, computed as the sender does.
    Snapshot(Box<SnapshotWriter<D>>, u32),
}

impl<D: Disk> Sink<D> {
    pub(super) fn new(wanted: Wanted) -> Sink<D> {
        Sink {
            wanted,
            offset: 0,
            end: u64::MAX,
            manifest: None,
            done: 0,
            part: Part::Manifest(Vec::new()),
        }
    }

    /// Whether [`Sink::check`] is due instead of [`Sink::write`].
    pub(super) fn is_checking(&self) -> bool {
        matches!(self.part, Part::Checking(..))
    }

    /// Writes `bytes` at the sink's offset in a stream of `length` bytes. If it reaches a segment that has a local copy, it discards the
    /// rest of `bytes`, because that copy must be verified first.
    pub(super) fn write(
        &mut self,
        mut bytes: &[u8],
        length: u64,
        files: &mut Files<'_, D>,
    ) -> Result<(), Ended> {
        if let Part::Manifest(head) = &mut self.part {
            head.extend_from_slice(bytes);
            self.offset = head.len() as u64;
            let Some(manifest) = Manifest::decode(head, length).map_err(Ended::Failed)? else {
                return Ok(());
            };
            let rest = head.split_off(manifest.starts[0] as usize);
            files.prepare(&manifest, length, self.wanted)?;
            (self.offset, self.end) = (manifest.starts[0], 0);
            self.manifest = Some(manifest);
            self.begin_part(files)?;
            return self.write(&rest, length, files);
        }
        while let Some((segment, end)) = self.segment().filter(|_| !self.is_checking()) {
            let failed = |error| files.tiering.segment_error("store", segment.id, error);
            let (now, later) = bytes.split_at((end - self.offset).min(bytes.len() as u64) as usize);
            if let Part::Segment(file) = &mut self.part {
                file.write(now).map_err(failed)?;
            }
            (self.offset, bytes) = (self.offset + now.len() as u64, later);
            if self.offset < end {
                break;
            }
            if let Part::Segment(file) = std::mem::replace(&mut self.part, Part::Skipping) {
                files
                    .pinned
                    .insert(segment.id, file.finish().map_err(failed)?);
            }
            self.done += 1;
            self.begin_part(files)?;
        }
        if let Part::Snapshot(writer, crc) = &mut self.part {
            writer.write(bytes)?;
            *crc = base::crc32c_append(*crc, bytes);
            self.offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Verifies the next block of a segment's local copy. If the copy is damaged, the segment is fetched from the sender and replaces
    /// it.
    pub(super) fn check(&mut self, files: &mut Files<'_, D>) -> Result<(), Ended> {
        let (Some((segment, end)), Part::Checking(read, crc)) = (self.segment(), &mut self.part)
        else {
            return Ok(());
        };
        let mut block = vec![0; BLOCK_BYTES.min(segment.bytes - *read) as usize];
        let is_readable = files.pinned[&segment.id].read_at(&mut block, *read).is_ok();
        (*read, *crc) = (
            *read + block.len() as u64,
            base::crc32c_append(*crc, &block),
        );
        if is_readable && *read < segment.bytes {
            return Ok(());
        }
        if is_readable && *crc == segment.checksum {
            (self.part, self.offset) = (Part::Skipping, end - 1);
            self.find_end(self.done + 1, files);
            return Ok(());
        }
        files.pinned.remove(&segment.id);
        self.begin_part(files)
    }

    /// Makes the snapshot durable, once the whole stream is written.
    pub(super) fn seal(self, checksum: u32) -> Result<SealedSnapshot<D>, Ended> {
        match self.part {
            Part::Snapshot(writer, crc) if crc == checksum => Ok(writer.seal()?),
            _ => {
                self.abandon();
                Err(Ended::Failed(TransferError::Checksum))
            }
        }
    }

    /// Removes the unfinished file. If that fails, the next transfer replaces it, or the next start removes it.
    pub(super) fn abandon(self) {
        if let Part::Snapshot(writer, _) = self.part {
            writer.abandon().ok();
        }
    }

    /// The current segment, and where it ends in the stream.
    fn segment(&self) -> Option<(SegmentRef, u64)> {
        let manifest = self.manifest.as_ref()?;
        Some((
            *manifest.segments.get(self.done)?,
            manifest.starts[self.done + 1],
        ))
    }

    fn begin_part(&mut self, files: &Files<'_, D>) -> Result<(), Ended> {
        self.find_end(self.done, files);
        self.part = match self.segment() {
            Some((segment, _)) if files.may_skip(&segment) => Part::Checking(0, 0),
            Some((segment, _)) => {
                let failed = |error| files.tiering.segment_error("create", segment.id, error);
                Part::Segment(files.tiering.adopt(segment).map_err(failed)?)
            }
            None => {
                let mut writer = files.snapshots.create(self.wanted.local_id())?;
                writer.set_segments(
                    self.manifest
                        .take()
                        .map(|it| it.segments)
                        .unwrap_or_default(),
                );
                Part::Snapshot(Box::new(writer), self.wanted.id.checksum_seed())
            }
        };
        Ok(())
    }

    /// Once `end` is reached, advances it to the next segment with a local copy, starting at segment `first`.
    fn find_end(&mut self, first: usize, files: &Files<'_, D>) {
        if let Some(manifest) = self.manifest.as_ref().filter(|_| self.end <= self.offset) {
            let next = manifest.segments[first..]
                .iter()
                .position(|it| files.may_skip(it));
            self.end = next.map_or(u64::MAX, |it| manifest.starts[first + it]);
        }
    }
}

impl<D: Disk> Files<'_, D> {
    fn may_skip(&self, segment: &SegmentRef) -> bool {
        segment.bytes > 0 && self.pinned.contains_key(&segment.id)
    }

    /// Pins the local copies, and checks that the disk has space for the rest.
    fn prepare(&mut self, manifest: &Manifest, length: u64, wanted: Wanted) -> Result<(), Ended> {
        let (tiering, segments) = (self.tiering, manifest.segments.iter());
        *self.pinned = (segments
            .clone()
            .filter_map(|it| Some((it.id, tiering.segment(*it).ok()?))))
        .collect();
        let Some(first) = manifest.segments.first() else {
            return Ok(());
        };
        let here: u64 = segments
            .filter(|it| self.may_skip(it))
            .map(|it| it.bytes)
            .sum();
        let (needed, free) = (length - here, tiering.room_for_transfer());
        if needed <= free {
            return Ok(());
        }
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let text = format!(
            "it needs {} MiB with its segments, and {} MiB are available",
            mib(needed),
            mib(free)
        );
        let full = std::io::Error::new(std::io::ErrorKind::StorageFull, text);
        let error = tiering.segment_error("store", first.id, full);
        let old = tiering.shard_bytes(wanted.id.shard, self.snapshots, self.pinned);
        Err(Ended::NoSpace {
            error,
            is_crowded: needed <= free + old,
        })
    }
}
