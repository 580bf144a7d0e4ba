//! Selects elements of a collection, at random or by rank.

pub(crate) mod partial_sort;
pub(crate) mod random;
