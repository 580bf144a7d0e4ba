//! A read-only view of a value of any type.

use base::Timestamp;
use values::Value;

use crate::tables::entry::Entry;
use crate::tables::hasher::Hasher;
use crate::types::object::Object;
use crate::{Hash, Kind, List, Set, SortedSet, Stream};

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
    /// A value of one of [`values::TYPES`].
    Extension(&'k dyn Value),
}

impl<'k> Entry<'k> {
    /// Its value, if that is of one of [`values::TYPES`].
    #[inline]
    pub fn extension(&self) -> Option<&'k dyn Value> {
        if self.kind() != Kind::Extension {
            return None;
        }
        match self.loaded()?.object()? {
            Object::Extension(it) => it.0.as_deref(),
            _ => None,
        }
    }

    /// The reply of `TYPE`.
    pub fn type_name(&self) -> &'static str {
        match self.value_type() {
            Some(value_type) => value_type.name,
            None => ["string", "list", "set", "zset", "hash", "stream"][self.kind() as usize],
        }
    }
}

impl<'k> View<'k> {
    /// A value that cannot be [loaded](crate::tier) is an empty string.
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
