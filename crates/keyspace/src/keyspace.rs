//! [`Keyspace`] and its read methods.

mod budget;
pub(crate) mod cold_reads;
pub(crate) mod collections;
pub(crate) mod distinct;
mod eviction;
mod field_expiry;
mod notify;
pub(crate) mod prefetch;
pub(crate) mod probes;
mod rollback;
pub(crate) mod watch;
mod write;

use std::sync::atomic::AtomicUsize;

use base::defrag::{Cursor, Defrag, Pick};
use base::spare::Spare;
use base::{Db, DbSet, Feature, Format, PerDb, Rng, Slot, Timestamp};

use crate::database::Database;
use crate::disk::Tier;
use crate::entry::{Entry, Item};
use crate::events::Events;
use crate::memory::budget::Budget;
use crate::memory::eviction::Eviction;
use crate::metrics::Lookups;
use crate::snapshot_writer::Snapshot;
use crate::tables::hasher::Hasher;
use crate::undo::Undo;
use crate::values::limits::Limits;
use crate::versions::Versions;

/// The keys and values of a shard, in all slots and databases. It is one part of a [`ShardState`](crate::ShardState).
pub struct Keyspace {
    pub(crate) hasher: Hasher,
    pub(crate) stamp: Timestamp,
    /// See [`Keyspace::time_limit`]. Not replicated: each log entry sets it.
    pub(crate) time_limit: Option<Timestamp>,
    /// See [`Keyspace::format`]. Not replicated: each log entry sets it.
    pub(crate) format: Format,
    /// The format of the last log entry, also between entries. Not replicated.
    pub(crate) logged_format: Format,
    /// See [`Keyspace::is_applying`].
    pub(crate) is_applying: bool,
    pub(crate) databases: PerDb<Database>,
    /// The number (*epoch*) of the last snapshot that began, modulo 256. An entry carries this number once that snapshot has written
    /// it, or if the entry was created after the snapshot began.
    pub(crate) epoch: u8,
    /// The number of snapshots begun since the last one completed. That many earlier epochs may still occur in entries.
    pub(crate) stale_epochs: u8,
    pub(crate) snapshot: Option<Box<Snapshot>>,
    /// Flushed databases that a snapshot no longer needs. Each log entry frees a part of them.
    pub(crate) leftovers: Vec<Database>,
    /// Large values that were removed, for [`Keyspace::take_discarded`].
    pub(crate) discarded: Vec<Item>,
    /// The memory of the values that commands have added to `discarded`. It is limited to about `DISCARDED_BYTES`.
    pub(crate) discarded_bytes: usize,
    /// Derived from the settings.
    pub(crate) limits: Limits,
    /// Derived from the settings.
    pub(crate) eviction: Eviction,
    /// Derived from the settings.
    pub(crate) schemas: crate::schemas::Schemas,
    /// Whether commands that may add data are refused.
    pub(crate) full: bool,
    /// Not replicated: each log entry sets it.
    pub(crate) budget: Budget,
    /// The memory that the node had left below its hard limit at the last measurement. Not replicated.
    pub(crate) free_memory: AtomicUsize,
    /// The node's memory that is only temporarily in use, by running snapshots and recent requests. Not replicated.
    pub(crate) busy_memory: AtomicUsize,
    /// The account of free memory that all shards of the node share. Not replicated.
    pub(crate) spare: std::sync::OnceLock<Spare>,
    /// The `data_bytes` when `free_memory` was measured. Any growth since then is subtracted from `free_memory`. Not replicated.
    pub(crate) measured_data_bytes: AtomicUsize,
    /// Whether the budget refuses commands that may add data. Not replicated: it is decided before each command.
    pub(crate) is_over_budget: bool,
    /// The number of hash field expiries set since the last `take_scheduled_fields`. Not replicated: each log entry resets it.
    pub(crate) scheduled_fields: usize,
    /// The memory that prepared transactions have reserved. Budgets count it as used.
    pub(crate) reserved_bytes: usize,
    pub(crate) versions: Versions,
    /// See [`Keyspace::loaded_at`]. Not replicated.
    pub(crate) loaded_at: Timestamp,
    pub(crate) undo: Undo,
    /// The recorded keyspace events. Not replicated.
    pub events: Events,
    /// The state of tiering, through which values on disk are read. Not replicated.
    pub tier: Tier,
}

/// Large removed data. Dropping it frees the memory, which can take long, so it may be sent to another thread first.
#[derive(Default)]
pub struct Discarded {
    pub(crate) _databases: Vec<Database>,
    pub(crate) _values: Vec<Item>,
    pub(crate) _indexes: Vec<Box<dyn Send + Sync>>,
}

impl Discarded {
    /// The number of discarded values.
    pub fn objects(&self) -> usize {
        self._databases.iter().map(Database::len).sum::<usize>() + self._values.len()
    }

    /// Takes over the data of `other`. If `self` already holds a lot, frees `other` now instead: otherwise a script that fills and
    /// flushes a database in a loop would keep all the flushed data in memory.
    pub fn join(&mut self, mut other: Discarded) {
        const DATABASES_MAX: usize = 2 * Db::COUNT_MIN;
        other._databases.retain(|database| database.len() > 0);
        let held: usize = self._databases.iter().map(Database::data_bytes).sum();
        if held > DISCARDED_BYTES || self._databases.len() > DATABASES_MAX {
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
    is_send_and_sync::<Discarded>();
    is_send_and_sync::<Entry<'_>>();
};

/// A SCAN cursor is a slot followed by this many leading bits of a hash. It has 53 bits in total, because some clients keep cursors in a
/// double.
pub(crate) const CURSOR_HASH_BITS: u32 = 39;

/// After this many random picks of expired keys, [`Keyspace::random`] returns the next live key.
const RANDOM_DRAWS: u64 = 64;

/// The number of keys sampled for the average TTL of a database.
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
            schemas: crate::schemas::Schemas::default(),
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

    /// The log format whose semantics commands follow: the format of the entry being applied, or the latest format between entries.
    pub fn format(&self) -> Format {
        self.format
    }

    /// The format of the last log entry; the latest format if there has been none.
    pub fn logged_format(&self) -> Format {
        self.logged_format
    }

    /// Whether a log entry is being applied, so that commands must have the same results on all replicas.
    pub fn is_applying(&self) -> bool {
        self.is_applying
    }

    /// The shard's time: the latest timestamp of a log entry, or of a transaction or slot move that the shard took part in. It is
    /// replicated, and writes evaluate expiry at this time.
    pub fn stamp(&self) -> Timestamp {
        self.stamp
    }

    /// The timestamp of the snapshot that the keyspace was loaded from. Snapshots store no access times, so loaded keys start with this
    /// one.
    pub fn loaded_at(&self) -> Timestamp {
        self.loaded_at
    }

    /// While a log entry [corrects the shard's time](crate::ShardState::correct_time), the latest plausible time. Any later time must
    /// have come from a wrong clock. `None` in other entries.
    pub fn time_limit(&self) -> Option<Timestamp> {
        self.time_limit
    }

    /// Whether `time` is after the [limit](Keyspace::time_limit).
    pub fn is_ahead(&self, time: Timestamp) -> bool {
        self.time_limit.is_some_and(|limit| time > limit)
    }

    /// Advances the shard's time to `time`, which is that of another shard, if it is later. This ensures that no command runs at an
    /// earlier time than a write that it can see. Does nothing in format 2, where each shard's time is independent.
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

    /// Starts a log entry with timestamp `stamp`. The shard's time stays unchanged if it has [caught up](Keyspace::catch_up) with a later
    /// time.
    pub fn set_stamp(&mut self, stamp: Timestamp) {
        self.raise_stamp(stamp);
        // Free the discarded values that the caller has not collected.
        self.discarded.clear();
        self.discarded_bytes = 0;
        if let Some(database) = self.leftovers.last_mut()
            && !database.free_some(&mut self.discarded)
        {
            self.leftovers.pop();
        }
    }

    /// Returns the large values removed since the last call, for the caller to drop off the request path. Values that are not collected are
    /// dropped at the next log entry.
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

    /// Returns memory for the caller to free: the deleted data that snapshots no longer need, and the tables of empty databases.
    /// Without this call, that data is freed only bit by bit as log entries are applied, so an idle shard would keep it.
    pub fn take_leftovers(&mut self) -> Discarded {
        let mut discarded = self.take_discarded().unwrap_or_default();
        discarded._databases.append(&mut self.leftovers);
        for db in self.dbs().collect::<DbSet>().iter() {
            if self.is_emptied(db) {
                let mut emptied = self.databases.take(db);
                // Keep the set of changed keys, or the indexes would treat this as a flush.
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

    /// The databases in use, in ascending order. Replicas differ in which empty databases are included.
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

    /// Continues defragmentation at `cursor`: visits about `visits` allocations of keys and values, and reallocates those that `pick`
    /// selects. Returns true at the end of the keyspace. Changes only addresses, and loads nothing from disk.
    pub fn defrag(&mut self, cursor: &mut Cursor, visits: usize, pick: Pick<'_>) -> bool {
        let dbs: Vec<Db> = self.databases.dbs().collect();
        let mut pick = |address, bytes| pick(address, crate::allocation::size_class(bytes));
        cursor.step(visits, &mut pick, |walk| {
            walk.each(dbs.len(), |walk, at| self.databases[dbs[at]].defrag(walk));
        })
    }

    /// Looks up a key for a read; `None` if it expires at or before `now`. Counts in [`Lookups`].
    #[inline]
    pub fn get(&self, db: Db, key: &[u8], now: Timestamp) -> Option<Entry<'_>> {
        let entry = self.live(db, key, now);
        Lookups::note(entry.is_some());
        entry
    }

    /// Looks up a key for a write, at the shard's time.
    pub fn entry(&self, db: Db, key: &[u8]) -> Option<Entry<'_>> {
        self.live(db, key, self.stamp)
    }

    /// Looks up a key at `now`, without counting the lookup.
    #[inline(always)]
    pub fn live(&self, db: Db, key: &[u8], now: Timestamp) -> Option<Entry<'_>> {
        let entry = self
            .database(db)
            .get(self.hasher, self.hasher.locate(key), key)?;
        entry.is_live(now).then_some(entry)
    }

    /// Whether `db` is *settled* at `now`: no key or hash field expires between the shard's time and `now`. If one does, a read at
    /// `now` cannot know whether it is gone, because the next log entry may carry a timestamp before or after that expiry. The read
    /// must then wait for that entry. May return false conservatively.
    #[inline(always)]
    pub fn is_settled(&self, db: Db, now: Timestamp) -> bool {
        let earliest = self.database(db).next_expiry();
        now <= self.stamp || earliest.is_none_or(|expires_at| expires_at > now)
    }

    /// Like [`Keyspace::is_settled`], but exact and for one key.
    pub fn is_key_settled(&self, db: Db, key: &[u8], now: Timestamp) -> bool {
        let is_settled =
            |entry: Entry<'_>| entry.is_live(now) && !self.has_unsettled_field(entry, now);
        self.is_settled(db, now) || self.entry(db, key).is_none_or(is_settled)
    }

    /// The SCAN cursor that starts at `slot`.
    pub const fn cursor_at(slot: Slot) -> u64 {
        (slot.index() as u64) << CURSOR_HASH_BITS
    }

    /// The highest SCAN cursor from which a scan still visits `key`. It is the same on all shards.
    pub fn cursor_of(&self, key: &[u8]) -> u64 {
        let place = self.hasher.place(key);
        Keyspace::cursor_at(place.slot) | place.hash >> (u64::BITS - CURSOR_HASH_BITS)
    }

    /// The slot at which a SCAN cursor resumes; `None` for an invalid cursor.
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

    /// Picks a random entry, uniformly for a uniform `random`; `None` only if the database has no live key. If most keys have expired, live
    /// keys that follow long runs of expired ones are more likely.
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

    /// The number of keys, including expired keys that are not swept yet.
    pub fn len(&self, db: Db) -> usize {
        self.database(db).len()
    }

    /// The number of keys that have an expiry.
    pub fn expiring_len(&self, db: Db) -> usize {
        self.database(db).expiring_len()
    }

    /// The average TTL of the keys with an expiry, in milliseconds. An expired key counts as 0: while one is stored, the average of
    /// many keys is sampled from the first slots.
    pub fn average_ttl_millis(&self, db: Db, now: Timestamp) -> u64 {
        let database = self.database(db);
        if database.earliest().is_none_or(|at| at >= now) {
            let average = database.average_expiry().unwrap_or(now);
            return average.millis().saturating_sub(now.millis());
        }
        let (mut count, mut sum) = (0, 0_u128);
        for (_, table) in database.slots_from(0) {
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

    /// The part of [`memory_used`](crate::ShardState::memory_used) that holds deleted or overwritten data, kept for a snapshot or not yet
    /// freed.
    pub fn retained_bytes(&self) -> usize {
        let leftovers: usize = self.leftovers.iter().map(Database::memory_used).sum();
        leftovers + self.snapshot.as_deref().map_or(0, Snapshot::memory_used)
    }

    /// The earliest `expires_at` among all keys and hash fields. Keys that expire in the year 2527 or later are left out, because the
    /// expiry index cannot hold them.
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

/// Scrambles `value` into a pseudo-random number.
pub(crate) fn mixed(value: u64) -> u64 {
    Rng::new(value).draw()
}

/// The most removed data that may wait to be freed on another thread.
const DISCARDED_BYTES: usize = 64 << 20;
