//! Versions of keys: what tells whether a key is as it was, for WATCH and for the validation of transactions and reads.
//!
//! Each change of a key draws a higher number from one counter. The entry carries its low 32 bits, so a key that is there
//! is as it was if it still carries the same. A key that is absent carries nothing: for those, the highest version
//! that was removed is kept, by a hash of the key, and for each database the highest that a flush took out. So what is
//! said of an absent key errs in one direction alone: it may be taken for changed because another one was made and
//! removed. All this is part of the state and of snapshots: replicas agree on it, whoever leads.
//!
//! SWAPDB changes every key of two databases without touching their entries. So the number of a database's last swap is
//! kept too, and is mixed into what its entries carry.
//!
//! Keys that move to another shard keep their versions. The target's counter jumps past the source's, and for each block of slots
//! it keeps the highest version that the source may have removed there.
//!
//! Validation sees every change of a key. WATCH, as in Redis, ignores two: that of a stream's metadata, and a hash's change to
//! the encoding `listpackex`.
//!
//! Left out: that a key which was there expires meanwhile is for the reader's time to tell ([`Keyspace::is_at`]).

mod change_times;

use base::{Db, Feature, PerDb, Slot, SlotRange, Timestamp, varint};

use self::change_times::ChangeTimes;
use crate::imports::Guards;
use crate::keyspace::Keyspace;
use crate::tables::entry::Entry;
use crate::tables::hasher::Place;
use crate::types::stream_log::HiddenChange;
use crate::types::streams::watched_version;
use crate::{Absent, Encoding, StreamMut, WrongKind};

/// Removals are told apart by so many values of their keys' hash.
pub(crate) const BUCKETS: usize = 4096;
/// The removals of earlier owners are told apart by so many blocks of slots.
const BLOCKS: usize = 1024;
/// In the encoding, the first bucket for the counters of extra databases.
const EXTRA: usize = BUCKETS + Db::COUNT_MIN + BLOCKS;

fn block(slot: Slot) -> usize {
    slot.index() / (Slot::COUNT / BLOCKS)
}

/// What the source of a move knows about the versions in its slots, beside those that their keys carry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    changes: u64,
    /// No higher version was removed.
    removed: u64,
    swapped: PerDb<u64>,
}

impl History {
    /// Appends the fields as varints.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.changes, self.removed]
            .into_iter()
            .chain(self.swapped.numbers())
        {
            varint::put(out, number);
        }
    }

    pub(crate) fn decode(bytes: &mut &[u8]) -> Option<History> {
        let changes = varint::take(bytes).ok().filter(|it| *it < u64::MAX / 2)?;
        let removed = varint::take(bytes).ok()?;
        let swapped = PerDb::from_numbers(|| varint::take(bytes).ok())?;
        let is_valid = swapped.values().chain([&removed]).all(|it| *it <= changes);
        is_valid.then_some(History {
            changes,
            removed,
            swapped,
        })
    }
}

/// How a key stood, to be compared later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// It was there, and carried this.
    Present(u32),
    /// It was absent when the shard had seen so many changes.
    Absent(u64),
}

/// See the module.
#[derive(Clone, Default)]
pub(crate) struct Versions {
    /// The last number that was drawn.
    changes: u64,
    /// The last number that was drawn for each database.
    written: PerDb<u64>,
    /// What `written` was when a flush last took something out.
    pub(crate) flushed: PerDb<u64>,
    /// The highest version that was removed, for each bucket; empty before the first.
    removed: Vec<u64>,
    /// The number that the last swap of each database drew.
    swapped: PerDb<u64>,
    /// The highest version that earlier owners may have removed, for each block of slots; empty before the first arrive.
    inherited: Vec<u64>,
    /// They decide whether an odd or an even number is drawn. Snapshots have them with the imports.
    pub(crate) guards: Guards,
    /// Not part of the state.
    pub(crate) times: ChangeTimes,
}

/// The last flush and the last swap of each database.
pub(crate) struct DatabaseMarks(PerDb<u64>, PerDb<u64>);

impl Versions {
    pub(crate) fn database_marks(&self) -> DatabaseMarks {
        DatabaseMarks(self.flushed.clone(), self.swapped.clone())
    }

    /// The flushes and swaps since those marks were rolled back.
    pub(crate) fn restore_database_marks(&mut self, marks: DatabaseMarks) {
        (self.flushed, self.swapped) = (marks.0, marks.1);
    }

    /// For slots that are about to leave.
    pub(crate) fn history(&self, range: SlotRange) -> History {
        let inherited = self.inherited.get(block(range.first)..=block(range.last));
        let all = self
            .removed
            .iter()
            .chain(self.flushed.values())
            .chain(inherited.unwrap_or_default());
        History {
            changes: self.changes,
            removed: all.copied().max().unwrap_or(0),
            swapped: self.swapped.clone(),
        }
    }

    /// Slots arrive.
    pub(crate) fn inherit(&mut self, range: SlotRange, history: &History) {
        self.changes = self.changes.max(history.changes) + 1;
        self.times.note_change_of_all();
        self.inherited.resize(BLOCKS, 0);
        for removed in &mut self.inherited[block(range.first)..=block(range.last)] {
            *removed = history.removed.max(*removed);
        }
        for (db, other) in history.swapped.iter() {
            self.swapped[db] = self.swapped[db].max(*other);
        }
    }

    /// A key of these slots is put into that database.
    pub(crate) fn note_arrival(&mut self, db: Db) {
        self.written[db] = self.changes;
    }

    /// Slots leave. Their removal is no change of their keys, but one of the shard.
    pub(crate) fn note_departure(&mut self) {
        self.changes += 1;
    }

    /// The version of a key of that database that changes now.
    pub(crate) fn draw(&mut self, db: Db) -> u32 {
        self.changes = self.guards.next_version(self.changes);
        self.written[db] = self.changes;
        self.changes as u32
    }

    /// An entry is about to change or be removed.
    #[inline(always)]
    pub(crate) fn note_change(&mut self, db: Db, entry: Entry<'_>) {
        if self.guards.is_armed() {
            let version = self.whole(entry.version());
            self.guards.note_change(db, entry.key(), version);
        }
    }

    /// The version that the next change will draw.
    pub(crate) fn next(&self) -> u32 {
        self.guards.next_version(self.changes) as u32
    }

    /// The last number that was drawn.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// The databases that were ever written to.
    pub(crate) fn dbs(&self) -> impl Iterator<Item = Db> {
        self.written.dbs()
    }

    /// The last number drawn for a database, and the last one before its last flush.
    pub(crate) fn marks(&self, db: Db) -> (u64, u64) {
        (self.written[db], self.flushed[db])
    }

    /// An entry is removed that carries this version.
    pub(crate) fn note_removal(&mut self, db: Db, hash: u64, version: u32) {
        if self.removed.is_empty() {
            self.removed.resize(BUCKETS, 0);
        }
        let (version, bucket) = (self.whole(version), bucket(db, hash));
        self.removed[bucket] = version.max(self.removed[bucket]);
        self.times.note_removal(bucket);
    }

    /// All entries of a database are removed.
    pub(crate) fn note_flush(&mut self, db: Db) {
        self.flushed[db] = self.written[db];
        self.times.note_change_of_all();
        self.times.flushed_at = self.times.all_changed_at;
    }

    /// The databases of these numbers are swapped.
    pub(crate) fn note_swap(&mut self, one: Db, other: Db) {
        self.guards.note_swap(one, other);
        self.changes += 1;
        self.times.note_change_of_all();
        for db in [one, other] {
            (self.written[db], self.swapped[db]) = (self.changes, self.changes);
        }
    }

    /// The version of a present key. It is the one that the entry carries until the database is first swapped.
    fn of_present(&self, db: Db, carried: u32) -> u32 {
        let swapped = self.swapped[db];
        carried ^ (swapped.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
    }

    /// The number of which an entry carries the low bits. One that is 2^32 changes old is taken for newer, which makes
    /// a key look changed.
    pub(crate) fn whole(&self, version: u32) -> u64 {
        let age = (self.changes as u32).wrapping_sub(version);
        self.changes.saturating_sub(u64::from(age))
    }

    /// Whether a key that is absent now, or has the stale entry of that version, may have been there since.
    fn was_there(&self, db: Db, place: Place, since: u64, stale: Option<u32>) -> bool {
        let removed = self.removed.get(bucket(db, place.hash));
        let removed = *removed
            .max(self.inherited.get(block(place.slot)))
            .unwrap_or(&0);
        let stale = stale.map_or(0, |version| self.whole(version));
        removed > since || stale > since || self.flushed[db].max(self.swapped[db]) > since
    }

    /// Appends all of it: the counter, `written` and `flushed` of each standard database, and of each bucket that is not 0 its
    /// number, as u16, and what it holds; all else is u64. `swapped` and `inherited` follow like further
    /// buckets, and from [`EXTRA`] on `written`, `flushed` and `swapped` of the extra databases, in 256 buckets each.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.changes.to_le_bytes());
        for counters in [&self.written, &self.flushed] {
            out.extend(Db::standard().flat_map(|db| counters[db].to_le_bytes()));
        }
        let swapped = Db::standard().map(|db| self.swapped[db]);
        let further = (BUCKETS..).zip(swapped.chain(self.inherited.iter().copied()));
        let extra = (EXTRA..)
            .step_by(Db::COUNT_MAX)
            .zip([&self.written, &self.flushed, &self.swapped])
            .flat_map(|(first, counters)| {
                counters
                    .extra()
                    .map(move |(db, it)| (first + usize::from(db.number()), it))
            });
        let removed = self.removed.iter().copied().enumerate();
        for (bucket, version) in removed.chain(further).chain(extra) {
            if version > 0 {
                out.extend_from_slice(&(bucket as u16).to_le_bytes());
                out.extend_from_slice(&version.to_le_bytes());
            }
        }
    }

    /// Reads what [`Versions::encode`] wrote; what is wrong with it if it is not that.
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Versions, &'static str> {
        let mut versions = Versions {
            changes: take_u64(&mut bytes)?,
            ..Versions::default()
        };
        for counters in [&mut versions.written, &mut versions.flushed] {
            let read = Db::standard().map(|db| take_u64(&mut bytes).map(|it| (db, it)));
            *counters = read.collect::<Result<_, _>>()?;
        }
        let mut least = 0;
        while let Some((bucket, rest)) = bytes.split_first_chunk() {
            bytes = rest;
            let bucket = usize::from(u16::from_le_bytes(*bucket));
            if bucket < least || bucket >= EXTRA + 3 * Db::COUNT_MAX {
                return Err("removals are out of order");
            }
            least = bucket + 1;
            if let Some(at) = bucket.checked_sub(EXTRA) {
                let counters = [
                    &mut versions.written,
                    &mut versions.flushed,
                    &mut versions.swapped,
                ];
                counters[at / Db::COUNT_MAX][Db::new(at as u8)] = take_u64(&mut bytes)?;
                continue;
            }
            if let Some(block) = bucket.checked_sub(BUCKETS + Db::COUNT_MIN) {
                versions.inherited.resize(BLOCKS, 0);
                versions.inherited[block] = take_u64(&mut bytes)?;
                continue;
            }
            if let Some(db) = bucket.checked_sub(BUCKETS) {
                versions.swapped[Db::new(db as u8)] = take_u64(&mut bytes)?;
                continue;
            }
            versions.removed.resize(BUCKETS, 0);
            versions.removed[bucket] = take_u64(&mut bytes)?;
        }
        let numbers = versions.written.values().chain(versions.flushed.values());
        if numbers
            .chain(&versions.removed)
            .chain(versions.swapped.values())
            .chain(&versions.inherited)
            .any(|&number| number > versions.changes)
            || !bytes.is_empty()
        {
            return Err("versions are newer than the last change");
        }
        Ok(versions)
    }
}

pub(crate) fn bucket(db: Db, hash: u64) -> usize {
    // Another database is another key.
    let mixed = (hash ^ u64::from(db.number())).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed >> 52) as usize
}

const _: () = assert!(BUCKETS == 1 << (64 - 52));

fn take_u64(bytes: &mut &[u8]) -> Result<u64, &'static str> {
    let number = base::field::take(bytes).ok_or("truncated versions")?;
    Ok(u64::from_le_bytes(number))
}

/// The traces that removed keys have left.
pub struct Removals(Vec<u64>);

impl Keyspace {
    /// For [`Keyspace::restore_removals`].
    pub fn removals(&self) -> Removals {
        Removals(self.versions.removed.clone())
    }

    /// All changes since then were rolled back, so no absent key is to look changed.
    pub fn restore_removals(&mut self, removals: Removals) {
        self.versions.removed = removals.0;
    }

    /// The number of changes so far. Every write counts, except one that only removes keys. A key that changes later gets a
    /// higher version.
    pub fn changes(&self) -> u64 {
        self.versions.changes
    }

    /// How a key stands at `now`, for [`Keyspace::is_at`].
    pub fn version(&self, db: Db, key: &[u8], now: Timestamp) -> Version {
        self.version_by(db, key, now, |entry| self.content_version(entry))
    }

    /// The same for [`Keyspace::is_watched_at`].
    pub fn watch(&self, db: Db, key: &[u8], now: Timestamp) -> Version {
        self.version_by(db, key, now, watched_version)
    }

    fn version_by(
        &self,
        db: Db,
        key: &[u8],
        now: Timestamp,
        carried: impl Fn(Entry<'_>) -> u32,
    ) -> Version {
        match self.get(db, key, now) {
            Some(entry) => Version::Present(self.versions.of_present(db, carried(entry))),
            None => Version::Absent(self.versions.changes),
        }
    }

    /// A number that differs after every change of the entry.
    ///
    /// A hash becomes `listpackex` without a new version, so the encoding counts too. Log entries check these numbers, so they
    /// follow the log's format; when that changes, a transaction meets one conflict.
    fn content_version(&self, entry: Entry<'_>) -> u32 {
        let counts = entry.encoding() == Encoding::ListpackEx
            && self.logged_format.has(Feature::ExactVersions);
        entry.version() ^ u32::from(counts) << 31
    }

    /// Whether the key, or one of its fields, expires at or before `time`, unless it had by the stamp.
    pub fn expires_by(&self, db: Db, key: &[u8], time: Timestamp) -> bool {
        self.first_expiry(db, key).is_some_and(|at| at <= time)
    }

    /// When the key or the first of its fields expires, unless the key had by the stamp.
    pub fn first_expiry(&self, db: Db, key: &[u8]) -> Option<Timestamp> {
        let entry = self.entry(db, key)?;
        let expiries = [entry.expires_at(), entry.first_field_expiry()];
        expiries.into_iter().flatten().min()
    }

    /// Whether nothing has happened to a key since it stood so: no write, no removal, no expiry of what was there. Where
    /// it says so it is so, but for a key that was changed exactly 2^32 changes later; an absent key may be taken for
    /// changed though it was not.
    pub fn is_at(&self, db: Db, key: &[u8], version: Version) -> bool {
        self.is_at_by(db, key, version, |entry| self.content_version(entry))
    }

    /// The same without the changes that WATCH ignores.
    pub fn is_watched_at(&self, db: Db, key: &[u8], version: Version) -> bool {
        self.is_at_by(db, key, version, watched_version)
    }

    fn is_at_by(
        &self,
        db: Db,
        key: &[u8],
        version: Version,
        carried: impl Fn(Entry<'_>) -> u32,
    ) -> bool {
        let place = self.hasher.locate(key);
        let entry = self.database(db).get(self.hasher, place, key);
        let live = entry.is_some_and(|entry| entry.is_live(self.stamp));
        match version {
            Version::Present(version) => {
                // The sweep of an expired field draws a version, but it may not have come yet.
                live && entry.is_some_and(|entry| {
                    self.versions.of_present(db, carried(entry)) == version
                        && entry.first_field_expiry().is_none_or(|at| at > self.stamp)
                })
            }
            Version::Absent(since) => {
                let stale = entry.map(|entry| entry.version());
                !live && !self.versions.was_there(db, place, since, stale)
            }
        }
    }

    /// Changes the groups, counters or deduplication state of an existing stream. From format 2 on, WATCH does not
    /// see such a change. Format 2 achieves that by keeping the key's version, which hides it from validation too.
    ///
    /// # Errors
    /// When the key holds something else.
    pub fn change_stream_metadata<R>(
        &mut self,
        db: Db,
        key: &[u8],
        change: impl FnOnce(&mut StreamMut<'_>) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let watched = self.entry(db, key).map(watched_version);
        let (format, version) = (self.format(), self.versions.next());
        let result = self.change_stream(db, key, Absent::Leave, |stream| {
            if format.has(Feature::ExactVersions) {
                stream.hidden = watched.map(|watched| HiddenChange { version, watched });
            }
            change(stream)
        })?;
        let keeps_version =
            format.has(Feature::CorrectedStreams) && format.lacks(Feature::ExactVersions);
        if let Some(version) = watched.filter(|_| keeps_version) {
            let (place, hasher) = (self.hasher.locate(key), self.hasher);
            let spot = self.find_live(db, place, key).expect("streams stay");
            let database = self.database_mut(db);
            database.update(hasher, place, spot, |item| item.set_version(version));
        }
        Ok(result)
    }

    /// As [`Keyspace::version`], for a reader whose time may be before the stamp. If the key may have changed after that time,
    /// the version is one that [`Keyspace::is_at`] rejects.
    pub fn version_as_of(&self, db: Db, key: &[u8], time: Timestamp) -> Version {
        let version = self.version(db, key, time);
        match version {
            _ if !self.may_have_changed_after(db, key, time) => version,
            Version::Present(_) => Version::Absent(0),
            Version::Absent(_) => Version::Present(0),
        }
    }

    /// Whether a key may have changed, gone or expired since the shard had that many changes, at that stamp.
    pub fn may_have_changed_since(
        &self,
        db: Db,
        key: &[u8],
        changes: u64,
        stamp: Timestamp,
    ) -> bool {
        let (times, place) = (&self.versions.times, self.hasher.locate(key));
        let before = Timestamp::from_millis(stamp.millis().saturating_sub(1));
        stamp <= self.loaded_at.max(times.all_changed_at)
            || match self.database(db).get(self.hasher, place, key) {
                Some(entry) => {
                    let expiries = [entry.expires_at(), entry.first_field_expiry()];
                    self.versions.whole(entry.version()) > changes
                        || expiries.into_iter().flatten().any(|at| at <= self.stamp)
                        // Without a field that expires, it may have got this encoding and no new version.
                        || entry.may_have_field_expiry() && expiries[1].is_none()
                }
                None => times.has_removed_after(bucket(db, place.hash), before),
            }
    }

    fn may_have_changed_after(&self, db: Db, key: &[u8], time: Timestamp) -> bool {
        let (times, place) = (&self.versions.times, self.hasher.locate(key));
        if time >= self.stamp {
            return false;
        }
        time < self.loaded_at.max(times.all_changed_at)
            || match self.database(db).get(self.hasher, place, key) {
                Some(entry) => self.versions.whole(entry.version()) > times.changes_by(time),
                None => times.has_removed_after(bucket(db, place.hash), time),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardState;
    use crate::{Absent, Expiry, SnapshotLoader};

    const KEY: &[u8] = b"key";

    fn db() -> Db {
        Db::default()
    }

    fn set(keyspace: &mut ShardState, key: &[u8], expires_at: Option<u64>) {
        let expiry = expires_at.map_or(Expiry::Clear, |at| Expiry::At(Timestamp::from_millis(at)));
        keyspace.set(db(), key, b"value", expiry);
    }

    fn at(keyspace: &mut ShardState, millis: u64) {
        keyspace.set_stamp(Timestamp::from_millis(millis));
    }

    /// Whether a key that was looked at after `before` is as it was once `after` has run; asked of a copy that went
    /// through a snapshot in between as well.
    fn stays(before: impl Fn(&mut ShardState), after: impl Fn(&mut ShardState)) -> bool {
        let mut keyspace = ShardState::new(7);
        at(&mut keyspace, 1000);
        before(&mut keyspace);
        let version = keyspace.version(db(), KEY, keyspace.stamp());
        let mut bytes = Vec::new();
        keyspace.begin_snapshot();
        assert!(keyspace.snapshot_step(usize::MAX, &mut bytes));
        let mut loader = SnapshotLoader::new();
        loader.feed(&bytes).expect("the snapshot is whole");
        let mut restored = loader.finish().expect("the snapshot is whole");
        after(&mut keyspace);
        after(&mut restored);
        let stays = keyspace.is_at(db(), KEY, version);
        assert_eq!(restored.is_at(db(), KEY, version), stays);
        stays
    }

    #[test]
    fn a_key_that_is_there_stays_as_it_was_until_it_changes() {
        let made = |keyspace: &mut ShardState| set(keyspace, KEY, None);
        assert!(stays(made, |_| {}));
        assert!(stays(made, |keyspace| set(keyspace, b"other", None)));
        assert!(!stays(made, |keyspace| set(keyspace, KEY, None)));
        assert!(!stays(made, |keyspace| assert!(keyspace.remove(db(), KEY))));
        assert!(!stays(made, |keyspace| {
            keyspace.remove(db(), KEY);
            set(keyspace, KEY, None);
        }));
        assert!(!stays(made, |keyspace| {
            keyspace
                .append(db(), KEY, b"tail")
                .expect("it holds a string");
        }));
        let expiry = Some(Timestamp::from_millis(5000));
        assert!(!stays(made, |keyspace| assert!(keyspace.set_expiry(
            db(),
            KEY,
            expiry
        ))));
        assert!(!stays(made, |keyspace| drop(keyspace.flush_db(db()))));
        assert!(!stays(made, |keyspace| drop(keyspace.flush_all())));
        assert!(!stays(made, |keyspace| {
            keyspace.rename(db(), KEY, b"other");
            keyspace.rename(db(), b"other", KEY);
        }));
        let other = Db::new(1);
        assert!(stays(made, |keyspace| drop(keyspace.flush_db(other))));
        assert!(stays(made, |keyspace| {
            keyspace.copy(db(), KEY, other, KEY);
            keyspace.set(other, KEY, b"", Expiry::Clear);
        }));
    }

    #[test]
    fn a_collection_changes_as_a_whole() {
        let add = |keyspace: &mut ShardState| {
            let changed = keyspace.change_hash(db(), KEY, Absent::Make, |hash| {
                hash.set(b"field", b"value");
            });
            changed.expect("it holds a hash");
        };
        assert!(stays(add, |_| {}));
        assert!(!stays(add, add));
        assert!(!stays(|_| {}, add));
    }

    #[test]
    fn what_expires_changes_and_what_had_expired_does_not() {
        let short = |keyspace: &mut ShardState| set(keyspace, KEY, Some(2000));
        assert!(!stays(short, |keyspace| at(keyspace, 2000)));
        let stale = |keyspace: &mut ShardState| {
            set(keyspace, KEY, Some(2000));
            at(keyspace, 3000);
        };
        assert!(stays(stale, |_| {}));
        assert!(stays(stale, |keyspace| assert_eq!(keyspace.sweep(10), 1)));
        assert!(stays(stale, |keyspace| assert!(
            !keyspace.remove(db(), KEY)
        )));
        assert!(stays(stale, |keyspace| drop(keyspace.flush_db(db()))));
        assert!(!stays(stale, |keyspace| set(keyspace, KEY, None)));
    }

    #[test]
    fn an_absent_key_that_was_there_meanwhile_has_changed() {
        assert!(stays(|_| {}, |_| {}));
        assert!(stays(
            |_| {},
            |keyspace| assert!(!keyspace.remove(db(), KEY))
        ));
        assert!(!stays(|_| {}, |keyspace| set(keyspace, KEY, None)));
        assert!(!stays(
            |_| {},
            |keyspace| {
                set(keyspace, KEY, None);
                keyspace.remove(db(), KEY);
            }
        ));
        for swept in [false, true] {
            assert!(!stays(
                |_| {},
                |keyspace| {
                    set(keyspace, KEY, Some(2000));
                    at(keyspace, 2000);
                    if swept {
                        keyspace.sweep(1);
                    }
                }
            ));
        }
        assert!(!stays(
            |_| {},
            |keyspace| {
                set(keyspace, KEY, None);
                drop(keyspace.flush_db(db()));
            }
        ));
        assert!(!stays(
            |_| {},
            |keyspace| {
                set(keyspace, b"other", None);
                keyspace.rename(db(), b"other", KEY);
                keyspace.rename(db(), KEY, b"other");
            }
        ));
        // What was there before is no news.
        let others = |keyspace: &mut ShardState| set(keyspace, b"other", None);
        assert!(stays(others, |keyspace| drop(keyspace.flush_all())));
        assert!(stays(others, |keyspace| assert!(
            keyspace.remove(db(), b"other")
        )));
    }

    #[test]
    fn versions_that_cannot_be_are_refused() {
        let mut keyspace = ShardState::new(7);
        set(&mut keyspace, KEY, None);
        keyspace.remove(db(), KEY);
        let mut bytes = Vec::new();
        keyspace.versions.encode(&mut bytes);
        assert!(Versions::decode(&bytes).is_ok());
        for len in 0..bytes.len() {
            // Without the removals it is whole as well.
            assert_eq!(Versions::decode(&bytes[..len]).is_ok(), len == 33 * 8);
        }
        let mut out_of_range = bytes.clone();
        out_of_range[33 * 8 + 1] = 0xff;
        assert!(Versions::decode(&out_of_range).is_err());
        bytes[0] = 0;
        assert!(Versions::decode(&bytes).is_err());
    }
}
