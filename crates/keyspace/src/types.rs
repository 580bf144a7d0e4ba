//! The value types, and the packed and large representations that they are built from.

pub(crate) mod collection;
pub(crate) mod distinct;
pub(crate) mod elements;
pub(crate) mod extension;
pub(crate) mod hash;
pub(crate) mod intset;
pub(crate) mod limits;
pub(crate) mod list;
pub(crate) mod member;
pub(crate) mod members;
pub(crate) mod object;
pub(crate) mod order;
pub(crate) mod packed;
pub(crate) mod part;
pub(crate) mod ranking;
pub(crate) mod scored;
pub(crate) mod set;
pub(crate) mod sorted_set;
pub(crate) mod stream_log;
pub(crate) mod streams;
pub(crate) mod value;
pub(crate) mod view;
