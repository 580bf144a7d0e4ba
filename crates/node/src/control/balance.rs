//! What the leader of shard 0 has done: the balancer's steps, and changes of the map.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Incarnation, NodeId, ReplicaId, ShardId};
use meta::{
    Change, Indexing, Move, NodeState, NodeStatus, Observed, ObservedShard, Outcome, PlanConfig,
    Rejected, ReplicaStatus, Role, Step, plan,
};
use shard::{Refusal, Ticket};

use super::action::{Action, ShardOrder};
use super::message::Message;
use super::throttle::Throttle;
use super::{Control, META};

/// So long a change may be under way before it is ordered again.
const CHANGE_PATIENCE: Duration = Duration::from_secs(5);
/// How many changes may be under way. A step that would be one more comes again.
const CHANGES_MAX: usize = 256;
/// So long after it was wanted last a move is forgotten.
const MOVE_PATIENCE: Duration = Duration::from_secs(15);
/// A node that was silent for so long, and at whose address another one is, does not come back. Its replicas are
/// replaced without this wait, and it leaves as soon as it has none.
const TAKEN_OVER_AFTER: Duration = Duration::from_secs(10);

/// Why a change was ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It is part of what the balancer or an operator wants.
    Plan,
    /// A node joins. Should it be rejected, `answer_to` is told.
    Join {
        node: NodeId,
        incarnation: Incarnation,
        answer_to: NodeId,
    },
}

#[derive(Debug)]
struct UnderWay {
    change: Change,
    purpose: Purpose,
    until: Duration,
}

/// What is under way here.
#[derive(Debug, Default)]
pub(super) struct Balancer {
    changes: BTreeMap<u64, UnderWay>,
    next_ticket: u64,
    moves: BTreeMap<ShardId, (Move, Duration, Option<u64>)>,
    /// For each voter of the map, an epoch at which it had that role already.
    voting_by: BTreeMap<ReplicaId, u64>,
}

impl Balancer {
    /// An operator wants this, now at least. It holds for that term of shard 0: leaders with different wishes would keep handing
    /// shard 0 to each other.
    pub(super) fn want_move(
        &mut self,
        shard: ShardId,
        wanted: Move,
        now: Duration,
        term: Option<u64>,
    ) {
        self.moves
            .insert(shard, (wanted, now + MOVE_PATIENCE, term));
    }

    fn is_in_flight(&self, change: &Change) -> bool {
        self.changes.values().any(|it| it.change == *change)
    }

    pub(super) fn wanted_move(&self, shard: ShardId) -> Option<Move> {
        self.moves.get(&shard).map(|(wanted, ..)| *wanted)
    }

    pub(super) fn end_move(&mut self, shard: ShardId) {
        self.moves.remove(&shard);
    }
}

impl Control {
    pub(super) fn balance(&mut self, now: Duration, actions: &mut Vec<Action>) {
        self.balance_is_due = false;
        self.balancer
            .changes
            .retain(|_, under_way| now < under_way.until);
        let term = self.meta_term();
        self.balancer
            .moves
            .retain(|_, (_, until, of)| now < *until && *of == term);
        if !self.knows_the_map() {
            self.planning = Throttle::default();
            return;
        }
        self.planning.request();
        let is_planning = self.planning.take(now, self.pause());
        // The steps of a resize run one after the other, so their pauses would add up.
        if !is_planning && !self.is_resizing() {
            return;
        }
        let Some(map) = &self.map else { return };
        let known = &self.balancer.voting_by;
        let placed = map.placements.values().flatten();
        self.balancer.voting_by = placed
            .filter(|(_, placement)| placement.role == Role::Voter)
            .map(|(&replica, _)| (replica, known.get(&replica).copied().unwrap_or(map.epoch)))
            .collect();
        let observed = self.observed(now);
        let config = PlanConfig {
            moves: self
                .balancer
                .moves
                .iter()
                .map(|(&shard, (wanted, ..))| (shard, *wanted))
                .collect(),
            ..PlanConfig::new(self.config.down_after)
        };
        if is_planning {
            for step in plan(map, &observed, &config) {
                self.carry_out(step, &observed, now, actions);
            }
            self.let_go_of_replaced(&observed, now, actions);
        }
        self.advance_resize(&observed, &config, actions);
    }

    /// The term of the leader of shard 0.
    pub(super) fn meta_term(&self) -> Option<u64> {
        self.leading(META).map(|(_, leader)| leader.term)
    }

    /// Whether this node leads shard 0 and its map has all that was decided before. With an older one a
    /// replica that was removed might be added again.
    pub(super) fn knows_the_map(&self) -> bool {
        let has_applied = self.leading(META).is_some_and(|(node, leading)| {
            // A leader has members once it has applied an entry of its own term.
            node == self.node() && leading.membership.is_some()
        });
        has_applied && self.applied_epoch == self.epoch()
    }

    pub(super) fn observed(&self, now: Duration) -> Observed {
        let nodes = self.map.iter().flat_map(|map| map.nodes.keys().copied());
        let silent = |node: NodeId| {
            if self.is_up(node) {
                return Duration::ZERO;
            }
            // One that was never met may have joined just now.
            let expected = || self.dialled.get(&node).map(|dialled| dialled.since);
            let since = self.peers.lost_at(node).or_else(expected);
            let since = since.unwrap_or(self.started);
            // Whoever is gone was gone for a moment at least.
            now.saturating_sub(since).max(Duration::from_millis(1))
        };
        let with = |holds: fn(&NodeStatus) -> bool| {
            let nodes = self.map.iter().flat_map(|map| map.nodes.keys().copied());
            nodes
                .filter(|&node| self.status_of(node).is_some_and(holds))
                .collect()
        };
        let shards = self.map.iter().flat_map(|map| map.shard_ids());
        Observed {
            alive: nodes.map(|node| (node, silent(node))).collect(),
            shards: shards
                .filter_map(|shard| {
                    let (node, leading) = self.leading(shard)?;
                    let mut seen = ObservedShard::from_status(node, leading)?;
                    seen.change_pending |= self.may_predate_a_voter(&seen, leading);
                    Some((shard, seen))
                })
                .collect(),
            nearly_full: with(NodeStatus::is_nearly_full),
            refusing: with(NodeStatus::has_full_disk),
            slow: self.slow_nodes().clone(),
            damaged: (self.replicas())
                .filter(|(_, status)| status.damage.is_some() && !status.forked)
                .map(|(_, status)| status.replica)
                .collect(),
            indexing: (self.replicas())
                .filter(|(_, status)| status.indexing != Indexing::Done)
                .map(|(_, status)| (status.replica, status.indexing))
                .collect(),
            quarantined: self
                .replicas()
                .filter_map(|(_, status)| status.quarantined.then_some(status.replica))
                .collect(),
            shard_bytes: self.shard_bytes(),
            memory_limits: self.memory_limits().collect(),
            memory_guards: self.memory_guards(),
        }
    }

    /// Whether a leader's report lacks a voter of the map, and does not prove that it was removed. The report may be delayed, or come
    /// from a deposed leader that woke from a pause. It is proof if the leader and a majority of its voters were still in its term
    /// when they knew the voter from the map: the map calls a replica a voter only after its shard has added it.
    fn may_predate_a_voter(&self, seen: &ObservedShard, leading: &ReplicaStatus) -> bool {
        let placed = self
            .map
            .iter()
            .flat_map(|map| map.placements_of(leading.shard));
        let missing = placed.filter(|&(replica, placement)| {
            placement.role == Role::Voter && seen.membership.get(replica).is_none()
        });
        let since = |replica| self.balancer.voting_by.get(&replica).copied();
        let epochs = missing.map(|(replica, _)| since(replica).unwrap_or(self.epoch()));
        let Some(epoch) = epochs.max() else {
            return false;
        };
        let confirms = |node, replica| {
            let status = self.replica_on(node, leading.shard, replica);
            status.is_some_and(|status| status.term <= leading.term)
                && self.status_of(node).is_some_and(|it| it.epoch >= epoch)
        };
        let voters = || seen.membership.voters();
        let confirming = voters().filter(|voter| confirms(voter.node, voter.replica));
        !confirms(seen.leader_node, seen.leader) || 2 * confirming.count() <= voters().count()
    }

    fn carry_out(
        &mut self,
        step: Step,
        observed: &Observed,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        match step {
            // The plan took it for a learner. By the time that the map drops it, it may have been promoted.
            Step::Change(Change::Unplace { shard, replica })
                if self.balancer.is_in_flight(&Change::Place {
                    shard,
                    replica,
                    role: Role::Voter,
                }) => {}
            Step::Change(change) => {
                self.change(change, Purpose::Plan, now, actions);
            }
            Step::AddLearner {
                shard,
                replica,
                node,
            } => self.order(shard, ShardOrder::AddLearner { replica, node }, actions),
            Step::Promote { shard, replica } => {
                self.order(shard, ShardOrder::Promote { replica }, actions);
            }
            Step::RemoveReplica { shard, replica } => {
                let seen = observed.shards.get(&shard);
                let voters = seen.map_or(0, |seen| seen.membership.voter_count());
                self.order(shard, ShardOrder::Remove { replica, voters }, actions);
            }
            Step::Lead { shard, to } => self.order(shard, ShardOrder::Lead { to }, actions),
        }
    }

    /// Passes an order on to the node that leads the shard.
    pub(super) fn order(&self, shard: ShardId, order: ShardOrder, actions: &mut Vec<Action>) {
        let (Some(leader), Some(meta)) = (self.leaders.get(&shard), self.leaders.get(&META)) else {
            return;
        };
        if meta.term < self.orders_term {
            return;
        }
        if leader.node == self.node() {
            actions.push(Action::Shard { shard, order });
        } else if self.peers.is_alive(leader.node) {
            let message = Message::Order {
                term: meta.term,
                shard,
                order,
            };
            self.send(leader.node, &message, actions);
        }
    }

    /// The leader of shard 0 wants something of a shard that this node leads.
    pub(super) fn hear_order(
        &mut self,
        term: u64,
        shard: ShardId,
        order: ShardOrder,
        actions: &mut Vec<Action>,
    ) {
        let known = self.leaders.get(&META).map_or(0, |leader| leader.term);
        self.orders_term = self.orders_term.max(known);
        if term < self.orders_term {
            return;
        }
        self.orders_term = term;
        let leads = |leader: &super::Leader| leader.node == self.node();
        if self.leaders.get(&shard).is_some_and(leads) && !self.is_for_removed(shard, &order) {
            actions.push(Action::Shard { shard, order });
        }
    }

    /// Orders a change of the map, unless the same is under way. Tells whether it did.
    pub(super) fn change(
        &mut self,
        change: Change,
        purpose: Purpose,
        now: Duration,
        actions: &mut Vec<Action>,
    ) -> bool {
        let balancer = &mut self.balancer;
        if balancer.is_in_flight(&change) || balancer.changes.len() >= CHANGES_MAX {
            return false;
        }
        balancer.next_ticket += 1;
        let under_way = UnderWay {
            change: change.clone(),
            purpose,
            until: now + CHANGE_PATIENCE,
        };
        balancer.changes.insert(balancer.next_ticket, under_way);
        actions.push(Action::Shard {
            shard: META,
            order: ShardOrder::Change {
                ticket: Ticket(balancer.next_ticket),
                change,
            },
        });
        true
    }

    pub(super) fn change_done(
        &mut self,
        ticket: Ticket,
        outcome: Result<Result<Outcome, Rejected>, Refusal>,
        actions: &mut Vec<Action>,
    ) {
        let Some(under_way) = self.balancer.changes.remove(&ticket.0) else {
            return;
        };
        // Without a verdict it is ordered again, if it is still wanted.
        if let Ok(Err(rejected)) = outcome {
            match under_way.purpose {
                Purpose::Join {
                    node,
                    incarnation,
                    answer_to,
                } => {
                    self.join_rejected((node, incarnation), answer_to, &rejected, actions);
                }
                Purpose::Plan => {
                    let text = format!("cluster map change rejected: {rejected}");
                    self.log(false, text, actions);
                }
            }
        }
    }

    /// Whether a member that tells the address of one that is silent for so long came in its place. Machines that merely have the
    /// same name were both there before. Of one that was gone already when this node started that is not known, so it
    /// leaves early only once its replicas are elsewhere.
    fn has_taken_over(&self, member: NodeId, gone: NodeId, silent: Duration) -> bool {
        let noticed_within = 4 * self.config.election;
        match self.peers.lost_at(gone) {
            Some(lost) => {
                let noticed = lost.saturating_sub(noticed_within);
                !self.old_members.contains(&member) && self.peers.is_new_since(member, noticed)
            }
            None => {
                let is_empty = self
                    .map
                    .as_ref()
                    .is_some_and(|map| map.shards_on(gone).is_empty());
                let is_replaced = is_empty && !self.old_members.contains(&member);
                silent > self.config.down_after || (is_replaced && silent > TAKEN_OVER_AFTER)
            }
        }
    }

    /// A node that is gone, and at whose address another member is, was replaced: its disk is not there any more, so there is
    /// nothing to wait for.
    fn let_go_of_replaced(
        &mut self,
        observed: &Observed,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        let Some(map) = &self.map else { return };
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
                        && self.has_taken_over(**other, node, silent(&node))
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
            if self.change(change, Purpose::Plan, now, actions) {
                self.log(true, text, actions);
            }
        }
    }
}
