//! A read-only view of a value of any type.

use base::Timestamp;

use crate::tables::entry::Entry;
use crate::tables::hasher::Hasher;
use crate::{Hash, Keyspace, Kind, List, Set, SortedSet, Stream};

/// See the module.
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
}

impl<'k> View<'k> {
    pub(crate) fn of(entry: Entry<'k>, hasher: Hasher, now: Timestamp) -> View<'k> {
        match entry.kind() {
            Kind::String => View::String(entry.string().expect("the entry holds a string")),
            Kind::List => View::List(List::of(entry)),
            Kind::Set => View::Set(Set::of(entry, hasher)),
            Kind::SortedSet => View::SortedSet(SortedSet::of(entry, hasher)),
            Kind::Hash => View::Hash(Hash::of(entry, hasher, now)),
            Kind::Stream => View::Stream(Stream::of(entry)),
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
            View::Stream(stream) => stream.nodes(),
        }
    }
}

impl Keyspace {
    /// The value of an entry of this keyspace, without the hash fields that have expired by the stamp. Does not count as a use of the key.
    pub fn view<'k>(&self, entry: Entry<'k>) -> View<'k> {
        View::of(entry, self.hasher, self.stamp)
    }
}
