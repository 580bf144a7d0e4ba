//! Relocates the few entries that pin the oldest segment to the end of the log.
//!
//! A snapshot cannot cover an uncommitted entry, and full logs may be the reason that it is not committed, because replicas without log
//! space do not accept it. Once the entry is at the end of the log, the oldest segment can be removed.
//!
//! Rewriting a replica's entries from some index on, in order, replaces them with themselves, so a replay yields the same log.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use base::{ReplicaId, ShardId};

use super::{LogPosition, Wal};
use crate::entries::visit_records;
use crate::record::{Body, Record};
use crate::segment::SegmentHeader;
use crate::stock::Stock;
use crate::{Disk, StoredEntry, WalError};

/// Relocating more than this is not worthwhile, because a snapshot can cover most of it.
const MOST_BYTES: u64 = 16 << 20;

/// Entries that are being relocated from the oldest segment to the end of the log; see [`Wal::carry`].
pub struct Carry<D: Disk> {
    stock: Arc<Stock<D>>,
    segments: Vec<SegmentHeader>,
    /// The position up to which the log has been read.
    read_upto: LogPosition,
    end: LogPosition,
    /// The entries to relocate. Cleared once they exceed [`MOST_BYTES`].
    replicas: BTreeMap<(ShardId, ReplicaId), Needed>,
    bytes: u64,
}

#[derive(Default)]
struct Needed {
    /// The last index that is no longer needed.
    purged: u64,
    /// The consecutive entries after `purged`.
    entries: Vec<StoredEntry>,
}

impl<D: Disk> Carry<D> {
    /// Reads the entries that existed when this value was created. It may take as long as reading the whole log, and does not lock the
    /// [`Wal`].
    ///
    /// # Errors
    /// [`WalError`] if the log cannot be read.
    pub fn read(&mut self) -> Result<(), WalError> {
        if self.replicas.is_empty() {
            return Ok(());
        }
        let (replicas, bytes) = (&mut self.replicas, &mut self.bytes);
        let place = self.read_upto..self.end;
        visit_records(&self.stock, &self.segments, place, |record| {
            if let Some(needed) = replicas.get_mut(&(record.shard, record.replica)) {
                needed.note(record, bytes);
            }
            match *bytes > MOST_BYTES {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        if self.bytes > MOST_BYTES {
            self.replicas.clear();
        }
        self.read_upto = self.end;
        Ok(())
    }
}

impl Needed {
    fn note(&mut self, record: &Record<'_>, bytes: &mut u64) {
        match record.body {
            Body::Entry {
                term,
                index,
                payload,
            } if index > self.purged => {
                self.void(index, bytes);
                *bytes += payload.len() as u64;
                self.entries.push(StoredEntry {
                    term,
                    index,
                    payload: payload.to_vec(),
                });
            }
            Body::Entry { index, .. } | Body::Truncate { index } => self.void(index, bytes),
            Body::Purge { index } => {
                let purged = self.entries.partition_point(|entry| entry.index <= index);
                for entry in self.entries.drain(..purged) {
                    *bytes -= entry.payload.len() as u64;
                }
                self.purged = self.purged.max(index);
            }
            Body::Forget => self.void(0, bytes),
            Body::HardState { .. } | Body::Snapshot { .. } | Body::Other { .. } => {}
        }
    }

    fn void(&mut self, from: u64, bytes: &mut u64) {
        let kept = self.entries.partition_point(|entry| entry.index < from);
        for entry in self.entries.drain(kept..) {
            *bytes -= entry.payload.len() as u64;
        }
    }
}

impl<D: Disk> Wal<D> {
    /// Prepares the relocation of the entries that pin the oldest segment of a full log. Call [`Carry::read`] on any thread, then
    /// [`Wal::carry_over`]. Returns `None` if no entry pins that segment, or it is the only one.
    pub fn carry(&self) -> Option<Carry<D>> {
        let pinning = self.ledger.pinning();
        if pinning.is_empty() {
            return None;
        }
        let needed = |purged| Needed {
            purged,
            entries: Vec::new(),
        };
        let begin = self.older.front().unwrap_or(&self.current.header).start;
        Some(Carry {
            stock: Arc::clone(&self.stock),
            segments: self.segments(),
            read_upto: begin,
            end: self.end,
            replicas: pinning
                .into_iter()
                .map(|(key, upto)| (key, needed(upto)))
                .collect(),
            bytes: 0,
        })
    }

    /// Appends the relocated entries, including those added since, if they fit into the current segment. Returns whether it did. Once that
    /// is synced, [`Wal::upkeep`] removes the oldest segment.
    ///
    /// # Errors
    /// Those of [`Wal::append`], and [`WalError`] where the log cannot be read.
    pub fn carry_over(&mut self, mut carry: Carry<D>) -> Result<bool, WalError> {
        let is_condemned = self.stock.is_condemned(&carry.segments[0]);
        carry.segments = self.segments();
        carry.end = self.end;
        carry.read()?;
        let mut records = Vec::new();
        for (&(shard, replica), needed) in &carry.replicas {
            let first = needed.entries.first();
            if first.is_some_and(|first| first.index != needed.purged + 1) {
                // The ledger would still count the earlier entries as part of the oldest segment, so that segment would stay.
                return Ok(false);
            }
            for entry in &needed.entries {
                let body = Body::Entry {
                    term: entry.term,
                    index: entry.index,
                    payload: &entry.payload,
                };
                Record {
                    shard,
                    replica,
                    body,
                }
                .encode(&mut records);
            }
        }
        if carry.replicas.is_empty() || records.len() as u64 > self.left() {
            return Ok(false);
        }
        self.append([records.as_slice()])?;
        if is_condemned {
            self.stock.condemn_before(self.current.header.sequence + 1);
        }
        Ok(true)
    }

    fn segments(&self) -> Vec<SegmentHeader> {
        let older = self.older.iter().copied();
        older.chain([self.current.header]).collect()
    }
}
