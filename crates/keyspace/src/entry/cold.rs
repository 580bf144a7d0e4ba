//! Entries whose value is on disk (*cold*), and which hold a [`Stub`] in its place.

// Stubs live inside the entry's raw allocation.
#![allow(unsafe_code)]

use super::item::{Body, Item};
use super::stub::Stub;
use super::{COLD, Entry, Head};
use crate::tables::buckets::Bucket;

// Entries are allocated with this alignment.
const _: () = assert!(align_of::<Stub>() <= align_of::<u64>());

impl<'k> Entry<'k> {
    #[inline]
    fn stub_ptr(&self) -> Option<*mut Stub> {
        let offset = || self.size() - size_of::<Stub>();
        (self.header().flags & COLD != 0).then(|| self.base().wrapping_add(offset()).cast())
    }

    #[inline]
    pub(crate) fn stub(&self) -> Option<&'k Stub> {
        // SAFETY: with the flag, the entry ends with an aligned stub that it owns, and it is borrowed for `'k`.
        self.stub_ptr().map(|stub| unsafe { &*stub })
    }

    /// The entry's address in memory.
    pub(crate) fn address(&self) -> usize {
        self.base().addr()
    }
}

impl Item {
    /// Builds a cold entry. Its tag, the 16 bits of the key's hash that an `Item` stores beside its pointer, is 0 until a table sets it.
    pub(crate) fn cold(head: &Head<'_>, stub: Stub) -> Item {
        Item::build(head, Body::Cold(Box::new(stub)))
    }

    pub(crate) fn stub_mut(&mut self) -> Option<&mut Stub> {
        // SAFETY: as in `Entry::stub`, and `self` is borrowed mutably meanwhile.
        (self.occupied().stub_ptr()).map(|stub| unsafe { &mut *stub })
    }

    /// Moves the stub out. The value is uninitialised afterwards: only the key and metadata may be read before the entry is dropped.
    #[inline]
    pub(super) fn take_stub(&mut self) -> Option<Stub> {
        let stub = self.occupied().stub_ptr()?;
        self.header_mut().flags &= !COLD;
        // SAFETY: as in `Entry::stub`; without the flag, the stub is not dropped twice.
        Some(unsafe { stub.read() })
    }

    /// Replaces the value with its stub, and returns the former entry, which holds the value in memory.
    pub(crate) fn freeze(&mut self, stub: Stub) -> Item {
        let mut cold = Item::cold(&self.occupied().head(), stub);
        cold.set_tag(self.tag());
        std::mem::replace(self, cold)
    }

    /// Makes the value hot, so that it can be modified. Returns false if it cannot be loaded.
    #[inline]
    pub(crate) fn thaw(&mut self) -> bool {
        self.occupied().stub().is_none() || self.thaw_cold().is_some()
    }

    #[cold]
    fn thaw_cold(&mut self) -> Option<()> {
        self.occupied().loaded()?;
        let mut copy = self.stub_mut()?.cold.unload()?;
        let head = self.occupied().head();
        let mut hot = match copy.take_object() {
            Some(object) => Item::build(&head, Body::Boxed(object)),
            None => Item::copy_of(copy.occupied(), &head),
        };
        hot.set_tag(self.tag());
        *self = hot;
        Some(())
    }
}
