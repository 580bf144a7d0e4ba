//! Whether a shard still lacks a replica that a starting node is to provide.

use base::{NodeId, ShardId};

use super::targets::{Target, Targets};
use super::view::View;
use super::{Observed, ObservedShard, PlanConfig};
use crate::{ClusterMap, Role};

/// The shards that have less redundancy now than they will have once the replicas planned with `node` have caught up.
///
/// Moves that only even out the spread do not count, nor do shards without an observed leader.
pub fn shards_awaiting(
    node: NodeId,
    map: &ClusterMap,
    observed: &Observed,
    config: &PlanConfig,
) -> Vec<ShardId> {
    let view = View::new(map, observed, config);
    let targets = Targets::required(&view);
    map.shard_ids()
        .filter(|&shard| {
            let seen = view.shard(shard);
            seen.is_some_and(|seen| awaits(&view, seen, targets.of(shard), node))
        })
        .collect()
}

fn awaits(view: &View<'_>, seen: &ObservedShard, target: &Target, node: NodeId) -> bool {
    let member = seen.membership.of_node(node);
    if member.is_some_and(|member| member.role == Role::Voter) {
        return false;
    }
    let voters = || seen.membership.voters().map(|voter| voter.node);
    if voters().any(|voter| view.is_superseded(voter)) {
        return true;
    }
    let is_short = voters().count() < target.wanted;
    // A promotion may need another learner, whose node can be down for long.
    let mut newcomers = target
        .nodes
        .iter()
        .filter(|&&node| voters().all(|voter| voter != node));
    if is_short && newcomers.all(|&node| view.is_heard(node)) {
        return true;
    }
    let is_target = target.nodes.contains(&node);
    let replaces = |voter| !view.is_live(voter) && !target.nodes.contains(&voter);
    if is_target && voters().any(replaces) {
        return true;
    }
    let keeps_copy = (is_target && is_short) || target.standby == Some(node);
    keeps_copy
        && !view.refuses_writes(node)
        && !member.is_some_and(|member| view.is_healthy(seen, member))
}
