//! Reading entries back while the log is in use.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use base::{ReplicaId, ShardId};

use crate::block;
use crate::record::{Body, Record};
use crate::recovery::Window;
use crate::segment::{self, Segment, SegmentHeader};
use crate::stock::Stock;
use crate::wal::LogPosition;
use crate::{Disk, WalError};

/// A Raft entry that was read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEntry {
    /// The term it was proposed in.
    pub term: u64,
    /// Its index in the replica's log.
    pub index: u64,
    /// Opaque to the log.
    pub payload: Vec<u8>,
}

/// Reads entries of one replica without locking the [`Wal`](crate::Wal). It sees the entries that were appended before its creation.
pub struct EntryReader<D: Disk> {
    stock: Arc<Stock<D>>,
    /// Oldest first.
    segments: Vec<SegmentHeader>,
    /// The part of the log that may hold the entries.
    place: Range<LogPosition>,
    whose: (ShardId, ReplicaId),
    first: u64,
}

impl<D: Disk> EntryReader<D> {
    pub(crate) fn new(
        stock: Arc<Stock<D>>,
        segments: Vec<SegmentHeader>,
        place: Range<LogPosition>,
        whose: (ShardId, ReplicaId),
        first: u64,
    ) -> EntryReader<D> {
        EntryReader {
            stock,
            segments,
            place,
            whose,
            first,
        }
    }

    /// Reads consecutive entries from the first requested one on, until they reach `bytes` or end; at least one, if it exists. `term`
    /// returns the expected term of each index, and `None` beyond the last wanted one. The term is needed because the log may still hold
    /// entries that were replaced later.
    ///
    /// # Errors
    /// [`WalError`] if the log cannot be read, also if the entries were purged meanwhile. The error does not poison the log.
    pub fn read(
        &self,
        bytes: usize,
        term: impl Fn(u64) -> Option<u64>,
    ) -> Result<Vec<StoredEntry>, WalError> {
        let mut entries = Vec::new();
        let (mut next, mut read) = (self.first, 0);
        let outcome = visit_records(&self.stock, &self.segments, self.place.clone(), |record| {
            let Body::Entry {
                term: of,
                index,
                payload,
            } = record.body
            else {
                return ControlFlow::Continue(());
            };
            if (record.shard, record.replica) != self.whose
                || index != next
                || term(index) != Some(of)
            {
                return ControlFlow::Continue(());
            }
            read += payload.len();
            next += 1;
            entries.push(StoredEntry {
                term: of,
                index,
                payload: payload.to_vec(),
            });
            match read >= bytes || term(next).is_none() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        // The entries before the damage are valid. A caller that wants more gets the error from its next read.
        if entries.is_empty() {
            outcome?;
        }
        Ok(entries)
    }
}

/// Passes the records in a part of the log to `visit` in order, until it breaks. The part begins at a block or a segment, and ends with a
/// block. `segments` are those that hold it, oldest first.
///
/// # Errors
/// [`WalError`] if the log cannot be read. No block is skipped.
pub(crate) fn visit_records<D: Disk>(
    stock: &Stock<D>,
    segments: &[SegmentHeader],
    place: Range<LogPosition>,
    mut visit: impl FnMut(&Record<'_>) -> ControlFlow<()>,
) -> Result<(), WalError> {
    let mut buffer = Vec::new();
    let mut at = place.start;
    // The end of the last block. It is unknown if the part begins with a segment, whose predecessor may be gone.
    let mut last = None;
    for header in segments.iter().filter(|header| header.end() > place.start) {
        let segment = Segment::open(&*stock.disk, &stock.dir, header.sequence)?;
        let begin = segment.position(segment::HEADER_BYTES);
        if at > begin {
            last = Some(at);
        }
        at = at.max(begin);
        let mut window = Window::new(&segment, &mut buffer);
        while at < place.end.min(header.end()) {
            let offset = at.0 - header.start.0;
            let Some((found, block)) = window.block(offset)? else {
                // A segment ends where the next block did not fit. If damage is the cause instead, the next segment's first block reveals
                // that.
                last = last.or(Some(at));
                break;
            };
            if last.is_some_and(|last| last != found.previous) {
                let what = "an earlier block is damaged";
                return Err(WalError::corrupt(&segment.path, offset, what));
            }
            at.0 += found.block_length();
            last = Some(at);
            let mut records = &block[block::HEADER_BYTES..];
            while !records.is_empty() {
                let record = Record::decode(&mut records).map_err(|error| {
                    let what = format!("invalid record in an intact block: {error}");
                    WalError::corrupt(&segment.path, offset, what)
                })?;
                if visit(&record).is_break() {
                    return Ok(());
                }
            }
        }
        if at < place.end && place.end <= header.end() {
            let what = "a written block is damaged";
            return Err(WalError::corrupt(
                &segment.path,
                at.0 - header.start.0,
                what,
            ));
        }
        at = header.end();
    }
    Ok(())
}
