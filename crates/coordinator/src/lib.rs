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
//! This crate does no I/O and reads no clock. It reaches its node through [`Replicas`], [`Host`], [`TransactionHost`], [`NodeHost`],
//! [`read_index::ReadHost`] and [`calls::Link`], which the runtime and the simulator implement, and its futures wait for nothing else.
//!
//! The modules are layers, from the top down. Each may import only those below it; `cargo xtask tidy` reads this table.
//!
//! | module | subject |
//! | --- | --- |
//! | `dispatch` | answers the calls of other nodes |
//! | `cluster` | the Redis Cluster protocol: topology and redirection |
//! | `sentinel` | Sentinel discovery |
//! | `round` | one pass over a connection's input: each command is answered locally or batched |
//! | `session` | a connection's state: `MULTI`, `WATCH`, and the fence that refuses the rest of a pipeline |
//! | `batch` | a connection's commands in flight, and their replies |
//! | `searching` | `FT` commands across shards |
//! | `resize` | moves slots, to change the number of shards |
//! | `erase` | `BGREWRITEAOF`, which removes deleted data from all files |
//! | `archive` | continuous backup, and restoring from it |
//! | `durability` | `WAIT`, `SAVE`, and snapshots for backups |
//! | `cross` | pipelines, transactions and consistent cuts across shards |
//! | `reads` | reads on the replicas of this node, and on followers |
//! | `pubsub` | publishing through the log, and counting receivers |
//! | `libraries` | keeps function libraries equal on all shards |
//! | `scripts` | `SCRIPT KILL` and `FUNCTION STATS` on all shards |
//! | `settings` | changes of cluster-wide settings |
//! | `host` | the traits through which requests reach shards and other nodes |
//! | `read_index` | the read index protocol |
//! | `calls` | calls between nodes: ids, deadlines, and which nodes have subscribers |
//! | `message` | the encodings of these calls |
//! | `announcement` | the addresses, health and roles that a node announces |
//! | `pause` | the state of `CLIENT PAUSE` |
//! | `acl` | users and permissions |
//! | `replicas` | the trait through which local replicas are read |
//! | `refusals` | the error replies for refused requests |
//! | `futures` | timeouts and joins without a runtime |

pub mod acl;
mod announcement;
pub mod archive;
mod batch;
pub mod calls;
pub mod cluster;
mod cross;
mod dispatch;
mod durability;
pub mod erase;
mod futures;
mod host;
pub mod libraries;
pub mod message;
pub mod pause;
#[cfg(test)]
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
pub mod pubsub;
pub mod read_index;
mod reads;
pub mod refusals;
mod replicas;
pub mod resize;
mod round;
pub mod scripts;
pub mod searching;
pub mod sentinel;
mod session;
pub mod settings;

pub use batch::{Batch, COMMAND_BYTES, Pool};
pub use cross::{Batcher, Contenders, Cut, Recovery, TransactionHost, settle_stopped};
pub use dispatch::serve_call;
pub use durability::{capture, replication, save};
pub use futures::Timers;
pub use host::{Event, Host, NodeHost};
pub use reads::early::{EarlyReads, Preview, Unconfirmed};
pub use reads::{idle_time, key_counts};
pub use replicas::{Freshness, Replicas, View};
pub use resize::{moves, reconcile};
pub use round::{Round, Taken};
pub use session::fence::{Fence, Hold};
pub use session::half_closed::HalfClosed;
pub use session::transaction::LocalCall;
pub use session::{Replies, Session};
pub use shard::Refusal;
