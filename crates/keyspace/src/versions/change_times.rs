//! When keys last changed, approximately: the answer is never too early.
//!
//! A transaction across shards fixes its time first and reads its keys afterwards. It must not build on a write with a later
//! time, or clients would see time go backwards. Entries carry a version and no time, so this maps versions to stamps.
//!
//! Not part of the state. Only reads use it, and a replica that has loaded a snapshot knows nothing about the time before it.

use base::Timestamp;

use crate::versions::BUCKETS;

/// With this many marks, every other one of the older half is dropped.
const MARKS_MAX: usize = 256;

/// See the module.
#[derive(Clone, Default)]
pub(crate) struct ChangeTimes {
    /// The latest stamp.
    now: Timestamp,
    /// Earlier stamps in ascending order, each with the number of changes by its end.
    marks: Vec<(Timestamp, u64)>,
    /// The last removal of a key, by [`bucket`](crate::versions::bucket); empty before the first.
    removed_at: Vec<Timestamp>,
    /// The last flush, swap or arrival of slots, which counts as a change of all keys.
    pub(crate) all_changed_at: Timestamp,
    /// The last flush.
    pub(crate) flushed_at: Timestamp,
}

impl ChangeTimes {
    /// The stamp rises from `old` to `new` after that many changes.
    pub(crate) fn advance(&mut self, old: Timestamp, new: Timestamp, changes: u64) {
        self.now = new;
        // An earlier stamp with the same number says more.
        if old == new || self.marks.last().is_some_and(|mark| mark.1 == changes) {
            return;
        }
        if self.marks.len() == MARKS_MAX {
            let mut is_kept = (0..).map(|at| at >= MARKS_MAX / 2 || at % 2 == 0);
            self.marks.retain(|_| is_kept.next() == Some(true));
        }
        self.marks.push((old, changes));
    }

    /// The stamp falls to `now`, which counts as a change of all keys.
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

    /// No version up to this one was drawn after `time`.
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
