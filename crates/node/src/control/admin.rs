//! Admin requests, and their execution on the leader of shard 0.
//!
//! Answers are JSON objects. `report.rs` builds the status. The other answers have the boolean `done`, and these fields:
//!
//! | command | fields |
//! | --- | --- |
//! | `NodeRemove` | `node`, `name`, `remaining_replicas`, `remaining_leaders` |
//! | `NodeDrain` | `node`, `name`, `state`, `remaining_leaders`, `stuck`: shards that no other node may lead now |
//! | `NodeUndrain` | `node`, `name`, `state` |
//! | `ShardMove` | `shard`, `from`, `to`, `step`: the current phase, as text |
//! | `ShardLead` | `shard`, `leader`, `leader_name`, `wanted` |
//! | `Replicas` | `replicas`, `voters`: the number of voters per shard that the present nodes allow, `remaining_shards` |
//! | `Resize`, `Families` | see `resize/request.rs` |
//! | `Recover` | see [`status::Recovery`] |
//! | `Verify` | `after`: the log indexes to ask again with; `shards`: the finished checks |
//!
//! An error begins with a code: `ERR` if the request is invalid, and `CLUSTERDOWN` or `TRYAGAIN` if it can be retried unchanged.

use std::collections::BTreeSet;

use base::{NodeId, ShardId};
use cluster_map::{
    Change, ClusterMap, FindNodeError, Move, NodeState, Observed, Role, RuleChange, Workload,
    wanted_voters,
};
use serde_json::{Value, json};

use super::action::ShardOrder;
use super::balance::Balancer;
use super::health::HealthTracker;
use super::message::Message;
use super::orders::{Orders, Purpose};
use super::output::Output;
use super::placement;
use super::resize::{Goal, Resizer, list_families};
use super::view::View;

/// An admin request. Any node accepts it, and forwards it to the leader of shard 0 unless the variant says otherwise.
///
/// The client repeats a request that changes something until the answer has `"done": true`. Each repetition advances the operation and
/// reports its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// The state of the cluster, its nodes and its shards. Answered by the node that is asked.
    Status,
    /// The newest events, up to this many. Answered by the node that is asked.
    Events(usize),
    /// Compares the replicas of all shards, by checks that begin after these log indexes, one per shard. An empty list starts new checks.
    /// Answered by the node that is asked.
    Verify(Vec<u64>),
    /// Changes the number of shards. Once accepted, the resize continues without repetition of the request.
    Resize {
        /// The target number of shards.
        shards: u32,
        /// Only answer with the plan.
        dry_run: bool,
        /// The data size of each slot; missing ones count as empty.
        slot_bytes: Vec<u64>,
        /// Samples of the data and of recent requests, from which the resize chooses key families.
        workload: Workload,
    },
    /// Changes the rules of key families, by a resize to the same number of shards.
    Families {
        /// The change; with `None`, the answer lists the rules.
        change: Option<RuleChange>,
        /// Only answer with the plan.
        dry_run: bool,
        /// The data size of each slot; missing ones count as empty.
        slot_bytes: Vec<u64>,
        /// Samples of the data and of recent requests, by which the families are distributed over the shards.
        workload: Workload,
    },
    /// Moves all replicas off a node, given by name or id, and removes it from the cluster permanently.
    NodeRemove(String),
    /// Moves all leaderships off a node. It gets no new replicas until it is undrained.
    NodeDrain(String),
    /// Lets a drained node take leaderships and replicas again.
    NodeUndrain(String),
    /// Moves a replica of a shard from one node to another.
    ShardMove {
        /// The shard whose replica moves.
        shard: ShardId,
        /// The name or id of the source node.
        from: String,
        /// The name or id of the destination node.
        to: String,
    },
    /// Transfers the leadership of a shard.
    ShardLead {
        /// The shard whose leader changes.
        shard: ShardId,
        /// The name or id of the new leader's node.
        node: String,
    },
    /// Changes the replication factor.
    Replicas(u32),
    /// Restores lost quorums without these nodes; with `None`, only answers with the plan. Answered by the node that is asked.
    Recover(Option<BTreeSet<NodeId>>),
    /// Like [`AdminCommand::Recover`], but these shards may lose all their keys.
    RecoverWithout(Option<BTreeSet<NodeId>>, Vec<u32>),
}

impl AdminCommand {
    /// Whether the command is refused while the cluster's format is too old to be served (see `upgrade.rs`). The other commands stay
    /// available, because they may be needed to repair a cluster that cannot finish its upgrade.
    pub(super) fn needs_served_format(&self) -> bool {
        matches!(
            self,
            Self::Verify(_) | Self::Resize { .. } | Self::Families { .. } | Self::Replicas(_)
        )
    }
}

/// Advances a request as far as is possible now, and returns its progress. Fails unless this node leads shard 0.
pub(super) fn execute(
    view: &View,
    orders: &mut Orders,
    balancer: &mut Balancer,
    resizer: &mut Resizer,
    health: &HealthTracker,
    command: AdminCommand,
    out: &mut Output,
) -> Result<String, String> {
    let map = match view.map() {
        Some(map) if view.leads_meta() => map.clone(),
        _ => {
            return Err(format!(
                "TRYAGAIN node {} no longer leads shard 0; nothing was changed",
                view.local().name
            ));
        }
    };
    let observed = balancer.observe(view, health);
    let answer = match command {
        AdminCommand::Status
        | AdminCommand::Events(_)
        | AdminCommand::Verify(_)
        | AdminCommand::Recover(_)
        | AdminCommand::RecoverWithout(..) => unreachable!("a local command is never forwarded"),
        AdminCommand::Resize {
            shards,
            dry_run,
            slot_bytes,
            workload,
        } => resizer.request(
            view,
            &observed,
            &map,
            Goal::Shards(shards),
            dry_run,
            (slot_bytes, workload),
        )?,
        AdminCommand::Families {
            change,
            dry_run,
            slot_bytes,
            workload,
        } => match change {
            Some(change) => resizer.request(
                view,
                &observed,
                &map,
                Goal::Rules(change),
                dry_run,
                (slot_bytes, workload),
            )?,
            None => list_families(&map, &slot_bytes, &workload),
        },
        AdminCommand::NodeRemove(wanted) => match map.find_node(&wanted) {
            Ok(node) => remove_node(view, orders, &map, node, out)?,
            Err(error) => removed_node(view, &map, &wanted, &error)?,
        },
        AdminCommand::NodeDrain(wanted) => {
            drain_node(view, orders, &map, find(&map, &wanted)?, out)?
        }
        AdminCommand::NodeUndrain(wanted) => {
            undrain_node(view, orders, &map, find(&map, &wanted)?, out)?
        }
        AdminCommand::ShardMove { shard, from, to } => {
            let wanted = Move {
                from: find(&map, &from)?,
                to: find(&map, &to)?,
            };
            move_shard(view, balancer, &map, shard, wanted)?
        }
        AdminCommand::ShardLead { shard, node } => {
            let node = find(&map, &node)?;
            lead_shard(view, &observed, orders, &map, shard, node, out)?
        }
        AdminCommand::Replicas(replicas) => {
            placement::set_replicas(view, &observed, orders, &map, replicas, out)?
        }
    };
    Ok(answer.to_string())
}

fn remove_node(
    view: &View,
    orders: &mut Orders,
    map: &ClusterMap,
    node: NodeId,
    out: &mut Output,
) -> Result<Value, String> {
    set_state(view, orders, map, node, NodeState::Leaving, out)?;
    Ok(json!({
        "done": false,
        "node": node.to_string(),
        "name": map.nodes[&node].name,
        "remaining_replicas": replicas_of(view, map, node),
        "remaining_leaders": view.leaders().count_on(node),
    }))
}

/// The answer to the removal of a node that is not in the map: done if it has been removed, and otherwise an error.
fn removed_node(
    view: &View,
    map: &ClusterMap,
    wanted: &str,
    error: &FindNodeError,
) -> Result<Value, String> {
    let is_wanted = |node: &NodeId| {
        node.to_string() == wanted || view.former_name(node).is_some_and(|name| name == wanted)
    };
    let node = match error {
        FindNodeError::Unknown { .. } => map.removed.keys().find(|node| is_wanted(node)),
        FindNodeError::Ambiguous { .. } => None,
    };
    let node = node.ok_or_else(|| format!("ERR {error}"))?;
    Ok(json!({
        "done": true,
        "node": node.to_string(),
        "name": view.former_name(node),
        "remaining_replicas": 0,
        "remaining_leaders": 0,
    }))
}

fn drain_node(
    view: &View,
    orders: &mut Orders,
    map: &ClusterMap,
    node: NodeId,
    out: &mut Output,
) -> Result<Value, String> {
    let others = map
        .nodes
        .iter()
        .any(|(&other, entry)| other != node && entry.state == NodeState::Member);
    if !others {
        return Err(format!(
            "ERR cannot drain node {}: it is the last node that can lead shards; add another node first",
            map.nodes[&node].name
        ));
    }
    set_state(view, orders, map, node, NodeState::Draining, out)?;
    let leaders = view.leaders().count_on(node);
    Ok(json!({
        "done": map.nodes[&node].state == NodeState::Draining && leaders == 0,
        "node": node.to_string(),
        "name": map.nodes[&node].name,
        "state": "draining",
        "remaining_leaders": leaders,
        "stuck": stuck_on(view, map, node),
    }))
}

fn undrain_node(
    view: &View,
    orders: &mut Orders,
    map: &ClusterMap,
    node: NodeId,
    out: &mut Output,
) -> Result<Value, String> {
    set_state(view, orders, map, node, NodeState::Member, out)?;
    Ok(json!({
        "done": map.nodes[&node].state == NodeState::Member,
        "node": node.to_string(),
        "name": map.nodes[&node].name,
        "state": "member",
    }))
}

fn set_state(
    view: &View,
    orders: &mut Orders,
    map: &ClusterMap,
    node: NodeId,
    state: NodeState,
    out: &mut Output,
) -> Result<(), String> {
    if map.nodes[&node].state == state {
        return Ok(());
    }
    let change = Change::SetState { node, state };
    let mut tried = map.clone();
    tried
        .apply(&change)
        .map_err(|rejected| format!("ERR {rejected}"))?;
    placement::check_min_replicas(view, map, &tried)?;
    orders.propose(view, change, Purpose::Plan, out);
    Ok(())
}

fn move_shard(
    view: &View,
    balancer: &mut Balancer,
    map: &ClusterMap,
    shard: ShardId,
    wanted: Move,
) -> Result<Value, String> {
    check_shard(map, shard)?;
    let Move { from, to } = wanted;
    if from == to {
        return Err("ERR source and destination nodes are the same".into());
    }
    let name = |node: NodeId| map.nodes[&node].name.as_str();
    let membership = view
        .leading(shard)
        .and_then(|(_, leading)| leading.membership.as_ref())
        .ok_or_else(|| {
            format!(
                "TRYAGAIN shard {} has no leader; nothing was changed",
                shard.0
            )
        })?;
    let role = |node: NodeId| membership.of_node(node).map(|member| member.role);
    let is_in_progress = balancer.wanted_move(shard) == Some(wanted);
    let source = map.placed_on(shard, from);
    let is_done = source.is_none() && role(from).is_none() && role(to) == Some(Role::Voter);
    let step = if is_done {
        "done"
    } else if source.is_none() && role(from).is_none() {
        return Err(format!(
            "ERR node {} has no replica of shard {}",
            name(from),
            shard.0
        ));
    } else if map.nodes[&to].state != NodeState::Member {
        return Err(format!(
            "ERR node {} is draining or leaving and accepts no replicas; undrain it or choose another node",
            name(to)
        ));
    } else if !is_in_progress
        // Refuse only if the source is still a member. Otherwise the move is nearly done, even if this node does not know of it because
        // it has only just become the leader of shard 0.
        && role(from).is_some()
        && role(to) == Some(Role::Voter)
        && membership.voters().count() <= wanted_voters(map.replicas, map.nodes.len())
    {
        return Err(format!(
            "ERR node {} already has a replica of shard {}",
            name(to),
            shard.0
        ));
    } else {
        if !is_in_progress && map.placed_on(shard, to).is_none() {
            placement::check_memory_for_move(view, map, shard, wanted)?;
        }
        match role(to) {
            None => "the new replica is being made",
            Some(Role::Learner) => "the new replica is catching up",
            Some(Role::Voter) => "the old replica is leaving",
        }
    };
    let answer = json!({
        "done": is_done,
        "shard": shard.0,
        "from": from.to_string(),
        "to": to.to_string(),
        "step": step,
    });
    if is_done {
        balancer.end_move(shard);
    } else {
        let term = view.meta_term();
        balancer.want_move(shard, wanted, view.now(), term);
    }
    Ok(answer)
}

fn lead_shard(
    view: &View,
    observed: &Observed,
    orders: &Orders,
    map: &ClusterMap,
    shard: ShardId,
    node: NodeId,
    out: &mut Output,
) -> Result<Value, String> {
    check_shard(map, shard)?;
    let (leader, leading) = view.leading(shard).ok_or_else(|| {
        format!(
            "TRYAGAIN shard {} has no leader; nothing was changed",
            shard.0
        )
    })?;
    if leader != node {
        let voter = leading
            .membership
            .iter()
            .flat_map(|membership| membership.voters())
            .find(|voter| voter.node == node);
        let voter = voter.ok_or_else(|| {
            format!(
                "ERR node {} has no voting replica of shard {}; move one there with `piccolo shard move`",
                map.nodes[&node].name, shard.0
            )
        })?;
        let name = &map.nodes[&node].name;
        if !view.is_up(node) {
            return Err(format!(
                "ERR node {name} is down, so it cannot lead; nothing was changed"
            ));
        }
        if map.nodes[&node].state != NodeState::Member {
            return Err(format!(
                "ERR node {name} is draining or leaving and leads no shards; undrain it or choose another node"
            ));
        }
        if observed.slow.contains_key(&node) {
            match node == view.node() {
                true => out.order(shard, ShardOrder::KeepLeading),
                false => out.send(node, &Message::KeepLeading(shard)),
            }
        }
        let to = voter.replica;
        orders.send(view, shard, ShardOrder::Lead { to }, out);
    }
    Ok(json!({
        "done": leader == node,
        "shard": shard.0,
        "leader": leader.to_string(),
        "leader_name": map.nodes.get(&leader).map(|entry| &entry.name),
        "wanted": node.to_string(),
    }))
}

/// The shards that a node leads and that no other node can take over now.
fn stuck_on(view: &View, map: &ClusterMap, node: NodeId) -> Vec<u32> {
    let may_lead = |other: NodeId| {
        let entry = map.nodes.get(&other);
        other != node
            && view.is_up(other)
            && entry.is_some_and(|entry| entry.state == NodeState::Member)
    };
    let is_stuck = |shard: &ShardId| {
        let leading = view.leading(*shard).filter(|(leader, _)| *leader == node);
        let membership = leading.and_then(|(_, leading)| leading.membership.as_ref());
        membership.is_some_and(|all| !all.voters().any(|voter| may_lead(voter.node)))
    };
    let shards = map.shard_ids().filter(is_stuck);
    shards.map(|shard| shard.0).collect()
}

/// The number of shards in which the map or the leader lists a replica on the node.
fn replicas_of(view: &View, map: &ClusterMap, node: NodeId) -> usize {
    map.shard_ids()
        .filter(|&shard| {
            let membership = view
                .leading(shard)
                .and_then(|(_, leading)| leading.membership.as_ref());
            map.placed_on(shard, node).is_some()
                || membership.is_some_and(|membership| membership.of_node(node).is_some())
        })
        .count()
}

fn find(map: &ClusterMap, wanted: &str) -> Result<NodeId, String> {
    map.find_node(wanted)
        .map_err(|error| format!("ERR {error}"))
}

fn check_shard(map: &ClusterMap, shard: ShardId) -> Result<(), String> {
    if shard.0 < map.shards {
        return Ok(());
    }
    Err(format!(
        "ERR there is no shard {}; the shards are 0 to {}",
        shard.0,
        map.shards - 1
    ))
}
