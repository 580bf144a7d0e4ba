//! Reads that a replica serves outside its leader's request queue, and the rule that makes them linearizable. See ADR 59.
//!
//! A replica's state is *fresh* for a read if it has applied all that the leader had applied when the read arrived, and no later leader was
//! elected before then. The leader knows that none was elected from its lease, or from a majority that is still in its term.
//!
//! [`ReadProof`](crate::read_index::ReadProof) holds that evidence for one shard. Its `check` is the only source of a
//! [`Fresh`](crate::read_index::Fresh) state, and no module here compares terms or log indexes itself.
//!
//! | path | serves | order |
//! | --- | --- | --- |
//! | [`local`] | a batch of this node's client, on a leader or follower | confirms a proof per shard, then reads the `Fresh` states |
//! | [`remote`] | another node's batch, on a follower | the same |
//! | [`early`] | a round of reads, on a leader without a lease | reads first, and replies once a proof for that state is confirmed |
//! | [`Round`](crate::Round) | a read on a leader with a lease, such as a sole voter | reads, and replies if the lease still holds |
//! | [`LocalSearcher`](crate::searching::LocalSearcher) | a short search on such a leader, if its shard has all keys | the same |
//!
//! The last two paths never wait, and so keep no proof. They make the check that confirms a proof under a lease: [`node::ReadView::still_valid`].
//!
//! Every other linearizable read is [submitted](crate::Host::submit) to the leader, whose `shard` crate confirms its term. That includes
//! other searches, scans, and the marks of a [`Cut`](crate::Cut). Snapshots for `SAVE` and exports wait for a
//! [read barrier](crate::replication::read_barrier) instead. `READONLY` reads, [`key_counts`], [`idle_time`] and `prefetch` need no fresh state.

pub(crate) mod early;
pub mod idle_time;
pub mod key_counts;
pub(crate) mod local;
mod prefetch;
pub(crate) mod remote;

use engine::{Command, Traits};
use keyspace::NoTouch;

#[inline]
pub(crate) fn no_touch(is_on: bool, command: &Command) -> Option<NoTouch> {
    (is_on && !command.spec.has(Traits::TOUCHES)).then(NoTouch::begin)
}
