//! Keyspace events, and the calls and messages of scripts.
//!
//! They are no part of the state: the replica's driver chooses which classes are recorded, and none changes what is stored.
//! Handlers report their changes under Redis's event names, and the keyspace itself reports expiry. For blocked clients, only
//! the keys of these events are recorded ([`Events::heed`]).
//!
//! No handler reports `overwritten` or `type_changed`. The keyspace remembers the last key that lost a live value, and the
//! handler's own event for that key then shows whether the value was replaced.

use std::collections::BTreeSet;

use base::Db;

use crate::keyspace::Keyspace;

/// What kind of thing happened, each with its letter in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// `g`: to keys of any kind, as DEL, EXPIRE and RENAME do.
    Generic = 1,
    /// `$`
    String = 1 << 1,
    /// `l`
    List = 1 << 2,
    /// `s`
    Set = 1 << 3,
    /// `h`
    Hash = 1 << 4,
    /// `z`
    SortedSet = 1 << 5,
    /// `t`
    Stream = 1 << 6,
    /// `x`: a key has expired and was removed.
    Expired = 1 << 7,
    /// A database was emptied. Redis publishes nothing of it, but whoever has copies of keys must know.
    Flushed = 1 << 8,
    /// `e`: a key was removed because memory is short.
    Evicted = 1 << 9,
    /// A script has called a command; see [`Events::call`].
    Called = 1 << 10,
    /// Messages were published; see [`Events::publish`].
    Published = 1 << 11,
    /// `n`: there is a key that was not there.
    New = 1 << 12,
    /// An event of a hash once more, with the names of its fields, for the subkey channels `S`, `T`, `I` and `V`.
    Fields = 1 << 13,
    /// `o`: a key's value was replaced as a whole.
    Overwritten = 1 << 14,
    /// `c`: it was replaced by a value of another type.
    TypeChanged = 1 << 15,
    /// `a`
    Array = 1 << 18,
    /// `d`: to a value of a type that is a module in Redis.
    Module = 1 << 19,
}

/// The event of a notice that any key may have changed, as the data is another.
pub const ALL_CHANGED: &str = "flushdb";
/// The event of a notice that there will be no more of the shard: the node has no replica of it any longer.
pub const REPLICA_GONE: &str = "gone";
/// The event of a notice that something was dropped: events if its class is [`Class::Flushed`], and messages if [`Class::Published`].
pub const LOST: &str = "lost";

/// The event of [`Events::mark_client`].
pub const CLIENT_EVENT: &str = "client";

/// The client that the text of such an event names, or 0.
pub fn noticed_client(text: &[u8]) -> u64 {
    text.try_into().map_or(0, u64::from_le_bytes)
}

/// Key events wait in memory until their entry is applied, and a script can cause tens of millions. Those beyond this
/// size are dropped, and replaced by one [`LOST`].
const EVENT_BYTES_MAX: usize = 256 << 20;
/// Beyond this many touched keys, duplicates are removed before the list grows.
const MANY_TOUCHED: usize = 1 << 16;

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

const OVERWRITES: Classes = Classes(0).with(Class::Overwritten).with(Class::TypeChanged);

/// A set of [`Class`]es.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u32);

impl Classes {
    /// All that `A` stands for.
    pub const ALL: Classes = Classes(0x2ff).with(Class::Array).with(Class::Module);

    /// All that changes keys.
    pub const EVERY: Classes = Classes::ALL.with(Class::Flushed);

    /// The set in numbers: the sum of its classes'.
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// What [`Classes::bits`] gave.
    pub const fn of_bits(bits: u32) -> Classes {
        Classes(bits)
    }

    /// This set and one more.
    #[must_use]
    pub const fn with(self, class: Class) -> Classes {
        Classes(self.0 | class as u32)
    }

    /// This set and another one.
    #[must_use]
    pub const fn and(self, other: Classes) -> Classes {
        Classes(self.0 | other.0)
    }

    /// Whether it is in the set.
    pub const fn contains(self, class: Class) -> bool {
        self.0 & class as u32 != 0
    }

    /// Whether all of the other set is in this one.
    pub const fn has_all(self, other: Classes) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// Something that happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// What kind of thing.
    pub class: Class,
    /// Redis's name of it, such as `lpush`.
    pub event: &'static str,
    /// The database of the key.
    pub db: Db,
    /// The key, or the channel of a message.
    pub key: Vec<u8>,
    /// The text of a message, or the arguments of a call or the names of fields as [`called_args`] reads them; empty otherwise.
    pub text: Vec<u8>,
}

/// The arguments of a call that was noted.
pub fn called_args(mut text: &[u8]) -> Vec<&[u8]> {
    let args = std::iter::from_fn(|| {
        let (length, rest) = text.split_first_chunk()?;
        let (arg, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        text = rest;
        Some(arg)
    });
    args.collect()
}

fn push_arg(text: &mut Vec<u8>, arg: &[u8]) {
    let length = u32::try_from(arg.len()).expect("no argument is as long as 4 GiB");
    text.extend_from_slice(&length.to_le_bytes());
    text.extend_from_slice(arg);
}

/// The hash fields that one event is about. They are only counted unless [`Class::Fields`] is wanted.
#[derive(Default)]
pub struct FieldNames {
    count: usize,
    text: Option<Vec<u8>>,
}

impl FieldNames {
    /// Adds a field.
    #[inline]
    pub fn push(&mut self, field: &[u8]) {
        self.count += 1;
        // An event of more than this is dropped anyway.
        if let Some(text) = self
            .text
            .as_mut()
            .filter(|text| text.len() <= EVENT_BYTES_MAX)
        {
            push_arg(text, field);
        }
    }

    /// Adds `count` fields, which `visit` lists only if their names are wanted.
    pub(crate) fn push_all(&mut self, count: usize, visit: impl FnOnce(&mut FieldNames)) {
        match self.text {
            Some(_) => visit(self),
            None => self.count += count,
        }
    }

    /// How many fields were added.
    pub fn count(&self) -> usize {
        self.count
    }
}

/// The events that a keyspace has recorded, and the classes that it records.
#[derive(Default)]
pub struct Events {
    wanted: Classes,
    recorded: Vec<Notice>,
    /// The size of the key events in `recorded`.
    event_bytes: usize,
    heeded: Classes,
    touched: Vec<(Db, Vec<u8>)>,
    /// Those of either.
    noted: Classes,
    /// How many keys were removed because they had expired, since the keyspace was made or loaded.
    pub expired_keys: u64,
    /// The same for hash fields.
    pub expired_fields: u64,
    /// Databases were swapped while keys were heeded.
    has_swapped: bool,
    /// The key that has just lost its value, and the type of that, until the key's next event.
    replaced: Option<(Db, Vec<u8>, &'static str)>,
}

/// The state of [`Events`] at some moment.
#[derive(Clone, Copy)]
pub(crate) struct EventMark {
    recorded: usize,
    event_bytes: usize,
    touched: usize,
    expired: (u64, u64),
    has_swapped: bool,
}

impl Events {
    #[inline]
    pub(crate) fn mark(&self) -> EventMark {
        EventMark {
            recorded: self.recorded.len(),
            event_bytes: self.event_bytes,
            touched: self.touched.len(),
            expired: (self.expired_keys, self.expired_fields),
            has_swapped: self.has_swapped,
        }
    }

    /// Drops the events since the mark.
    pub(crate) fn rewind(&mut self, mark: EventMark) {
        self.recorded.truncate(mark.recorded);
        self.event_bytes = mark.event_bytes;
        self.touched.truncate(mark.touched);
        (self.expired_keys, self.expired_fields) = mark.expired;
        self.has_swapped &= mark.has_swapped;
        self.replaced = None;
    }
}

impl Keyspace {
    /// Something has happened to a key.
    #[inline]
    pub fn notify(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        if self.events.replaced.is_some() {
            self.notify_after_replacing(class, event, db, key);
        } else if self.events.noted.contains(class) {
            self.events.note(class, event, db, key);
        }
    }

    /// The same, and if nothing is left of the value, that the key is gone.
    #[inline]
    pub fn notify_change(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        if self.events.noted.is_empty() {
            return;
        }
        self.notify(class, event, db, key);
        self.notify_if_gone(db, key);
    }

    /// Reports that a key is gone if nothing is left of its value.
    #[inline]
    pub fn notify_if_gone(&mut self, db: Db, key: &[u8]) {
        if self.events.noted.contains(Class::Generic) && self.entry(db, key).is_none() {
            self.notify(Class::Generic, "del", db, key);
        }
    }

    /// Something has happened to these fields of a hash. Whoever may have removed the last one calls
    /// [`Keyspace::notify_if_gone`] next.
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

impl Events {
    /// From now on events of those classes are recorded, until [`Events::take`].
    pub fn want(&mut self, classes: Classes) {
        self.wanted = classes;
        self.noted = classes.and(self.heeded);
    }

    /// The classes that [`Events::want`] set last.
    pub fn wanted(&self) -> Classes {
        self.wanted
    }

    /// The events since the last call, in order.
    pub fn take(&mut self) -> Vec<Notice> {
        self.event_bytes = 0;
        self.replaced = None;
        std::mem::take(&mut self.recorded)
    }

    /// From now on the keys to which something of those classes happens are recorded, until
    /// [`Events::take_touched`].
    pub fn heed(&mut self, classes: Classes) {
        self.heeded = classes;
        self.noted = classes.and(self.wanted);
    }

    /// The keys that were recorded since the last call.
    pub fn take_touched(&mut self) -> Vec<(Db, Vec<u8>)> {
        std::mem::take(&mut self.touched)
    }

    /// Whether databases were swapped or slots have left since the last call, while keys were heeded. Then any key may have changed.
    pub fn take_swapped(&mut self) -> bool {
        std::mem::take(&mut self.has_swapped)
    }

    /// Whether the calls of scripts are wanted.
    #[inline]
    pub fn wants_calls(&self) -> bool {
        self.wanted.contains(Class::Called)
    }

    /// A script calls a command.
    pub fn call(&mut self, db: Db, args: &[&[u8]]) {
        let mut text = Vec::new();
        for arg in args {
            push_arg(&mut text, arg);
        }
        self.recorded.push(Notice {
            class: Class::Called,
            event: "call",
            db,
            key: Vec::new(),
            text,
        });
    }

    /// Marks the following events as caused by this client, or with 0 by none in particular. The id is the text of this one,
    /// little-endian.
    pub fn mark_client(&mut self, id: u64) {
        self.recorded.push(Notice {
            class: Class::Called,
            event: CLIENT_EVENT,
            db: Db::default(),
            key: Vec::new(),
            text: id.to_le_bytes().to_vec(),
        });
    }

    /// Records messages, whatever is wanted. `commands::messages` has the events.
    pub fn publish(&mut self, event: &'static str, key: &[u8], text: Vec<u8>) {
        self.recorded.push(Notice {
            class: Class::Published,
            event,
            db: Db::default(),
            key: key.to_vec(),
            text,
        });
    }

    #[cold]
    fn note(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        if self.heeded.contains(class) {
            let last = self.touched.last();
            if last.is_none_or(|(last_db, last)| (*last_db, last.as_slice()) != (db, key)) {
                self.touch(db, key);
            }
        }
        if self.wanted.contains(class) {
            self.record(class, event, db, key);
        }
    }

    /// Whether [`Events::replacing`] is to be called.
    #[inline]
    pub(crate) fn wants_overwrites(&self) -> bool {
        self.wanted.0 & OVERWRITES.0 != 0
    }

    /// A key loses a live value of this type.
    #[cold]
    pub(crate) fn replacing(&mut self, db: Db, key: &[u8], kind: &'static str) {
        self.replaced = Some((db, key.to_vec(), kind));
    }

    fn touch(&mut self, db: Db, key: &[u8]) {
        if self.touched.len() >= MANY_TOUCHED.max(self.touched.capacity()) {
            let mut seen = BTreeSet::new();
            self.touched.retain(|key| seen.insert(key.clone()));
            self.touched.reserve(self.touched.len());
        }
        self.touched.push((db, key.to_vec()));
    }

    /// A key that had expired is removed.
    #[inline]
    pub(crate) fn expired(&mut self, db: Db, key: &[u8]) {
        self.expired_keys += 1;
        if self.wanted.contains(Class::Expired) {
            self.record(Class::Expired, "expired", db, key);
        }
    }

    /// An empty list for [`Keyspace::notify_fields`].
    #[inline]
    pub fn field_names(&self) -> FieldNames {
        let text = self.wanted.contains(Class::Fields).then(Vec::new);
        FieldNames { count: 0, text }
    }

    #[inline]
    fn name_fields(&mut self, event: &'static str, db: Db, key: &[u8], fields: FieldNames) {
        if let Some(text) = fields.text {
            self.record_with(Class::Fields, event, db, key, text);
        }
    }

    /// These expired fields of a hash, if any, are removed.
    #[inline]
    pub(crate) fn fields_expired(&mut self, db: Db, key: &[u8], fields: FieldNames) {
        if fields.count == 0 {
            return;
        }
        self.expired_fields += fields.count as u64;
        if self.wanted.contains(Class::Hash) {
            self.record(Class::Hash, "hexpired", db, key);
        }
        self.name_fields("hexpired", db, key, fields);
    }

    /// A hash is removed with its last expired field.
    pub(crate) fn emptied(&mut self, db: Db, key: &[u8]) {
        if self.wanted.contains(Class::Generic) {
            self.record(Class::Generic, "del", db, key);
        }
    }

    /// Blocked clients are to look at all their keys again, as after a swap.
    pub(crate) fn touch_all(&mut self) {
        self.has_swapped |= !self.heeded.is_empty();
    }

    /// A database is swapped with another one.
    pub(crate) fn swapped(&mut self, db: Db) {
        self.touch_all();
        if self.wanted.contains(Class::Flushed) {
            self.record(Class::Flushed, ALL_CHANGED, db, b"");
        }
    }

    /// A key is there that was not.
    #[inline]
    pub(crate) fn new_key(&mut self, db: Db, key: &[u8]) {
        if self.wanted.contains(Class::New) {
            self.record(Class::New, "new", db, key);
        }
    }

    #[cold]
    fn record(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        self.record_with(class, event, db, key, Vec::new());
    }

    #[cold]
    fn record_with(
        &mut self,
        class: Class,
        event: &'static str,
        db: Db,
        key: &[u8],
        text: Vec<u8>,
    ) {
        if self.event_bytes > EVENT_BYTES_MAX {
            return;
        }
        self.event_bytes += size_of::<Notice>() + key.len() + text.len();
        let (class, event, key, text) = match self.event_bytes > EVENT_BYTES_MAX {
            true => (Class::Flushed, LOST, &[][..], Vec::new()),
            false => (class, event, key, text),
        };
        self.recorded.push(Notice {
            class,
            event,
            db,
            key: key.to_vec(),
            text,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardState;

    #[test]
    fn events_of_one_entry_are_bounded() {
        let mut keyspace = ShardState::new(1);
        keyspace.events.want(Classes(Class::String as u32));
        let key = vec![0; EVENT_BYTES_MAX];
        for key in [b"kept", &key[..], b"dropped"] {
            keyspace.notify(Class::String, "set", Db::default(), key);
        }
        let events: Vec<_> = keyspace
            .events
            .take()
            .iter()
            .map(|notice| notice.event)
            .collect();
        assert_eq!(events, ["set", LOST]);
        keyspace.notify(Class::String, "set", Db::default(), b"next");
        assert_eq!(keyspace.events.take()[0].key, b"next");
    }

    #[test]
    fn keys_that_are_touched_in_turn_do_not_pile_up() {
        let mut keyspace = ShardState::new(1);
        keyspace.events.heed(Classes(Class::List as u32));
        keyspace.notify(Class::List, "lpush", Db::default(), b"first");
        for key in [b"a", b"b"].repeat(MANY_TOUCHED) {
            keyspace.notify(Class::List, "lpush", Db::default(), key);
        }
        let touched = keyspace.events.take_touched();
        assert!(touched.len() <= MANY_TOUCHED);
        assert_eq!(touched[0].1, b"first");
    }
}
