//! The methods with which command handlers report [events](crate::events).

use base::Db;

use super::Keyspace;
use crate::events::{Class, FieldNames};

/// The events of commands that replace a value and, as in Redis, are preceded by `overwritten`.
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

/// The events of commands that replace a value and are followed by `overwritten`.
const MOVES: &[&str] = &["restore", "rename_to", "copy_to"];

impl Keyspace {
    /// Reports an event for a key.
    #[inline]
    pub fn notify(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        if self.events.replaced.is_some() {
            self.notify_after_replacing(class, event, db, key);
        } else if self.events.noted.contains(class) {
            self.events.note(class, event, db, key);
        }
    }

    /// Reports an event, followed by `del` if the key no longer exists.
    #[inline]
    pub fn notify_change(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        if self.events.noted.is_empty() {
            return;
        }
        self.notify(class, event, db, key);
        self.notify_if_gone(db, key);
    }

    /// Reports `del` if the key no longer exists.
    #[inline]
    pub fn notify_if_gone(&mut self, db: Db, key: &[u8]) {
        if self.events.noted.contains(Class::Generic) && self.entry(db, key).is_none() {
            self.notify(Class::Generic, "del", db, key);
        }
    }

    /// Reports an event for fields of a hash. A caller that may have removed the last field must call [`Keyspace::notify_if_gone`] next.
    #[inline]
    pub fn notify_fields(&mut self, event: &'static str, db: Db, key: &[u8], fields: FieldNames) {
        self.notify(Class::Hash, event, db, key);
        self.events.name_fields(event, db, key, fields);
    }

    #[cold]
    fn notify_after_replacing(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        let replaced = self.events.replaced.take_if(|(old_db, old_key, _)| {
            class != Class::New && (*old_db, old_key.as_slice()) == (db, key)
        });
        let old = replaced.map(|(.., kind)| kind);
        if STORES.contains(&event) {
            self.notify_overwrite(db, key, old);
        }
        if self.events.noted.contains(class) {
            self.events.note(class, event, db, key);
        }
        if MOVES.contains(&event) {
            self.notify_overwrite(db, key, old);
        }
    }

    fn notify_overwrite(&mut self, db: Db, key: &[u8], old: Option<&str>) {
        let Some(old) = old else { return };
        self.events.note(Class::Overwritten, "overwritten", db, key);
        if self
            .entry(db, key)
            .is_some_and(|new| new.type_name() != old)
        {
            self.events
                .note(Class::TypeChanged, "type_changed", db, key);
        }
    }
}
