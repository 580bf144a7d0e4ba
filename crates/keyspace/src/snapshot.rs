//! Taking a snapshot while writes go on.
//!
//! `begin` gives the snapshot a number, the epoch. Entries carry the epoch of the snapshot that has
//! written them, or in whose course they were made; an entry with another one is what the snapshot
//! lacks. The walk goes through the slots and writes what is lacking. A write to an entry that is
//! lacking hands its old form to the snapshot first: the entry itself where it is replaced or
//! removed, a copy where it changes in place. So a write never pays more than one entry, and no
//! more than the changed part of the data exists twice. A flushed database is set aside whole, and the
//! walk goes on in it. Swapped databases are written under the numbers that they had at the beginning.
//!
//! A value made of parts is written piece by piece, over as many steps as it takes. The snapshot has it
//! frozen meanwhile: a copy that shares its parts, of which a write copies the one that it changes.

pub(crate) mod digest;
pub(crate) mod encoding;
pub(crate) mod loader;
pub(crate) mod plain;
pub(crate) mod scan;

use std::collections::VecDeque;

use base::{Db, PerDb, Slot, Swaps};

use crate::ShardState;
use crate::indexes::{GraphCursor, Indexes};
use crate::memory::size_class;
use crate::moves::Record;
use crate::scripts::Text;
use crate::snapshot::encoding::{
    COLD, END, GRAPH, HISTORY, IMPORTS, KEPT, LOCKS, MESSAGES, PIECE, REPLIES, REWRITES, SET_BACK,
    SETTINGS, SHARE, SLICE_BYTES, STAGED, SliceHeader, StreamHeader, TEXT, VERSION, VERSIONS, WALK,
    encode_entry, encode_head,
};
use crate::tables::database::Database;
use crate::tables::entry::{Entry, Item};
use crate::tables::hasher::Hasher;
use crate::tables::table::SPLIT_AT;
use crate::tier::{RunWriter, Segments};
use crate::types::object::Progress;

/// What passing over an entry that need not be written counts against a step's budget.
const PASS_BYTES: usize = 64;

/// A snapshot in the making; see the module.
pub(crate) struct Snapshot {
    epoch: u8,
    /// Until it is written.
    header: Option<StreamHeader>,
    /// The kinds and bodies of the slices that are written with the header.
    parts: Vec<(u8, Vec<u8>)>,
    /// Whether the shard was full.
    full: bool,
    /// Those that are not written yet.
    texts: std::vec::IntoIter<Text>,
    staged: std::vec::IntoIter<Record>,
    graphs: GraphCursor,
    crc: u32,
    entries: u64,
    /// The databases that held something at the beginning.
    dbs: Vec<Db>,
    /// Since the beginning.
    swaps: Swaps,
    position: Position,
    /// Former entries that were not written yet.
    kept: VecDeque<Kept>,
    /// The memory of those, and of what is being written in pieces.
    kept_bytes: usize,
    aside: Vec<(Db, Database)>,
    /// What is being written in pieces: nothing else is written before it is complete.
    open: Option<(Kept, Progress)>,
    /// Large values that were written, to be freed.
    written: Vec<Item>,
    /// The body of the [`COLD`] slice that follows the open one, and its number of entries.
    cold: (Vec<u8>, u32),
    /// The segments that it names so far.
    segments: Segments,
}

/// An entry as it was when the snapshot began.
struct Kept {
    db: Db,
    item: Item,
    /// The memory that it takes; what it shares with the keyspace does not count.
    bytes: usize,
}

/// Where the walk goes on: at a hash, in the table of a slot and one of `dbs`.
#[derive(Clone, Copy, Default)]
struct Position {
    slot: usize,
    db: usize,
    hash: u64,
}

/// A slice being written to the end of a buffer.
struct Slice {
    header: SliceHeader,
    start: usize,
}

impl Slice {
    fn open(kind: u8, db: Db, slot: u16, out: &mut Vec<u8>) -> Slice {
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

    /// Completes a slice that is a piece of an entry, and tells whether it is the last one.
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

    /// Appends an entry to `out`, or a cold one to `cold`.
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

    /// Completes the slice, and another one with the cold entries.
    fn close_with(self, cold: &mut (Vec<u8>, u32), crc: &mut u32, out: &mut Vec<u8>) -> u64 {
        let db = Db::new(self.header.db);
        let entries = self.close(crc, out);
        let mut slice = Slice::open(COLD, db, 0, out);
        slice.header.count = std::mem::take(&mut cold.1);
        out.append(&mut cold.0);
        entries + slice.close(crc, out)
    }

    /// Completes the slice; one without entries leaves nothing.
    fn close(self, crc: &mut u32, out: &mut Vec<u8>) -> u64 {
        if self.header.count == 0 {
            out.truncate(self.start);
            return 0;
        }
        self.finish(crc, out)
    }

    fn finish(mut self, crc: &mut u32, out: &mut Vec<u8>) -> u64 {
        let body_bytes = self.body_bytes(out);
        self.header.body_bytes =
            u32::try_from(body_bytes).expect("a slice is at most one key and value above 32 KiB");
        let header = self.header.encode();
        *crc = crc32c::crc32c_append(*crc, &header);
        let body_start = self.body_start();
        out[self.start..self.start + SliceHeader::BYTES].copy_from_slice(&header);
        out[self.start + SliceHeader::BYTES..body_start].copy_from_slice(&crc.to_le_bytes());
        *crc = crc32c::crc32c_append(*crc, &out[body_start..]);
        out.extend_from_slice(&crc.to_le_bytes());
        u64::from(self.header.count)
    }
}

fn write_end(entries: u64, crc: &mut u32, out: &mut Vec<u8>) {
    let end = SliceHeader::end(entries).encode();
    debug_assert_eq!(end[0], END);
    *crc = crc32c::crc32c_append(*crc, &end);
    out.extend_from_slice(&end);
    out.extend_from_slice(&crc.to_le_bytes());
}

impl Snapshot {
    /// Whether the entry belongs to the snapshot and was not written yet.
    pub(crate) fn lacks(&self, entry: Entry<'_>) -> bool {
        entry.epoch() != self.epoch
    }

    /// Takes over a lacking entry that the keyspace has no more.
    pub(crate) fn keep(&mut self, db: Db, item: Item) {
        let (db, bytes) = (self.swaps.origin(db), item.occupied().allocated_bytes());
        self.kept_bytes += bytes;
        self.kept.push_back(Kept { db, item, bytes });
    }

    /// Keeps the former state of a lacking entry that is about to change.
    pub(crate) fn keep_copy(&mut self, db: Db, entry: Entry<'_>) {
        let kept = Kept::copy_of(self.swaps.origin(db), entry);
        self.kept_bytes += kept.bytes;
        self.kept.push_back(kept);
    }

    /// The databases of these numbers were swapped.
    pub(crate) fn note_swap(&mut self, one: Db, other: Db) {
        self.swaps.swap(one, other);
    }

    /// All that the snapshot keeps of the values, to be freed.
    fn into_items(self) -> Vec<Item> {
        let open = self.open.into_iter().map(|(kept, _)| kept);
        let kept = self.kept.into_iter().chain(open).map(|kept| kept.item);
        kept.chain(self.written).collect()
    }

    /// Takes over a flushed database; gives it back if it holds nothing that is lacking.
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

    /// Appends slices until `budget` bytes were written or looked at; true when all is written.
    fn step(
        &mut self,
        databases: &PerDb<Database>,
        indexes: &Indexes,
        hasher: Hasher,
        budget: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let start = out.len();
        if let Some(header) = self.header.take() {
            let bytes = header.encode();
            self.crc = crc32c::crc32c(&bytes);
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
        let mut passed = 0;
        while self.open.is_some() || !self.kept.is_empty() || self.position.slot < Slot::COUNT {
            if out.len() - start + passed >= budget.max(1) {
                return false;
            }
            if self.open.is_some() {
                self.write_piece(out);
            } else if !self.kept.is_empty() {
                self.write_kept(out);
            } else {
                let room = budget.saturating_sub(out.len() - start + passed);
                passed += self.walk(databases, hasher, room, out);
            }
        }
        // One chunk in a step, because each record hashes a vector that is many times its size.
        let slice = Slice::open(GRAPH, Db::default(), 0, out);
        if indexes.save_graph(&mut self.graphs, slice.body_start() + SLICE_BYTES, out) {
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

    /// Writes the next piece of what is written in pieces.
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
        let object = entry.object().expect("what has parts is an object");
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

    /// Writes at most one slice of the table at the position, and moves on; gives what passing over
    /// entries cost, which may end the slice when it comes to `room`.
    fn walk(
        &mut self,
        databases: &PerDb<Database>,
        hasher: Hasher,
        room: usize,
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
        // What stands in a database after its flush is new.
        let database = match &aside {
            Some((_, database)) => database,
            None => &databases[self.swaps.current(db)],
        };
        let mut passed = 0;
        let mut rest = None;
        let table = database.slot(slot).filter(|table| table.table.len() > 0);
        if let Some(table) = table {
            let mut slice = Slice::open(WALK, db, slot.number(), out);
            for (_, item) in table.table.range(hasher, hash, u64::MAX) {
                let entry = item.occupied();
                if slice.body_bytes(out) + self.cold.0.len() >= SLICE_BYTES || passed > room {
                    rest = Some(hasher.hash(entry.key()));
                    break;
                }
                if entry.epoch() == self.epoch {
                    passed += PASS_BYTES;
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
        passed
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

impl ShardState {
    /// Marks this moment: the snapshot that the following steps write is of the state as it is now.
    ///
    /// # Panics
    /// If a snapshot is running.
    pub fn begin_snapshot(&mut self) {
        assert!(self.snapshot.is_none(), "one snapshot at a time");
        if self.stale_epochs == u8::MAX {
            // After 255 abandoned snapshots, the next number might stand in an entry already.
            let tables = self
                .databases
                .values()
                .flat_map(|database| database.slots_from(0));
            tables
                .flat_map(|(_, slot)| slot.table.iter())
                .for_each(|item| item.occupied().set_epoch(self.epoch));
            self.stale_epochs = 0;
        }
        self.epoch = self.epoch.wrapping_add(1);
        self.stale_epochs += 1;
        self.indexes.unsaved_steps = 0;
        let mut versions = Vec::new();
        self.versions.encode(&mut versions);
        let mut parts = vec![
            (VERSIONS, versions),
            (SETTINGS, self.settings.encoded().to_vec()),
            (SHARE, self.slots.encode()),
            (IMPORTS, self.imports.encode(&self.versions.guards)),
            (MESSAGES, self.messages.encode()),
            (SET_BACK, self.encode_set_back()),
            (REWRITES, self.rewrites.encode()),
        ];
        parts.retain(|(_, part)| !part.is_empty());
        if self.history != 0 {
            parts.insert(0, (HISTORY, self.history.to_le_bytes().to_vec()));
        }
        parts.extend(
            self.locks
                .records()
                .into_iter()
                .map(|record| (LOCKS, record)),
        );
        for (id, replies) in &self.kept_replies {
            let mut record = Vec::new();
            id.encode(&mut record);
            record.extend_from_slice(replies);
            parts.push((REPLIES, record));
        }
        self.keyspace.snapshot = Some(Box::new(Snapshot {
            epoch: self.epoch,
            parts,
            full: self.full,
            texts: self.scripts.texts().into_iter(),
            staged: self.staging.records.clone().into_iter(),
            header: Some(StreamHeader {
                version: VERSION,
                hash_seed: self.hasher.seed,
                stamp: self.stamp,
            }),
            graphs: GraphCursor::default(),
            crc: 0,
            entries: 0,
            dbs: self.dbs().filter(|&db| self.len(db) > 0).collect(),
            swaps: Swaps::default(),
            position: Position::default(),
            kept: VecDeque::new(),
            kept_bytes: 0,
            aside: Vec::new(),
            open: None,
            written: Vec::new(),
            cold: (Vec::new(), 0),
            segments: Segments::new(),
        }));
    }

    /// Appends the next part of the snapshot to `out`, about `budget_bytes` of it: the slice that
    /// reaches them (32 KiB, or a key and one element that is longer) is completed. True when the snapshot is complete, and over.
    ///
    /// # Panics
    /// If no snapshot is running.
    pub fn snapshot_step(&mut self, budget_bytes: usize, out: &mut Vec<u8>) -> bool {
        let keyspace = &mut self.keyspace;
        let snapshot = keyspace.snapshot.as_mut().expect("a snapshot is running");
        if keyspace.undo.is_open() {
            // A suspended script may hold entries that the snapshot lacks.
            return false;
        }
        let complete = snapshot.step(
            &keyspace.databases,
            &self.indexes,
            keyspace.hasher,
            budget_bytes,
            out,
        );
        keyspace.discarded.append(&mut snapshot.written);
        if !complete {
            return false;
        }
        keyspace.tier.snapshot_segments = std::mem::take(&mut snapshot.segments);
        self.stale_epochs = 0;
        self.abandon_snapshot();
        true
    }

    /// Ends the running snapshot, if there is one.
    pub fn abandon_snapshot(&mut self) {
        if let Some(snapshot) = self.snapshot.take() {
            let mut snapshot = *snapshot;
            let aside = std::mem::take(&mut snapshot.aside);
            self.leftovers
                .extend(aside.into_iter().map(|(_, database)| database));
            self.discarded.extend(snapshot.into_items());
        }
    }

    /// Whether a snapshot was begun and is neither complete nor abandoned.
    pub fn snapshot_running(&self) -> bool {
        self.snapshot.is_some()
    }
}
