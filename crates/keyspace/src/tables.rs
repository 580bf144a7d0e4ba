//! Where keys are stored: databases, the hash table of each slot, entries, and the index of expiry times.

pub(crate) mod database;
pub(crate) mod deadlines;
pub(crate) mod entry;
pub(crate) mod expiry;
pub(crate) mod hasher;
pub(crate) mod places;
pub(crate) mod prefetch;
pub(crate) mod subtable;
pub(crate) mod table;
