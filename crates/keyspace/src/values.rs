//! The stored representations of values. A small collection is one *run* of contiguous bytes. A large collection consists of *parts*, which
//! snapshots and copies share.
//!
//! This layer is independent of keys, versions and the undo log.

pub(crate) mod elements;
pub(crate) mod extension;
pub(crate) mod intset;
pub(crate) mod kind;
pub(crate) mod limits;
pub(crate) mod loading;
pub(crate) mod member;
pub(crate) mod members;
pub(crate) mod object;
pub(crate) mod packed;
pub(crate) mod part;
pub(crate) mod ranking;
pub(crate) mod scored;
pub(crate) mod scores;
pub(crate) mod stream_log;
pub(crate) mod triples;
