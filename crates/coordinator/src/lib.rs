//! The request path between front ends and shards: access checks, routing, order per connection, transactions, local reads,
//! multi-shard commands and cluster-wide changes.
//!
//! A front end keeps one [`Session`] per connection and repeats these steps:
//! 1. Start a [`Round`] and pass it the commands that have arrived, each after [`acl::Access::check`]. Reads at the leader
//!    return their reply at once, which may be [`Unconfirmed`]; everything else is added to the round's [`Batch`].
//! 2. [`Batch::read_locally`] serves reads from followers, after [`Batch::await_read_indexes`]. [`Batch::submit`] sends each
//!    shard its part of the rest and waits. A connection has at most one batch in flight, which keeps its commands in order.
//! 3. [`Session::complete`] yields the replies in order. If a shard refused its part, the [`Fence`] refuses the rest of the
//!    pipeline.
//!
//! This crate does no I/O and reads no clock. It reaches its node through [`Replicas`], [`Host`], [`read_index::ReadHost`],
//! [`NodeHost`] and [`calls::Link`], which the runtime and the simulator implement, and its futures wait for nothing else.

pub mod acl;
mod admin;
pub mod archive;
mod batch;
pub mod calls;
pub mod cluster;
mod cross;
mod durability;
mod format1;
mod host;
pub mod message;
#[cfg(test)]
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
pub mod pubsub;
mod reads;
pub mod refusals;
pub mod resize;
mod round;
pub mod searching;
pub mod sentinel;
mod session;

pub use admin::{libraries, pause, scripts, settings};
pub use batch::{Batch, Pool};
pub use cross::{Batcher, Contenders, Cut, Recovery, settle_stopped};
pub use durability::{capture, erase, replication, save};
pub use host::{Event, Freshness, Host, NodeHost, Replicas, Timers, View};
pub use reads::early::{EarlyReads, Preview, Unconfirmed};
pub use reads::{idle_time, key_counts, read_index};
pub use resize::{moves, reconcile};
pub use round::{COMMAND_BYTES, Round, Taken};
pub use session::fence::{Fence, Hold};
pub use session::transaction::LocalCall;
pub use session::{Replies, Session};
pub use shard::Refusal;
