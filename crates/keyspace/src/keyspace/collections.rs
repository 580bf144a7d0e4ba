//! The accessors that read, change and replace the collection at a key.
//!
//! The accessors refuse a key of another type, remove a collection that becomes empty, and give a running snapshot the old value before the
//! first change.

use std::any::Any;

use base::{Db, Timestamp};
use extension_types::Value;
use search::source::Touched;

use super::Keyspace;
use crate::entry::{Entry, Head, Item};
use crate::types::collection::ValueMut;
use crate::types::hash::Hash;
use crate::types::list::{List, ListMut};
use crate::types::set::{Set, SetMut};
use crate::types::sorted_set::{SortedSet, SortedSetMut};
use crate::types::streams::{Stream, StreamMut};
use crate::types::view::View;
use crate::values::extension::Extension;
use crate::values::kind::{Encoding, Kind, WrongKind};
use crate::values::limits::Limits;
use crate::values::object::Object;
use crate::values::packed;
use crate::values::packed::COUNT_BYTES;

/// How a change handles an absent key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent {
    /// Applies the change to an empty collection. If that stays empty, the key stays absent.
    Create,
    /// Skips the change.
    Skip,
}

/// Whether a collection has no elements.
fn is_empty(collection: Entry<'_>) -> bool {
    match collection.object() {
        Some(object) if object.has_parts() => object.is_empty(),
        _ => {
            let run = collection
                .run()
                .expect("a value without parts is contiguous");
            match collection.encoding() {
                Encoding::Intset => run.len() == 1,
                _ => run[..COUNT_BYTES] == [0; COUNT_BYTES],
            }
        }
    }
}

/// Defines the read accessor of a type. The view has the same name as the kind.
macro_rules! reader {
    ($kind:ident, $name:ident) => {
        /// The collection at a key; `None` if the key is absent at `now`.
        ///
        /// # Errors
        /// If the key holds another type.
        pub fn $name(
            &self,
            db: Db,
            key: &[u8],
            now: Timestamp,
        ) -> Result<Option<$kind<'_>>, WrongKind> {
            let Some(entry) = self.get(db, key, now) else {
                return Ok(None);
            };
            if entry.kind() != Kind::$kind {
                return Err(WrongKind);
            }
            let View::$kind(view) = View::of(entry, self.hasher, now) else {
                return Err(WrongKind);
            };
            entry.touch(now);
            Ok(Some(view))
        }
    };
}

/// Defines the accessors that change and replace a type. `$wrap` builds its mutable view from a [`ValueMut`].
macro_rules! writers {
    ($kind:ident, $change:ident, $put:ident, $view:ident, |$value:pat_param| $wrap:expr) => {
        /// Changes the collection at a key; `None` if the key is absent and not created. A collection that becomes empty is removed, except
        /// a stream. A caller that may have nothing to change should read first.
        ///
        /// # Errors
        /// If the key holds another type.
        pub fn $change<R>(
            &mut self,
            db: Db,
            key: &[u8],
            absent: Absent,
            change: impl FnOnce(&mut $view<'_>) -> R,
        ) -> Result<Option<R>, WrongKind> {
            self.change_collection(db, key, Kind::$kind, absent, |$value| change(&mut $wrap))
        }

        /// Builds a collection and replaces the key's value with it, whatever its type. An empty collection other than a stream removes the
        /// key.
        ///
        /// # Errors
        /// Returns the error of `build`, in which case nothing has changed.
        pub fn $put<E>(
            &mut self,
            db: Db,
            key: &[u8],
            expires_at: Option<Timestamp>,
            build: impl FnOnce(&mut $view<'_>) -> Result<(), E>,
        ) -> Result<(), E> {
            self.put_collection(db, key, Kind::$kind, expires_at, |$value| build(&mut $wrap))
        }
    };
}

impl Keyspace {
    reader!(Hash, hash);
    reader!(List, list);
    reader!(Set, members);
    reader!(SortedSet, sorted_set);
    reader!(Stream, stream);

    // The writers for hashes are in `field_expiry`, because they also account for field expiries.
    writers! { List, change_list, put_list, ListMut, |it| ListMut(it) }
    writers! { Set, change_members, put_members, SetMut, |it| SetMut(it) }
    writers! { SortedSet, change_sorted_set, put_sorted_set, SortedSetMut, |it| SortedSetMut(it) }
    writers! { Stream, change_stream, put_stream, StreamMut, |mut it| StreamMut::of(&mut it) }

    /// The value of an extension type at a key; `None` if the key is absent at `now`.
    pub fn value<T: Value>(
        &self,
        db: Db,
        key: &[u8],
        now: Timestamp,
    ) -> Result<Option<&T>, WrongKind> {
        let Some(entry) = self.get(db, key, now) else {
            return Ok(None);
        };
        let value: &dyn Any = entry.extension().ok_or(WrongKind)?;
        entry.touch(now);
        value.downcast_ref().map(Some).ok_or(WrongKind)
    }

    /// Changes a value of an extension type, and removes the key if the value has lost its last element; `None` if the key is absent.
    /// `WATCH` sees every call as a change, so a caller that may fail or change nothing should read first.
    pub fn change_value<T: Value, R>(
        &mut self,
        db: Db,
        key: &[u8],
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let stored = self.entry(db, key).and_then(|entry| entry.extension());
        if stored.is_some_and(|it| !(it as &dyn Any).is::<T>()) {
            return Err(WrongKind);
        }
        self.change_collection(db, key, Kind::Extension, Absent::Skip, |mut value| {
            value.save_whole();
            let Some(Object::Extension(Extension(Some(value)))) = value.object_mut() else {
                unreachable!("the kind was checked")
            };
            let value: &mut dyn Any = &mut **value;
            change(value.downcast_mut().expect("the type was checked"))
        })
    }

    /// Like [`Keyspace::change_value`], for a change of only those parts that `touched` returns. A search index that reads none of them
    /// keeps its document.
    pub fn change_parts<T: Value, R>(
        &mut self,
        db: Db,
        key: &[u8],
        touched: impl FnOnce() -> Touched,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let result = self.change_value(db, key, change)?;
        Ok(result.inspect(|_| self.narrow_change(db, key, touched)))
    }

    /// Replaces the key's value with a value of an extension type, for which `Value::is_vacant` must be false.
    pub fn put_value(
        &mut self,
        db: Db,
        key: &[u8],
        expires_at: Option<Timestamp>,
        value: Box<dyn Value>,
    ) {
        let Ok(()) = self.put_collection(db, key, Kind::Extension, expires_at, |mut new| {
            new.set_object(Encoding::Raw, Object::Extension(Extension(Some(value))));
            Ok::<(), !>(())
        });
    }

    /// The value of an entry of this keyspace, without the hash fields that have expired by the shard's time. Does not count as an access.
    pub fn view<'k>(&self, entry: Entry<'k>) -> View<'k> {
        self.view_at(entry, self.stamp)
    }

    /// Like [`Keyspace::view`], at the time of a read. A transaction's read time can be before the shard's time.
    pub fn view_at<'k>(&self, entry: Entry<'k>, now: Timestamp) -> View<'k> {
        View::of(entry, self.hasher, now)
    }

    /// The number of binary digits in the length of a string, list, set, sorted set or hash, without loading the value from disk.
    pub fn length_bits(&self, entry: Entry<'_>) -> u8 {
        entry.length_bits(self.hasher, self.stamp)
    }

    /// The thresholds at which collections leave their packed form.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Changes the thresholds without the settings.
    #[cfg(test)]
    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Changes the collection at a key. If it is empty afterwards, the key is removed.
    ///
    /// A caller that may have nothing to change should read first, because any call makes a running snapshot copy the old value.
    pub(crate) fn change_collection<R>(
        &mut self,
        db: Db,
        key: &[u8],
        kind: Kind,
        absent: Absent,
        change: impl FnOnce(ValueMut<'_>) -> R,
    ) -> Result<Option<R>, WrongKind> {
        let place = self.hasher.locate(key);
        let spot = match self.find_or_gap(db, place, key) {
            Ok(spot) => {
                let entry = self.database(db).item(place, spot).occupied();
                if entry.kind() != kind || !entry.warm() {
                    return Err(WrongKind);
                }
                spot
            }
            Err(_) if absent == Absent::Skip => return Ok(None),
            Err(gap) => {
                // The change below assigns the version.
                let item = self.empty_collection(key, kind, None);
                self.events.new_key(db, key);
                self.undo.before_insert(db, place.hash, &item);
                let hasher = self.hasher;
                self.database_mut(db).insert(hasher, place, gap, item)
            }
        };
        let (limits, hasher) = (self.limits, self.hasher);
        let (result, is_empty) = self.change(db, place, spot, |item, edits| {
            item.thaw();
            let result = change(ValueMut::new(item, edits, &limits, hasher));
            (result, is_empty(item.occupied()))
        });
        if is_empty {
            self.discard(db, place, spot);
        }
        Ok(Some(result))
    }

    fn empty_collection(&self, key: &[u8], kind: Kind, expires_at: Option<Timestamp>) -> Item {
        let head = Head {
            key,
            kind,
            encoding: Encoding::Listpack,
            expires_at,
            epoch: self.epoch,
            accessed: self.first_access(),
            version: 0,
        };
        Item::packed(&head, packed::EMPTY)
    }

    /// Builds a collection and then replaces the key's value with it. An empty collection removes the key. If `build` fails, nothing
    /// changes.
    pub(crate) fn put_collection<E>(
        &mut self,
        db: Db,
        key: &[u8],
        kind: Kind,
        expires_at: Option<Timestamp>,
        build: impl FnOnce(ValueMut<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut item = self.empty_collection(key, kind, expires_at);
        let built = build(ValueMut::new(&mut item, None, &self.limits, self.hasher));
        if built.is_err() || is_empty(item.occupied()) {
            self.drop_item(item);
            built?;
            self.remove(db, key);
            return Ok(());
        }
        item.set_version(self.versions.assign(db));
        self.replace(db, key, item);
        Ok(())
    }
}
