//! How collections are read and changed, whatever kind they are of.
//!
//! A type (`hash`, `set`, ...) has a view to read and one to change. Its accessors are a line in each of the two tables here.
//! What is common: a key is absent or holds a collection of at least one element, another kind is
//! refused, a running snapshot gets the old form before the first change, sums are kept.

use std::any::Any;
use std::ops::Range;

use base::{Db, Timestamp};
use values::Value;

use crate::keyspace::Keyspace;
use crate::tables::entry::{Entry, Head, Item};
use crate::tables::hasher::Hasher;
use crate::types::extension::Extension;
use crate::types::limits::Limits;
use crate::types::list::{List, ListMut};
use crate::types::member::Member;
use crate::types::object::Object;
use crate::types::packed::{self, COUNT_BYTES, Packed};
use crate::types::set::{Set, SetMut};
use crate::types::sorted_set::{SortedSet, SortedSetMut};
use crate::types::value::{Encoding, Kind, WrongKind};
use crate::undo::edits::{Edit, Edits};
use crate::{Hash, Stream, StreamMut, View};

/// What becomes of a change to a key that is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absent {
    /// It is made on an empty collection; if that stays empty, the key stays absent.
    Make,
    /// Nothing happens.
    Leave,
}

/// A collection that is being changed. What is not yet changed costs nothing; the first change to what a snapshot
/// shares copies the part that it touches.
pub(crate) struct ValueMut<'a> {
    item: &'a mut Item,
    /// Set if the undo log needs each change to the parts.
    edits: Option<&'a mut Edits>,
    pub(crate) limits: &'a Limits,
    pub(crate) hasher: Hasher,
}

impl<'a> ValueMut<'a> {
    pub(crate) fn new(
        item: &'a mut Item,
        edits: Option<&'a mut Edits>,
        limits: &'a Limits,
        hasher: Hasher,
    ) -> ValueMut<'a> {
        ValueMut {
            item,
            edits,
            limits,
            hasher,
        }
    }

    pub(crate) fn entry(&self) -> Entry<'_> {
        self.item.occupied()
    }

    pub(crate) fn encoding(&self) -> Encoding {
        self.item.occupied().encoding()
    }

    /// The bytes of a packed collection; none if it is made of parts.
    pub(crate) fn run(&self) -> Option<&[u8]> {
        self.item.occupied().run()
    }

    /// The collection, packed.
    ///
    /// # Panics
    /// If it is not.
    pub(crate) fn packed(&self) -> Packed<'_> {
        Packed::new(self.run().expect("the collection is packed"))
    }

    /// The object of a collection made of parts.
    pub(crate) fn object(&self) -> Option<&Object> {
        self.item.occupied().object()
    }

    /// The same for change. The caller first saves what it changes, with [`ValueMut::save`] or one of its variants.
    pub(crate) fn object_mut(&mut self) -> Option<&mut Object> {
        self.item.object_mut()
    }

    /// The same with the edits, for a caller that records them itself.
    pub(crate) fn object_and_edits(&mut self) -> (Option<&mut Object>, Option<&mut Edits>) {
        (self.item.object_mut(), self.edits.as_deref_mut())
    }

    /// Records a change to the parts, if the undo log needs it.
    #[inline]
    pub(crate) fn save(&mut self, edit: impl FnOnce(&Object) -> Edit) {
        if let Some(edits) = &mut self.edits
            && !edits.has_whole()
            && let Some(object) = self.item.occupied().object()
        {
            edits.push(edit(object));
        }
    }

    /// Saves an element of a hash or set that is about to change.
    #[inline]
    pub(crate) fn save_member(&mut self, key: &[u8]) {
        self.save_member_if(key, |_| true);
    }

    /// The same, without a copy unless the element `changes`. One call may name a large field many times.
    pub(crate) fn save_member_if(&mut self, key: &[u8], changes: impl FnOnce(&Member) -> bool) {
        let hasher = self.hasher;
        self.save(|object| {
            let Object::Members(members) = object else {
                unreachable!("a large hash or set is a table")
            };
            match members.get(hasher, key) {
                Some(member) if changes(member) => Edit::Member(member.clone()),
                Some(member) => Edit::Unchanged(key.len() + member.value().len()),
                None => Edit::NoMember(key.into()),
            }
        });
    }

    /// Saves the whole value, before a change that no edit describes.
    pub(crate) fn save_whole(&mut self) {
        if let Some(edits) = &mut self.edits {
            edits.save_whole(self.item.occupied());
        }
    }

    /// Puts elements, encoded, in the place of a range of a packed collection: `removed` elements stand there,
    /// `added` come.
    pub(crate) fn edit(&mut self, range: Range<usize>, removed: usize, with: &[u8], added: usize) {
        let count = self.packed().len() - removed + added;
        self.item.splice(range, with);
        if removed != added {
            let count = u16::try_from(count).expect("packed collections are bounded");
            self.item.overwrite(0, &count.to_le_bytes());
        }
    }

    /// Puts bytes in the place of a range of a run that is no packed collection.
    pub(crate) fn splice(&mut self, range: Range<usize>, with: &[u8]) {
        self.item.splice(range, with);
    }

    /// Puts a run in the place of the value.
    pub(crate) fn set_run(&mut self, encoding: Encoding, run: &[u8]) {
        self.save_whole();
        self.item.set_packed(encoding, run);
    }

    /// Puts an object in the place of the value.
    pub(crate) fn set_object(&mut self, encoding: Encoding, object: Object) {
        self.save_whole();
        self.item.set_object(encoding, object);
    }
}

/// Whether a collection has no elements.
fn is_empty(collection: Entry<'_>) -> bool {
    match collection.object() {
        Some(object) if object.has_parts() => object.is_empty(),
        _ => {
            let run = collection.run().expect("what has no parts is a run");
            match collection.encoding() {
                Encoding::Intset => run.len() == 1,
                _ => run[..COUNT_BYTES] == [0; COUNT_BYTES],
            }
        }
    }
}

/// Defines the accessor that reads a kind, whose view has the kind's name.
macro_rules! reader {
    ($kind:ident, $name:ident) => {
        /// The collection at a key; none if it is absent at `now`.
        ///
        /// # Errors
        /// When the key holds another kind.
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

/// Defines the accessors that change and replace a kind. `$wrap` makes its view for changes of a [`ValueMut`].
macro_rules! writers {
    ($kind:ident, $change:ident, $put:ident, $view:ident, |$value:pat_param| $wrap:expr) => {
        /// Changes the collection at a key; none if it is absent and left so. One that is empty afterwards is removed,
        /// except a stream. A caller that may find nothing to change reads first.
        ///
        /// # Errors
        /// When the key holds another kind.
        pub fn $change<R>(
            &mut self,
            db: Db,
            key: &[u8],
            absent: Absent,
            change: impl FnOnce(&mut $view<'_>) -> R,
        ) -> Result<Option<R>, WrongKind> {
            self.change_collection(db, key, Kind::$kind, absent, |$value| change(&mut $wrap))
        }

        /// Builds a collection and puts it in the place of what the key holds, whatever that is. If it is empty and no
        /// stream, the key is absent.
        ///
        /// # Errors
        /// That of `build`; then nothing has changed.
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

    // Those of hashes also account for field expiries, in `hash::expiry`.
    writers! { List, change_list, put_list, ListMut, |it| ListMut(it) }
    writers! { Set, change_members, put_members, SetMut, |it| SetMut(it) }
    writers! { SortedSet, change_sorted_set, put_sorted_set, SortedSetMut, |it| SortedSetMut(it) }
    writers! { Stream, change_stream, put_stream, StreamMut, |mut it| StreamMut::of(&mut it) }

    /// The value of an extension type at a key; none if the key is absent at `now`.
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

    /// Changes such a value, and removes it if it is vacant afterwards; none if the key is absent. `WATCH` sees every call as a
    /// change, so a caller that may fail or change nothing reads first.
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
        self.change_collection(db, key, Kind::Extension, Absent::Leave, |mut value| {
            value.save_whole();
            let Some(Object::Extension(Extension(Some(value)))) = value.object_mut() else {
                unreachable!("the kind was checked")
            };
            let value: &mut dyn Any = &mut **value;
            change(value.downcast_mut().expect("the type was checked"))
        })
    }

    /// Replaces whatever the key holds with such a value, which must not be vacant.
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

    /// The value of an entry of this keyspace, without the hash fields that have expired by the stamp. Does not count as a use of the key.
    pub fn view<'k>(&self, entry: Entry<'k>) -> View<'k> {
        self.view_at(entry, self.stamp)
    }

    /// The same at the time of a read. That of a transaction can be before the stamp.
    pub fn view_at<'k>(&self, entry: Entry<'k>, now: Timestamp) -> View<'k> {
        View::of(entry, self.hasher, now)
    }

    /// The number of binary digits in the length of a string, list, set, sorted set or hash, without loading it.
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
    /// A caller that may find nothing to change looks first: a change makes a running snapshot keep the old
    /// form, whatever is done.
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
            Err(_) if absent == Absent::Leave => return Ok(None),
            Err(gap) => {
                // The change below draws its version.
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
        Item::packed(&head, packed::NOTHING)
    }

    /// Builds a collection apart and puts it in the place of what the key holds; one that is empty in the end leaves the key
    /// absent. What fails to be built changes nothing.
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
        item.set_version(self.versions.draw(db));
        self.replace(db, key, item);
        Ok(())
    }
}
