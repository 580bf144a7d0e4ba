//! The write access that all collection types share.
//!
//! Each type (`hash`, `set`, ...) has a read-only view and a mutable view, and the mutable view wraps a [`ValueMut`]. It edits the stored
//! value and records each change for the undo log. The accessors that create the views are in `keyspace::collections`.

use std::ops::Range;

use crate::entry::{Entry, Item};
use crate::tables::hasher::Hasher;
use crate::types::edits::{Edit, Edits};
use crate::values::kind::Encoding;
use crate::values::limits::Limits;
use crate::values::member::Member;
use crate::values::object::Object;
use crate::values::packed::Packed;

/// A collection that is being modified. A small one is *packed* into contiguous bytes, and a large one is an `Object` made of separately
/// allocated *parts*. The first change to a part that a snapshot shares copies only that part.
pub(crate) struct ValueMut<'a> {
    item: &'a mut Item,
    /// Set if the undo log is open and needs a record of each change to this value.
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

    /// The bytes of a packed collection; `None` if the collection consists of parts.
    pub(crate) fn run(&self) -> Option<&[u8]> {
        self.item.occupied().run()
    }

    /// The collection in its packed form.
    ///
    /// # Panics
    /// If the collection is not packed.
    pub(crate) fn packed(&self) -> Packed<'_> {
        Packed::new(self.run().expect("the collection is packed"))
    }

    /// The object of a collection made of parts.
    pub(crate) fn object(&self) -> Option<&Object> {
        self.item.occupied().object()
    }

    /// The object, for modification. The caller must first record the change with [`ValueMut::save`] or one of its variants.
    pub(crate) fn object_mut(&mut self) -> Option<&mut Object> {
        self.item.object_mut()
    }

    /// The object and the edits, for a caller that records its changes itself.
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

    /// Like [`ValueMut::save_member`], but copies an existing element only if `changes` returns true for it. Otherwise a command that
    /// names one large field many times would copy it each time.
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

    /// Replaces a byte range of a packed collection with the bytes `with`, and updates the element count. The range holds `removed`
    /// elements, and `with` holds `added` elements.
    pub(crate) fn edit(&mut self, range: Range<usize>, removed: usize, with: &[u8], added: usize) {
        let count = self.packed().len() - removed + added;
        self.item.splice(range, with);
        if removed != added {
            let count = u16::try_from(count).expect("packed collections are bounded");
            self.item.overwrite(0, &count.to_le_bytes());
        }
    }

    /// Replaces a byte range of a value that has no element count, such as an intset.
    pub(crate) fn splice(&mut self, range: Range<usize>, with: &[u8]) {
        self.item.splice(range, with);
    }

    /// Replaces the value with contiguous bytes.
    pub(crate) fn set_run(&mut self, encoding: Encoding, run: &[u8]) {
        self.save_whole();
        self.item.set_packed(encoding, run);
    }

    /// Replaces the value with an object.
    pub(crate) fn set_object(&mut self, encoding: Encoding, object: Object) {
        self.save_whole();
        self.item.set_object(encoding, object);
    }
}
