//! Field expiry across the keyspace: when a hash as a whole is gone, the sweep, and the writes that schedule or meet expiries.
//!
//! Each database indexes its hashes by their earliest field expiry. A hash whose fields have all expired is absent,
//! like an expired key.

use base::{Db, Feature, Timestamp};

use super::{Form, Hash, HashMut, triples};
use crate::events::{Events, FieldNames};
use crate::keyspace::Keyspace;
use crate::tables::entry::Entry;
use crate::tables::hasher::Place;
use crate::tables::places::Placed;
use crate::tables::table::Spot;
use crate::types::collection::{Absent, ValueMut};
use crate::types::value::{Encoding, Kind, WrongKind};

impl Entry<'_> {
    /// The earliest expiry of a stored field, which may have passed.
    #[inline]
    pub(crate) fn first_field_expiry(&self) -> Option<Timestamp> {
        self.may_have_field_expiry()
            .then(|| self.find_first_field_expiry())?
    }

    #[inline(never)]
    fn find_first_field_expiry(&self) -> Option<Timestamp> {
        match Form::of(*self) {
            Form::Pairs(_) => None,
            Form::Triples(packed) => triples::iter(packed).next()?.expires_at,
            Form::Table(members) => Some(members.deadlines().get(0)?.expires_at()),
        }
    }

    /// Whether every field of a hash has expired by `now`.
    #[inline(never)]
    pub(crate) fn all_fields_expired(&self, now: Timestamp) -> bool {
        let last = match Form::of(*self) {
            Form::Pairs(_) => None,
            Form::Triples(packed) => triples::last_expiry(packed),
            Form::Table(members) => members.last_expiry(),
        };
        last.is_some_and(|at| at <= now)
    }

    /// Adds the fields of a hash that has only expired ones.
    fn list_fields(&self, names: &mut FieldNames) {
        let form = Form::of(*self);
        names.push_all(form.len(), |names| match form {
            Form::Pairs(_) => unreachable!("these fields do not expire"),
            Form::Triples(packed) => triples::iter(packed)
                .for_each(|triple| triple.pair.0.with_bytes(|field| names.push(field))),
            Form::Table(members) => members.iter().for_each(|member| names.push(member.key())),
        });
    }
}

impl Events {
    /// An entry that is not live at `stamp` is removed: its key has expired, or all of its fields have.
    pub(crate) fn entry_expired(&mut self, db: Db, entry: Entry<'_>, stamp: Timestamp) {
        if entry.expires_at().is_some_and(|at| at <= stamp) {
            self.expired(db, entry.key());
        } else {
            let mut fields = self.field_names();
            entry.list_fields(&mut fields);
            self.fields_expired(db, entry.key(), fields);
            self.emptied(db, entry.key());
        }
    }
}

impl Keyspace {
    /// How many hashes of a database have a field with an expiry, including those that wait for the sweep.
    pub fn hashes_with_expiry(&self, db: Db) -> usize {
        self.database(db).hash_deadlines().len()
    }

    /// How many field expiries were set since the last call. A sweep must be allowed at least as many removals, or
    /// expired fields could pile up under load.
    pub fn take_scheduled_fields(&mut self) -> usize {
        std::mem::take(&mut self.scheduled_fields)
    }

    /// [`Keyspace::is_key_settled`] for a read that looks only at these fields of a hash.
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

    /// Whether a field of an entry expires after the stamp and by `now`.
    pub(crate) fn has_unsettled_field(&self, entry: Entry<'_>, now: Timestamp) -> bool {
        let next = || Hash::of(entry, self.hasher, self.stamp).earliest_expiry();
        entry.may_have_field_expiry() && next().is_some_and(|at| at <= now)
    }

    /// Removes at most `limit` fields that expired at or before the stamp; how many. Hashes take turns in the order of
    /// (earliest expiry, database, slot, hash, key). One without a live field goes as a whole and counts once.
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
                // As in the sweep of keys, all large values can wait to be freed elsewhere.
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

    /// Removes at most `limit` expired fields of a hash that has a live one; how many.
    pub(crate) fn sweep_hash(&mut self, db: Db, place: Place, spot: Spot, limit: usize) -> usize {
        let version = Some(self.versions.draw(db));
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

    /// Changes a hash without counting that as a use of its key. It must not become empty.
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

    /// Changes the hash at a key; none if it is absent and left so. A hash that is empty afterwards is
    /// removed. Whoever may find nothing to change looks first, with [`Keyspace::hash`].
    ///
    /// # Errors
    /// When the key holds something else.
    pub fn change_hash<R>(
        &mut self,
        db: Db,
        key: &[u8],
        absent: Absent,
        change: impl FnOnce(&mut HashMut<'_>) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let stamp = self.stamp;
        let (mut expired, mut scheduled, mut is_stranded) = (self.events.field_names(), 0, false);
        let result = self.change_collection(db, key, Kind::Hash, absent, |value| {
            let mut hash = HashMut::new(value, stamp, std::mem::take(&mut expired));
            let result = change(&mut hash);
            is_stranded = !hash.value.entry().is_live(stamp);
            if is_stranded {
                hash.value.entry().list_fields(&mut hash.expired);
            }
            (expired, scheduled) = (hash.expired, hash.scheduled);
            result
        })?;
        self.scheduled_fields += scheduled;
        self.events.fields_expired(db, key, expired);
        // Only expired fields are left. The caller reports the key's removal, so the sweep must not find it.
        if is_stranded {
            let place = self.hasher.locate(key);
            let spot = self.database(db).find(self.hasher, place, key);
            self.discard(db, place, spot.expect("the hash was changed just now"));
        }
        Ok(result)
    }

    /// Builds a hash and puts it in the place of what the key holds, whatever that is. If `build` fails, nothing is
    /// changed; if it leaves the hash empty, the key is absent.
    ///
    /// # Errors
    /// That of `build`.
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
                // The key keeps its version, but the shard has changed.
                self.versions.draw(db);
            }
            self.rewrite_hash(db, place, spot, None, |hash| hash.allow_expiry());
        }
    }
}
