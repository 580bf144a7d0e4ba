//! Reads and compares the [versions](crate::versions) of keys, for `WATCH` and for the validation of transactions.

use base::{Db, Feature, Timestamp};

use super::Keyspace;
use super::collections::Absent;
use crate::entry::Entry;
use crate::types::streams::{StreamMut, watched_version};
use crate::values::kind::{Encoding, WrongKind};
use crate::values::stream_log::HiddenChange;
use crate::versions::{Version, bucket};

/// A copy of the highest version of a removed key in each bucket of key hashes. An absent key has no version of its own, so it counts as
/// changed when the version in its bucket rises past the change count at which the key was read.
pub struct Removals(Vec<u64>);

impl Keyspace {
    /// Saves the versions of removed keys for [`Keyspace::restore_removals`].
    pub fn removals(&self) -> Removals {
        Removals(self.versions.removed.clone())
    }

    /// Restores the saved versions after a rollback, so that no absent key appears to have changed.
    pub fn restore_removals(&mut self, removals: Removals) {
        self.versions.removed = removals.0;
    }

    /// The number of changes so far. Every write counts, except one that only removes keys. A key that changes later gets a
    /// higher version.
    pub fn changes(&self) -> u64 {
        self.versions.changes
    }

    /// The version of a key at `now`, for [`Keyspace::is_at`].
    pub fn version(&self, db: Db, key: &[u8], now: Timestamp) -> Version {
        self.version_by(db, key, now, |entry| self.content_version(entry))
    }

    /// The version of a key at `now` as WATCH sees it, for [`Keyspace::is_watched_at`].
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

    /// The version by which transactions validate an entry. It differs after every change of the entry.
    ///
    /// A hash can switch to the encoding `listpackex` without getting a new version, so that encoding flips the top bit. Log entries
    /// compare these numbers, so all replicas must compute them alike, and the bit is flipped only if the log's format has
    /// `ExactVersions`. When the format is upgraded, a running transaction may see one spurious conflict.
    fn content_version(&self, entry: Entry<'_>) -> u32 {
        let counts = entry.encoding() == Encoding::ListpackEx
            && self.logged_format.has(Feature::ExactVersions);
        entry.version() ^ u32::from(counts) << 31
    }

    /// Whether the key or one of its fields expires at or before `time`. False if the key has already expired by the shard's time.
    pub fn expires_by(&self, db: Db, key: &[u8], time: Timestamp) -> bool {
        self.first_expiry(db, key).is_some_and(|at| at <= time)
    }

    /// The earliest expiry of the key or its fields. `None` if the key has already expired by the shard's time.
    pub fn first_expiry(&self, db: Db, key: &[u8]) -> Option<Timestamp> {
        let entry = self.entry(db, key)?;
        let expiries = [entry.expires_at(), entry.first_field_expiry()];
        expiries.into_iter().flatten().min()
    }

    /// Whether a key is unchanged since `version` was read: no write, removal or expiry. A result of true is wrong only if the 32-bit
    /// version has wrapped around to the same value. An absent key may be falsely reported as changed.
    pub fn is_at(&self, db: Db, key: &[u8], version: Version) -> bool {
        self.is_at_by(db, key, version, |entry| self.content_version(entry))
    }

    /// Like [`Keyspace::is_at`], but ignores the changes that WATCH ignores: those of a stream's metadata, and a hash's switch to the
    /// encoding `listpackex`.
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
                // A field that has expired counts as a change, even though the key gets a new version only when a sweep removes the
                // field.
                live && entry.is_some_and(|entry| {
                    self.versions.of_present(db, carried(entry)) == version
                        && entry.first_field_expiry().is_none_or(|at| at > self.stamp)
                })
            }
            Version::Absent(since) => {
                let stale = entry.map(|entry| entry.version());
                !live && !self.versions.may_have_existed(db, place, since, stale)
            }
        }
    }

    /// Changes the groups, counters or deduplication state of an existing stream. From format 2 on, WATCH does not see such a change.
    /// In format 2 the key simply keeps its version, so the validation of transactions misses the change too. Later formats assign a
    /// new version, and store the old one in the stream for WATCH.
    ///
    /// # Errors
    /// If the key holds another type.
    pub fn change_stream_metadata<R>(
        &mut self,
        db: Db,
        key: &[u8],
        change: impl FnOnce(&mut StreamMut<'_>) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let watched = self.entry(db, key).map(watched_version);
        let (format, version) = (self.format(), self.versions.next());
        let result = self.change_stream(db, key, Absent::Skip, |stream| {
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

    /// Like [`Keyspace::version`], for a transaction that reads at a `time` which may be before the shard's time. If the key may have
    /// changed after `time`, returns a deliberately wrong version, so that [`Keyspace::is_at`] fails and the transaction does not
    /// commit.
    pub fn version_as_of(&self, db: Db, key: &[u8], time: Timestamp) -> Version {
        let version = self.version(db, key, time);
        match version {
            _ if !self.may_have_changed_after(db, key, time) => version,
            Version::Present(_) => Version::Absent(0),
            Version::Absent(_) => Version::Present(0),
        }
    }

    /// Whether a key may have been changed, removed or expired since the shard's change count was `changes` at time `stamp`.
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
                    self.versions.expand(entry.version()) > changes
                        || expiries.into_iter().flatten().any(|at| at <= self.stamp)
                        // A switch to an encoding with field expiries assigns no version. If no field has an expiry, that switch may
                        // have been the last change, at an unknown time.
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
                Some(entry) => self.versions.expand(entry.version()) > times.changes_by(time),
                None => times.has_removed_after(bucket(db, place.hash), time),
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardState;
    use crate::versions::Versions;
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

    /// Whether a version read after `before` is still valid once `after` has run. Also checks a copy restored from a snapshot in between.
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
            let changed = keyspace.change_hash(db(), KEY, Absent::Create, |hash| {
                hash.set(b"field", b"value");
            });
            changed.expect("it holds a hash");
        };
        assert!(stays(add, |_| {}));
        assert!(!stays(add, add));
        assert!(!stays(|_| {}, add));
    }

    #[test]
    fn expiry_is_a_change_only_if_the_key_was_live() {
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
        // Removing keys that existed before the read is not a change.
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
            // The encoding is also valid without the removals.
            assert_eq!(Versions::decode(&bytes[..len]).is_ok(), len == 33 * 8);
        }
        let mut out_of_range = bytes.clone();
        out_of_range[33 * 8 + 1] = 0xff;
        assert!(Versions::decode(&out_of_range).is_err());
        bytes[0] = 0;
        assert!(Versions::decode(&bytes).is_err());
    }
}
