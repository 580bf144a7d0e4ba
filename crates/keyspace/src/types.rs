//! The views through which commands read and change each data type, whatever its representation.

pub(crate) mod builders;
pub(crate) mod collection;
pub(crate) mod edits;
pub(crate) mod hash;
pub(crate) mod list;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod streams;
pub(crate) mod view;
