//! The ordered hash table that holds the keys of a slot or the elements of a collection, and the index of field expiries.

pub(crate) mod buckets;
pub(crate) mod deadlines;
pub(crate) mod hasher;
pub(crate) mod prefetch;
pub(crate) mod subtable;
pub(crate) mod table;
