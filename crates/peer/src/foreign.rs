//! Nodes of other clusters. They are refused, but their handshakes let an operator compare the two sides.

use std::time::Duration;

use base::layout::Flag;
use base::{ClusterId, NodeId, converted, layout};

use crate::HostAddr;

/// The age and size of a cluster, as one of its nodes sees them. The default means that nothing is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterSummary {
    /// The time since its bootstrap. Whole seconds are sent.
    pub age: Option<Duration>,
    /// The keys in the node's replicas.
    pub keys: u64,
    /// Whether the node has a replica of every shard.
    pub has_all_shards: bool,
}

layout!(ClusterSummary {
    age: Age,
    keys,
    has_all_shards: Flag
});

/// Seconds, or all ones if unknown.
struct Age;

converted!(Age: Option<Duration> as u64,
    |age| age.map_or(u64::MAX, |age| age.as_secs()),
    |seconds| Some((seconds != u64::MAX).then(|| Duration::from_secs(seconds)))
);

/// A node that was refused for belonging to another cluster. It has proved the secret, if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignNode {
    /// The cluster that the node belongs to.
    pub cluster_id: ClusterId,
    /// The id of the node.
    pub node_id: NodeId,
    /// The address that it advertises.
    pub address: HostAddr,
    /// The node's view of its cluster.
    pub summary: ClusterSummary,
    /// Whether this node has replaced a member of that cluster: the foreign node has dialled it at a member's address, and has the same
    /// `discovery.hosts` or lists only this node.
    pub claims_address: bool,
}
