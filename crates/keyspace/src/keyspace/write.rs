//! The write methods of the keyspace. Expiry is evaluated at the shard's time, and a running snapshot keeps the old values that it has not
//! written yet.

use base::{Db, DbSet, PerDb, Slot, Timestamp};
use search::source::Touched;

use super::{DISCARDED_BYTES, Discarded, Keyspace};
use crate::database::Database;
use crate::entry::{Entry, Head, INLINE_BYTES, Item};
use crate::events::Class;
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Place;
use crate::tables::table::Spot;
use crate::types::edits::Edits;
use crate::values::kind::{Encoding, Expiry, Kind, WrongKind};
use crate::values::object::{Object, RUN_FREED_AT_ONCE_BYTES};

impl Keyspace {
    /// Sets a key to a string.
    pub fn set(&mut self, db: Db, key: &[u8], value: &[u8], expiry: Expiry) {
        if let Expiry::At(at) = expiry
            && at <= self.stamp
        {
            // The key would expire immediately, so only remove its old value. If there was none, still report the `new` event.
            if !self.remove(db, key) {
                self.events.new_key(db, key);
            }
            return;
        }
        let place = self.hasher.locate(key);
        let found = self.database(db).find(self.hasher, place, key);
        if !found.is_ok_and(|spot| self.overwrite(db, place, spot, key, value, expiry)) {
            self.set_at(db, place, found, key, value, expiry);
        }
    }

    /// Like [`Keyspace::set`] with [`Expiry::Clear`], but a long string keeps its allocation instead of being copied.
    pub fn set_owned(&mut self, db: Db, key: &[u8], mut value: Vec<u8>) {
        if value.len() <= INLINE_BYTES {
            return self.set(db, key, &value, Expiry::Clear);
        }
        value.shrink_to_fit();
        // This passes the old value to the undo log and to a running snapshot, so the new entry can then change unrecorded.
        self.set(db, key, b"", Expiry::Clear);
        let (hasher, place) = (self.hasher, self.hasher.locate(key));
        let database = self.database_mut(db);
        let spot = database
            .find(hasher, place, key)
            .expect("the key was set just now");
        database.update(hasher, place, spot, |item| {
            item.set_object(Encoding::of(&value), Object::String(value));
        });
    }

    /// Sets a key to the number that `next` computes from its current entry, with a single lookup. The expiry is kept.
    ///
    /// # Errors
    /// Returns the error of `next`, in which case nothing has changed.
    pub fn set_number<E>(
        &mut self,
        db: Db,
        key: &[u8],
        next: impl FnOnce(Option<Entry<'_>>) -> Result<i64, E>,
    ) -> Result<i64, E> {
        let place = self.hasher.locate(key);
        let database = self.database(db);
        let found = database.find(self.hasher, place, key);
        let entry = found.map(|spot| database.item(place, spot).occupied());
        let number = next(entry.ok().filter(|entry| entry.is_live(self.stamp)))?;
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(number).as_bytes();
        if !found.is_ok_and(|spot| self.overwrite(db, place, spot, key, digits, Expiry::Keep)) {
            self.set_at(db, place, found, key, digits, Expiry::Keep);
        }
        Ok(number)
    }

    /// The fast path of `set`: overwrites a live inline string with one of the same length and expiry, as most updates of counters and
    /// fixed-size records do. No memory total or index changes then. Returns false, and changes nothing, in any other case, or if a
    /// snapshot, the undo log or an `overwritten` event needs the old value.
    #[inline(always)]
    fn overwrite(
        &mut self,
        db: Db,
        place: Place,
        spot: Spot,
        key: &[u8],
        value: &[u8],
        expiry: Expiry,
    ) -> bool {
        self.databases[db].overwrite(
            self.hasher,
            (place, spot),
            value,
            #[inline(always)]
            |entry| {
                let expires_at = entry.expires_at();
                if !entry.is_inline()
                    || entry.string().is_none_or(|old| old.len() != value.len())
                    || expiry != Expiry::Keep
                        && expiry != expires_at.map_or(Expiry::Clear, Expiry::At)
                    || !entry.is_live(self.stamp)
                    || self
                        .snapshot
                        .as_ref()
                        .is_some_and(|snapshot| snapshot.lacks(entry))
                    || self.undo.is_open()
                    || self.events.wants_overwrites()
                {
                    return None;
                }
                self.versions.note_change(db, entry);
                let accessed = entry
                    .access()
                    .kept(self.eviction.policy.counts_uses(), self.stamp);
                Some(Head {
                    key,
                    kind: Kind::String,
                    encoding: Encoding::of(value),
                    expires_at,
                    epoch: self.epoch,
                    accessed: accessed.used(self.stamp),
                    version: self.versions.assign(db),
                })
            },
        )
    }

    /// Sets a key to a string, given the result of its lookup.
    fn set_at(
        &mut self,
        db: Db,
        place: Place,
        found: Result<Spot, Spot>,
        key: &[u8],
        value: &[u8],
        expiry: Expiry,
    ) {
        let mut head = Head {
            key,
            kind: Kind::String,
            encoding: Encoding::of(value),
            expires_at: match expiry {
                Expiry::At(at) => Some(at),
                Expiry::Clear | Expiry::Keep => None,
            },
            epoch: self.epoch,
            accessed: self.first_access(),
            version: self.versions.assign(db),
        };
        let (stamp, counted) = (self.stamp, self.eviction.policy.counts_uses());
        let snapshot = self.snapshot.as_ref();
        let database = &mut self.databases[db];
        match found {
            Err(spot) => {
                self.events.new_key(db, key);
                let item = Item::string(&head, value);
                self.undo.before_insert(db, place.hash, &item);
                database.insert(self.hasher, place, spot, item);
            }
            Ok(spot) => {
                let old = database.item(place, spot).occupied();
                self.versions.note_change(db, old);
                if !old.is_live(stamp) {
                    self.events.entry_expired(db, old, stamp);
                    self.events.new_key(db, key);
                } else if self.events.wants_overwrites() {
                    let kind = database.item(place, spot).occupied().type_name();
                    self.events.replacing(db, key, kind);
                }
                let is_for_undo = self.undo.lacks(db, place.hash, key);
                let old = database.update(self.hasher, place, spot, |item| {
                    let entry = item.occupied();
                    head.accessed = entry.access().kept(counted, stamp).used(stamp);
                    if expiry == Expiry::Keep {
                        head.expires_at = entry.expires_at().filter(|_| entry.is_live(stamp));
                    }
                    let lacking = snapshot.is_some_and(|snapshot| snapshot.lacks(entry));
                    // Overwriting in place frees the excess memory here and now. If that would be slow, build a new entry instead, so
                    // that the old one can be freed on another thread.
                    let freed = entry.is_large()
                        && entry.string_len().is_none_or(|old| {
                            old.saturating_sub(value.len()) > RUN_FREED_AT_ONCE_BYTES
                        });
                    if lacking || freed || is_for_undo {
                        let mut new = Item::string(&head, value);
                        new.set_tag(item.tag());
                        Some(std::mem::replace(item, new))
                    } else {
                        item.set_string(value, &head);
                        None
                    }
                });
                match old {
                    Some(old) if is_for_undo => self.undo.keep(db, place.hash, old),
                    Some(old) => self.keep_or_drop(db, old),
                    None => {}
                }
            }
        }
    }

    /// Appends to a string, creating it if absent, and returns the new length. The amortised cost is that of the appended bytes.
    ///
    /// # Errors
    /// If the key does not hold a string.
    ///
    /// # Panics
    /// If the string would be 4 GiB or longer.
    pub fn append(&mut self, db: Db, key: &[u8], tail: &[u8]) -> Result<usize, WrongKind> {
        let place = self.hasher.locate(key);
        let Some(spot) = self.find_live(db, place, key) else {
            self.set(db, key, tail, Expiry::Clear);
            return Ok(tail.len());
        };
        let string = self.database(db).item(place, spot).occupied().string();
        let old_len = string.ok_or(WrongKind)?.len();
        Ok(self.change(db, place, spot, |item, edits| {
            if let Some(edits) = edits {
                edits.save_bytes(item.occupied(), old_len, tail.len());
            }
            let string = item.string_mut(old_len + tail.len());
            string[old_len..].copy_from_slice(tail);
            string.len()
        }))
    }

    /// Overwrites a string from `offset`, creating it or padding it with zeros as needed, and returns the new length. Empty `bytes` change
    /// nothing.
    ///
    /// # Errors
    /// If the key does not hold a string.
    ///
    /// # Panics
    /// If the string would be 4 GiB or longer.
    pub fn set_range(
        &mut self,
        db: Db,
        key: &[u8],
        offset: usize,
        bytes: &[u8],
    ) -> Result<usize, WrongKind> {
        let place = self.hasher.locate(key);
        let found = self.find_live(db, place, key);
        let old_len = match found {
            Some(spot) => {
                let string = self.database(db).item(place, spot).occupied().string();
                string.ok_or(WrongKind)?.len()
            }
            None => 0,
        };
        if bytes.is_empty() {
            return Ok(old_len);
        }
        let spot = found.unwrap_or_else(|| {
            self.set(db, key, b"", Expiry::Clear);
            let spot = self.database(db).find(self.hasher, place, key);
            spot.expect("the key was set just now")
        });
        Ok(self.change(db, place, spot, |item, edits| {
            if let Some(edits) = edits {
                edits.save_bytes(item.occupied(), offset, bytes.len());
            }
            let end = offset + bytes.len();
            let string = item.string_mut(end);
            string[offset..end].copy_from_slice(bytes);
            string.len()
        }))
    }

    /// Changes the bytes of a string in place; `None` if the key is absent. A caller that may have nothing to change should read first,
    /// with [`Keyspace::entry`].
    ///
    /// # Errors
    /// If the key does not hold a string.
    pub fn change_string<R>(
        &mut self,
        db: Db,
        key: &[u8],
        change: impl FnOnce(&mut [u8]) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let place = self.hasher.locate(key);
        let Some(spot) = self.find_live(db, place, key) else {
            return Ok(None);
        };
        let string = self.database(db).item(place, spot).occupied().string();
        string.ok_or(WrongKind)?;
        Ok(Some(self.change(db, place, spot, |item, edits| {
            if let Some(edits) = edits {
                edits.save_whole(item.occupied());
            }
            change(item.string_mut(0))
        })))
    }

    /// Removes a key; false when it is absent.
    pub fn remove(&mut self, db: Db, key: &[u8]) -> bool {
        let place = self.hasher.locate(key);
        let Some(spot) = self.find_live(db, place, key) else {
            return false;
        };
        self.discard(db, place, spot);
        true
    }

    /// Removes a key if it has expired.
    pub fn remove_expired(&mut self, db: Db, key: &[u8]) {
        self.find_live(db, self.hasher.locate(key), key);
    }

    /// Sets or clears the expiry of a key. An expiry at or before the shard's time removes the key. Returns false if the key is absent.
    pub fn set_expiry(&mut self, db: Db, key: &[u8], expires_at: Option<Timestamp>) -> bool {
        let place = self.hasher.locate(key);
        let Some(spot) = self.find_live(db, place, key) else {
            return false;
        };
        if expires_at.is_some_and(|at| at <= self.stamp) {
            self.discard(db, place, spot);
        } else if expires_at.is_some()
            || self
                .database(db)
                .item(place, spot)
                .occupied()
                .expires_at()
                .is_some()
        {
            self.change(db, place, spot, |item, _| item.set_expires_at(expires_at));
            self.narrow_change(db, key, Touched::default);
        }
        true
    }

    /// Moves a value and its expiry to another key, replacing that key's value. Returns false if `from` is absent.
    pub fn rename(&mut self, db: Db, from: &[u8], to: &[u8]) -> bool {
        let place = self.hasher.locate(from);
        let Some(spot) = self.find_live(db, place, from) else {
            return false;
        };
        if from == to {
            return true;
        }
        let database = &mut self.databases[db];
        let item = database.remove(self.hasher, place, spot);
        let removed = item.occupied().version();
        self.versions.note_change(db, item.occupied());
        self.versions.note_removal(db, place.hash, removed);
        if let Some(snapshot) = &mut self.snapshot
            && snapshot.lacks(item.occupied())
        {
            snapshot.keep_copy(db, item.occupied());
        }
        let (entry, epoch) = (item.occupied(), self.epoch);
        let former = self.undo.before_rename(db, place.hash, entry, epoch);
        let mut item = item.renamed(to);
        item.occupied().set_epoch(self.epoch);
        item.set_version(self.versions.assign(db));
        // Remove the destination first, so that it counts as a new key, as in Redis.
        self.remove(db, to);
        self.replace(db, to, item);
        if let Some(former) = former {
            self.undo.after_rename(db, self.hasher.hash(to), to, former);
        }
        true
    }

    /// Copies a value and its expiry to another key, replacing that key's value. Returns false if `from` is absent. A copy onto itself
    /// changes nothing.
    pub fn copy(&mut self, from_db: Db, from: &[u8], to_db: Db, to: &[u8]) -> bool {
        let place = self.hasher.locate(from);
        let Some(spot) = self.find_live(from_db, place, from) else {
            return false;
        };
        if (from_db, from) == (to_db, to) {
            return true;
        }
        let version = self.versions.assign(to_db);
        let entry = self.database(from_db).item(place, spot).occupied();
        let head = Head {
            key: to,
            epoch: self.epoch,
            accessed: self.first_access(),
            version,
            ..entry.head()
        };
        let item = Item::copy_of(entry, &head);
        self.remove(to_db, to);
        self.replace(to_db, to, item);
        true
    }

    /// Copies a key of another keyspace into `db`, if it is live there at this keyspace's time. A large collection shares its parts with
    /// the original.
    pub fn copy_from(&mut self, other: &Keyspace, from: Db, db: Db, key: &[u8]) {
        if let Some(entry) = other.live(from, key, self.stamp) {
            let head = Head {
                epoch: self.epoch,
                version: self.versions.assign(db),
                ..entry.head()
            };
            self.replace(db, key, Item::copy_of(entry, &head));
        }
    }

    /// Empties a database, and returns the data for the caller to drop. A running snapshot keeps the data that it has yet to write, and
    /// frees it incrementally.
    pub fn flush_db(&mut self, db: Db) -> Discarded {
        let database = self.databases.take(db);
        let had_keys = database.len() > 0;
        let database = match &mut self.snapshot {
            _ if self.undo.is_open() => self.undo_flush(db, database),
            Some(snapshot) => snapshot.set_aside(db, database),
            None => Some(database),
        };
        if had_keys {
            self.versions.note_flush(db);
        }
        // Notify even for an empty database: clients also cache that a key is absent, and Redis invalidates that too.
        self.notify(Class::Flushed, "flushdb", db, b"");
        Discarded {
            _databases: database.into_iter().collect(),
            ..Discarded::default()
        }
    }

    /// Returns a counter for each database that rises when its keys are flushed, and the time of the last flush. The time is not
    /// replicated, and is zero if this replica has applied no flush.
    pub fn flushes(&self) -> (PerDb<u64>, Timestamp) {
        (
            self.versions.flushed.clone(),
            self.versions.times.flushed_at,
        )
    }

    /// Empties all databases, like [`Keyspace::flush_db`].
    pub fn flush_all(&mut self) -> Discarded {
        let mut databases = std::mem::take(&mut self.leftovers);
        // Flush the first 16 databases, which every cluster has, and those with keys, not all of `self.dbs()`: replicas differ in which
        // empty databases it includes, and each flush can change the size of the undo log, which must be equal on all of them.
        let filled = self.dbs().filter(|db| self.len(*db) > 0);
        for db in Db::standard().chain(filled).collect::<DbSet>().iter() {
            databases.append(&mut self.flush_db(db)._databases);
        }
        Discarded {
            _databases: databases,
            ..Discarded::default()
        }
    }

    /// Exchanges the contents of two databases, in constant time. WATCH, client-side caches and blocked clients treat every key of both
    /// as changed. Must not be called in format 1, whose snapshots cannot record a swap.
    pub fn swap_dbs(&mut self, one: Db, other: Db) {
        if one == other || self.len(one) + self.len(other) == 0 {
            return;
        }
        self.undo_swap(one, other);
        self.databases.swap(one, other);
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.note_swap(one, other);
        }
        self.versions.note_swap(one, other);
        self.events.swapped(one);
    }

    /// Removes at most `limit` keys that have expired by the shard's time, and at most as many hash fields. Returns the total removed.
    /// Unlike its caller `ShardState::sweep`, it does not spare the expired keys that a transaction or an import still needs.
    pub(crate) fn sweep_due(&mut self, limit: usize) -> usize {
        let mut removed = 0;
        while removed < limit
            && let Some((db, slot)) = self.first_due()
        {
            let database = &mut self.databases[db];
            let item = database
                .remove_earliest(self.hasher, slot)
                .expect("an expiry has its entry as long as it is marked");
            let hash = self.hasher.hash(item.key());
            let version = item.occupied().version();
            self.versions.note_removal(db, hash, version);
            self.events.expired(db, item.key());
            // Bypass the limit on `discarded_bytes`, so that a large value is always freed on another thread. The limit guards against
            // commands that create and remove data repeatedly, and a sweep creates none.
            let waiting_bytes = std::mem::take(&mut self.discarded_bytes);
            self.keep_or_drop(db, item);
            self.discarded_bytes += waiting_bytes;
            removed += 1;
        }
        removed + self.sweep_fields(limit)
    }

    fn first_due(&self) -> Option<(Db, Slot)> {
        let earliest = self.databases.values().filter_map(Database::earliest).min();
        let earliest = earliest.filter(|&at| at <= self.stamp)?;
        self.dbs()
            .filter(|&db| self.database(db).earliest() == Some(earliest))
            .filter_map(|db| Some((self.database(db).earliest_slot()?, db)))
            .min()
            .map(|(slot, db)| (db, slot))
    }

    /// The position of a live key. An expired key is removed.
    pub(crate) fn find_live(&mut self, db: Db, place: Place, key: &[u8]) -> Option<Spot> {
        self.find_or_gap(db, place, key).ok()
    }

    /// The position of a live key, or its insertion position as the error. An expired key is removed.
    pub(crate) fn find_or_gap(&mut self, db: Db, place: Place, key: &[u8]) -> Result<Spot, Spot> {
        let spot = self.database(db).find(self.hasher, place, key)?;
        let database = &self.databases[db];
        let entry = database.item(place, spot).occupied();
        if entry.is_live(self.stamp) {
            return Ok(spot);
        }
        self.events.entry_expired(db, entry, self.stamp);
        self.discard(db, place, spot);
        self.database(db).find(self.hasher, place, key)
    }

    /// Changes an entry in place. A running snapshot that has not written the entry gets a copy first. If `change` receives
    /// `Some(edits)`, the undo log is open, and `change` must record there how it modifies the value.
    pub(crate) fn change<R>(
        &mut self,
        db: Db,
        place: Place,
        spot: Spot,
        change: impl FnOnce(&mut Item, Option<&mut Edits>) -> R,
    ) -> R {
        if self.versions.guards.is_armed() {
            let entry = self.databases[db].item(place, spot).occupied();
            self.versions.note_change(db, entry);
        }
        let (stamp, version) = (self.stamp, self.versions.assign(db));
        self.rewrite(db, place, spot, |item, edits| {
            let result = change(item, edits);
            item.occupied().touch(stamp);
            item.set_version(version);
            result
        })
    }

    /// Reports to the search indexes that the last [`Keyspace::change`] of a key has touched only these parts of its value.
    #[inline]
    pub(crate) fn narrow_change(&mut self, db: Db, key: &[u8], touched: impl FnOnce() -> Touched) {
        if let Some(changed) = &mut self.databases[db].changed {
            changed.narrow(key, touched);
        }
    }

    /// Like [`Keyspace::change`], but assigns no new version and does not count as an access.
    pub(crate) fn rewrite<R>(
        &mut self,
        db: Db,
        place: Place,
        spot: Spot,
        change: impl FnOnce(&mut Item, Option<&mut Edits>) -> R,
    ) -> R {
        let (epoch, hasher, undo) = (self.epoch, self.hasher, &mut self.undo);
        let snapshot = self.snapshot.as_mut();
        let database = &mut self.databases[db];
        database.update(self.hasher, place, spot, |item| {
            if let Some(snapshot) = snapshot
                && snapshot.lacks(item.occupied())
            {
                snapshot.keep_copy(db, item.occupied());
            }
            let mut edits = match undo.is_open() {
                true => undo.before_change(db, place.hash, item.occupied(), hasher, epoch),
                false => None,
            };
            let before = edits.as_ref().map_or(0, |edits| edits.size_bytes());
            let spillable = (edits.as_ref())
                .filter(|edits| self.budget.tier.is_some() && edits.is_empty())
                .and_then(|_| item.occupied().spillable_bytes());
            let result = change(item, edits.as_deref_mut());
            if let Some(edits) = edits {
                edits.compact(item.occupied());
                let added = edits.size_bytes() - before;
                let loaded = spillable.filter(|_| edits.has_whole() || !edits.is_empty());
                let tier = (self.budget.tier.as_ref())
                    .filter(|_| self.format.has(base::Feature::RewriteLimits));
                let hot_bytes = tier.map(|it| it.hot_bytes.min(it.rewrite_bytes));
                undo.count_edits(added, loaded.unwrap_or(0), hot_bytes);
            }
            item.occupied().set_epoch(epoch);
            result
        })
    }

    /// Adds a key that arrives from another shard, with its version.
    pub(crate) fn insert_moved(&mut self, db: Db, item: Item) {
        let (hasher, place, entry) = (self.hasher, self.hasher.locate(item.key()), item.occupied());
        self.versions.note_arrival(db);
        if !entry.is_live(self.stamp) {
            self.events.entry_expired(db, entry, self.stamp);
            self.versions.note_removal(db, place.hash, entry.version());
            return self.drop_item(item);
        }
        let has_expired_field = (entry.first_field_expiry()).is_some_and(|at| at <= self.stamp);
        let database = self.database_mut(db);
        if let Err(spot) = database.find(hasher, place, item.key()) {
            let spot = database.insert(hasher, place, spot, item);
            if has_expired_field {
                self.sweep_hash(db, place, spot, usize::MAX);
            }
        }
    }

    /// Replaces the key's entry with `item`.
    pub(crate) fn replace(&mut self, db: Db, key: &[u8], item: Item) {
        let place = self.hasher.locate(key);
        match self.find_live(db, place, key) {
            Some(spot) => self.discard(db, place, spot),
            None => self.events.new_key(db, key),
        }
        self.undo.before_insert(db, place.hash, &item);
        let hasher = self.hasher;
        let database = self.database_mut(db);
        let spot = database
            .find(hasher, place, key)
            .expect_err("the key was removed just now");
        database.insert(hasher, place, spot, item);
    }

    /// Removes an entry.
    pub(crate) fn discard(&mut self, db: Db, place: Place, spot: Spot) {
        let database = &mut self.databases[db];
        let item = database.remove(self.hasher, place, spot);
        if self.events.wants_overwrites() && item.occupied().is_live(self.stamp) {
            let kind = item.occupied().type_name();
            self.events.replacing(db, item.key(), kind);
        }
        let version = item.occupied().version();
        self.versions.note_change(db, item.occupied());
        self.versions.note_removal(db, place.hash, version);
        match self.undo.is_open() && self.undo.lacks(db, place.hash, item.key()) {
            true => self.undo.keep(db, place.hash, item),
            false => self.keep_or_drop(db, item),
        }
    }

    /// Drops an item, or passes it to a running snapshot that has not written it yet.
    pub(crate) fn keep_or_drop(&mut self, db: Db, item: Item) {
        if let Some(snapshot) = &mut self.snapshot
            && snapshot.lacks(item.occupied())
        {
            snapshot.keep(db, item);
        } else {
            self.drop_item(item);
        }
    }

    /// Drops an item that is no longer in the keyspace. A large item is queued for [`Keyspace::take_discarded`], unless that queue is full:
    /// one log entry may create and remove more data than fits in memory.
    pub(crate) fn drop_item(&mut self, item: Item) {
        if item.occupied().is_large() && self.discarded_bytes < DISCARDED_BYTES {
            self.discarded_bytes += item.occupied().allocated_bytes();
            self.discarded.push(item);
        }
    }
}
