//! Nodes of other clusters. They are refused, but their handshakes let an operator compare the two sides.

use std::time::Duration;

use base::field::{DecodeError, Fields};
use base::{ClusterId, NodeId};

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

impl ClusterSummary {
    /// The age in seconds u64 (all ones if unknown), the keys u64, `has_all_shards` u8.
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        let age = self.age.map_or(u64::MAX, |age| age.as_secs());
        out.extend_from_slice(&age.to_le_bytes());
        out.extend_from_slice(&self.keys.to_le_bytes());
        out.push(self.has_all_shards.into());
    }

    pub(crate) fn read(fields: &mut Fields<'_>) -> Result<ClusterSummary, DecodeError> {
        let age = fields.u64("age of the cluster")?;
        Ok(ClusterSummary {
            age: (age != u64::MAX).then(|| Duration::from_secs(age)),
            keys: fields.u64("key count")?,
            has_all_shards: fields.u8("coverage of the key count")? != 0,
        })
    }
}

/// A node that was refused for belonging to another cluster. It has proved the secret, if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignNode {
    /// Its cluster.
    pub cluster_id: ClusterId,
    /// Its id.
    pub node_id: NodeId,
    /// The address that it advertises.
    pub address: HostAddr,
    /// Its view of its cluster.
    pub summary: ClusterSummary,
}
