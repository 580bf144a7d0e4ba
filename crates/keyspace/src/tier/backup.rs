//! Takes back a command that has met a damaged part after its first change.
//!
//! The undo log cannot do that: budgets count it, so all replicas would have to open it.

use base::Db;

use crate::Keyspace;
use crate::events::EventMark;
use crate::tables::entry::{Head, Item};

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

    /// Puts them back, and drops the notifications since.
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
