//! Estimates of a call's time and memory.
//!
//! The first five modules predict them from the command's record, the arguments and the sizes of keys. Handlers call the last one as they
//! run.
//!
//! | module | measures | used by | part of the format |
//! | --- | --- | --- | --- |
//! | [`reach`] | the time of a read | the coordinator and the shard, to run a slow one on a worker | only for format 1, which charges scripts by it |
//! | [`cost`] | the time of a logged command | the shard and scripts, likewise | no |
//! | [`cold`] | the values on disk that a logged command reads | the shard, to fetch them first or use a worker | no |
//! | [`growth`] | the data that a write adds | the leader, to evict first; each replica, to enforce the entry's budget | from format 2 |
//! | [`returned`] | the reply to a write | the leader, to delay or refuse it; a shard that votes on a transaction | from format 3 |
//! | [`transient`] | copies and replies being built | handlers, transactions and scripts, to refuse with `OOM` | from format 3, within an entry |
//!
//! An estimate that is part of the format decides a result, so all replicas and versions must agree on it. It must follow from logical
//! state alone: numbers and lengths of elements, never capacities, allocated sizes or the shape of a tree. Changing it needs a
//! [`Feature`](base::Feature). The others only choose a thread.

pub mod cold;
pub mod cost;
pub mod growth;
pub mod reach;
pub mod returned;
pub mod transient;
