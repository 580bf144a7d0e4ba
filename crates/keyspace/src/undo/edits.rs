//! The changes of one large value, each with what it takes to revert it.
//!
//! Reverting restores the exact state, including where the parts of a list and the nodes of a stream end. A change without a
//! form of its own saves the whole value instead. For a collection, that is a copy which shares its parts.

use crate::tables::entry::{Entry, Item};
use crate::tables::hasher::Hasher;
use crate::tables::places::Placed;
use crate::types::elements::Window;
use crate::types::list::End;
use crate::types::member::Member;
use crate::types::object::Object;
use crate::types::stream_log::Tail;

/// What an edit takes beside the bytes that it saves.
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
    /// An element of this size was written as it was. Budgets count it like a saved one, which is part of the format.
    Unchanged(usize),
    /// It lacked this one.
    NoMember(Box<[u8]>),
    /// The score that a member of a sorted set had, if any.
    Score(Box<[u8]>, Option<f64>),
    /// A list got this many elements at one end.
    Pushed(End, usize),
    /// It lost this element at one end, and with it a part or not.
    Popped(End, Box<[u8]>, bool),
    /// It had these parts.
    Parts(Box<Window>),
    /// A stream ended here.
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
                // Setting alone would not replace 0 with -0.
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

/// See the module.
pub(crate) struct Edits {
    hasher: Hasher,
    list: Vec<Edit>,
    /// The former value. Once it is saved, there are no further edits.
    whole: Option<Box<Object>>,
    /// It never shrinks.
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

    /// A string is about to get `count` bytes at `offset`, which may be beyond its end.
    pub(crate) fn save_bytes(&mut self, entry: Entry<'_>, offset: usize, count: usize) {
        let string = entry.string().expect("the value is a string");
        let len = string.len();
        let (offset, end) = (offset.min(len), (offset + count).min(len));
        let old = string[offset..end].into();
        self.push(Edit::Bytes { len, offset, old });
    }

    /// Saves the former value of an entry, so that any change may follow.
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

    /// The same with a copy of the current value. Only if it is not saved yet.
    pub(crate) fn save_copy(&mut self, mut value: Object) {
        self.revert(&mut value);
        self.whole = Some(Box::new(value));
    }

    /// Replaces the edits with a copy once they take more than the value, so that a loop of changes needs bounded memory.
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

    /// The former value. Unless that was saved whole, it is taken out of the `current` item.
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
