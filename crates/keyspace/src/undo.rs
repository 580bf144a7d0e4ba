//! The undo log of a script, from which the keyspace can be restored to its state before the script.
//!
//! Every write primitive reports to the log before it changes a key. A removed or replaced value moves into the log. A small value is
//! copied before its first change, and a large one gets [`Edits`]. Records are undone in reverse order. Once a key's whole former state is
//! saved, its further changes are not recorded. So time and memory are proportional to the script's changes.
//!
//! Invariants: the log is closed before the command ends, or at the latest when the leader's trial run of it ends, so it is not
//! replicated. Memory budgets count its size, which must therefore depend only on the state and the command, and be equal on all
//! replicas. A running snapshot pauses while the log is open, and receives the removed values at the end.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use base::{Db, Swaps};

use crate::database::Database;
use crate::entry::{Entry, Head, Item};
use crate::events::EventMark;
use crate::import_guards::Guards;
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::types::edits::Edits;
use crate::versions::DatabaseMarks;

/// Up to this many records are searched without an index.
const FEW_RECORDS: usize = 16;
/// The memory overhead of a record.
const RECORD_BYTES: usize = 64;
/// A string up to this length is copied instead of edited.
const SHORT_STRING_BYTES: usize = 512;
/// RENAME saves a copy of a value up to this size. For a larger value it records only the rename.
const SHORT_RENAME_BYTES: usize = 4 << 10;
/// Once the log has this many records, RENAME saves a copy of a value of any size. Later changes to a copied key need no records,
/// whereas a script that renames a large value in a loop would otherwise add a record each time.
const RENAME_RECORDS_MAX: usize = 1 << 16;
/// Budgets ignore this much of the log, so that a script which frees memory can finish on a full node.
const UNCOUNTED_BYTES: usize = 32 << 20;

/// The undo log. It refers to databases by the numbers that they had when it was opened.
#[derive(Default)]
pub(crate) struct Undo {
    /// The position of the recorded keyspace events when the log was opened, to which a rollback rewinds them. `None` while the log is
    /// closed.
    pub(crate) events: Option<EventMark>,
    /// The import guards, which record the keys that both an import and another client write to, as they were when the log was opened. A
    /// rollback restores them. `None` if no guard was recording.
    pub(crate) guards: Option<Guards>,
    pub(crate) records: Vec<Record>,
    /// The last record for each [`Record::id`], once there are more than [`FEW_RECORDS`].
    index: HashMap<u64, usize, BuildHasherDefault<Prehashed>>,
    /// The records for undoing flushes and swaps of whole databases. `None` until the first of them.
    pub(crate) databases: Option<Box<Databases>>,
    /// The size of the records and copies.
    pub(crate) allocated_bytes: usize,
    /// The size of the removed values and of the edits.
    pub(crate) removed_bytes: usize,
    /// The total size of the edited values that can spill, and that some replica may therefore have had to load from disk.
    loaded_bytes: usize,
    /// The size of the removed data that could spill to disk. It still counts as used memory, or new data could take the place of values
    /// that were on disk and used none. While the log is open, `Keyspace::withhold_removed` records the size here instead of lowering the
    /// memory budget, which a rollback would not restore.
    pub(crate) withheld_bytes: usize,
    /// Set by [`Keyspace::pin_undo`], which keeps the log open across several scripts.
    pub(crate) pin: Option<Pin>,
}

/// What happened while the log was *pinned*, that is, kept open across several scripts. A script's request to roll back then only sets
/// `wants_rollback`. An eviction could not be undone, so it is skipped and only sets `has_skipped_eviction`.
#[derive(Default)]
pub(crate) struct Pin {
    pub(crate) wants_rollback: bool,
    pub(crate) has_skipped_eviction: bool,
}

pub(crate) struct Databases {
    pub(crate) swaps: Swaps,
    /// The content that the first flush of each database removed.
    pub(crate) flushed: Vec<(Db, Database)>,
    pub(crate) marks: DatabaseMarks,
}

pub(crate) struct Record {
    /// A hash of database and key.
    id: u64,
    pub(crate) db: Db,
    /// The key with its former metadata. It also holds the former value, but only for [`Before::Whole`].
    pub(crate) item: Item,
    pub(crate) before: Before,
}

pub(crate) enum Before {
    Absent,
    Whole,
    Edited(Box<Edits>),
    /// The key received its value by a rename. Holds the name and metadata of the source key.
    Renamed(Item),
}

/// Hashes a [`Record::id`] to itself.
#[derive(Default)]
struct Prehashed(u64);

impl std::hash::Hasher for Prehashed {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("ids are integers");
    }

    fn write_u64(&mut self, id: u64) {
        self.0 = id;
    }
}

/// How much of a key's former state the log has saved.
#[derive(PartialEq, Eq)]
enum Saved {
    Nothing,
    /// The changes so far, as edits in the record at this index of `records`.
    Edits(usize),
    /// Everything that a rollback needs, regardless of further changes to the key.
    All,
}

/// An item with the key and metadata (the *head*) of an entry, and no value.
fn head_of(entry: Entry<'_>, epoch: u8) -> Item {
    let head = entry.head();
    Item::string(&Head { epoch, ..head }, b"")
}

impl Undo {
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.events.is_some()
    }

    /// The memory that budgets count for the log.
    #[inline]
    pub(crate) fn counted_bytes(&self) -> usize {
        (self.allocated_bytes + self.removed_bytes).saturating_sub(UNCOUNTED_BYTES)
    }

    pub(crate) fn origin(&self, db: Db) -> Db {
        let all = self.databases.as_ref();
        all.map_or(db, |all| all.swaps.origin(db))
    }

    pub(crate) fn is_flushed(&self, origin: Db) -> bool {
        let all = self.databases.as_ref();
        all.is_some_and(|all| all.flushed.iter().any(|(db, _)| *db == origin))
    }

    #[inline]
    fn saved(&self, db: Db, hash: u64, key: &[u8]) -> Saved {
        let db = self.origin(db);
        if self.is_flushed(db) {
            return Saved::All;
        }
        let id = hash ^ u64::from(db.number());
        let last = match self.records.len() > FEW_RECORDS {
            true => self.index.get(&id).copied(),
            false => self.records.iter().rposition(|record| record.id == id),
        };
        // After a hash collision the key is saved again, which is harmless.
        let is_same =
            |at: &usize| self.records[*at].db == db && self.records[*at].item.key() == key;
        match last
            .filter(is_same)
            .map(|at| (at, &self.records[at].before))
        {
            None | Some((_, Before::Renamed(_))) => Saved::Nothing,
            Some((at, Before::Edited(edits))) if !edits.has_whole() => Saved::Edits(at),
            Some(_) => Saved::All,
        }
    }

    #[inline]
    fn push(&mut self, db: Db, hash: u64, item: Item, before: Before) {
        let db = self.origin(db);
        let id = hash ^ u64::from(db.number());
        self.allocated_bytes += RECORD_BYTES;
        self.records.push(Record {
            id,
            db,
            item,
            before,
        });
        if self.records.len() > FEW_RECORDS {
            let first = match self.index.is_empty() {
                true => 0,
                false => self.records.len() - 1,
            };
            let ids = self.records[first..].iter().map(|record| record.id);
            self.index.extend(ids.zip(first..));
        }
    }

    fn push_head(&mut self, db: Db, hash: u64, head: Item, before: Before) {
        self.allocated_bytes += head.key().len();
        self.push(db, hash, head, before);
    }

    fn push_copy(&mut self, db: Db, hash: u64, entry: Entry<'_>, epoch: u8) {
        self.allocated_bytes += entry.data_bytes();
        let head = entry.head();
        let copy = Item::copy_of(entry, &Head { epoch, ..head });
        self.push(db, hash, copy, Before::Whole);
    }

    /// Whether the log needs the current value of a key when it is replaced.
    #[inline]
    pub(crate) fn lacks(&self, db: Db, hash: u64, key: &[u8]) -> bool {
        self.is_open() && self.saved(db, hash, key) != Saved::All
    }

    /// Takes over a removed item that the log [lacks](Undo::lacks).
    pub(crate) fn keep(&mut self, db: Db, hash: u64, item: Item) {
        self.removed_bytes += item.occupied().data_bytes();
        self.push(db, hash, item, Before::Whole);
    }

    /// Records that `item` is about to be inserted at an absent key.
    #[inline]
    pub(crate) fn before_insert(&mut self, db: Db, hash: u64, item: &Item) {
        if self.is_open() && self.lacks(db, hash, item.key()) {
            self.push_head(db, hash, head_of(item.occupied(), 0), Before::Absent);
        }
    }

    /// Saves an entry that is about to change in place. If this returns edits, the caller must record the change in them.
    pub(crate) fn before_change(
        &mut self,
        db: Db,
        hash: u64,
        entry: Entry<'_>,
        hasher: Hasher,
        epoch: u8,
    ) -> Option<&mut Edits> {
        let at = match self.saved(db, hash, entry.key()) {
            Saved::All => return None,
            Saved::Edits(at) => at,
            Saved::Nothing
                if entry.has_parts() || entry.string_len().unwrap_or(0) > SHORT_STRING_BYTES =>
            {
                let edits = Before::Edited(Box::new(Edits::new(hasher)));
                self.push_head(db, hash, head_of(entry, epoch), edits);
                self.records.len() - 1
            }
            Saved::Nothing => {
                self.push_copy(db, hash, entry, epoch);
                return None;
            }
        };
        match &mut self.records[at].before {
            Before::Edited(edits) => Some(edits),
            _ => unreachable!("the record has edits"),
        }
    }

    /// Accounts for `bytes` of new edits.
    ///
    /// For the first edit of a value that can spill to disk, `loaded_bytes` is the value's size; otherwise it is 0. That edit counts as
    /// at least `loaded_bytes`, because the log keeps the value in memory, or a rollback must load it. But while the earlier such
    /// values total at most `hot_bytes`, only the edits count, because spilling other values can free that much.
    pub(crate) fn count_edits(
        &mut self,
        bytes: usize,
        loaded_bytes: usize,
        hot_bytes: Option<usize>,
    ) {
        let is_hot = hot_bytes.is_some_and(|hot| self.loaded_bytes <= hot);
        self.loaded_bytes += loaded_bytes;
        let loaded_bytes = if is_hot { 0 } else { loaded_bytes };
        self.allocated_bytes += loaded_bytes;
        self.removed_bytes += bytes.saturating_sub(loaded_bytes);
    }

    /// Saves an entry that is about to be renamed. Pass the result to [`Undo::after_rename`].
    pub(crate) fn before_rename(
        &mut self,
        db: Db,
        hash: u64,
        entry: Entry<'_>,
        epoch: u8,
    ) -> Option<Item> {
        if !self.lacks(db, hash, entry.key()) {
            return None;
        }
        if entry.data_bytes() > SHORT_RENAME_BYTES && self.records.len() < RENAME_RECORDS_MAX {
            return Some(head_of(entry, epoch));
        }
        self.push_copy(db, hash, entry, epoch);
        None
    }

    pub(crate) fn after_rename(&mut self, db: Db, hash: u64, key: &[u8], from: Item) {
        let head = from.occupied().head();
        let to = Item::string(&Head { key, ..head }, b"");
        self.allocated_bytes += from.key().len();
        self.push_head(db, hash, to, Before::Renamed(from));
    }

    pub(crate) fn close(&mut self) -> Option<Box<Databases>> {
        if self.records.capacity() > 4 * FEW_RECORDS {
            self.records = Vec::new();
        }
        if !self.index.is_empty() {
            self.index = HashMap::default();
        }
        (self.events, self.allocated_bytes, self.removed_bytes) = (None, 0, 0);
        (self.loaded_bytes, self.withheld_bytes, self.guards) = (0, 0, None);
        self.databases.take()
    }
}
