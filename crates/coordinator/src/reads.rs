//! Reads that involve replicas other than the leader.
//!
//! [`read_index`] has the protocol of follower reads. [`local`] uses it for this node's clients, and [`remote`] for another node's batch.
//! [`early`] lets a leader read first, and confirm afterwards.

mod confirmation;
pub(crate) mod early;
pub mod idle_time;
pub mod key_counts;
pub(crate) mod local;
mod prefetch;
pub mod read_index;
pub(crate) mod remote;
