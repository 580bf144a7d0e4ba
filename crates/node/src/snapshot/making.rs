//! Writes a snapshot of a replica while the replica keeps serving.

use keyspace::ShardState;
use keyspace::tier::Segments;
use shard::{Shard, SnapshotMeta};
use wal::{Disk, SegmentRef, SnapshotError, SnapshotId, SnapshotWriter, Snapshots};

/// The bytes that one step copies from the keyspace, which bounds how long requests wait.
const STEP_BYTES: usize = 64 << 10;
/// The bytes that are buffered for one write to the file.
const WRITE_BYTES: usize = 1 << 20;
/// A larger buffer is freed after each write.
const KEPT_BYTES: usize = 16 << 20;

/// A snapshot that is being written. Access to the keyspace and disk I/O are separate calls, so that no lock is held during I/O:
///
/// 1. [`Making::begin`], between two batches of the shard's work;
/// 2. [`Making::step`] with the keyspace and [`Making::write`] without it, alternately, until a step returns [`Step::Complete`];
/// 3. [`Making::finish`].
pub struct Making<D: Disk> {
    id: SnapshotId,
    meta: SnapshotMeta,
    /// The bytes that were copied from the keyspace and are not written yet.
    buffer: Vec<u8>,
    /// The file, which the first write creates.
    writer: Option<SnapshotWriter<D>>,
    complete: bool,
    /// The value segments that the complete snapshot names. They are held here until its file pins them.
    segments: Segments,
}

/// The result of [`Making::step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// There is more to copy.
    More,
    /// The whole state has been copied.
    Complete,
    /// The keyspace was replaced, so the snapshot can never complete and must be abandoned.
    Void,
}

impl<D: Disk> Making<D> {
    /// Begins a snapshot of the present state. The keyspace must reflect exactly the applied entries, so call this between two batches of
    /// the shard's work.
    ///
    /// Returns `None` if the replica's state cannot be saved now, as while it installs a received snapshot. [`Shard::snapshot_meta`] lists
    /// the cases.
    ///
    /// # Panics
    /// If a snapshot of that keyspace is already in progress.
    pub fn begin(shard: &Shard, keyspace: &mut ShardState) -> Option<Making<D>> {
        let meta = shard.snapshot_meta()?;
        keyspace.begin_snapshot();
        let mut buffer = Vec::with_capacity(WRITE_BYTES + STEP_BYTES);
        meta.encode(&mut buffer);
        Some(Making {
            id: SnapshotId {
                shard: shard.id(),
                replica: shard.replica(),
                term: meta.term,
                index: meta.index,
            },
            meta,
            buffer,
            writer: None,
            complete: false,
            segments: Segments::new(),
        })
    }

    /// The id that the snapshot will have.
    pub fn id(&self) -> SnapshotId {
        self.id
    }

    /// The number of bytes that were copied and are not written yet.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Copies the next part of the state, which takes much less than a millisecond.
    pub fn step(&mut self, keyspace: &mut ShardState) -> Step {
        if self.complete {
            return Step::Complete;
        }
        if !keyspace.snapshot_running() {
            return Step::Void;
        }
        self.complete = keyspace.snapshot_step(STEP_BYTES, &mut self.buffer);
        if self.complete {
            self.segments = std::mem::take(&mut keyspace.tier.snapshot_segments);
            Step::Complete
        } else {
            Step::More
        }
    }

    /// Writes the copied bytes, once there are enough of them or the snapshot is complete.
    ///
    /// # Errors
    /// The file cannot be written. The snapshot must then be abandoned.
    pub fn write(&mut self, snapshots: &Snapshots<D>) -> Result<(), SnapshotError> {
        if !self.complete && self.buffer.len() < WRITE_BYTES {
            return Ok(());
        }
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(snapshots.create(self.id)?),
        };
        writer.write(&self.buffer)?;
        self.buffer.clear();
        // Free a buffer that a large string has grown. Otherwise it would stay resident until the snapshot is complete.
        if self.buffer.capacity() > KEPT_BYTES {
            self.buffer = Vec::with_capacity(WRITE_BYTES + STEP_BYTES);
        }
        let sealed = self
            .segments
            .iter()
            .map(|(&id, segment)| match segment.seal() {
                Ok((bytes, checksum)) => Ok(SegmentRef {
                    id,
                    bytes,
                    checksum,
                }),
                Err(source) => Err(SnapshotError::Io {
                    operation: "seal",
                    path: wal::segment_path(wal::VALUES.as_ref(), id),
                    source,
                }),
            });
        writer.set_segments(sealed.collect::<Result<_, _>>()?);
        Ok(())
    }

    /// Makes the snapshot durable and visible. Returns its header and its size in bytes.
    ///
    /// # Errors
    /// The file cannot be completed, and no snapshot exists.
    ///
    /// # Panics
    /// Unless the last step returned [`Step::Complete`] and its bytes were written.
    pub fn finish(self) -> Result<(SnapshotMeta, u64), SnapshotError> {
        assert!(
            self.complete && self.buffer.is_empty(),
            "a snapshot is finished when all of it is written"
        );
        let writer = self.writer.expect("all of it is written");
        Ok((self.meta, writer.finish()?))
    }

    /// Abandons the snapshot. Pass `keyspace` if it is still the one with which the snapshot began.
    ///
    /// # Errors
    /// The unfinished file cannot be removed. The next start removes it.
    pub fn abandon(self, keyspace: Option<&mut ShardState>) -> Result<(), SnapshotError> {
        if let Some(keyspace) = keyspace
            && !self.complete
        {
            keyspace.abandon_snapshot();
        }
        self.writer.map_or(Ok(()), SnapshotWriter::abandon)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base::{Db, ReplicaId, ShardId};
    use keyspace::Expiry;
    use wal::testing::MemDisk;

    use super::*;

    #[test]
    fn the_copy_of_a_large_string_is_freed_once_it_is_written() {
        let snapshots = Snapshots::open(Arc::new(MemDisk::new()), "snapshots".as_ref()).unwrap();
        let mut keyspace = ShardState::new(1);
        keyspace.set(Db::default(), b"key", &vec![1; KEPT_BYTES], Expiry::Clear);
        keyspace.begin_snapshot();
        let mut making = Making {
            id: SnapshotId {
                shard: ShardId(0),
                replica: ReplicaId(1),
                term: 1,
                index: 1,
            },
            meta: SnapshotMeta::founding(cluster_map::Membership::default(), None),
            buffer: Vec::new(),
            writer: None,
            complete: false,
            segments: Segments::new(),
        };
        while making.buffered_bytes() < KEPT_BYTES {
            assert_eq!(making.step(&mut keyspace), Step::More);
        }
        making.write(&snapshots).unwrap();
        assert!(making.buffer.capacity() < 2 * WRITE_BYTES);
    }
}
