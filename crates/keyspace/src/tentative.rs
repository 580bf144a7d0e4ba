//! Scratch keyspaces, for changes that will be dropped. A copy of a large collection shares its parts with the original.

use base::{Db, Timestamp};

use crate::keyspace::Keyspace;
use crate::tables::entry::{Head, Item};

impl Keyspace {
    /// An empty keyspace at `time` in which commands behave as they do here.
    pub fn scratch(&self, time: Timestamp) -> Keyspace {
        let mut scratch = Keyspace::new(self.hasher.seed);
        (scratch.stamp, scratch.limits, scratch.eviction) = (time, self.limits, self.eviction);
        scratch.share = self.share.clone();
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
