//! A read-only view of a value of any type.

use base::Timestamp;
use extension_types::Value;

use crate::disk::Extent;
use crate::entry::{Entry, Stub};
use crate::tables::hasher::Hasher;
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::set::Set;
use crate::types::sorted_set::SortedSet;
use crate::types::streams::Stream;
use crate::values::kind::Kind;
use crate::values::object::Object;

/// A borrowed value of any type.
#[derive(Clone, Copy)]
pub enum View<'k> {
    /// A string.
    String(&'k [u8]),
    /// A list.
    List(List<'k>),
    /// A set.
    Set(Set<'k>),
    /// A sorted set.
    SortedSet(SortedSet<'k>),
    /// A hash.
    Hash(Hash<'k>),
    /// A stream.
    Stream(Stream<'k>),
    /// A value of one of [`extension_types::TYPES`].
    Extension(&'k dyn Value),
}

impl<'k> View<'k> {
    /// The view of an entry's value. A value on disk that cannot be [loaded](crate::tier) appears as an empty string.
    #[inline(always)]
    pub(crate) fn of(entry: Entry<'k>, hasher: Hasher, now: Timestamp) -> View<'k> {
        let Some(entry) = entry.loaded() else {
            return View::String(b"");
        };
        match entry.kind() {
            Kind::String => View::String(entry.string().expect("the entry holds a string")),
            Kind::List => View::List(List::of(entry)),
            Kind::Set => View::Set(Set::of(entry, hasher)),
            Kind::SortedSet => View::SortedSet(SortedSet::of(entry, hasher)),
            Kind::Hash => View::Hash(Hash::of(entry, hasher, now)),
            Kind::Stream => match entry.object() {
                Some(Object::Stream(log)) => View::Stream(log),
                _ => unreachable!("a stream is an object of its own"),
            },
            Kind::Extension => View::Extension(entry.extension().expect("the value is loaded")),
        }
    }

    /// The number of elements of a collection, or of nodes of a stream; 1 for a string.
    pub fn count(&self) -> usize {
        match self {
            View::String(_) => 1,
            View::List(list) => list.len(),
            View::Set(set) => set.len(),
            View::SortedSet(set) => set.len(),
            View::Hash(hash) => hash.len(),
            View::Stream(stream) => stream.nodes_len(),
            View::Extension(value) => value.count(),
        }
    }
}

impl Entry<'_> {
    /// The number of binary digits in the value's length, without loading the value from disk; 0 for an extension type.
    pub(crate) fn length_bits(&self, hasher: Hasher, now: Timestamp) -> u8 {
        if self.kind() == Kind::Extension {
            return 0;
        }
        if let Some(stub) = self.stub() {
            return stub.summary;
        }
        let len = (self.string_len()).unwrap_or_else(|| View::of(*self, hasher, now).count());
        (usize::BITS - len.leading_zeros()) as u8
    }

    /// Builds the stub that replaces this entry's value in memory, after the value was written to disk at `extent`.
    pub(crate) fn stub_for(self, extent: Extent, hasher: Hasher) -> Stub {
        let summary = (self.value_type())
            .map_or_else(|| self.length_bits(hasher, Timestamp::ZERO), |it| it.id);
        Stub::of(self, extent, hasher, summary)
    }
}
