//! Reads that involve replicas other than the leader.

pub mod idle_time;
pub mod key_counts;
pub(crate) mod local;
pub mod read_index;
pub(crate) mod remote;
