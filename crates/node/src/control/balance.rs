//! The balancer, which runs on the leader of shard 0: it observes the cluster, plans, and turns the plan's steps into orders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};
use cluster_map::{
    Change, ClusterMap, Indexing, Move, NodeState, NodeStatus, Observed, ObservedShard, PlanConfig,
    ReplicaStatus, Role, Step, plan,
};

use super::action::ShardOrder;
use super::health::HealthTracker;
use super::orders::{Orders, Purpose};
use super::output::Output;
use super::placement;
use super::resize::Resizer;
use super::throttle::Throttle;
use super::view::View;

/// An operator's request to move a replica is dropped if the client has not repeated it for this long.
const MOVE_TIMEOUT: Duration = Duration::from_secs(15);
/// A node that has been down this long, and whose address another node has taken, is removed from the cluster. If its replicas have all
/// been rebuilt elsewhere, it is removed sooner.
const TAKEN_OVER_AFTER: Duration = Duration::from_secs(10);

/// The state that the balancer keeps between its rounds.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    /// Whether the map or a membership has changed, so that the next round need not wait for the next second.
    is_due: bool,
    planning: Throttle,
    /// The members of the map that this node started with.
    old_members: BTreeSet<NodeId>,
    moves: BTreeMap<ShardId, (Move, Duration, Option<u64>)>,
    /// For each voter in the map, the epoch of the first map in which this node saw it as a voter.
    voting_by: BTreeMap<ReplicaId, u64>,
}

impl Balancer {
    pub(super) fn new(map: Option<&ClusterMap>) -> Balancer {
        let members = map.into_iter().flat_map(|map| map.nodes.keys().copied());
        Balancer {
            old_members: members.collect(),
            ..Balancer::default()
        }
    }

    /// Runs the next round without waiting for the next second.
    pub(super) fn request_round(&mut self) {
        self.is_due = true;
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.is_due || self.planning.is_due(now)
    }

    /// Records or renews an operator's request to move a replica. The request is valid only in `term` of shard 0. Otherwise two nodes
    /// that remember conflicting requests could keep transferring the leadership of shard 0 to each other.
    pub(super) fn want_move(
        &mut self,
        shard: ShardId,
        wanted: Move,
        now: Duration,
        term: Option<u64>,
    ) {
        self.moves.insert(shard, (wanted, now + MOVE_TIMEOUT, term));
    }

    pub(super) fn wanted_move(&self, shard: ShardId) -> Option<Move> {
        self.moves.get(&shard).map(|(wanted, ..)| *wanted)
    }

    pub(super) fn end_move(&mut self, shard: ShardId) {
        self.moves.remove(&shard);
    }

    /// Runs one round: the steps of the plan, and the next step of a resize. Only the leader of shard 0 does anything.
    pub(super) fn run(
        &mut self,
        view: &View,
        orders: &mut Orders,
        resizer: &mut Resizer,
        health: &HealthTracker,
        out: &mut Output,
    ) {
        self.is_due = false;
        resizer.clear_due();
        orders.expire(view);
        let term = view.meta_term();
        self.moves
            .retain(|_, (_, until, of)| view.now() < *until && *of == term);
        if !view.leads_with_current_map() {
            self.planning = Throttle::default();
            return;
        }
        self.planning.request();
        let is_planning = self.planning.take(view.now(), view.pause());
        // A resize bypasses the throttle: its steps are sequential, so the pauses would add up.
        if !is_planning && !resizer.is_resizing(view) {
            return;
        }
        let Some(map) = view.map() else { return };
        let known = &self.voting_by;
        let placed = map.placements.values().flatten();
        self.voting_by = placed
            .filter(|(_, placement)| placement.role == Role::Voter)
            .map(|(&replica, _)| (replica, known.get(&replica).copied().unwrap_or(map.epoch)))
            .collect();
        let observed = self.observe(view, health);
        let config = PlanConfig {
            moves: self
                .moves
                .iter()
                .map(|(&shard, (wanted, ..))| (shard, *wanted))
                .collect(),
            ..PlanConfig::new(view.config().down_after)
        };
        if is_planning {
            for step in plan(map, &observed, &config) {
                perform(view, orders, step, &observed, out);
            }
            self.remove_replaced_nodes(view, orders, &observed, out);
        }
        resizer.advance(view, orders, &observed, &config, out);
    }

    pub(super) fn observe(&self, view: &View, health: &HealthTracker) -> Observed {
        let silent = |node: NodeId| {
            if view.is_up(node) {
                return Duration::ZERO;
            }
            // A member that has never connected may have only just joined, so count its silence from when this node began to dial it.
            let expected = || view.peers().dialled_since(node);
            let since = view.peers().lost_at(node).or_else(expected);
            let since = since.unwrap_or(view.started());
            // Zero means up, so a node that is down needs a positive duration.
            view.now()
                .saturating_sub(since)
                .max(Duration::from_millis(1))
        };
        let with = |holds: fn(&NodeStatus) -> bool| {
            view.members()
                .filter(|&node| view.status_of(node).is_some_and(holds))
                .collect()
        };

        Observed {
            alive: view.members().map(|node| (node, silent(node))).collect(),
            shards: view
                .shard_ids()
                .filter_map(|shard| {
                    let (node, leading) = view.leading(shard)?;
                    let mut seen = ObservedShard::from_status(node, leading)?;
                    seen.change_pending |= self.may_predate_a_voter(view, &seen, leading);
                    Some((shard, seen))
                })
                .collect(),
            nearly_full: with(NodeStatus::is_nearly_full),
            refusing: with(NodeStatus::has_full_disk),
            slow: health.slow_nodes().clone(),
            damaged: (view.replicas())
                .filter(|(_, status)| status.damage.is_some() && !status.forked)
                .map(|(_, status)| status.replica)
                .collect(),
            indexing: (view.replicas())
                .filter(|(_, status)| status.indexing != Indexing::Done)
                .map(|(_, status)| (status.replica, status.indexing))
                .collect(),
            quarantined: view
                .replicas()
                .filter_map(|(_, status)| status.quarantined.then_some(status.replica))
                .collect(),
            shard_bytes: placement::shard_bytes(view),
            memory_limits: placement::memory_limits(view).collect(),
            memory_guards: placement::memory_guards(view),
        }
    }

    /// Whether the map has a voter that the leader's report lacks, and the report may simply be older than that voter. The report may be
    /// delayed, or come from a deposed leader that woke from a pause.
    ///
    /// The map lists a voter only after the shard has added it. So the report proves that the voter was removed only if the leader and a
    /// majority of its voters each have a map that lists the voter, and are still in no later term than the report's.
    fn may_predate_a_voter(
        &self,
        view: &View,
        seen: &ObservedShard,
        leading: &ReplicaStatus,
    ) -> bool {
        let placed = view
            .map()
            .into_iter()
            .flat_map(|map| map.placements_of(leading.shard));
        let missing = placed.filter(|&(replica, placement)| {
            placement.role == Role::Voter && seen.membership.get(replica).is_none()
        });
        let since = |replica| self.voting_by.get(&replica).copied();
        let epochs = missing.map(|(replica, _)| since(replica).unwrap_or(view.epoch()));
        let Some(epoch) = epochs.max() else {
            return false;
        };
        let confirms = |node, replica| {
            let status = view.replica_on(node, leading.shard, replica);
            status.is_some_and(|status| status.term <= leading.term)
                && view.status_of(node).is_some_and(|it| it.epoch >= epoch)
        };
        let voters = || seen.membership.voters();
        let confirming = voters().filter(|voter| confirms(voter.node, voter.replica));
        !confirms(seen.leader_node, seen.leader) || 2 * confirming.count() <= voters().count()
    }

    /// Whether `member` has replaced the node `gone`, which has the same address and has been down for `silent`.
    ///
    /// Two different machines may advertise the same address by mistake, but then both were up at the same time. So `member` counts as a
    /// replacement only if it first connected after `gone` was lost. If `gone` was already down when this node started, that order is
    /// unknown. It then counts as replaced before `down_after` only once its replicas are elsewhere.
    fn has_taken_over(&self, view: &View, member: NodeId, gone: NodeId, silent: Duration) -> bool {
        let noticed_within = 4 * view.config().election;
        match view.peers().lost_at(gone) {
            Some(lost) => {
                let noticed = lost.saturating_sub(noticed_within);
                !self.old_members.contains(&member) && view.peers().is_new_since(member, noticed)
            }
            None => {
                let is_empty = view.map().is_some_and(|map| map.shards_on(gone).is_empty());
                let is_replaced = is_empty && !self.old_members.contains(&member);
                silent > view.config().down_after || (is_replaced && silent > TAKEN_OVER_AFTER)
            }
        }
    }

    /// Removes the nodes that are down and whose address another member has taken. Their disks are gone, so waiting is pointless.
    fn remove_replaced_nodes(
        &self,
        view: &View,
        orders: &mut Orders,
        observed: &Observed,
        out: &mut Output,
    ) {
        let Some(map) = view.map() else { return };
        let silent = |node: &NodeId| observed.alive.get(node).copied().unwrap_or_default();
        let replaced: Vec<(NodeId, String)> = map
            .nodes
            .iter()
            .filter(|(node, entry)| {
                let is_empty = || map.shards_on(**node).is_empty();
                entry.state != NodeState::Leaving
                    && !silent(node).is_zero()
                    && (silent(node) > TAKEN_OVER_AFTER || is_empty())
            })
            .filter_map(|(&node, entry)| {
                let (other, _) = map.nodes.iter().find(|(other, other_entry)| {
                    **other != node
                        && other_entry.address == entry.address
                        && other_entry.state == NodeState::Member
                        && silent(other).is_zero()
                        && self.has_taken_over(view, **other, node, silent(&node))
                })?;
                let text = format!(
                    "removing node {node} ({}, {}) from the cluster: it is down, and node {other} has taken its address",
                    entry.name, entry.address
                );
                Some((node, text))
            })
            .collect();
        for (node, text) in replaced {
            let state = NodeState::Leaving;
            let change = Change::SetState { node, state };
            if orders.propose(view, change, Purpose::Plan, out) {
                out.warn(text);
            }
        }
    }
}

fn perform(view: &View, orders: &mut Orders, step: Step, observed: &Observed, out: &mut Output) {
    match step {
        // Skip the removal: the plan took this replica for a learner, but a change that makes it a voter is in flight and could apply
        // first.
        Step::Change(Change::Unplace { shard, replica })
            if orders.is_in_flight(&Change::Place {
                shard,
                replica,
                role: Role::Voter,
            }) => {}
        Step::Change(change) => {
            orders.propose(view, change, Purpose::Plan, out);
        }
        Step::AddLearner {
            shard,
            replica,
            node,
        } => orders.send(view, shard, ShardOrder::AddLearner { replica, node }, out),
        Step::Promote { shard, replica } => {
            orders.send(view, shard, ShardOrder::Promote { replica }, out);
        }
        Step::RemoveReplica { shard, replica } => {
            let seen = observed.shards.get(&shard);
            let voters = seen.map_or(0, |seen| seen.membership.voter_count());
            orders.send(view, shard, ShardOrder::Remove { replica, voters }, out);
        }
        Step::Lead { shard, to } => orders.send(view, shard, ShardOrder::Lead { to }, out),
    }
}
