//! The `overwritten` and `type_changed` events.
//!
//! The keyspace remembers the last key that lost a live value. The handler's own event for that key then shows whether the value
//! was replaced, so no handler reports these two itself.

use base::Db;

use super::{Class, Classes, Notices};
use crate::Kind;
use crate::keyspace::Keyspace;

/// The events of commands that replace a value. As in Redis, `overwritten` comes before these,
const STORES: &[&str] = &[
    "set",
    "sortstore",
    "sinterstore",
    "sunionstore",
    "sdiffstore",
    "zinterstore",
    "zunionstore",
    "zdiffstore",
    "zrangestore",
    "georadiusstore",
    "geosearchstore",
];
/// and after these.
const MOVES: &[&str] = &["restore", "rename_to", "copy_to"];

const BOTH: Classes = Classes(0).with(Class::Overwritten).with(Class::TypeChanged);

impl Notices {
    /// Whether [`Notices::replacing`] is to be called.
    #[inline]
    pub(crate) fn wants_overwrites(&self) -> bool {
        self.wanted.0 & BOTH.0 != 0
    }

    /// A key loses a live value of this type.
    #[cold]
    pub(crate) fn replacing(&mut self, db: Db, key: &[u8], kind: Kind) {
        self.replaced = Some((db, key.to_vec(), kind));
    }
}

impl Keyspace {
    #[cold]
    pub(super) fn notice_after_replacing(
        &mut self,
        class: Class,
        event: &'static str,
        db: Db,
        key: &[u8],
    ) {
        let replaced = self.notices.replaced.take_if(|(old_db, old_key, _)| {
            class != Class::New && (*old_db, old_key.as_slice()) == (db, key)
        });
        let old = replaced.map(|(.., kind)| kind);
        if STORES.contains(&event) {
            self.notice_overwrite(db, key, old);
        }
        if self.notices.noted.contains(class) {
            self.gather(class, event, db, key);
        }
        if MOVES.contains(&event) {
            self.notice_overwrite(db, key, old);
        }
    }

    fn notice_overwrite(&mut self, db: Db, key: &[u8], old: Option<Kind>) {
        let Some(old) = old else { return };
        self.gather(Class::Overwritten, "overwritten", db, key);
        if self.entry(db, key).is_some_and(|new| new.kind() != old) {
            self.gather(Class::TypeChanged, "type_changed", db, key);
        }
    }
}
