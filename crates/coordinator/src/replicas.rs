//! The coordinator's view of the replicas on its own node.

use std::ops::Deref;
use std::rc::Rc;

use base::{Clock, Format, NodeId, ShardId, SlotMap};
use keyspace::ShardState;
use node::ReadView;

/// The guarantee that a local read needs. `reads.rs` explains when a view may answer a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The replica is the sole voter, or holds a lease. The lease must be checked again after the read.
    Linearizable,
    /// The replica may lag, but its data may be served (`READONLY`).
    Stale,
    /// No guarantee: the result is never shown to a client.
    Estimate,
}

/// A local keyspace, borrowed for reads.
pub type View<'r, R> = ReadView<'r, <R as Replicas>::Guard<'r>, <R as Replicas>::Clock>;

/// The state of this node that is available without waiting.
pub trait Replicas {
    /// A read lock on a shard's state.
    type Guard<'r>: Deref<Target = ShardState>
    where
        Self: 'r;
    /// The clock of leases and expiry.
    type Clock: Clock;

    /// The number of shards; 0 until the node has joined a cluster.
    fn shards(&self) -> u32;
    /// The owners of the slots, as far as this node knows them. It takes no lock.
    fn slot_map(&self) -> Rc<SlotMap>;
    /// The reason why there are no shards.
    fn unavailable(&self) -> String;
    /// The format in use.
    fn format(&self) -> Format;
    /// Whether this node leads the shard.
    fn leads(&self, shard: ShardId) -> bool;
    /// The node that leads the shard, as far as this one knows.
    fn leader(&self, shard: ShardId) -> Option<NodeId>;
    /// Whether this node knows a leader of the shard.
    fn has_leader(&self, shard: ShardId) -> bool {
        self.leader(shard).is_some()
    }
    /// Whether the shard's leader answers requests with `BUSY`, as far as this node knows.
    fn is_busy(&self, _shard: ShardId) -> bool {
        false
    }
    /// Whether a slow command keeps the local replica from applying further entries.
    fn has_job(&self, _shard: ShardId) -> bool {
        false
    }
    /// Whether this node is connected to any other.
    fn has_peers(&self) -> bool {
        true
    }
    /// A view of the shard's state, if the local replica can give this guarantee now.
    fn read(&self, shard: ShardId, freshness: Freshness) -> Option<View<'_, Self>>;
    /// A seed for a read that picks at random.
    fn random(&self) -> u64;
}
