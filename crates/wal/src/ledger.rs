//! Tracks which segments are still needed, and which records a new segment must repeat.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use base::{ReplicaId, ShardId};

use crate::record::{Body, Record};
use crate::wal::LogPosition;

type Key = (ShardId, ReplicaId);

/// The most bytes that [`Ledger::head`] writes for one replica: three records of a kind, a shard of at most
/// 5 bytes and at most four other numbers of at most 10 each.
const HEAD_BYTES_PER_REPLICA: u64 = 3 * (1 + 5 + 4 * 10);

/// The minimum distance in the log between two index marks of a replica.
const MARK_BYTES: u64 = 256 << 10;

/// A purge point that releases all entries.
const ALL: u64 = u64::MAX;

/// An in-memory summary of the appended records.
///
/// A segment may be removed when all of these hold:
/// - It is the oldest.
/// - Each of its entries is replaced, or at or below a purge point that is durable or [promised](Ledger::purge).
/// - The first block of the next segment, which repeats its other records, is durable.
#[derive(Default)]
pub(crate) struct Ledger {
    replicas: BTreeMap<Key, Replica>,
    /// Purge points that are not known to be durable: the end of the block, the replica and the index.
    unsynced: VecDeque<(LogPosition, Key, u64)>,
    /// Replacements of entries in older segments that are not known to be durable.
    replaced: VecDeque<Replaced>,
    /// Durable purge points. Those of forgotten replicas stay until no segment holds their entries.
    purged: BTreeMap<Key, u64>,
    /// Oldest first; the last one is being written.
    segments: VecDeque<Contents>,
    /// The number of segments released so far.
    released: u64,
}

struct Replaced {
    /// The end of the replacing block, and the number of its segment.
    end: LogPosition,
    segment: u64,
    key: Key,
    /// The first replaced index.
    index: u64,
}

/// A replica's latest record of each kind that a new segment repeats.
#[derive(Default)]
struct Replica {
    hard_state: Option<Body<'static>>,
    snapshot: Option<Body<'static>>,
    purge: Option<u64>,
}

struct Contents {
    /// The end of the first block; none is written yet if `None`.
    first_block_end: Option<LogPosition>,
    highest: BTreeMap<Key, u64>,
    /// A sparse index: the log index of an entry, and the position of its block. Later entries of the replica are in that block or after
    /// it. Both numbers ascend.
    marks: BTreeMap<Key, Vec<(u64, LogPosition)>>,
}

impl Contents {
    fn mark(&mut self, key: Key, index: u64, block: LogPosition) {
        let marks = self.marks.entry(key).or_default();
        while marks.pop_if(|(marked, _)| *marked >= index).is_some() {}
        if marks
            .last()
            .is_none_or(|(_, last)| block.0 - last.0 >= MARK_BYTES)
        {
            marks.push((index, block));
        }
    }

    /// The position of the last mark at or before that entry.
    fn find(&self, key: Key, index: u64) -> Option<LogPosition> {
        let marks = self.marks.get(&key)?;
        let behind = marks.partition_point(|(marked, _)| *marked <= index);
        Some(marks[behind.checked_sub(1)?].1)
    }
}

impl Ledger {
    /// Starts tracking a new segment.
    pub(crate) fn turn(&mut self) {
        self.segments.push_back(Contents {
            first_block_end: None,
            highest: BTreeMap::new(),
            marks: BTreeMap::new(),
        });
    }

    /// Notes a block of the newest segment that ends at `end`.
    pub(crate) fn note_block(&mut self, end: LogPosition) {
        let newest = self
            .segments
            .back_mut()
            .expect("a segment is being written");
        newest.first_block_end.get_or_insert(end);
    }

    /// Notes a record that was appended to the newest segment in `block`.
    pub(crate) fn note(&mut self, record: &Record<'_>, block: Range<LogPosition>) {
        let end = block.end;
        let key = (record.shard, record.replica);
        match record.body {
            Body::Entry { index, .. } => {
                let newest = self
                    .segments
                    .back_mut()
                    .expect("a segment is being written");
                newest.mark(key, index, block.start);
                let before = newest.highest.insert(key, index);
                if before.is_none_or(|before| before >= index) {
                    self.replace(key, index, end);
                }
            }
            Body::HardState { term, vote, commit } => {
                self.replicas.entry(key).or_default().hard_state =
                    Some(Body::HardState { term, vote, commit });
            }
            Body::Snapshot { term, index } => {
                self.replicas.entry(key).or_default().snapshot =
                    Some(Body::Snapshot { term, index });
            }
            Body::Truncate { index } => {
                let newest = self.segments.back_mut();
                if let Some(highest) = newest.and_then(|newest| newest.highest.get_mut(&key)) {
                    *highest = index.saturating_sub(1).min(*highest);
                }
                self.replace(key, index, end);
            }
            Body::Other { .. } => {}
            Body::Purge { index } => {
                let purge = &mut self.replicas.entry(key).or_default().purge;
                if purge.is_none_or(|before| before < index) {
                    *purge = Some(index);
                    self.unsynced.push_back((end, key, index));
                }
            }
            Body::Forget => {
                self.replicas.remove(&key);
                self.unsynced.push_back((end, key, ALL));
            }
        }
    }

    /// Notes that the block ending at `end` voids the entries from `index` on. Once it is durable, they no longer pin older segments.
    fn replace(&mut self, key: Key, index: u64, end: LogPosition) {
        let older = self.segments.len() - 1;
        let mut older = self.segments.range(..older);
        if older.any(|contents| contents.highest.get(&key).is_some_and(|&had| had >= index)) {
            self.replaced.push_back(Replaced {
                end,
                segment: self.released + self.segments.len() as u64 - 1,
                key,
                index,
            });
        }
    }

    /// Notes that the log below `upto` is durable.
    pub(crate) fn synced(&mut self, upto: LogPosition) {
        while let Some(replaced) = self.replaced.pop_front_if(|replaced| replaced.end <= upto) {
            let older = replaced.segment.saturating_sub(self.released) as usize;
            for contents in self.segments.range_mut(..older) {
                if let Some(highest) = contents.highest.get_mut(&replaced.key) {
                    *highest = replaced.index.saturating_sub(1).min(*highest);
                }
            }
        }
        while let Some(&(end, key, index)) = self.unsynced.front() {
            if end > upto {
                break;
            }
            self.unsynced.pop_front();
            let purged = self.purged.entry(key).or_default();
            *purged = index.max(*purged);
        }
    }

    /// Releases a replica's entries up to `index`, without waiting for a purge record.
    pub(crate) fn purge(&mut self, key: Key, index: u64) {
        // A forgotten replica needs no entries anyway.
        if self.replicas.contains_key(&key) {
            let purged = self.purged.entry(key).or_default();
            *purged = index.max(*purged);
        }
    }

    /// Encodes the records that the first block of a new segment repeats.
    pub(crate) fn head(&self, out: &mut Vec<u8>) {
        for (&(shard, replica), latest) in &self.replicas {
            let purge = latest.purge.map(|index| Body::Purge { index });
            for body in [latest.hard_state, latest.snapshot, purge]
                .into_iter()
                .flatten()
            {
                Record {
                    shard,
                    replica,
                    body,
                }
                .encode(out);
            }
        }
    }

    /// An upper bound on the bytes that [`Ledger::head`] appends.
    pub(crate) fn head_bytes(&self) -> u64 {
        self.replicas.len() as u64 * HEAD_BYTES_PER_REPLICA
    }

    /// Releases the oldest segment if it is no longer needed. Returns whether it did.
    pub(crate) fn release_oldest(&mut self, synced: LogPosition) -> bool {
        let (Some(oldest), Some(next)) = (self.segments.front(), self.segments.get(1)) else {
            return false;
        };
        let purged = |key| self.purged.get(key).copied().unwrap_or(0);
        let repeated = next.first_block_end.is_some_and(|end| end <= synced);
        if !repeated
            || oldest
                .highest
                .iter()
                .any(|(key, &index)| index > purged(key))
        {
            return false;
        }
        self.segments.pop_front();
        self.released += 1;
        let segments = &self.segments;
        self.purged.retain(|key, &mut index| {
            index != ALL
                || segments
                    .iter()
                    .any(|contents| contents.highest.contains_key(key))
        });
        true
    }

    /// The position from which to search for an entry: the number of the segment, counted from the oldest, and the block.
    pub(crate) fn find(&self, key: Key, index: u64) -> Option<(usize, LogPosition)> {
        let mut segments = self.segments.iter().enumerate().rev();
        // The newest segment wins, because its entries from an index on replace all earlier ones.
        segments.find_map(|(number, contents)| Some((number, contents.find(key, index)?)))
    }

    /// Whether the replica's last recorded snapshot covers that entry.
    pub(crate) fn has_snapshot(&self, key: Key, entry: u64) -> bool {
        let replica = self.replicas.get(&key);
        let snapshot = replica.and_then(|replica| replica.snapshot);
        matches!(snapshot, Some(Body::Snapshot { index, .. }) if index >= entry)
    }

    /// A replica whose entries pin the oldest segment, and its highest index there. Purge points count here before they are durable.
    pub(crate) fn pinned(&self) -> Option<(ShardId, ReplicaId, u64)> {
        let (&(shard, replica), &index) = self.pins().next()?;
        Some((shard, replica, index))
    }

    /// All replicas that pin the oldest segment, each with its purge point.
    pub(crate) fn pinning(&self) -> BTreeMap<Key, u64> {
        let pins = self.pins();
        pins.map(|(&key, _)| (key, self.purged_upto(key))).collect()
    }

    fn pins(&self) -> impl Iterator<Item = (&Key, &u64)> {
        let oldest = self.segments.front().filter(|_| self.segments.len() > 1);
        let highest = oldest.into_iter().flat_map(|oldest| &oldest.highest);
        highest.filter(|&(&key, &index)| self.purged_upto(key) < index)
    }

    fn purged_upto(&self, key: Key) -> u64 {
        let unsynced = self.unsynced.iter().filter(|(_, whose, _)| *whose == key);
        let unsynced = unsynced.map(|&(_, _, index)| index);
        let purged = unsynced.chain(self.purged.get(&key).copied()).max();
        purged.unwrap_or(0)
    }
}
