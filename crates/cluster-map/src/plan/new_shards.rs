//! Where the voters of new shards go: to the nodes that the balancer would choose for shards without replicas.

use std::collections::BTreeMap;

use base::{NodeId, ShardId};

use super::targets::Targets;
use super::view::View;
use super::{Observed, PlanConfig};
use crate::ClusterMap;

/// The voters of each shard that the map lacks of `shards`; `None` if no node can take one.
pub fn place_new_shards(
    map: &ClusterMap,
    observed: &Observed,
    config: &PlanConfig,
    shards: u32,
) -> Option<Vec<Vec<NodeId>>> {
    let new = (map.shards..shards).map(ShardId);
    let mut grown = map.clone();
    grown.shards = grown.shards.max(shards);
    let unplaced = new.clone().map(|shard| (shard, BTreeMap::new()));
    grown.placements.extend(unplaced);
    // All shards will have about the same size.
    let observed = Observed {
        shard_bytes: BTreeMap::new(),
        ..observed.clone()
    };
    let targets = Targets::required(&View::new(&grown, &observed, config));
    new.map(|shard| {
        let nodes = &targets.of(shard).nodes;
        (!nodes.is_empty()).then(|| nodes.iter().copied().collect())
    })
    .collect()
}

/// Whether the balancer would replace the replicas of the node.
pub(crate) fn is_gone(
    map: &ClusterMap,
    observed: &Observed,
    config: &PlanConfig,
    node: NodeId,
) -> bool {
    View::new(map, observed, config).is_gone(node)
}
