//! Zones: sets of nodes that may fail together.
//!
//! A node without a zone fails alone, so a cluster without zones has no constraints.

use base::NodeId;

use crate::ClusterMap;

impl ClusterMap {
    /// The zone of a node; `None` if it has none or is no member.
    pub fn zone(&self, node: NodeId) -> Option<&str> {
        self.nodes.get(&node)?.zone.as_deref()
    }

    /// How many of `nodes`, apart from `node` itself, are in its zone.
    pub(crate) fn zone_peers(
        &self,
        node: NodeId,
        nodes: impl IntoIterator<Item = NodeId>,
    ) -> usize {
        let Some(zone) = self.zone(node) else {
            return 0;
        };
        let is_peer = |&other: &NodeId| other != node && self.zone(other) == Some(zone);
        nodes.into_iter().filter(is_peer).count()
    }

    /// A zone without which a shard with these voters has no majority.
    pub fn critical_zone(&self, voters: &[NodeId]) -> Option<&str> {
        let in_zone = |voter: NodeId| 1 + self.zone_peers(voter, voters.iter().copied());
        let critical = voters
            .iter()
            .filter(|&&voter| 2 * in_zone(voter) >= voters.len());
        critical.filter_map(|&voter| self.zone(voter)).min()
    }
}
