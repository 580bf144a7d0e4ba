//! Changes that may be dropped: an undo log for one command, and scratch keyspaces.
//!
//! Both copy the keys that are about to change. A copy of a large collection shares its parts with the original.

use std::collections::BTreeMap;

use base::{Db, Timestamp};

use crate::keyspace::Keyspace;
use crate::notices::NoticeMark;
use crate::tables::entry::{Head, Item};

/// The keys as they were before a command. It never outlives a log entry, so it is not part of the state.
pub(crate) struct Undo {
    saved: BTreeMap<(Db, Vec<u8>), Option<Item>>,
    notices: NoticeMark,
}

impl Keyspace {
    /// Starts an undo log, unless there is one.
    pub fn begin_undo(&mut self) {
        let notices = self.notices.mark();
        self.undo.get_or_insert(Undo {
            saved: BTreeMap::new(),
            notices,
        });
    }

    /// Saves a key that is about to change, if there is an undo log.
    pub fn save_for_undo(&mut self, db: Db, key: &[u8]) {
        let Some(mut undo) = self.undo.take() else {
            return;
        };
        let copy = || {
            self.entry(db, key)
                .map(|entry| Item::copy_of(entry, &entry.head()))
        };
        undo.saved.entry((db, key.to_vec())).or_insert_with(copy);
        self.undo = Some(undo);
    }

    /// Ends the undo log and keeps the changes.
    pub fn keep_changes(&mut self) {
        let saved = self.undo.take().map(|undo| undo.saved).unwrap_or_default();
        saved
            .into_values()
            .flatten()
            .for_each(|item| self.drop_item(item));
    }

    /// Restores the saved keys with their versions, and drops the notifications since [`Keyspace::begin_undo`].
    pub fn roll_back(&mut self) {
        let Some(undo) = self.undo.take() else { return };
        for ((db, key), item) in undo.saved {
            match item {
                Some(item) => {
                    item.occupied().set_epoch(self.epoch);
                    self.replace(db, &key, item);
                }
                None => drop(self.remove(db, &key)),
            }
        }
        self.notices.rewind(undo.notices);
    }

    /// An empty keyspace at `time` in which commands behave as they do here.
    pub fn scratch(&self, time: Timestamp) -> Keyspace {
        let mut scratch = Keyspace::new(self.hasher.seed);
        (scratch.stamp, scratch.limits, scratch.eviction) = (time, self.limits, self.eviction);
        scratch
    }

    /// Copies a key of another keyspace into `db`, if it is live there at this one's stamp.
    pub fn copy_from(&mut self, other: &Keyspace, from: Db, db: Db, key: &[u8]) {
        if let Some(entry) = other.live(from, key, self.stamp) {
            let head = Head {
                epoch: self.epoch,
                version: self.versions.draw(db),
                ..entry.head()
            };
            self.replace(db, key, Item::copy_of(entry, &head));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Absent, Class, Classes, End, Expiry, SnapshotLoader};

    #[test]
    fn a_rollback_restores_values_versions_and_notifications_during_a_snapshot() {
        let (mut keyspace, db, now) = (Keyspace::new(1), Db::default(), Timestamp::ZERO);
        let push = |keyspace: &mut Keyspace| {
            keyspace
                .change_list(db, b"list", Absent::Make, |list| {
                    list.push(End::Tail, &[&[0; 100][..]; 500]);
                })
                .unwrap();
        };
        push(&mut keyspace);
        keyspace.set(db, b"gone", b"1", Expiry::Clear);
        let version = keyspace.version(db, b"list", now);
        keyspace.want_notices(Classes::ALL.with(Class::New));
        keyspace.begin_snapshot();

        keyspace.begin_undo();
        for key in [&b"list"[..], b"gone", b"new"] {
            keyspace.save_for_undo(db, key);
        }
        push(&mut keyspace);
        keyspace.save_for_undo(db, b"list");
        keyspace.remove(db, b"gone");
        keyspace.set(db, b"new", b"1", Expiry::Clear);
        keyspace.roll_back();

        keyspace.check();
        assert_eq!(keyspace.take_notices(), []);
        assert!(keyspace.is_at(db, b"list", version));
        let mut bytes = Vec::new();
        while !keyspace.snapshot_step(1, &mut bytes) {}
        let mut loader = SnapshotLoader::new();
        loader.feed(&bytes).unwrap();
        for keyspace in [keyspace, loader.finish().unwrap()] {
            assert_eq!(keyspace.list(db, b"list", now).unwrap().unwrap().len(), 500);
            assert!(keyspace.entry(db, b"gone").is_some() && keyspace.entry(db, b"new").is_none());
        }
    }
}
