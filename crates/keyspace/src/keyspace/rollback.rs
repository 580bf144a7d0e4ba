//! Opens and closes the [undo log](crate::undo), keeping or reverting the changes that it has recorded.
//!
//! Normally each script opens and closes the log itself. A caller that may have to undo several commands together, such as a
//! transaction or a leader's trial run, *pins* the log instead: it then stays open across scripts, and their attempts to close it are
//! ignored.

use base::{Db, Swaps};

use super::{Discarded, Keyspace};
use crate::database::Database;
use crate::entry::Item;
use crate::tables::buckets::Bucket;
use crate::undo::{Before, Databases, Pin, Record};

/// The undo log may always allocate this much, even if that exceeds `Budget::hard_bytes`.
const LEAST_ALLOCATED_BYTES: usize = 64 << 20;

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

    /// Opens the undo log and pins it, so that it stays open across several scripts. Only [`Keyspace::keep_pinned`] and
    /// [`Keyspace::roll_back_pinned`] close it.
    pub fn pin_undo(&mut self) {
        self.begin_undo();
        self.undo.pin = Some(Pin::default());
    }

    /// Whether [`Keyspace::pin_undo`] has opened the log.
    pub fn is_undo_pinned(&self) -> bool {
        self.undo.pin.is_some()
    }

    /// Whether a script has called [`Keyspace::roll_back`] while the log was pinned. Such a call rolls nothing back, and only sets this
    /// flag.
    pub fn wants_rollback(&self) -> bool {
        self.undo.pin.as_ref().is_some_and(|pin| pin.wants_rollback)
    }

    /// Whether the memory budget required an eviction while the log was pinned. The eviction was skipped, because it could not be
    /// undone.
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

    /// Whether the undo log has grown beyond `LEAST_ALLOCATED_BYTES`, and no memory is left below `Budget::hard_bytes`.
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

    /// Moves a flushed database into the open undo log. If the log already holds that database from an earlier flush, this one has only
    /// the script's own writes. A rollback does not need those, so it is returned for the caller to drop.
    pub(crate) fn undo_flush(&mut self, db: Db, database: Database) -> Option<Database> {
        let origin = self.undo.origin(db);
        if self.undo.is_flushed(origin) {
            return Some(database);
        }
        self.undo.removed_bytes += database.data_bytes();
        self.undo_databases().flushed.push((origin, database));
        None
    }

    /// Records that two databases are about to be swapped.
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

    /// Closes the undo log, restores all keys with their versions, and drops the notifications since [`Keyspace::begin_undo`]. Returns the
    /// data that the script wrote to flushed databases, if any.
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

    /// Undoes one record. Works directly on the tables, so that it assigns no version, sends no notification and expires nothing.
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
                // If the value has spilled to disk, keep it there and restore only its metadata, provided that the value itself has no
                // edits to revert, or cannot be loaded.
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
        let (db, make, text) = (Db::default(), Absent::Create, format!("element {number}"));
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
