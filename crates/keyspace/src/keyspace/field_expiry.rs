//! Hash field expiry across the keyspace: the sweep, and the writes that set expiries or find expired fields.
//!
//! Each database indexes its hashes by their earliest field expiry. A hash whose fields have all expired is absent,
//! like an expired key.

use base::{Db, Feature, Timestamp};

use super::Keyspace;
use super::collections::Absent;
use crate::entry::Entry;
use crate::events::FieldNames;
use crate::tables::hasher::Place;
use crate::tables::table::Spot;
use crate::types::collection::ValueMut;
use crate::types::hash::{Hash, HashMut};
use crate::values::kind::{Encoding, Kind, WrongKind};

impl Keyspace {
    /// How many hashes of a database have a field with an expiry, including those that wait for the sweep.
    pub fn hashes_with_expiry(&self, db: Db) -> usize {
        self.database(db).hash_deadlines().len()
    }

    /// How many field expiries were set since the last call. The caller must let the next sweep remove at least that many expired
    /// fields, or they could pile up faster than they are removed.
    pub fn take_scheduled_fields(&mut self) -> usize {
        std::mem::take(&mut self.scheduled_fields)
    }

    /// Like [`Keyspace::is_key_settled`], for a read that accesses only these fields of a hash: whether neither the key nor one of
    /// these fields expires between the shard's time and `now`.
    pub fn are_fields_settled(&self, db: Db, key: &[u8], fields: &[&[u8]], now: Timestamp) -> bool {
        let Some(entry) = self.entry(db, key) else {
            return true;
        };
        let outlasts = |expires_at: Option<Timestamp>| expires_at.is_none_or(|at| at > now);
        let is_settled = |field: &&[u8]| {
            let found = Hash::of(entry, self.hasher, self.stamp).get_with_expiry(field);
            outlasts(found.and_then(|(_, expires_at)| expires_at))
        };
        outlasts(entry.expires_at())
            && (outlasts(entry.first_field_expiry()) || fields.iter().all(is_settled))
    }

    /// Whether a field of the entry expires after the shard's time and at or before `now`.
    pub(crate) fn has_unsettled_field(&self, entry: Entry<'_>, now: Timestamp) -> bool {
        let next = || Hash::of(entry, self.hasher, self.stamp).earliest_expiry();
        entry.may_have_field_expiry() && next().is_some_and(|at| at <= now)
    }

    /// Removes at most `limit` fields that have expired by the shard's time, and returns their number. Hashes are processed in the order of
    /// (earliest expiry, database, slot, hash, key). A hash without a live field is removed as a whole and counts once.
    pub(crate) fn sweep_fields(&mut self, limit: usize) -> usize {
        let mut removed = 0;
        while removed < limit
            && let Some(db) = self.first_with_expired_field()
        {
            let (place, spot) = self.database(db).earliest_hash(self.hasher);
            let database = &self.databases[db];
            let entry = database.item(place, spot).occupied();
            if !entry.is_live(self.stamp) {
                self.events.entry_expired(db, entry, self.stamp);
                // As in `sweep_due`, bypass the limit on `discarded_bytes`, so that a large value is always freed on another thread.
                let waiting_bytes = std::mem::take(&mut self.discarded_bytes);
                self.discard(db, place, spot);
                self.discarded_bytes += waiting_bytes;
                removed += 1;
                continue;
            }
            removed += self.sweep_hash(db, place, spot, limit - removed);
        }
        removed
    }

    /// Removes a key if it has expired, and otherwise its expired fields.
    pub fn sweep_key(&mut self, db: Db, key: &[u8]) {
        let place = self.hasher.locate(key);
        if let Some(spot) = self.find_live(db, place, key) {
            let entry = self.databases[db].item(place, spot).occupied();
            if (entry.first_field_expiry()).is_some_and(|at| at <= self.stamp) {
                self.sweep_hash(db, place, spot, usize::MAX);
            }
        }
    }

    /// Removes at most `limit` expired fields of a hash that still has a live field, and returns their number.
    pub(crate) fn sweep_hash(&mut self, db: Db, place: Place, spot: Spot, limit: usize) -> usize {
        let version = Some(self.versions.assign(db));
        let fields = self.rewrite_hash(db, place, spot, version, |hash| {
            hash.sweep(limit);
            std::mem::take(&mut hash.expired)
        });
        let count = fields.count();
        let item = self.databases[db].item(place, spot);
        self.events
            .fields_expired(db, item.occupied().key(), fields);
        count
    }

    fn first_with_expired_field(&self) -> Option<Db> {
        let earliest = self
            .databases
            .iter()
            .filter_map(|(db, it)| Some((it.earliest_field()?, db)));
        let (expires_at, db) = earliest.min()?;
        (expires_at <= self.stamp).then_some(db)
    }

    /// Changes a hash without counting an access. The hash must not become empty.
    fn rewrite_hash<R>(
        &mut self,
        db: Db,
        place: Place,
        spot: Spot,
        version: Option<u32>,
        change: impl FnOnce(&mut HashMut<'_>) -> R,
    ) -> R {
        let (limits, hasher, stamp) = (self.limits, self.hasher, self.stamp);
        let expired = self.events.field_names();
        self.rewrite(db, place, spot, |item, edits| {
            if let Some(version) = version {
                item.set_version(version);
            }
            let value = ValueMut::new(item, edits, &limits, hasher);
            change(&mut HashMut::new(value, stamp, expired))
        })
    }

    /// Changes the hash at a key; `None` if the key is absent and not created. A hash that becomes empty is removed. A caller that may have
    /// nothing to change should read first, with [`Keyspace::hash`].
    ///
    /// # Errors
    /// If the key holds another type.
    pub fn change_hash<R>(
        &mut self,
        db: Db,
        key: &[u8],
        absent: Absent,
        change: impl FnOnce(&mut HashMut<'_>) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let stamp = self.stamp;
        let (mut expired, mut scheduled, mut is_stranded) = (self.events.field_names(), 0, false);
        let changed = self.database(db).changed.as_ref();
        let mut touched = changed.filter(|it| it.covers(key)).map(|_| Box::default());
        let result = self.change_collection(db, key, Kind::Hash, absent, |value| {
            let mut hash = HashMut::new(value, stamp, std::mem::take(&mut expired));
            hash.touched = touched.take();
            let result = change(&mut hash);
            is_stranded = !hash.value.entry().is_live(stamp);
            if is_stranded {
                hash.value.entry().list_fields(&mut hash.expired);
            }
            (expired, scheduled, touched) = (hash.expired, hash.scheduled, hash.touched);
            result
        })?;
        if let Some(touched) = touched.filter(|_| result.is_some()) {
            self.narrow_change(db, key, || *touched);
        }
        self.scheduled_fields += scheduled;
        self.events.fields_expired(db, key, expired);
        // If only expired fields are left, remove the key now. The caller will report its `del` event, which a later sweep would
        // repeat.
        if is_stranded {
            let place = self.hasher.locate(key);
            let spot = self.database(db).find(self.hasher, place, key);
            self.discard(db, place, spot.expect("the hash was changed just now"));
        }
        Ok(result)
    }

    /// Builds a hash and replaces the key's value with it, whatever its type. An empty hash removes the key.
    ///
    /// # Errors
    /// Returns the error of `build`, in which case nothing has changed.
    pub fn put_hash<E>(
        &mut self,
        db: Db,
        key: &[u8],
        expires_at: Option<Timestamp>,
        build: impl FnOnce(&mut HashMut<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (stamp, mut scheduled) = (self.stamp, 0);
        self.put_collection(db, key, Kind::Hash, expires_at, |value| {
            let mut hash = HashMut::new(value, stamp, FieldNames::default());
            hash.is_loading = true;
            build(&mut hash)?;
            scheduled = hash.scheduled;
            Ok(())
        })?;
        self.scheduled_fields += scheduled;
        Ok(())
    }

    /// Gives a small hash the encoding `listpackex`, as Redis does for every attempt to set an expiry, even one that
    /// changes no field. WATCH does not see it as a change.
    pub fn allow_field_expiry(&mut self, db: Db, key: &[u8]) {
        debug_assert!(self.format().has(Feature::FieldExpiry));
        let is_small_hash = self.entry(db, key).is_some_and(|entry| {
            (entry.kind(), entry.encoding()) == (Kind::Hash, Encoding::Listpack)
        });
        let place = self.hasher.locate(key);
        if is_small_hash && let Some(spot) = self.find_live(db, place, key) {
            if self.format().has(Feature::ExactVersions) {
                // Advance the shard's change counter, because the state changes. The key itself keeps its version.
                self.versions.assign(db);
            }
            self.rewrite_hash(db, place, spot, None, |hash| hash.allow_expiry());
        }
    }
}
