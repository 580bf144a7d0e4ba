//! The changes to one large value, each with the data needed to revert it.
//!
//! Reverting restores the exact state, including the boundaries of list parts and stream nodes. A change that no [`Edit`] describes saves
//! the whole value instead. For a collection, that is a copy which shares its parts.

use crate::entry::{Entry, Item};
use crate::tables::buckets::Bucket;
use crate::tables::hasher::Hasher;
use crate::values::elements::{End, Window};
use crate::values::member::Member;
use crate::values::object::Object;
use crate::values::stream_log::Tail;

/// The memory overhead of an edit.
const EDIT_BYTES: usize = 64;
/// Edits of up to this size are never replaced by a copy of the value.
const FEW_BYTES: usize = 4 << 10;

/// One change.
pub(crate) enum Edit {
    /// A string of length `len` had these bytes at `offset`.
    Bytes {
        len: usize,
        offset: usize,
        old: Box<[u8]>,
    },
    /// A hash or set had this element.
    Member(Member),
    /// A write left an element of this size unchanged, so there is nothing to revert. Its size still counts against the memory budget
    /// as if it had been saved, because replaying a log must give the same results as before.
    Unchanged(usize),
    /// A hash or set did not have this element.
    NoMember(Box<[u8]>),
    /// The score that a member of a sorted set had, if any.
    Score(Box<[u8]>, Option<f64>),
    /// This many elements were pushed to one end of a list.
    Pushed(End, usize),
    /// This element was popped from one end of a list. The flag is set if its part was removed too.
    Popped(End, Box<[u8]>, bool),
    /// The parts of a list around a change, as they were before it.
    Parts(Box<Window>),
    /// The end of a stream before an append.
    Appended(Box<Tail>),
}

impl Edit {
    fn size_bytes(&self) -> usize {
        EDIT_BYTES
            + match self {
                Edit::Bytes { old: bytes, .. }
                | Edit::NoMember(bytes)
                | Edit::Score(bytes, _)
                | Edit::Popped(_, bytes, _) => bytes.len(),
                Edit::Member(member) => member.key().len() + member.value().len(),
                Edit::Unchanged(bytes) => *bytes,
                Edit::Parts(window) => window.size_bytes(),
                Edit::Pushed(..) | Edit::Appended(_) => 0,
            }
    }

    fn revert(self, value: &mut Object, hasher: Hasher) {
        match (self, value) {
            (Edit::Bytes { len, offset, old }, Object::String(bytes)) => {
                bytes[offset..][..old.len()].copy_from_slice(&old);
                bytes.truncate(len);
            }
            (Edit::Member(old), Object::Members(members)) => {
                members.set(hasher, old.key(), old.value(), |_| old.expires_at());
            }
            (Edit::Unchanged(_), _) => {}
            (Edit::NoMember(key), Object::Members(members)) => drop(members.remove(hasher, &key)),
            (Edit::Score(member, old), Object::SortedSet(ranking)) => {
                // Remove first, because `set` would not replace 0 with -0.
                ranking.remove(hasher, &member);
                if let Some(old) = old {
                    ranking.set(hasher, &member, old);
                }
            }
            (Edit::Pushed(end, count), Object::List(list)) => {
                (0..count).for_each(|_| drop(list.pop(end)));
            }
            (Edit::Popped(end, element, was_alone), Object::List(list)) => {
                list.put_back(end, &element, was_alone);
            }
            (Edit::Parts(window), Object::List(list)) => list.restore(*window),
            (Edit::Appended(tail), Object::Stream(log)) => log.truncate(&tail),
            _ => unreachable!("a value is saved whole before its form changes"),
        }
    }
}

/// The undo records of one large value.
pub(crate) struct Edits {
    hasher: Hasher,
    list: Vec<Edit>,
    /// The former value. Once it is saved, there are no further edits.
    whole: Option<Box<Object>>,
    /// The size of the edits. It never shrinks.
    bytes: usize,
}

impl Edits {
    pub(crate) fn new(hasher: Hasher) -> Edits {
        Edits {
            hasher,
            list: Vec::new(),
            whole: None,
            bytes: 0,
        }
    }

    pub(crate) fn has_whole(&self) -> bool {
        self.whole.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, edit: Edit) {
        if !self.has_whole() {
            self.bytes += edit.size_bytes();
            self.list.push(edit);
        }
    }

    /// Saves the bytes of a string that a write of `count` bytes at `offset` will replace. The range may extend past the end.
    pub(crate) fn save_bytes(&mut self, entry: Entry<'_>, offset: usize, count: usize) {
        let string = entry.string().expect("the value is a string");
        let len = string.len();
        let (offset, end) = (offset.min(len), (offset + count).min(len));
        let old = string[offset..end].into();
        self.push(Edit::Bytes { len, offset, old });
    }

    /// Saves the whole value as it was before the first edit. Later changes then need not be recorded.
    pub(crate) fn save_whole(&mut self, entry: Entry<'_>) {
        if !self.has_whole()
            && let Some(entry) = entry.loaded()
        {
            let string = entry.string();
            self.bytes += string.map_or(0, <[u8]>::len);
            let copy = string.map(|string| Object::String(string.to_vec()));
            let copy = copy.or_else(|| entry.object().cloned());
            self.save_copy(copy.expect("the value is large"));
        }
    }

    /// Like [`Edits::save_whole`], given a copy of the current value. The value must not be saved yet.
    pub(crate) fn save_copy(&mut self, mut value: Object) {
        self.revert(&mut value);
        self.whole = Some(Box::new(value));
    }

    /// Replaces the edits with a copy once they use more memory than the value, so that a loop of changes needs bounded memory.
    pub(crate) fn compact(&mut self, entry: Entry<'_>) {
        if self.bytes > FEW_BYTES && self.bytes > entry.data_bytes() {
            self.save_whole(entry);
        }
    }

    fn revert(&mut self, value: &mut Object) {
        for edit in std::mem::take(&mut self.list).into_iter().rev() {
            edit.revert(value, self.hasher);
        }
        if let Object::String(bytes) = value
            && bytes.capacity() - bytes.len() > bytes.len() / 4
        {
            bytes.shrink_to_fit();
        }
    }

    /// Returns the original value. Unless it was saved whole, it is moved out of `current` and reverted.
    pub(crate) fn into_former(mut self, current: Option<&mut Item>) -> Object {
        if let Some(whole) = self.whole {
            return *whole;
        }
        let current = current.expect("later changes are undone");
        let mut value = match current.object_mut() {
            Some(value) => std::mem::replace(value, Object::String(Vec::new())),
            None => {
                let string = current.occupied().string();
                Object::String(string.expect("only strings are edited inline").to_vec())
            }
        };
        self.revert(&mut value);
        value
    }
}
