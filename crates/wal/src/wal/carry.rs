//! The few entries that keep the oldest segment, written again at the end of the log.
//!
//! No snapshot has an entry that is not committed, and full logs may be what keeps it from being committed: replicas whose log has
//! no room do not take it. Once it stands at the end, the oldest segment can go.
//!
//! A replica's entries from some index on, written again in their order, void themselves: a replay comes to the same log.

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

/// More than this is not worth while: a snapshot can have most of it.
const MOST_BYTES: u64 = 16 << 20;

/// Entries on their way from the oldest segment to the end of the log; see [`Wal::carry`].
pub struct Carry<D: Disk> {
    stock: Arc<Stock<D>>,
    segments: Vec<SegmentHeader>,
    /// What was read ends there.
    read_upto: LogPosition,
    end: LogPosition,
    /// Empty once it is too much.
    replicas: BTreeMap<(ShardId, ReplicaId), Needed>,
    bytes: u64,
}

#[derive(Default)]
struct Needed {
    /// The last entry that is not.
    purged: u64,
    /// They follow each other from there.
    entries: Vec<StoredEntry>,
}

impl<D: Disk> Carry<D> {
    /// Reads what there was when this was made. It may take as long as reading the whole log does, and needs no hold of the
    /// [`Wal`].
    ///
    /// # Errors
    /// [`WalError`] where the log cannot be read.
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
    /// What keeps the oldest segment, to be written again at the end: [`Carry::read`] first, on any thread, then
    /// [`Wal::carry_over`]. For a log that is full. `None` if nothing keeps that segment or it is the only one.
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

    /// Writes them, with what has come since, if there is room in the segment in use; whether it did. Once that is synced,
    /// [`Wal::upkeep`] lets the oldest segment go.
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
                // For all that the ledger knows those before it are in the oldest segment, which would stay.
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
