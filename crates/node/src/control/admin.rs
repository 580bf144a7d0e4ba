//! What operators want: commands and their answers.
//!
//! Answers are JSON objects. That of the status is told in `report.rs`; the others have `done`, a bool, and:
//!
//! | command | fields |
//! | --- | --- |
//! | `NodeRemove` | `node`, `name`, `remaining_replicas`, `remaining_leaders` |
//! | `NodeDrain` | `node`, `name`, `state`, `remaining_leaders`, `stuck`: shards that no other node may lead now |
//! | `NodeUndrain` | `node`, `name`, `state` |
//! | `ShardMove` | `shard`, `from`, `to`, `step`: what is under way, for people |
//! | `ShardLead` | `shard`, `leader`, `leader_name`, `wanted` |
//! | `Replicas` | `replicas`, `voters`: per shard with the present nodes, `remaining_shards` |
//! | `Resize`, `Families` | see `resize/request.rs` |
//! | `Recover` | see [`status::Recovery`] |
//! | `Verify` | `after`: the log indexes to ask again with; `shards`: the finished checks |
//!
//! A refusal begins with a code word: `ERR` (it is wrong as it is), `CLUSTERDOWN` or `TRYAGAIN` (it may be
//! asked again as it is).

use std::collections::BTreeSet;
use std::time::Duration;

use base::{NodeId, ShardId};
use meta::{
    Change, ClusterMap, FindNodeError, Move, NodeState, Role, RuleChange, Workload, wanted_voters,
};
use serde_json::{Value, json};
use shard::Ticket;

use super::Control;
use super::action::{Action, ShardOrder};
use super::balance::Purpose;
use super::message::Message;
use super::resize::{Goal, list_families};

/// A command of an operator. Any node takes it; [`AdminCommand::Status`] is answered there, the others
/// where shard 0 is led.
///
/// All but the status are wishes that are repeated until the answer says `"done": true`: each
/// repetition takes them further and tells how far they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// How the cluster and its nodes and shards are doing.
    Status,
    /// The newest events, up to this many. Answered by the node that is asked.
    Events(usize),
    /// Compares the replicas of all shards, by checks that begin after these log indexes, one per shard. Without
    /// any, it starts new checks. Answered by the node that is asked.
    Verify(Vec<u64>),
    /// The cluster is to have this many shards. Once it has been accepted, it goes on without being repeated.
    Resize {
        /// The number of shards.
        shards: u32,
        /// Only answer with the plan.
        dry_run: bool,
        /// The size of each slot; missing ones count as empty.
        slot_bytes: Vec<u64>,
        /// The samples from which it chooses key families; empty before format 3.
        workload: Workload,
    },
    /// The rules of key families change, which is a resize to the same number of shards; format 3.
    Families {
        /// Without one, the answer lists the rules.
        change: Option<RuleChange>,
        /// Only answer with the plan.
        dry_run: bool,
        /// As for [`AdminCommand::Resize`].
        slot_bytes: Vec<u64>,
        /// The samples by which the families are dealt over the shards.
        workload: Workload,
    },
    /// A node, by name or id, gives its replicas away and leaves the cluster for ever.
    NodeRemove(String),
    /// A node gives its leaderships away and gets no replicas, until it is undrained.
    NodeDrain(String),
    /// A node may have leaderships and replicas again.
    NodeUndrain(String),
    /// A replica of a shard goes from one node to another.
    ShardMove {
        /// The shard.
        shard: ShardId,
        /// The node that has it.
        from: String,
        /// The node that is to have it.
        to: String,
    },
    /// A node is to lead a shard.
    ShardLead {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: String,
    },
    /// The replication factor changes.
    Replicas(u32),
    /// Restores lost quorums without these nodes; with `None`, only answers with the plan. Answered by the node that is asked.
    Recover(Option<BTreeSet<NodeId>>),
    /// The same, and these shards may lose all their keys.
    RecoverWithout(Option<BTreeSet<NodeId>>, Vec<u32>),
}

impl Control {
    pub(super) fn admin(
        &mut self,
        ticket: Ticket,
        command: AdminCommand,
        actions: &mut Vec<Action>,
    ) {
        let answer = if command == AdminCommand::Status {
            Ok(self.report().to_json())
        } else if let AdminCommand::Events(count) = command {
            Ok(json!(self.recorder.history.report(count)).to_string())
        } else if self.awaits_reports() {
            Err("TRYAGAIN this node is still starting".into())
        } else if let Some(refusal) = self.refuse_replicas(&command) {
            Err(refusal)
        } else if let Some(refusal) = self.refuse_resize(&command) {
            Err(refusal)
        } else if self.cluster.is_none() {
            let reason = self.forming.as_deref().unwrap_or("it has just started");
            Err(format!("CLUSTERDOWN this node has no cluster: {reason}"))
        } else if let AdminCommand::Verify(after) = command {
            self.verify(after, actions)
        } else if let AdminCommand::Recover(lost) = command {
            self.recover(lost, &[], actions)
        } else if let AdminCommand::RecoverWithout(lost, shards) = command {
            self.recover(lost, &shards, actions)
        } else {
            return self.run_at_leader(ticket, command, actions);
        };
        actions.push(Action::AdminReply { ticket, answer });
    }

    /// Takes a command as far as it can go now, and tells how far that is. For the leader of shard 0.
    pub(super) fn execute(
        &mut self,
        command: AdminCommand,
        now: Duration,
        actions: &mut Vec<Action>,
    ) -> Result<String, String> {
        let map = match &self.map {
            Some(map) if self.leads_meta() => map.clone(),
            _ => {
                return Err(format!(
                    "TRYAGAIN node {} no longer leads shard 0; nothing was changed",
                    self.config.local.name
                ));
            }
        };
        let answer = match command {
            AdminCommand::Status => return Ok(self.report().to_json()),
            AdminCommand::Events(count) => json!(self.recorder.history.report(count)),
            AdminCommand::Verify(after) => return self.verify(after, actions),
            AdminCommand::Recover(lost) => return self.recover(lost, &[], actions),
            AdminCommand::RecoverWithout(lost, shards) => {
                return self.recover(lost, &shards, actions);
            }
            AdminCommand::Resize {
                shards,
                dry_run,
                slot_bytes,
                workload,
            } => {
                self.request_resize(&map, Goal::Shards(shards), dry_run, (slot_bytes, workload))?
            }
            AdminCommand::Families {
                change,
                dry_run,
                slot_bytes,
                workload,
            } => match change {
                Some(change) => {
                    self.request_resize(&map, Goal::Rules(change), dry_run, (slot_bytes, workload))?
                }
                None => list_families(&map, &slot_bytes, &workload),
            },
            AdminCommand::NodeRemove(wanted) => match map.find_node(&wanted) {
                Ok(node) => self.remove_node(&map, node, now, actions)?,
                Err(error) => self.removed_node(&map, &wanted, &error)?,
            },
            AdminCommand::NodeDrain(wanted) => {
                let node = find(&map, &wanted)?;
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
                self.set_state(&map, node, NodeState::Draining, now, actions)?;
                let leaders = self.leaderships(node);
                json!({
                    "done": map.nodes[&node].state == NodeState::Draining && leaders == 0,
                    "node": node.to_string(),
                    "name": map.nodes[&node].name,
                    "state": "draining",
                    "remaining_leaders": leaders,
                    "stuck": self.stuck_on(&map, node),
                })
            }
            AdminCommand::NodeUndrain(wanted) => {
                let node = find(&map, &wanted)?;
                self.set_state(&map, node, NodeState::Member, now, actions)?;
                json!({
                    "done": map.nodes[&node].state == NodeState::Member,
                    "node": node.to_string(),
                    "name": map.nodes[&node].name,
                    "state": "member",
                })
            }
            AdminCommand::ShardMove { shard, from, to } => {
                let wanted = Move {
                    from: find(&map, &from)?,
                    to: find(&map, &to)?,
                };
                self.move_shard(&map, shard, wanted, now)?
            }
            AdminCommand::ShardLead { shard, node } => {
                let node = find(&map, &node)?;
                self.lead_shard(&map, shard, node, actions)?
            }
            AdminCommand::Replicas(replicas) => self.set_replicas(&map, replicas, now, actions)?,
        };
        Ok(answer.to_string())
    }

    fn remove_node(
        &mut self,
        map: &ClusterMap,
        node: NodeId,
        now: Duration,
        actions: &mut Vec<Action>,
    ) -> Result<Value, String> {
        self.set_state(map, node, NodeState::Leaving, now, actions)?;
        Ok(json!({
            "done": false,
            "node": node.to_string(),
            "name": map.nodes[&node].name,
            "remaining_replicas": self.replicas_of(map, node),
            "remaining_leaders": self.leaderships(node),
        }))
    }

    /// The answer about a node that may have left since it was told to.
    fn removed_node(
        &self,
        map: &ClusterMap,
        wanted: &str,
        error: &FindNodeError,
    ) -> Result<Value, String> {
        let is_wanted = |node: &NodeId| {
            node.to_string() == wanted
                || self
                    .former_names
                    .get(node)
                    .is_some_and(|name| name == wanted)
        };
        let node = match error {
            FindNodeError::Unknown { .. } => map.removed.keys().find(|node| is_wanted(node)),
            FindNodeError::Ambiguous { .. } => None,
        };
        let node = node.ok_or_else(|| format!("ERR {error}"))?;
        Ok(json!({
            "done": true,
            "node": node.to_string(),
            "name": self.former_names.get(node),
            "remaining_replicas": 0,
            "remaining_leaders": 0,
        }))
    }

    fn set_state(
        &mut self,
        map: &ClusterMap,
        node: NodeId,
        state: NodeState,
        now: Duration,
        actions: &mut Vec<Action>,
    ) -> Result<(), String> {
        if map.nodes[&node].state == state {
            return Ok(());
        }
        let change = Change::SetState { node, state };
        let mut tried = map.clone();
        tried
            .apply(&change)
            .map_err(|rejected| format!("ERR {rejected}"))?;
        self.check_min_replicas(map, &tried)?;
        self.change(change, Purpose::Plan, now, actions);
        Ok(())
    }

    fn move_shard(
        &mut self,
        map: &ClusterMap,
        shard: ShardId,
        wanted: Move,
        now: Duration,
    ) -> Result<Value, String> {
        check_shard(map, shard)?;
        let Move { from, to } = wanted;
        if from == to {
            return Err("ERR source and destination nodes are the same".into());
        }
        let name = |node: NodeId| map.nodes[&node].name.as_str();
        let membership = self
            .leading(shard)
            .and_then(|(_, leading)| leading.membership.as_ref())
            .ok_or_else(|| {
                format!(
                    "TRYAGAIN shard {} has no leader; nothing was changed",
                    shard.0
                )
            })?;
        let role = |node: NodeId| membership.of_node(node).map(|member| member.role);
        let is_under_way = self.balancer.wanted_move(shard) == Some(wanted);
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
        } else if !is_under_way
            // A new leader of shard 0 does not know of the move that has just removed the source.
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
            if !is_under_way && map.placed_on(shard, to).is_none() {
                self.check_memory_for_move(map, shard, wanted)?;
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
            self.balancer.end_move(shard);
        } else {
            let term = self.meta_term();
            self.balancer.want_move(shard, wanted, now, term);
        }
        Ok(answer)
    }

    fn lead_shard(
        &self,
        map: &ClusterMap,
        shard: ShardId,
        node: NodeId,
        actions: &mut Vec<Action>,
    ) -> Result<Value, String> {
        check_shard(map, shard)?;
        let (leader, leading) = self.leading(shard).ok_or_else(|| {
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
            if !self.is_up(node) {
                return Err(format!(
                    "ERR node {name} is down, so it cannot lead; nothing was changed"
                ));
            }
            if map.nodes[&node].state != NodeState::Member {
                return Err(format!(
                    "ERR node {name} is draining or leaving and leads no shards; undrain it or choose another node"
                ));
            }
            if self.slow_nodes().contains_key(&node) {
                match node == self.node() {
                    true => actions.push(Action::Shard {
                        shard,
                        order: ShardOrder::KeepLeading,
                    }),
                    false => self.send(node, &Message::KeepLeading(shard), actions),
                }
            }
            let to = voter.replica;
            self.order(shard, ShardOrder::Lead { to }, actions);
        }
        Ok(json!({
            "done": leader == node,
            "shard": shard.0,
            "leader": leader.to_string(),
            "leader_name": map.nodes.get(&leader).map(|entry| &entry.name),
            "wanted": node.to_string(),
        }))
    }

    fn leaderships(&self, node: NodeId) -> usize {
        self.leaders
            .values()
            .filter(|leader| leader.node == node)
            .count()
    }

    /// The shards that a node leads and that no other one may take over now.
    fn stuck_on(&self, map: &ClusterMap, node: NodeId) -> Vec<u32> {
        let may_lead = |other: NodeId| {
            let entry = map.nodes.get(&other);
            other != node
                && self.is_up(other)
                && entry.is_some_and(|entry| entry.state == NodeState::Member)
        };
        let is_stuck = |shard: &ShardId| {
            let leading = self.leading(*shard).filter(|(leader, _)| *leader == node);
            let membership = leading.and_then(|(_, leading)| leading.membership.as_ref());
            membership.is_some_and(|all| !all.voters().any(|voter| may_lead(voter.node)))
        };
        let shards = map.shard_ids().filter(is_stuck);
        shards.map(|shard| shard.0).collect()
    }

    /// How many replicas a node has, by the map or by the shards.
    fn replicas_of(&self, map: &ClusterMap, node: NodeId) -> usize {
        map.shard_ids()
            .filter(|&shard| {
                let membership = self
                    .leading(shard)
                    .and_then(|(_, leading)| leading.membership.as_ref());
                map.placed_on(shard, node).is_some()
                    || membership.is_some_and(|membership| membership.of_node(node).is_some())
            })
            .count()
    }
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
