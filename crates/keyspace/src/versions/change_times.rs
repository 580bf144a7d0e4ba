//! An upper bound on the time at which each key last changed.
//!
//! A transaction across shards fixes its time first and reads its keys afterwards. It must not build on a write with a later time, or
//! clients would see time go backwards. Entries carry a version and no time, so this maps versions to timestamps.
//!
//! Not replicated. Only reads use it, and a replica that has loaded a snapshot has no change times from before the snapshot.

use base::Timestamp;

use super::BUCKETS;

/// When `marks` reaches this length, every second element of its older half is dropped. Old changes then get less precise times.
const MARKS_MAX: usize = 256;

/// Maps versions and removals to approximate timestamps.
#[derive(Clone, Default)]
pub(crate) struct ChangeTimes {
    /// The shard's current time.
    now: Timestamp,
    /// Earlier values of the shard's time, in ascending order. Each has the change count at the moment when the time advanced past it.
    marks: Vec<(Timestamp, u64)>,
    /// The last removal of a key, by [`bucket`](crate::versions::bucket); empty until the first removal.
    removed_at: Vec<Timestamp>,
    /// The last flush, swap or arrival of slots, which counts as a change of all keys.
    pub(crate) all_changed_at: Timestamp,
    /// The last flush.
    pub(crate) flushed_at: Timestamp,
}

impl ChangeTimes {
    /// Records that the shard's time rises from `old` to `new` at the change count `changes`.
    pub(crate) fn advance(&mut self, old: Timestamp, new: Timestamp, changes: u64) {
        self.now = new;
        // If nothing has changed since the last mark, add none: that mark already gives an earlier time for the same changes.
        if old == new || self.marks.last().is_some_and(|mark| mark.1 == changes) {
            return;
        }
        if self.marks.len() == MARKS_MAX {
            let mut is_kept = (0..).map(|at| at >= MARKS_MAX / 2 || at % 2 == 0);
            self.marks.retain(|_| is_kept.next() == Some(true));
        }
        self.marks.push((old, changes));
    }

    /// Records that the shard's time is set back to `now`, which counts as a change of all keys.
    pub(crate) fn set_back(&mut self, now: Timestamp) {
        *self = ChangeTimes {
            now,
            all_changed_at: now,
            flushed_at: self.flushed_at.min(now),
            ..ChangeTimes::default()
        };
    }

    pub(crate) fn note_removal(&mut self, bucket: usize) {
        if self.removed_at.is_empty() {
            self.removed_at.resize(BUCKETS, Timestamp::ZERO);
        }
        self.removed_at[bucket] = self.now;
    }

    pub(crate) fn note_change_of_all(&mut self) {
        self.all_changed_at = self.now;
    }

    pub(crate) fn has_removed_after(&self, bucket: usize, time: Timestamp) -> bool {
        self.removed_at.get(bucket).is_some_and(|at| *at > time)
    }

    /// A lower bound on the change count at `time`: every version up to the result was assigned at or before `time`.
    pub(crate) fn changes_by(&self, time: Timestamp) -> u64 {
        let earlier = &self.marks[..self.marks.partition_point(|mark| mark.0 <= time)];
        earlier.last().map_or(0, |mark| mark.1)
    }
}

#[cfg(test)]
mod tests {
    use base::{Db, Rng};

    use super::*;
    use crate::ShardState;
    use crate::{Expiry, SnapshotLoader};

    fn is_valid(keyspace: &ShardState, key: &[u8], millis: u64) -> bool {
        let (db, time) = (Db::default(), Timestamp::from_millis(millis));
        keyspace.is_at(db, key, keyspace.version_as_of(db, key, time))
    }

    #[test]
    fn a_reader_is_rejected_before_the_last_change_and_accepted_at_a_recent_one() {
        let (mut rng, db) = (Rng::new(1), Db::default());
        let mut keyspace = ShardState::new(1);
        let mut changed_at = [0; 200];
        for now in 1..3000 {
            keyspace.set_stamp(Timestamp::from_millis(now));
            let number = rng.index(changed_at.len());
            let key = number.to_string().into_bytes();
            if !(rng.per_mille(500) && keyspace.remove(db, &key)) {
                keyspace.set(db, &key, b"value", Expiry::Clear);
            }
            changed_at[number] = now;
            let number = rng.index(changed_at.len());
            let (key, at) = (number.to_string().into_bytes(), changed_at[number]);
            assert!(at == 0 || !is_valid(&keyspace, &key, at - 1));
            if keyspace.entry(db, &key).is_some() && now - at < MARKS_MAX as u64 / 2 {
                assert!(is_valid(&keyspace, &key, at));
            }
        }
        assert!(keyspace.versions.times.marks.len() <= MARKS_MAX);
    }

    #[test]
    fn a_flush_and_a_snapshot_hide_when_keys_changed() {
        let (mut keyspace, db) = (ShardState::new(1), Db::default());
        keyspace.set_stamp(Timestamp::from_millis(10));
        keyspace.set(db, b"key", b"value", Expiry::Clear);
        keyspace.set_stamp(Timestamp::from_millis(20));
        assert!(is_valid(&keyspace, b"key", 15) && is_valid(&keyspace, b"absent", 5));

        let (mut bytes, mut loader) = (Vec::new(), SnapshotLoader::new());
        keyspace.begin_snapshot();
        while !keyspace.snapshot_step(usize::MAX, &mut bytes) {}
        loader.feed(&bytes).unwrap();
        let mut loaded = loader.finish().unwrap();
        drop(keyspace.flush_db(db));
        for keyspace in [&mut keyspace, &mut loaded] {
            keyspace.set_stamp(Timestamp::from_millis(30));
            assert!(!is_valid(keyspace, b"key", 19) && is_valid(keyspace, b"key", 20));
        }
    }
}
