//! The keyspace and how it is read.

use std::sync::atomic::AtomicUsize;

use base::defrag::{Cursor, Defrag, Pick};
use base::spare::Spare;
use base::{Db, DbSet, Feature, Format, PerDb, Rng, Slot, Timestamp};

use crate::events::Events;
use crate::memory::budget::Budget;
use crate::memory::eviction::Eviction;
use crate::metrics::Lookups;
use crate::snapshot::Snapshot;
use crate::tables::database::Database;
use crate::tables::entry::{Entry, Item};
use crate::tables::hasher::Hasher;
use crate::tier::Tier;
use crate::types::limits::Limits;
use crate::undo::Undo;
use crate::versions::Versions;

/// The keys and values of a shard, in all slots and databases. It is one part of a [`ShardState`](crate::ShardState).
pub struct Keyspace {
    pub(crate) hasher: Hasher,
    pub(crate) stamp: Timestamp,
    /// See [`Keyspace::time_limit`]. Not part of the state: each entry sets it.
    pub(crate) time_limit: Option<Timestamp>,
    /// Not part of the state: each entry sets it.
    pub(crate) format: Format,
    /// That of the last entry, also between entries. Not part of the state.
    pub(crate) logged_format: Format,
    /// See [`Keyspace::is_applying`].
    pub(crate) is_applying: bool,
    pub(crate) databases: PerDb<Database>,
    /// The number of the last snapshot, modulo 256. Entries that it has written, or that are newer,
    /// carry it.
    pub(crate) epoch: u8,
    /// How many numbers of snapshots entries may carry beside `epoch`.
    pub(crate) stale_epochs: u8,
    pub(crate) snapshot: Option<Box<Snapshot>>,
    /// Flushed databases that a snapshot has kept and needs no more; each new stamp frees a bit.
    pub(crate) leftovers: Vec<Database>,
    /// Large values that were removed, for [`Keyspace::take_discarded`].
    pub(crate) discarded: Vec<Item>,
    /// What those take that were removed by entries.
    pub(crate) discarded_bytes: usize,
    /// As the settings say.
    pub(crate) limits: Limits,
    /// Likewise.
    pub(crate) eviction: Eviction,
    /// Commands that may add something are refused.
    pub(crate) full: bool,
    /// Not part of the state: each entry sets it.
    pub(crate) budget: Budget,
    /// Not part of the state. See [`Keyspace::set_free_memory`].
    pub(crate) free_memory: AtomicUsize,
    /// Not part of the state. See [`Keyspace::set_busy_memory`].
    pub(crate) busy_memory: AtomicUsize,
    /// Not part of the state. See [`Keyspace::share_spare`].
    pub(crate) spare: std::sync::OnceLock<Spare>,
    /// Not part of the state. Data beyond this size is taken from `free_memory`.
    pub(crate) measured_data_bytes: AtomicUsize,
    /// Not part of the state: decided before each command.
    pub(crate) is_over_budget: bool,
    /// Not part of the state: each entry takes it. See [`Keyspace::take_scheduled_fields`].
    pub(crate) scheduled_fields: usize,
    /// The memory that prepared transactions have reserved. Budgets count it as used.
    pub(crate) reserved_bytes: usize,
    pub(crate) versions: Versions,
    /// Not part of the state.
    pub(crate) loaded_at: Timestamp,
    pub(crate) undo: Undo,
    /// Not part of the state.
    pub events: Events,
    /// Not part of the state.
    pub tier: Tier,
}

/// What was removed and is large. Dropping it frees the memory, which takes long where much was there; it
/// may be sent to another thread for that.
#[derive(Default)]
pub struct Discarded {
    pub(crate) _databases: Vec<Database>,
    pub(crate) _values: Vec<Item>,
    pub(crate) _indexes: Vec<Box<dyn Send + Sync>>,
}

impl Discarded {
    /// The number of values that it holds.
    pub fn objects(&self) -> usize {
        self._databases.iter().map(Database::len).sum::<usize>() + self._values.len()
    }

    /// Takes over what another one holds, or frees that now if it already holds much: a script that fills and flushes in
    /// a loop must not keep every generation.
    pub fn join(&mut self, mut other: Discarded) {
        const DATABASES_MAX: usize = 2 * Db::COUNT_MIN;
        other._databases.retain(|database| database.len() > 0);
        let held: usize = self._databases.iter().map(Database::data_bytes).sum();
        if held > crate::write::DISCARDED_BYTES || self._databases.len() > DATABASES_MAX {
            return;
        }
        let Discarded {
            _databases,
            _values,
            _indexes,
        } = other;
        self._indexes.extend(_indexes);
        self._databases.extend(_databases);
        self._values.extend(_values);
    }
}

const _: () = {
    const fn is_send_and_sync<T: Send + Sync>() {}
    is_send_and_sync::<crate::ShardState>();
    is_send_and_sync::<Discarded>();
    is_send_and_sync::<Entry<'_>>();
};

/// A SCAN cursor is a slot and this many of the first bits of a hash. All in all it has 53 bits, for
/// some clients keep cursors in a double.
pub(crate) const CURSOR_HASH_BITS: u32 = 39;

/// After this many draws of expired keys, [`Keyspace::random`] takes the next live one.
const RANDOM_DRAWS: u64 = 64;

/// The expiries of so many keys stand for those of a database.
const TTL_SAMPLE: usize = 1000;

impl Keyspace {
    pub(crate) fn new(hash_seed: u64) -> Keyspace {
        Keyspace {
            hasher: Hasher { seed: hash_seed },
            stamp: Timestamp::ZERO,
            time_limit: None,
            format: Format::LATEST,
            logged_format: Format::LATEST,
            is_applying: false,
            databases: PerDb::default(),
            epoch: 0,
            stale_epochs: 0,
            snapshot: None,
            leftovers: Vec::new(),
            discarded: Vec::new(),
            discarded_bytes: 0,
            limits: Limits::default(),
            eviction: Eviction::default(),
            full: false,
            budget: Budget::UNLIMITED,
            free_memory: AtomicUsize::new(usize::MAX),
            busy_memory: AtomicUsize::new(0),
            spare: std::sync::OnceLock::new(),
            measured_data_bytes: AtomicUsize::new(usize::MAX),
            is_over_budget: false,
            scheduled_fields: 0,
            reserved_bytes: 0,
            versions: Versions::default(),
            loaded_at: Timestamp::ZERO,
            undo: Undo::default(),
            events: Events::default(),
            tier: Tier::default(),
        }
    }

    /// The format whose semantics commands follow: that of the entry being applied, and the latest between entries.
    pub fn format(&self) -> Format {
        self.format
    }

    /// The format of the last entry; the latest before the first one.
    pub fn logged_format(&self) -> Format {
        self.logged_format
    }

    /// Whether an entry has begun and not ended, so that commands must have the same results on all replicas.
    pub fn is_applying(&self) -> bool {
        self.is_applying
    }

    /// The shard's time: the latest stamp of an entry, or of a transaction or move that it has taken part in. Part of the state.
    pub fn stamp(&self) -> Timestamp {
        self.stamp
    }

    /// The stamp of the snapshot that it was loaded from, which is the access time of the keys that were not used since.
    pub fn loaded_at(&self) -> Timestamp {
        self.loaded_at
    }

    /// During a [correction](crate::ShardState::correct_time): a later time stems from a wrong clock.
    pub fn time_limit(&self) -> Option<Timestamp> {
        self.time_limit
    }

    /// Whether that time is after the [limit](Keyspace::time_limit).
    pub fn is_ahead(&self, time: Timestamp) -> bool {
        self.time_limit.is_some_and(|limit| time > limit)
    }

    /// Takes over the time of another shard if that is later, so that no later command runs at an earlier time than a write
    /// that it can see. Format 2 keeps the clocks of shards apart.
    pub fn catch_up(&mut self, time: Timestamp) {
        if self.format.has(Feature::SharedTime) && !self.is_ahead(time) {
            self.raise_stamp(time);
        }
    }

    fn raise_stamp(&mut self, stamp: Timestamp) {
        let (new, changes) = (stamp.max(self.stamp), self.versions.changes());
        self.versions.times.advance(self.stamp, new, changes);
        self.stamp = new;
    }

    /// An entry with that stamp begins. The shard's time stays if it has [caught up](Keyspace::catch_up) with a later one.
    pub fn set_stamp(&mut self, stamp: Timestamp) {
        self.raise_stamp(stamp);
        // Nobody has taken them: then whoever writes on frees them.
        self.discarded.clear();
        self.discarded_bytes = 0;
        if let Some(database) = self.leftovers.last_mut()
            && !database.free_some(&mut self.discarded)
        {
            self.leftovers.pop();
        }
    }

    /// The large values that were removed since the last call, for the caller to drop where that
    /// delays nobody. What is not taken is dropped at the next stamp.
    pub fn take_discarded(&mut self) -> Option<Discarded> {
        self.discarded_bytes = 0;
        (!self.discarded.is_empty()).then(|| Discarded {
            _values: std::mem::take(&mut self.discarded),
            ..Discarded::default()
        })
    }

    /// Whether a snapshot or an emptied database has left memory behind for [`Keyspace::take_leftovers`].
    pub fn has_leftovers(&self) -> bool {
        !self.leftovers.is_empty()
            || !self.discarded.is_empty()
            || self.dbs().any(|db| self.is_emptied(db))
    }

    /// Whether a database has lost its last key, but still has its tables.
    fn is_emptied(&self, db: Db) -> bool {
        let database = self.database(db);
        database.len() == 0 && database.memory_used() > 0 && self.snapshot.is_none()
    }

    /// The deleted data that snapshots no longer need, which otherwise only later entries would free, and the tables of empty
    /// databases.
    pub fn take_leftovers(&mut self) -> Discarded {
        let mut discarded = self.take_discarded().unwrap_or_default();
        discarded._databases.append(&mut self.leftovers);
        for db in self.dbs().collect::<DbSet>().iter() {
            if self.is_emptied(db) {
                let mut emptied = self.databases.take(db);
                // Without these notes, the indexes would take it for a flush.
                if let Some(changed) = emptied.changed.take() {
                    self.databases[db].changed = Some(changed);
                }
                discarded._databases.push(emptied);
            }
        }
        discarded
    }

    /// The number of databases that commands may name.
    pub fn db_count(&self) -> usize {
        self.limits.databases
    }

    /// The databases in use, in ascending order. Replicas differ in which empty ones are among them.
    pub fn dbs(&self) -> impl Iterator<Item = Db> {
        self.databases.dbs()
    }

    #[inline]
    pub(crate) fn database(&self, db: Db) -> &Database {
        &self.databases[db]
    }

    #[inline]
    pub(crate) fn database_mut(&mut self, db: Db) -> &mut Database {
        &mut self.databases[db]
    }

    /// One [step](Cursor::step) over the allocations of keys and values. It changes only addresses, and loads nothing.
    pub fn defrag(&mut self, cursor: &mut Cursor, visits: usize, pick: Pick<'_>) -> bool {
        let dbs: Vec<Db> = self.databases.dbs().collect();
        let mut pick = |address, bytes| pick(address, crate::memory::size_class(bytes));
        cursor.step(visits, &mut pick, |walk| {
            walk.each(dbs.len(), |walk, at| self.databases[dbs[at]].defrag(walk));
        })
    }

    /// The entry of a key for a read, unless it expires at or before `now`. It counts among the [`Lookups`].
    #[inline]
    pub fn get(&self, db: Db, key: &[u8], now: Timestamp) -> Option<Entry<'_>> {
        let entry = self.live(db, key, now);
        Lookups::note(entry.is_some());
        entry
    }

    /// The entry of a key at the stamp, for a write.
    pub fn entry(&self, db: Db, key: &[u8]) -> Option<Entry<'_>> {
        self.live(db, key, self.stamp)
    }

    /// The entry of a key at that time, without counting the lookup.
    #[inline(always)]
    pub fn live(&self, db: Db, key: &[u8], now: Timestamp) -> Option<Entry<'_>> {
        let entry = self
            .database(db)
            .get(self.hasher, self.hasher.locate(key), key)?;
        entry.is_live(now).then_some(entry)
    }

    /// Whether the stamp tells of every key and hash field of a database whether it has expired by `now`. What has not
    /// expired by the stamp but has by then is gone or not as the next entry's stamp will say, and until
    /// then nobody may be told either. May say no where the stamp does tell.
    #[inline(always)]
    pub fn is_settled(&self, db: Db, now: Timestamp) -> bool {
        let earliest = self.database(db).next_expiry();
        now <= self.stamp || earliest.is_none_or(|expires_at| expires_at > now)
    }

    /// The same of one key, exactly.
    pub fn is_key_settled(&self, db: Db, key: &[u8], now: Timestamp) -> bool {
        let is_settled =
            |entry: Entry<'_>| entry.is_live(now) && !self.has_unsettled_field(entry, now);
        self.is_settled(db, now) || self.entry(db, key).is_none_or(is_settled)
    }

    /// The SCAN cursor from which a walk visits that slot and what comes after it.
    pub const fn cursor_at(slot: Slot) -> u64 {
        (slot.index() as u64) << CURSOR_HASH_BITS
    }

    /// The last SCAN cursor from which a walk visits that key. It is the same on all shards.
    pub fn cursor_of(&self, key: &[u8]) -> u64 {
        let place = self.hasher.place(key);
        Keyspace::cursor_at(place.slot) | place.hash >> (u64::BITS - CURSOR_HASH_BITS)
    }

    /// The slot in which a SCAN cursor goes on; `None` for one that no walk gives.
    pub const fn slot_of_cursor(cursor: u64) -> Option<Slot> {
        let slot = cursor >> CURSOR_HASH_BITS;
        if slot < Slot::COUNT as u64 {
            Some(Slot::new(slot as u16))
        } else {
            None
        }
    }

    /// Visits every entry of a database, in the order of (slot, hash).
    pub fn for_each(&self, db: Db, now: Timestamp, visit: &mut dyn FnMut(Entry<'_>)) {
        for (_, table) in self.database(db).slots_from(0) {
            table
                .table
                .iter()
                .map(Item::occupied)
                .filter(|entry| entry.is_live(now))
                .for_each(&mut *visit);
        }
    }

    /// An entry of a database, each with the same chance for a uniform `random`; none only if the
    /// database has no live key. Where most keys have expired, live ones behind long runs of
    /// expired ones have a greater chance.
    pub fn random(&self, db: Db, random: u64, now: Timestamp) -> Option<Entry<'_>> {
        let database = self.database(db);
        let keys = database.len() as u64;
        let mut last = None;
        for draw in 0..RANDOM_DRAWS.min(keys) {
            let index = (u128::from(mixed(random.wrapping_add(draw))) * u128::from(keys)) >> 64;
            let (slot, entry) = database.nth(index as usize)?;
            if entry.is_live(now) {
                return Some(entry);
            }
            last = Some((slot, self.hasher.hash(entry.key())));
        }
        let (start, hash) = last?;
        let after = database
            .slots_from(start.index())
            .flat_map(|(slot, table)| {
                let low = if slot == start { hash } else { 0 };
                table.table.range(self.hasher, low, u64::MAX)
            });
        let before = database
            .slots_from(0)
            .take_while(|(slot, _)| *slot <= start);
        let before = before.flat_map(|(_, table)| table.table.range(self.hasher, 0, u64::MAX));
        after
            .chain(before)
            .map(|(_, item)| item.occupied())
            .find(|entry| entry.is_live(now))
    }

    /// The number of keys, with those that have expired and wait for the sweep.
    pub fn len(&self, db: Db) -> usize {
        self.database(db).len()
    }

    /// How many of them have an expiry.
    pub fn expiring_len(&self, db: Db) -> usize {
        self.database(db).expiring_len()
    }

    /// The average time that keys with an expiry have left, in milliseconds: exactly for few of them, and of those in
    /// the first slots, which are as good as any others, for many.
    pub fn average_ttl_millis(&self, db: Db, now: Timestamp) -> u64 {
        let (mut count, mut sum) = (0, 0_u128);
        for (_, table) in self.database(db).slots_from(0) {
            for expires_at in table.expiries() {
                count += 1;
                sum += expires_at.since(now).as_millis();
            }
            if count >= TTL_SAMPLE {
                break;
            }
        }
        u64::try_from(sum / (count.max(1) as u128)).unwrap_or(u64::MAX)
    }

    /// The part of [`memory_used`](crate::ShardState::memory_used) that is deleted or overwritten, and only kept for a snapshot or not freed since.
    pub fn retained_bytes(&self) -> usize {
        let leftovers: usize = self.leftovers.iter().map(Database::memory_used).sum();
        leftovers + self.snapshot.as_deref().map_or(0, Snapshot::memory_used)
    }

    /// The earliest `expires_at` among all keys and hash fields, leaving out those that no sweep will remove.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.databases
            .values()
            .filter_map(Database::next_expiry)
            .min()
    }

    /// Asserts that all parts agree with each other.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        for database in self.databases.values() {
            database.check(self.hasher);
        }
    }
}

/// A well-mixed function of `value`.
pub(crate) fn mixed(value: u64) -> u64 {
    Rng::new(value).draw()
}
