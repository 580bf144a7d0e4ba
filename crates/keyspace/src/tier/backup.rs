//! Rolls back a command that has already changed a key when it finds that a part of a list or stream is unreadable on disk.
//!
//! The undo log cannot be used for this. Its size counts against the memory budget, which must behave alike on all replicas, but only
//! the replicas that have such parts on disk need a backup.

use base::Db;

use crate::entry::{Head, Item};
use crate::events::EventMark;
use crate::keyspace::Keyspace;

/// Copies of some keys, which share their parts with the originals.
pub struct Backup<'a> {
    db: Db,
    keys: Vec<(&'a [u8], Option<Item>)>,
    events: EventMark,
}

impl<'a> Backup<'a> {
    /// Copies these keys.
    pub fn of(keyspace: &Keyspace, db: Db, keys: impl Iterator<Item = &'a [u8]>) -> Backup<'a> {
        let copy = |key| {
            (
                key,
                keyspace
                    .entry(db, key)
                    .map(|it| Item::copy_of(it, &it.head())),
            )
        };
        Backup {
            db,
            keys: keys.map(copy).collect(),
            events: keyspace.events.mark(),
        }
    }

    /// Restores the keys, and drops the notifications recorded since the backup.
    pub fn restore(self, keyspace: &mut Keyspace) {
        for (key, item) in self.keys {
            let Some(entry) = item.as_ref().map(Item::occupied) else {
                keyspace.remove(self.db, key);
                continue;
            };
            let head = Head {
                epoch: keyspace.epoch,
                ..entry.head()
            };
            keyspace.replace(self.db, key, Item::copy_of(entry, &head));
        }
        keyspace.events.rewind(self.events);
    }
}
