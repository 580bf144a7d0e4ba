//! Writes a point-in-time snapshot while writes continue.
//!
//! Each snapshot has a number, its *epoch*. An entry carries the current epoch once the snapshot has written it, or if it was created
//! during the snapshot; the snapshot still needs all other entries. The walk visits the slots and writes those entries. Before a write
//! changes such an entry, it passes the old value to the snapshot: the entry itself if it is replaced or removed, or a copy if it changes
//! in place. So a write copies at most one entry, and only changed data exists twice. A flushed database is set aside whole, and the walk
//! continues in it. Swapped databases are written under their original numbers.
//!
//! A value that consists of parts is written piece by piece, over as many steps as needed. Meanwhile the snapshot holds a copy-on-write
//! clone of the value, so a write copies only the part that it changes.

use std::collections::VecDeque;

use base::{Db, PerDb, Slot, Swaps};
use search::schema::FieldId;

use crate::allocation::size_class;
use crate::codec::SLICE_BYTES;
use crate::database::Database;
use crate::disk::{RunWriter, Segments};
use crate::entry::{Entry, Item};
use crate::scripts::Text;
use crate::snapshot_format::{
    COLD, END, GRAPH, KEPT, PIECE, Record, SETTINGS, STAGED, SliceHeader, StreamHeader, TEXT, WALK,
    encode_entry, encode_head,
};
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::tables::prefetch::LOOKAHEAD;
use crate::tables::table::SPLIT_AT;
use crate::values::object::Progress;

/// The cost, against a step's budget, of skipping an entry that need not be written.
const SKIP_BYTES: usize = 64;

/// The state of a running snapshot.
pub(crate) struct Snapshot {
    epoch: u8,
    /// `None` once the header is written.
    header: Option<StreamHeader>,
    /// The kinds and bodies of the slices that are written with the header.
    parts: Vec<(u8, Vec<u8>)>,
    /// Whether the shard was out of memory.
    full: bool,
    /// The scripts and libraries that are not written yet.
    texts: std::vec::IntoIter<Text>,
    staged: std::vec::IntoIter<Record>,
    graphs: GraphCursor,
    crc: u32,
    entries: u64,
    /// The databases that were not empty when the snapshot began.
    dbs: Vec<Db>,
    /// The database swaps since the snapshot began.
    swaps: Swaps,
    position: Position,
    /// The old values of changed entries that are not written yet.
    kept: VecDeque<Kept>,
    /// The memory of `kept` and `open`.
    kept_bytes: usize,
    pub(crate) aside: Vec<(Db, Database)>,
    /// The entry that is being written in pieces. No other entry is written until it is complete.
    open: Option<(Kept, Progress)>,
    /// Large values that were written, to be freed.
    pub(crate) written: Vec<Item>,
    /// Entries whose values are on disk are collected here while a `WALK` or `KEPT` slice is written, and follow it in a [`COLD`]
    /// slice. Holds the body of that slice, and its number of entries.
    cold: (Vec<u8>, u32),
    /// The segments that the snapshot references so far.
    pub(crate) segments: Segments,
}

/// An entry as it was when the snapshot began.
struct Kept {
    db: Db,
    item: Item,
    /// The memory that the entry uses, excluding parts shared with the keyspace.
    bytes: usize,
}

/// The position of the walk: a slot, an index into `dbs`, and a hash.
#[derive(Clone, Copy, Default)]
struct Position {
    slot: usize,
    db: usize,
    hash: u64,
}

/// A slice being written to the end of a buffer.
pub(crate) struct Slice {
    pub(crate) header: SliceHeader,
    start: usize,
}

impl Slice {
    pub(crate) fn open(kind: u8, db: Db, slot: u16, out: &mut Vec<u8>) -> Slice {
        let start = out.len();
        out.resize(start + SliceHeader::BYTES + size_of::<u32>(), 0);
        Slice {
            header: SliceHeader {
                kind,
                db: db.number(),
                slot,
                count: 0,
                body_bytes: 0,
            },
            start,
        }
    }

    /// Completes a slice that holds a piece of an entry, and records whether it is the last piece.
    fn close_piece(mut self, last: bool, crc: &mut u32, out: &mut Vec<u8>) -> u64 {
        self.header.count = u32::from(last);
        self.finish(crc, out)
    }

    fn body_start(&self) -> usize {
        self.start + SliceHeader::BYTES + size_of::<u32>()
    }

    fn body_bytes(&self, out: &[u8]) -> usize {
        out.len() - self.body_start()
    }

    /// Appends an entry to `out`. If its value is on disk, appends its stub to `cold` instead, and adds its segment to `named`.
    fn push(
        &mut self,
        entry: Entry<'_>,
        cold: &mut (Vec<u8>, u32),
        named: &mut Segments,
        out: &mut Vec<u8>,
    ) {
        if let Some(stub) = entry.stub() {
            encode_head(entry, &mut cold.0);
            stub.encode(named, &mut cold.0);
            cold.1 += 1;
        } else {
            encode_entry(entry, out);
            self.header.count += 1;
        }
    }

    /// Completes the slice, and appends a [`COLD`] slice with the cold entries.
    fn close_with(self, cold: &mut (Vec<u8>, u32), crc: &mut u32, out: &mut Vec<u8>) -> u64 {
        let db = Db::new(self.header.db);
        let entries = self.close(crc, out);
        let mut slice = Slice::open(COLD, db, 0, out);
        slice.header.count = std::mem::take(&mut cold.1);
        out.append(&mut cold.0);
        entries + slice.close(crc, out)
    }

    /// Completes the slice. A slice without entries is removed.
    fn close(self, crc: &mut u32, out: &mut Vec<u8>) -> u64 {
        if self.header.count == 0 {
            out.truncate(self.start);
            return 0;
        }
        self.finish(crc, out)
    }

    pub(crate) fn finish(mut self, crc: &mut u32, out: &mut Vec<u8>) -> u64 {
        let body_bytes = self.body_bytes(out);
        self.header.body_bytes =
            u32::try_from(body_bytes).expect("a slice is at most one key and value above 32 KiB");
        let header = self.header.encode();
        *crc = base::crc32c_append(*crc, &header);
        let body_start = self.body_start();
        out[self.start..self.start + SliceHeader::BYTES].copy_from_slice(&header);
        out[self.start + SliceHeader::BYTES..body_start].copy_from_slice(&crc.to_le_bytes());
        *crc = base::crc32c_append(*crc, &out[body_start..]);
        out.extend_from_slice(&crc.to_le_bytes());
        u64::from(self.header.count)
    }
}

pub(crate) fn write_end(entries: u64, crc: &mut u32, out: &mut Vec<u8>) {
    let end = SliceHeader::end(entries).encode();
    debug_assert_eq!(end[0], END);
    *crc = base::crc32c_append(*crc, &end);
    out.extend_from_slice(&end);
    out.extend_from_slice(&crc.to_le_bytes());
}

/// The state that a snapshot copies when it begins. The fields are those of [`Snapshot`].
pub(crate) struct Contents {
    pub(crate) header: StreamHeader,
    pub(crate) parts: Vec<(u8, Vec<u8>)>,
    pub(crate) full: bool,
    pub(crate) texts: Vec<Text>,
    pub(crate) staged: Vec<Record>,
    pub(crate) dbs: Vec<Db>,
}

impl Snapshot {
    pub(crate) fn new(epoch: u8, contents: Contents) -> Snapshot {
        Snapshot {
            epoch,
            header: Some(contents.header),
            parts: contents.parts,
            full: contents.full,
            texts: contents.texts.into_iter(),
            staged: contents.staged.into_iter(),
            graphs: GraphCursor::default(),
            crc: 0,
            entries: 0,
            dbs: contents.dbs,
            swaps: Swaps::default(),
            position: Position::default(),
            kept: VecDeque::new(),
            kept_bytes: 0,
            aside: Vec::new(),
            open: None,
            written: Vec::new(),
            cold: (Vec::new(), 0),
            segments: Segments::new(),
        }
    }

    /// Whether the entry belongs to the snapshot and was not written yet.
    pub(crate) fn lacks(&self, entry: Entry<'_>) -> bool {
        entry.epoch() != self.epoch
    }

    /// Takes ownership of an unwritten entry that was removed from the keyspace.
    pub(crate) fn keep(&mut self, db: Db, item: Item) {
        let (db, bytes) = (self.swaps.origin(db), item.occupied().allocated_bytes());
        self.kept_bytes += bytes;
        self.kept.push_back(Kept { db, item, bytes });
    }

    /// Saves a copy of an unwritten entry that is about to change.
    pub(crate) fn keep_copy(&mut self, db: Db, entry: Entry<'_>) {
        let kept = Kept::copy_of(self.swaps.origin(db), entry);
        self.kept_bytes += kept.bytes;
        self.kept.push_back(kept);
    }

    /// Records that two databases were swapped.
    pub(crate) fn note_swap(&mut self, one: Db, other: Db) {
        self.swaps.swap(one, other);
    }

    /// Returns all values that the snapshot holds, for the caller to free.
    pub(crate) fn into_items(self) -> Vec<Item> {
        let open = self.open.into_iter().map(|(kept, _)| kept);
        let kept = self.kept.into_iter().chain(open).map(|kept| kept.item);
        kept.chain(self.written).collect()
    }

    /// Takes ownership of a flushed database, or returns it if the snapshot needs none of its entries.
    pub(crate) fn set_aside(&mut self, db: Db, database: Database) -> Option<Database> {
        let db = self.swaps.origin(db);
        let is_aside = self.aside.iter().any(|(aside, _)| *aside == db);
        if is_aside || !self.dbs.contains(&db) || self.position.slot == Slot::COUNT {
            return Some(database);
        }
        self.aside.push((db, database));
        None
    }

    pub(crate) fn memory_used(&self) -> usize {
        let aside = self
            .aside
            .iter()
            .map(|(_, database)| database.memory_used());
        self.kept_bytes + aside.sum::<usize>()
    }

    /// Appends slices until `budget` bytes were written or skipped. Returns true when the snapshot is complete.
    pub(crate) fn step(
        &mut self,
        databases: &PerDb<Database>,
        save_graph: impl FnOnce(&mut GraphCursor, usize, &mut Vec<u8>) -> bool,
        hasher: Hasher,
        budget: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let start = out.len();
        if let Some(header) = self.header.take() {
            let bytes = header.encode();
            self.crc = base::crc32c(&bytes);
            out.extend_from_slice(&bytes);
            out.extend_from_slice(&self.crc.to_le_bytes());
            for (kind, part) in std::mem::take(&mut self.parts) {
                let mut slice = Slice::open(kind, Db::default(), 0, out);
                slice.header.count = u32::from(self.full && kind == SETTINGS);
                out.extend_from_slice(&part);
                slice.finish(&mut self.crc, out);
            }
        }
        for text in self.texts.by_ref() {
            let slice = Slice::open(TEXT, Db::default(), 0, out);
            text.encode(out);
            slice.finish(&mut self.crc, out);
            if out.len() - start >= budget {
                return false;
            }
        }
        for record in self.staged.by_ref() {
            let mut slice = Slice::open(STAGED, Db::default(), 0, out);
            slice.header.kind = record.encode(&mut self.segments, out);
            slice.finish(&mut self.crc, out);
            if out.len() - start >= budget {
                return false;
            }
        }
        let mut skipped = 0;
        while self.open.is_some() || !self.kept.is_empty() || self.position.slot < Slot::COUNT {
            if out.len() - start + skipped >= budget.max(1) {
                return false;
            }
            if self.open.is_some() {
                self.write_piece(out);
            } else if !self.kept.is_empty() {
                self.write_kept(out);
            } else {
                let budget_left = budget.saturating_sub(out.len() - start + skipped);
                skipped += self.walk(databases, hasher, budget_left, out);
            }
        }
        // The vector graphs of search indexes come last. Write only one slice of them per step, because they are slow to produce for
        // their size: each small record requires hashing a whole vector.
        let slice = Slice::open(GRAPH, Db::default(), 0, out);
        if save_graph(&mut self.graphs, slice.body_start() + SLICE_BYTES, out) {
            slice.finish(&mut self.crc, out);
            return false;
        }
        out.truncate(slice.start);
        write_end(self.entries, &mut self.crc, out);
        true
    }

    fn write_kept(&mut self, out: &mut Vec<u8>) {
        let Some(&Kept { db, .. }) = self.kept.front() else {
            return;
        };
        let mut slice = Slice::open(KEPT, db, 0, out);
        while slice.body_bytes(out) + self.cold.0.len() < SLICE_BYTES
            && let Some(kept) = self.kept.pop_front_if(|kept| kept.db == db)
        {
            if has_parts(kept.item.occupied()) {
                self.open = Some((kept, Progress::default()));
                break;
            }
            slice.push(
                kept.item.occupied(),
                &mut self.cold,
                &mut self.segments,
                out,
            );
            self.kept_bytes -= kept.bytes;
        }
        self.entries += slice.close_with(&mut self.cold, &mut self.crc, out);
    }

    /// Writes the next piece of the open entry.
    fn write_piece(&mut self, out: &mut Vec<u8>) {
        let Some((kept, progress)) = &mut self.open else {
            return;
        };
        let entry = kept.item.occupied();
        let slice = Slice::open(PIECE, kept.db, 0, out);
        let until = slice.body_start() + SLICE_BYTES;
        if *progress == Progress::default() {
            encode_head(entry, out);
        }
        let object = entry.object().expect("a value with parts is an object");
        let runs = &mut RunWriter::stubs(&mut self.segments);
        let next = object.write_piece_as(runs, *progress, until, out);
        self.entries += slice.close_piece(next.is_none(), &mut self.crc, out);
        match next {
            Some(next) => *progress = next,
            None => {
                self.kept_bytes -= kept.bytes;
                self.written
                    .extend(self.open.take().map(|(kept, _)| kept.item));
            }
        }
    }

    /// Writes at most one slice from the table at the current position, and advances the position. Returns the cost of the entries that
    /// it skipped, at `SKIP_BYTES` each. The slice ends early once that cost exceeds `budget_left`.
    fn walk(
        &mut self,
        databases: &PerDb<Database>,
        hasher: Hasher,
        budget_left: usize,
        out: &mut Vec<u8>,
    ) -> usize {
        let Position { slot, db, hash } = self.position;
        let Some(&db) = self.dbs.get(db) else {
            self.position = Position {
                slot: slot + 1,
                db: 0,
                hash: 0,
            };
            return 0;
        };
        let slot = Slot::new(slot as u16);
        let aside = self.aside.iter_mut().find(|(aside, _)| *aside == db);
        // After a flush, the live database holds only new keys, so read the one that was set aside.
        let database = match &aside {
            Some((_, database)) => database,
            None => &databases[self.swaps.current(db)],
        };
        let mut skipped = 0;
        let mut rest = None;
        let table = database.slot(slot).filter(|table| table.table.len() > 0);
        if let Some(table) = table {
            let mut slice = Slice::open(WALK, db, slot.number(), out);
            let items = || table.table.range(hasher, hash, u64::MAX).map(|it| it.1);
            let mut ahead = items();
            ahead.by_ref().take(LOOKAHEAD).for_each(Item::prefetch);
            for item in items() {
                if let Some(later) = ahead.next() {
                    later.prefetch();
                }
                let entry = item.occupied();
                if slice.body_bytes(out) + self.cold.0.len() >= SLICE_BYTES || skipped > budget_left
                {
                    rest = Some(hasher.hash(entry.key()));
                    break;
                }
                if entry.epoch() == self.epoch {
                    skipped += SKIP_BYTES;
                } else if has_parts(entry) {
                    entry.set_epoch(self.epoch);
                    let kept = Kept::copy_of(db, entry);
                    self.kept_bytes += kept.bytes;
                    self.open = Some((kept, Progress::default()));
                    rest = Some(hasher.hash(entry.key()));
                    break;
                } else {
                    slice.push(entry, &mut self.cold, &mut self.segments, out);
                    entry.set_epoch(self.epoch);
                }
            }
            self.entries += slice.close_with(&mut self.cold, &mut self.crc, out);
        }
        match rest {
            Some(hash) => self.position.hash = hash,
            None => {
                self.position = Position {
                    db: self.position.db + 1,
                    hash: 0,
                    ..self.position
                };
                if let Some((_, database)) = aside
                    && database
                        .slot(slot)
                        .is_some_and(|table| table.table.len() <= SPLIT_AT)
                {
                    database.free_slot(slot, &mut self.written);
                }
            }
        }
        skipped
    }
}

impl Kept {
    fn copy_of(db: Db, entry: Entry<'_>) -> Kept {
        let item = Item::copy_of(entry, &entry.head());
        let bytes = if has_parts(entry) {
            size_class(entry.key().len())
        } else {
            item.occupied().allocated_bytes()
        };
        Kept { db, item, bytes }
    }
}

fn has_parts(entry: Entry<'_>) -> bool {
    entry.object().is_some_and(|object| object.has_parts())
}

/// A snapshot's position in the HNSW graphs of the search indexes' vector fields.
#[derive(Default)]
pub(crate) struct GraphCursor {
    /// The current index and field. Earlier graphs are complete.
    pub(crate) graph: (String, FieldId),
    /// Whether the graph is being copied from the snapshot that this replica loaded, because the index has not finished restoring it.
    pub(crate) is_copy: bool,
    pub(crate) chunk: usize,
    pub(crate) position: usize,
}
