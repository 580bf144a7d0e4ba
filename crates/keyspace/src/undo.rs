//! The undo log of a script: what the keyspace needs to return to its state before the script.
//!
//! Every write primitive reports to the log before it changes a key. A removed or replaced value moves into the log. A small
//! value is copied before its first change, and a large one gets [`Edits`]. Records are undone in reverse order. Once a key's
//! whole former state is saved, its further changes are not recorded. So time and memory follow what the script changes.
//!
//! Invariants: the log never outlives a command or its trial, so it is not part of the state. Its size is a function of the state and the
//! command, because budgets count it. A running snapshot pauses while it is open, and gets the removed values at the end.

pub(crate) mod edits;
pub(crate) mod trial;

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use base::{Db, Swaps};

use self::edits::Edits;
use crate::events::EventMark;
use crate::imports::Guards;
use crate::keyspace::{Discarded, Keyspace};
use crate::tables::database::Database;
use crate::tables::entry::{Entry, Head, Item};
use crate::tables::hasher::Hasher;
use crate::tables::places::Placed;
use crate::versions::DatabaseMarks;

/// Up to this many records are searched without an index.
const FEW_RECORDS: usize = 16;
/// What a record takes beside its key and value.
const RECORD_BYTES: usize = 64;
/// A string up to this length is copied instead of edited.
const SHORT_STRING_BYTES: usize = 512;
/// RENAME copies a value up to this size.
const SHORT_RENAME_BYTES: usize = 4 << 10;
/// With this many records, RENAME copies any value. A rename that does not copy needs a record each time, even in a loop.
const RENAME_RECORDS_MAX: usize = 1 << 16;
/// Budgets ignore this much of the log, so that a script which frees memory can finish on a full node.
const UNCOUNTED_BYTES: usize = 32 << 20;
/// Beyond the hard ceiling, the log may allocate this much.
const LEAST_ALLOCATED_BYTES: usize = 64 << 20;

/// See the module. Databases have the numbers that they had when it was opened.
#[derive(Default)]
pub(crate) struct Undo {
    /// Set while the log is open.
    events: Option<EventMark>,
    /// As they were when it was opened, if they were armed.
    guards: Option<Guards>,
    records: Vec<Record>,
    /// The last record for each [`Record::id`], once there are more than [`FEW_RECORDS`].
    index: HashMap<u64, usize, BuildHasherDefault<Prehashed>>,
    /// Set by the first flush or swap.
    databases: Option<Box<Databases>>,
    /// The size of the records and copies.
    allocated_bytes: usize,
    /// The size of the removed values and of the edits.
    removed_bytes: usize,
    /// The size of the edited values that may be cold.
    loaded_bytes: usize,
    /// What [`Keyspace::withhold_removed`] has taken from the headroom since the log was opened.
    pub(crate) withheld_bytes: usize,
    /// Set by [`Keyspace::pin_undo`].
    pub(crate) pin: Option<Pin>,
}

/// What has happened while the log was pinned.
#[derive(Default)]
pub(crate) struct Pin {
    wants_rollback: bool,
    pub(crate) has_skipped_eviction: bool,
}

struct Databases {
    swaps: Swaps,
    /// What the first flush of each database removed.
    flushed: Vec<(Db, Database)>,
    marks: DatabaseMarks,
}

struct Record {
    /// A hash of database and key.
    id: u64,
    db: Db,
    /// The key, with its former head; with its former value only for [`Before::Whole`].
    item: Item,
    before: Before,
}

enum Before {
    Absent,
    Whole,
    Edited(Box<Edits>),
    /// The key got its value from the one with this head.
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

/// What the log has of a key.
#[derive(PartialEq, Eq)]
enum Saved {
    Nothing,
    /// The edits of the record at that position.
    Edits(usize),
    /// All that a rollback needs, whatever happens to the key from now on.
    All,
}

/// An item with the head of an entry and no value.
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

    fn origin(&self, db: Db) -> Db {
        let all = self.databases.as_ref();
        all.map_or(db, |all| all.swaps.origin(db))
    }

    fn is_flushed(&self, origin: Db) -> bool {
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
        // After a collision the key is saved again, which does no harm.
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

    /// Whether the log wants the current value of a key when it is replaced.
    #[inline]
    pub(crate) fn lacks(&self, db: Db, hash: u64, key: &[u8]) -> bool {
        self.is_open() && self.saved(db, hash, key) != Saved::All
    }

    /// Takes over a removed item that the log [lacks](Undo::lacks).
    pub(crate) fn keep(&mut self, db: Db, hash: u64, item: Item) {
        self.removed_bytes += item.occupied().data_bytes();
        self.push(db, hash, item, Before::Whole);
    }

    /// An absent key is about to get this item.
    #[inline]
    pub(crate) fn before_insert(&mut self, db: Db, hash: u64, item: &Item) {
        if self.is_open() && self.lacks(db, hash, item.key()) {
            self.push_head(db, hash, head_of(item.occupied(), 0), Before::Absent);
        }
    }

    /// An entry is about to change in place. The change must be recorded in the edits, if there are any.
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

    /// The edits of some record have grown by this much.
    ///
    /// The first edit of a value that may be cold counts at least its size, `loaded_bytes`: the log pins it, or a rollback loads it.
    /// That begins only once the earlier such values exceed `hot_bytes`, for which others can spill.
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

    /// An entry is about to get another key. What this returns goes to [`Undo::after_rename`].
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

    fn close(&mut self) -> Option<Box<Databases>> {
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

impl Keyspace {
    /// Opens the undo log, unless it is open. [`Keyspace::keep_changes`] or [`Keyspace::roll_back`] must close it within the same
    /// command.
    #[inline]
    pub fn begin_undo(&mut self) {
        if !self.undo.is_open() {
            self.undo.events = Some(self.events.mark());
            let guards = &self.versions.guards;
            self.undo.guards = guards.is_armed().then(|| guards.clone());
        }
    }

    /// Opens the undo log for more than one script: only [`Keyspace::keep_pinned`] and [`Keyspace::roll_back_pinned`] close it.
    pub fn pin_undo(&mut self) {
        self.begin_undo();
        self.undo.pin = Some(Pin::default());
    }

    /// Whether [`Keyspace::pin_undo`] has opened the log.
    pub fn is_undo_pinned(&self) -> bool {
        self.undo.pin.is_some()
    }

    /// Whether the log is pinned and a script has called [`Keyspace::roll_back`], which did nothing.
    pub fn wants_rollback(&self) -> bool {
        self.undo.pin.as_ref().is_some_and(|pin| pin.wants_rollback)
    }

    /// Whether the log is pinned and the budget has asked for an eviction, which the log cannot record.
    pub fn has_skipped_eviction(&self) -> bool {
        (self.undo.pin.as_ref()).is_some_and(|pin| pin.has_skipped_eviction)
    }

    /// [`Keyspace::keep_changes`], if the log is pinned.
    pub fn keep_pinned(&mut self) -> Option<Discarded> {
        self.undo.pin.take()?;
        self.keep_changes()
    }

    /// [`Keyspace::roll_back`], if the log is pinned.
    pub fn roll_back_pinned(&mut self) -> Option<Discarded> {
        self.undo.pin.take()?;
        self.roll_back()
    }

    /// Whether the undo log has taken all memory below the hard ceiling, and more than any script may use.
    #[inline]
    pub fn is_undo_full(&self) -> bool {
        self.undo.allocated_bytes > LEAST_ALLOCATED_BYTES && self.memory_headroom() == 0
    }

    fn undo_databases(&mut self) -> &mut Databases {
        self.undo.databases.get_or_insert_with(|| {
            Box::new(Databases {
                swaps: Swaps::default(),
                flushed: Vec::new(),
                marks: self.versions.database_marks(),
            })
        })
    }

    /// Takes over a flushed database while the log is open. Gives it back if the script itself has filled it.
    pub(crate) fn undo_flush(&mut self, db: Db, database: Database) -> Option<Database> {
        let origin = self.undo.origin(db);
        if self.undo.is_flushed(origin) {
            return Some(database);
        }
        self.undo.removed_bytes += database.data_bytes();
        self.undo_databases().flushed.push((origin, database));
        None
    }

    /// The databases of these numbers are about to be swapped.
    pub(crate) fn undo_swap(&mut self, one: Db, other: Db) {
        if self.undo.is_open() {
            self.undo_databases().swaps.swap(one, other);
        }
    }

    /// Closes the undo log and keeps the changes. Returns the databases that were flushed, if any.
    pub fn keep_changes(&mut self) -> Option<Discarded> {
        if self.undo.pin.is_some() {
            return None;
        }
        while let Some(Record {
            db, item, before, ..
        }) = self.undo.records.pop()
        {
            match before {
                Before::Whole => {
                    let all = self.undo.databases.as_ref();
                    self.keep_or_drop(all.map_or(db, |all| all.swaps.current(db)), item);
                }
                Before::Edited(edits) if edits.has_whole() => {
                    let whole = edits.into_former(None);
                    self.drop_item(Item::boxed(&item.occupied().head(), whole));
                }
                _ => {}
            }
        }
        let mut all = self.undo.close()?;
        let mut discarded = Discarded::default();
        for (origin, database) in std::mem::take(&mut all.flushed) {
            discarded._databases.extend(match &mut self.snapshot {
                Some(snapshot) => snapshot.set_aside(all.swaps.current(origin), database),
                None => Some(database),
            });
        }
        Some(discarded)
    }

    /// Closes the undo log, restores all keys with their versions, and drops the notifications since [`Keyspace::begin_undo`].
    /// Returns what the script has put into flushed databases, if any.
    pub fn roll_back(&mut self) -> Option<Discarded> {
        if let Some(pin) = &mut self.undo.pin {
            pin.wants_rollback = true;
            return None;
        }
        self.events.rewind(self.undo.events?);
        if let Some(guards) = self.undo.guards.take() {
            self.versions.guards = guards;
        }
        let discarded = self.undo.databases.take();
        let discarded = discarded.map(|all| self.restore_databases(*all));
        while let Some(record) = self.undo.records.pop() {
            self.restore(record);
        }
        self.undo.close();
        discarded
    }

    fn restore_databases(&mut self, mut all: Databases) -> Discarded {
        for origin in all.swaps.dbs().iter() {
            let current = all.swaps.current(origin);
            all.swaps.swap(origin, current);
            self.databases.swap(origin, current);
            if let Some(snapshot) = &mut self.snapshot {
                snapshot.note_swap(origin, current);
            }
        }
        self.versions.restore_database_marks(all.marks);
        let mut discarded = Discarded::default();
        for (db, database) in all.flushed {
            discarded._databases.push(self.databases.take(db));
            if database.memory_used() > 0 {
                self.databases[db] = database;
            }
        }
        discarded
    }

    /// Undoes one record. It works on the tables, so that it draws no version, sends no notification and expires nothing.
    fn restore(&mut self, record: Record) {
        let Record {
            db, item, before, ..
        } = record;
        let (hasher, place) = (self.hasher, self.hasher.locate(item.key()));
        let database = self.database_mut(db);
        let spot = database.find(hasher, place, item.key()).ok();
        let mut current = spot.map(|spot| database.remove(hasher, place, spot));
        let former = match before {
            Before::Absent => None,
            Before::Whole => Some(item),
            Before::Edited(edits) => {
                let head = item.occupied().head();
                // A cold value stays so if only its head has changed, or if it is damaged.
                let stays_cold = |it: &mut Item| {
                    it.occupied().stub().is_some()
                        && !edits.has_whole()
                        && (edits.is_empty() || !it.thaw())
                };
                Some(match current.take_if(stays_cold) {
                    Some(cold) => Item::copy_of(cold.occupied(), &head),
                    None => Item::boxed(&head, edits.into_former(current.as_mut())),
                })
            }
            Before::Renamed(from) => {
                let moved = current.take().expect("later changes are undone");
                let mut moved = moved.renamed(from.key());
                moved.set_version(from.occupied().version());
                Some(moved)
            }
        };
        if let Some(current) = current {
            self.drop_item(current);
        }
        if let Some(former) = former {
            let place = self.hasher.locate(former.key());
            let database = self.database_mut(db);
            let gap = database.find(hasher, place, former.key());
            database.insert(hasher, place, gap.expect_err("the key is absent"), former);
        }
    }
}

#[cfg(test)]
mod tests {
    use base::Timestamp;

    use super::*;
    use crate::ShardState;
    use crate::{Absent, Class, Classes, End, Expiry, StreamId};

    /// One large value of each type.
    fn filled() -> ShardState {
        let mut keyspace = ShardState::new(1);
        keyspace.set(Db::default(), b"string", &vec![1; 1 << 20], Expiry::Clear);
        (1..5000).for_each(|number| change_all(&mut keyspace, number));
        keyspace
    }

    fn change_all(keyspace: &mut ShardState, number: u16) {
        let (db, make, text) = (Db::default(), Absent::Make, format!("element {number}"));
        let (text, ms) = (text.as_bytes(), u64::from(number));
        let changes = [
            keyspace.set_range(db, b"string", number.into(), text).err(),
            keyspace
                .change_list(db, b"list", make, |list| list.push(End::Head, &[text]))
                .err(),
            keyspace
                .change_hash(db, b"hash", make, |hash| hash.set(text, text))
                .err(),
            keyspace
                .change_members(db, b"set", make, |set| set.add(text))
                .err(),
            keyspace
                .change_sorted_set(db, b"sorted", make, |set| set.set(text, 1.0))
                .err(),
            keyspace
                .change_stream(db, b"stream", make, |stream| {
                    stream.append(StreamId { ms, seq: 0 }, &[text, text]);
                })
                .err(),
        ];
        assert!(changes.iter().all(Option::is_none));
    }

    #[test]
    fn small_changes_to_large_values_copy_none_of_them() {
        let (mut keyspace, db) = (filled(), Db::default());
        let address = |keyspace: &ShardState| {
            keyspace
                .entry(db, b"string")
                .unwrap()
                .string()
                .unwrap()
                .as_ptr()
        };
        let before = (keyspace.data_bytes(), address(&keyspace));
        keyspace.events.want(Classes::ALL.with(Class::New));
        keyspace.begin_undo();
        change_all(&mut keyspace, 5000);
        keyspace.rename(db, b"string", b"other");
        keyspace.set_expiry(db, b"other", Some(Timestamp::from_millis(9)));
        let undo = &keyspace.undo;
        assert!(undo.allocated_bytes + undo.removed_bytes < 2000);
        let is_copy =
            |record: &Record| matches!(&record.before, Before::Edited(edits) if edits.has_whole());
        assert!(!undo.records.iter().any(is_copy));
        keyspace.roll_back();
        keyspace.check();
        assert_eq!((keyspace.data_bytes(), address(&keyspace)), before);
        assert_eq!(keyspace.events.take(), []);
    }

    #[test]
    fn a_loop_of_changes_takes_bounded_memory() {
        let (mut keyspace, db) = (filled(), Db::default());
        let size = keyspace.data_bytes();
        keyspace.begin_undo();
        for _ in 0..100_000 {
            keyspace.set_range(db, b"string", 0, b"x").unwrap();
            keyspace.set(db, b"short", b"x", Expiry::Clear);
            keyspace.remove(db, b"short");
        }
        assert_eq!(keyspace.undo.records.len(), 2);
        assert!(keyspace.undo.removed_bytes < 3 << 20);
        keyspace.roll_back();
        keyspace.check();
        assert_eq!(keyspace.data_bytes(), size);
        assert_eq!(
            keyspace.entry(db, b"string").unwrap().string().unwrap()[0],
            1
        );
    }
}
