//! The request path between front ends and shards: access checks, routing, order per connection, transactions, local reads,
//! multi-shard commands and cluster-wide changes.
//!
//! A front end keeps one [`Session`] per connection and repeats these steps:
//! 1. Start a [`Round`] and pass it the commands that have arrived, each after [`acl::Access::check`]. Reads under a lease
//!    return their reply at once; everything else is added to the round's [`Batch`].
//! 2. [`Batch::read_locally`] serves reads from followers, after [`Batch::await_read_indexes`]. [`Batch::submit`] sends each
//!    shard its part of the rest and waits. A connection has at most one batch in flight, which keeps its commands in order.
//! 3. [`Session::complete`] yields the replies in order. If a shard refused its part, the [`Fence`] refuses the rest of the
//!    pipeline.
//!
//! This crate does no I/O and reads no clock. It reaches its node through [`Replicas`], [`Host`], [`read_index::ReadHost`],
//! [`NodeHost`] and [`calls::Link`], which the runtime and the simulator implement, and its futures wait for nothing else.

pub mod acl;
pub mod archive;
mod batch;
pub mod calls;
pub mod capture;
pub mod cluster;
mod cross;
mod fence;
mod format1;
mod host;
pub mod idle_time;
pub mod key_counts;
pub mod libraries;
mod local_reads;
pub mod message;
pub mod moves;
pub mod pause;
#[cfg(test)]
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
pub mod pubsub;
pub mod read_index;
pub mod reconcile;
pub mod refusals;
pub mod replication;
pub mod resize;
mod round;
pub mod save;
pub mod scripts;
pub mod sentinel;
mod session;
pub mod settings;
mod transaction;

pub use batch::{Batch, Pool};
pub use cross::{Batcher, Contenders, Cut, Recovery, settle_stopped};
pub use fence::{Fence, Hold};
pub use host::{Event, Freshness, Host, NodeHost, Replicas, Timers, View};
pub use round::{COMMAND_BYTES, Round, Taken};
pub use session::{Replies, Session};
pub use shard::Refusal;
pub use transaction::LocalCall;
