//! Keyspace events, and the calls and messages of scripts.
//!
//! Events are not replicated: the replica's driver chooses which classes are recorded, and recording never changes stored data.
//! Handlers report their changes under Redis's event names, and the keyspace itself reports expiry. Separately, to wake blocked
//! clients, the keys of chosen events are collected without the events themselves ([`Events::track_keys`]). These are the *touched*
//! keys.
//!
//! No handler reports `overwritten` or `type_changed`. Instead, the keyspace remembers the last key whose live value was removed or
//! overwritten. If the handler's next event for that key is one that stores a new value, such as `set`, the keyspace adds those two
//! events as needed.

use std::collections::BTreeSet;

use base::{Db, Timestamp};

use crate::entry::Entry;
use crate::entry::hash_form::Form;
use crate::tables::buckets::Bucket;
use crate::values::triples;

/// The class of an event, with its letter in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// `g`: commands for keys of any type, such as DEL, EXPIRE and RENAME.
    Generic = 1,
    /// `$`: string commands.
    String = 1 << 1,
    /// `l`: list commands.
    List = 1 << 2,
    /// `s`: set commands.
    Set = 1 << 3,
    /// `h`: hash commands.
    Hash = 1 << 4,
    /// `z`: sorted set commands.
    SortedSet = 1 << 5,
    /// `t`: stream commands.
    Stream = 1 << 6,
    /// `x`: a key has expired and was removed.
    Expired = 1 << 7,
    /// A database was flushed. Redis publishes no event for this, but client-side caches must be invalidated.
    Flushed = 1 << 8,
    /// `e`: a key was removed because memory is short.
    Evicted = 1 << 9,
    /// A script has called a command; see [`Events::call`].
    Called = 1 << 10,
    /// Messages were published; see [`Events::publish`].
    Published = 1 << 11,
    /// `n`: a key was created.
    New = 1 << 12,
    /// A duplicate of a hash event that carries the field names, for the channels that the letters `S`, `T`, `I` and `V` enable.
    Fields = 1 << 13,
    /// `o`: a key's value was replaced as a whole.
    Overwritten = 1 << 14,
    /// `c`: a key's value was replaced by a value of another type.
    TypeChanged = 1 << 15,
    /// `a`: array commands.
    Array = 1 << 18,
    /// `d`: commands for a type that Redis implements in a module.
    Module = 1 << 19,
}

/// The event name that signals that any key may have changed, because the data was replaced.
pub const ALL_CHANGED: &str = "flushdb";
/// The event name that signals that the node no longer has a replica of the shard, so no more events will follow.
pub const REPLICA_GONE: &str = "gone";
/// The event name that signals that notices were dropped. With [`Class::Flushed`], key events were lost; with [`Class::Published`],
/// messages were.
pub const LOST: &str = "lost";

/// The event name of a marker that says which client caused the events after it. `CLIENT TRACKING NOLOOP` needs that to skip a client's
/// own writes.
pub const CLIENT_EVENT: &str = "client";

/// Decodes the client id from the text of a [`CLIENT_EVENT`]; 0 if there is none.
pub fn event_client(text: &[u8]) -> u64 {
    text.try_into().map_or(0, u64::from_le_bytes)
}

/// Key events wait in memory until their entry is applied, and a script can cause tens of millions. Events beyond this size are dropped,
/// and replaced by one [`LOST`].
const EVENT_BYTES_MAX: usize = 256 << 20;
/// When the list of touched keys is full and has at least this many, its duplicates are removed before it is reallocated.
const MANY_TOUCHED: usize = 1 << 16;

const OVERWRITES: Classes = Classes(0).with(Class::Overwritten).with(Class::TypeChanged);

/// A set of [`Class`]es.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u32);

impl Classes {
    /// The classes that the letter `A` selects in `notify-keyspace-events`.
    pub const ALL: Classes = Classes(0x2ff).with(Class::Array).with(Class::Module);

    /// All classes that change keys.
    pub const EVERY: Classes = Classes::ALL.with(Class::Flushed);

    /// The set as a bit mask.
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// The inverse of [`Classes::bits`].
    pub const fn of_bits(bits: u32) -> Classes {
        Classes(bits)
    }

    /// Returns the set with `class` added.
    #[must_use]
    pub const fn with(self, class: Class) -> Classes {
        Classes(self.0 | class as u32)
    }

    /// Returns the union of both sets.
    #[must_use]
    pub const fn and(self, other: Classes) -> Classes {
        Classes(self.0 | other.0)
    }

    /// Whether the set contains `class`.
    pub const fn contains(self, class: Class) -> bool {
        self.0 & class as u32 != 0
    }

    /// Whether this set is a superset of `other`.
    pub const fn has_all(self, other: Classes) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether the set is empty.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// A recorded key event, script call or published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The event's class.
    pub class: Class,
    /// The event's name in Redis, such as `lpush`.
    pub event: &'static str,
    /// The database of the key.
    pub db: Db,
    /// The key, or the channel of a message.
    pub key: Vec<u8>,
    /// The text of a message, or the call arguments or field names in the encoding that [`called_args`] reads. Otherwise empty.
    pub text: Vec<u8>,
}

/// Decodes the arguments of a recorded call.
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

/// The hash fields that one event is about. The names are kept, and not just counted, only if [`Class::Fields`] is recorded.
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
        // A larger event is dropped anyway.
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

    /// The number of fields that were added.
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
    tracked: Classes,
    touched: Vec<(Db, Vec<u8>)>,
    /// The union of the classes recorded as events and those recorded as touched keys.
    pub(crate) noted: Classes,
    /// The number of expired keys removed since the keyspace was created or loaded.
    pub expired_keys: u64,
    /// The number of expired hash fields removed since then.
    pub expired_fields: u64,
    /// Set if databases were swapped while touched keys were being recorded.
    has_swapped: bool,
    /// The key whose value has just been removed or overwritten, and the type of that old value. Cleared by the key's next event.
    pub(crate) replaced: Option<(Db, Vec<u8>, &'static str)>,
}

/// A saved position of [`Events`], for rollback.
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

impl Events {
    /// Sets the classes of events to record for [`Events::take`].
    pub fn want(&mut self, classes: Classes) {
        self.wanted = classes;
        self.noted = classes.and(self.tracked);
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

    /// Sets the classes of events whose keys are recorded for [`Events::take_touched`].
    pub fn track_keys(&mut self, classes: Classes) {
        self.tracked = classes;
        self.noted = classes.and(self.wanted);
    }

    /// The keys that were recorded since the last call.
    pub fn take_touched(&mut self) -> Vec<(Db, Vec<u8>)> {
        std::mem::take(&mut self.touched)
    }

    /// Whether databases were swapped or slots moved away since the last call, while touched keys were being recorded. If so, any key may
    /// have changed.
    pub fn take_swapped(&mut self) -> bool {
        std::mem::take(&mut self.has_swapped)
    }

    /// Whether the calls of scripts are wanted.
    #[inline]
    pub fn wants_calls(&self) -> bool {
        self.wanted.contains(Class::Called)
    }

    /// Records a command called by a script.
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

    /// Marks the following events as caused by client `id`, or by no client if it is 0. The marker's text is the id, little-endian.
    pub fn mark_client(&mut self, id: u64) {
        self.recorded.push(Notice {
            class: Class::Called,
            event: CLIENT_EVENT,
            db: Db::default(),
            key: Vec::new(),
            text: id.to_le_bytes().to_vec(),
        });
    }

    /// Records published messages, regardless of the wanted classes. `engine::messages` defines the event names.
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
    pub(crate) fn note(&mut self, class: Class, event: &'static str, db: Db, key: &[u8]) {
        if self.tracked.contains(class) {
            let last = self.touched.last();
            if last.is_none_or(|(last_db, last)| (*last_db, last.as_slice()) != (db, key)) {
                self.touch(db, key);
            }
        }
        if self.wanted.contains(class) {
            self.record(class, event, db, key);
        }
    }

    /// Whether `overwritten` or `type_changed` events are recorded. If so, the keyspace must call `replacing` when it removes or
    /// overwrites a live value.
    #[inline]
    pub(crate) fn wants_overwrites(&self) -> bool {
        self.wanted.0 & OVERWRITES.0 != 0
    }

    /// Records that a key loses a live value of type `kind`.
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

    /// Records the removal of an expired key.
    #[inline]
    pub(crate) fn expired(&mut self, db: Db, key: &[u8]) {
        self.expired_keys += 1;
        if self.wanted.contains(Class::Expired) {
            self.record(Class::Expired, "expired", db, key);
        }
    }

    /// An empty list, in which the caller collects the hash fields that an event is about, to pass them to `Keyspace::notify_fields`.
    #[inline]
    pub fn field_names(&self) -> FieldNames {
        let text = self.wanted.contains(Class::Fields).then(Vec::new);
        FieldNames { count: 0, text }
    }

    #[inline]
    pub(crate) fn name_fields(
        &mut self,
        event: &'static str,
        db: Db,
        key: &[u8],
        fields: FieldNames,
    ) {
        if let Some(text) = fields.text {
            self.record_with(Class::Fields, event, db, key, text);
        }
    }

    /// Records the removal of expired hash fields, if there are any.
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

    /// Records that a hash was removed together with its last expired field.
    pub(crate) fn emptied(&mut self, db: Db, key: &[u8]) {
        if self.wanted.contains(Class::Generic) {
            self.record(Class::Generic, "del", db, key);
        }
    }

    /// Makes blocked clients recheck all their keys, as after a swap.
    pub(crate) fn touch_all(&mut self) {
        self.has_swapped |= !self.tracked.is_empty();
    }

    /// Records that a database was swapped with another.
    pub(crate) fn swapped(&mut self, db: Db) {
        self.touch_all();
        if self.wanted.contains(Class::Flushed) {
            self.record(Class::Flushed, ALL_CHANGED, db, b"");
        }
    }

    /// Records the creation of a key.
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

impl Entry<'_> {
    /// Adds the field names of a hash whose fields have all expired.
    pub(crate) fn list_fields(&self, names: &mut FieldNames) {
        let form = Form::of(*self);
        names.push_all(form.len(), |names| match form {
            Form::Pairs(_) => unreachable!("these fields do not expire"),
            Form::Triples(packed) => triples::iter(packed)
                .for_each(|triple| triple.pair.0.with_bytes(|field| names.push(field))),
            Form::Table(members) => members.iter().for_each(|member| names.push(member.key())),
        });
    }
}

impl Events {
    /// Records the removal of an entry that is not live at `stamp`, because its key or all of its fields have expired.
    pub(crate) fn entry_expired(&mut self, db: Db, entry: Entry<'_>, stamp: Timestamp) {
        if entry.expires_at().is_some_and(|at| at <= stamp) {
            self.expired(db, entry.key());
        } else {
            let mut fields = self.field_names();
            entry.list_fields(&mut fields);
            self.fields_expired(db, entry.key(), fields);
            self.emptied(db, entry.key());
        }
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
        keyspace.events.track_keys(Classes(Class::List as u32));
        keyspace.notify(Class::List, "lpush", Db::default(), b"first");
        for key in [b"a", b"b"].repeat(MANY_TOUCHED) {
            keyspace.notify(Class::List, "lpush", Db::default(), key);
        }
        let touched = keyspace.events.take_touched();
        assert!(touched.len() <= MANY_TOUCHED);
        assert_eq!(touched[0].1, b"first");
    }
}
