//! What a node decides that is not a shard's own matter: founding, joining, the spread of the map, the
//! balancer's work, and what operators want.
//!
//! [`Control`] hears of peers, hosts, messages, its own replicas and the time, and wants things done:
//! [`Action`]. It reads no clock and never waits. Messages between controls may get lost, doubled and
//! late; nothing is confirmed, everything that matters is said again each second.
//!
//! # Founding
//!
//! The founders are the nodes to which the hosts of `discovery.hosts` lead. A node that holds a *proposal*
//! has agreed to found that cluster with exactly those founders, and has it on disk.
//!
//! 1. Nodes without a cluster introduce themselves with their list of hosts. Lists that differ are told
//!    on both sides, and neither founds.
//! 2. A node that has greeted every host of its list, is one of them itself, knows of no cluster and has
//!    heard the same list and the same numbers of shards and replicas from all is ready. If its id is the lowest it draws up a proposal: a cluster id
//!    and the whole first map.
//! 3. A founder that is ready, sees the same founders and holds no proposal takes that one over. It is
//!    persisted before anything is said of it. As long as any founder holds another proposal, none is drawn
//!    up or taken over: it could not succeed and would have to be cleared away as well.
//! 4. Whoever holds a proposal sends it to the other founders each second, which says that it agreed; they
//!    answer that they did or why they do not. Once it has heard of the agreement of *all*, or once a peer
//!    says that it belongs to that cluster, it makes its replicas. The cluster is founded.
//! 5. A node that belongs to the cluster goes on to answer proposals of it with agreement.
//!
//! A holder never takes another proposal and joins no other cluster, whatever it hears. So a crash at any
//! point is resumed by the resending; and what cannot be resumed, because the disk of a founder was wiped in
//! the middle, waits for an operator: nothing is stored yet, and the folders that hold the proposal can
//! be moved away.
//!
//! **There are never two clusters of one list of hosts, as long as any founder's disk is left.** Say that *P*
//! and *Q* were both founded, *P* drawn up first, and each by the folders of all hosts, one for each. A folder
//! holds one proposal, so at each host the two were different folders. Each folder of *Q* had been met when
//! *Q* was drawn up, and agreed afterwards. Had a host's folder of *Q* been there before its folder of *P*,
//! it would have been wiped when *P*, and so *Q*, was drawn up, and could not have agreed. So at every host
//! the folder of *P* had been wiped before that of *Q* began: nobody was left to found *P*, nor to let
//! others join it, when *Q* was drawn up. And whoever had joined *P* at a host by then stands in the way of
//! *Q*, for it has a cluster and agrees to nothing. A majority instead of all would not do: after two of
//! three disks are wiped the two new nodes would found *Q* beside the third, which has the data of *P*.
//! What remains: if the disks of all hosts are wiped, a node outside of the list that has joined before
//! is left over with the old cluster; it is refused as a stranger. Where the list has one host this takes no more than the loss of
//! one disk, so a node that would found alone first listens for a while whether a cluster calls that knows its address.
//! If none calls in time there are two clusters, and the new one stops when they meet (`conflict.rs`).
//!
//! # Joining
//!
//! A node without cluster and proposal that greets a peer with a cluster asks it to join. Any member passes
//! this on to the node that leads shard 0; the change of the map is the decision, and the member answers
//! with the map once it has it. Members ask in the same way after each start, so that the map has their
//! incarnation, the mark of their folder ([`base::Lineage`]) and their addresses. Whoever was removed stops with the reason, as does who has
//! started from an older copy of its folder (`old_copy.rs`). Control hears only of peers that the handshake has authenticated.
//!
//! # The map
//!
//! Shard 0 has it. Nodes tell each other its epoch with their status; the leader of shard 0 sends a newer one to all,
//! and any other node does if that has not helped. What
//! it lists for this node as a learner and is not there is created; what is there and was taken off it is
//! destroyed. A voter is never created: it would have forgotten its votes. The exception are the initial voters
//! of a shard that a resize adds (`shard_set.rs`).
//!
//! # Balancing
//!
//! Where shard 0 is led, [`meta::plan`] is asked each second, and its steps are passed on to the leaders of the
//! shards. The orders carry the term of shard 0, so that those of a leader that was deposed are not heard
//! any more. Steps that get lost come again. Large clusters limit how often they plan and send the map (`throttle.rs`).
//!
//! It leaves out: connections, what becomes of requests, snapshots, and how replicas are made.

mod action;
mod admin;
mod balance;
mod clocks;
mod comparison;
mod conflict;
mod consistency;
mod damage;
mod events;
mod forwarding;
mod founding;
mod health;
pub(crate) mod history;
pub(crate) mod holds;
pub(crate) mod imports;
mod input;
mod join;
mod message;
mod old_copy;
mod peers;
mod placement;
mod proposal;
mod readiness;
pub(crate) mod recovery;
mod report;
mod resize;
mod shard_set;
mod spread;
mod stalls;
#[cfg(test)]
mod tests;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::layout::Versioned;
use base::{ClusterId, Moment, NodeId, ReplicaId, Rng, ShardId, Timestamp};
use meta::{ClusterMap, Membership, NodeStatus};
use thiserror::Error;

pub use action::{Action, ClusterState, ShardOrder};
pub use admin::AdminCommand;
pub use clocks::ClockLimits;
pub use conflict::ClusterSide;
pub use health::Vitals;
pub use input::{AuditClass, ControlConfig, ControlInput, HostState, HostView, PeerInfo, Restored};
pub use resize::TaskOutcome;

use balance::Balancer;
use conflict::Conflicts;
use consistency::Checks;
use founding::Founding;
use join::Joining;
use message::{Introduction, Message, Shape};
use peers::Peers;
use proposal::Proposal;
use readiness::Readiness;
use spread::{Dialled, Leader};
use throttle::Throttle;

/// How often what matters is said again.
const SECOND: Duration = Duration::from_secs(1);

/// The shard that has the map.
const META: ShardId = ShardId(0);

/// What the folder of a node says of its cluster cannot be relied upon.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RestoreError {
    /// The proposal that the node agreed to cannot be read.
    #[error(
        "cannot read the stored bootstrap proposal: {0}; this node has no data yet, so move its data directory \
         aside and restart it"
    )]
    Founding(#[from] meta::DecodeError),
}

/// The part of a node that decides what is not a shard's own matter.
#[derive(Debug)]
pub struct Control {
    config: ControlConfig,
    chance: Rng,
    started: Duration,
    next_second: Duration,
    stopped: bool,
    cluster: Option<ClusterId>,
    peers: Peers,
    founding: Founding,
    joining: Joining,
    /// The members of the map that this node started with.
    old_members: BTreeSet<NodeId>,
    /// The newest that is known.
    map: Option<ClusterMap>,
    /// Whether somebody has told the map, or an epoch that is no newer, since this node started.
    map_is_current: bool,
    dialled: BTreeMap<NodeId, Dialled>,
    /// Where the turns were told that replicas are.
    placed: BTreeMap<ShardId, Vec<NodeId>>,
    /// The members that an operator has declared lost.
    lost: BTreeSet<NodeId>,
    /// Names of nodes that were seen to leave the map.
    former_names: BTreeMap<NodeId, String>,
    /// What this node told of itself last.
    own: Option<NodeStatus>,
    /// The replicas that this node has, or was told to have.
    local: BTreeSet<(ShardId, ReplicaId)>,
    leaders: BTreeMap<ShardId, Leader>,
    /// When each shard's leader was last heard of, from itself, and its members then.
    led: BTreeMap<ShardId, (Duration, Membership)>,
    /// The time of the last input.
    now: Duration,
    wall: Timestamp,
    /// The epoch of the last map that came from this node's replica of shard 0.
    applied_epoch: u64,
    /// The highest term of shard 0 in which orders were heard.
    orders_term: u64,
    round_trips: BTreeMap<NodeId, Duration>,
    clocks: clocks::Clocks,
    health: health::Records,
    /// With the time at which its newest point was first heard of.
    archive: Option<(crate::ArchiveStatus, Duration)>,
    balancer: Balancer,
    resizer: resize::Resizer,
    pending: forwarding::Pending,
    checks: BTreeMap<ShardId, Checks>,
    stalls: stalls::Stalls,
    readiness: Readiness,
    conflicts: Conflicts,
    copy_check: old_copy::CopyCheck,
    recorder: events::Recorder,
    /// As told.
    forming: Option<String>,
    /// As told.
    state: Option<ClusterState>,
    /// Whether it may be another one by now.
    state_is_stale: bool,
    /// The balancer's next step need not wait for its second: the map or the voters of a shard have changed.
    balance_is_due: bool,
    /// Statuses have arrived that the next tick evaluates.
    refresh_is_due: bool,
    /// Of evaluating all statuses, of the balancer's plan, and of sending a new map to all nodes.
    evaluation: Throttle,
    planning: Throttle,
    broadcast: Throttle,
    /// Of storing and sending a map in which only settings are new that take no access away.
    new_settings: Throttle,
    /// Those of the last map that was adopted.
    settings: keyspace::Settings,
    /// Those in force on this node, which gets changes before its map has them.
    pub(crate) newest_settings: std::sync::Arc<keyspace::Settings>,
    /// What was told last of [`Action::Voters`].
    voters: usize,
}

impl Control {
    /// Of a node that starts. It does nothing before the first input.
    ///
    /// # Errors
    /// [`RestoreError`].
    pub fn new(
        mut config: ControlConfig,
        restored: Restored,
        now: Moment,
    ) -> Result<Control, RestoreError> {
        config.hosts.sort_unstable();
        config.hosts.dedup();
        let cluster = restored.cluster;
        // A node that belongs to a cluster has done with the proposal, if there was one.
        let proposal = match restored.founding {
            Some(bytes) if cluster.is_none() => Some(Proposal::decode(&bytes)?),
            _ => None,
        };
        let map = restored.map.filter(|map| Some(map.cluster) == cluster);
        let members = map.iter().flat_map(|map| map.nodes.keys().copied());
        Ok(Control {
            old_members: members.collect(),
            chance: Rng::new(config.seed),
            started: now.monotonic,
            next_second: now.monotonic,
            stopped: false,
            cluster,
            peers: Peers::default(),
            founding: Founding::new(proposal),
            joining: Joining::default(),
            map,
            map_is_current: false,
            dialled: BTreeMap::new(),
            placed: BTreeMap::new(),
            lost: BTreeSet::new(),
            former_names: BTreeMap::new(),
            own: None,
            local: BTreeSet::new(),
            leaders: BTreeMap::new(),
            led: BTreeMap::new(),
            now: Duration::ZERO,
            wall: now.wall,
            applied_epoch: 0,
            orders_term: 0,
            round_trips: BTreeMap::new(),
            clocks: clocks::Clocks::default(),
            health: health::Records::new(config.election, now.monotonic),
            archive: None,
            balancer: Balancer::default(),
            resizer: resize::Resizer::default(),
            pending: forwarding::Pending::new(now.wall),
            checks: BTreeMap::new(),
            stalls: BTreeMap::new(),
            readiness: Readiness::default(),
            conflicts: Conflicts::default(),
            copy_check: old_copy::CopyCheck::default(),
            recorder: events::Recorder::default(),
            forming: None,
            state: None,
            state_is_stale: true,
            balance_is_due: false,
            refresh_is_due: false,
            evaluation: Throttle::default(),
            planning: Throttle::default(),
            broadcast: Throttle::default(),
            new_settings: Throttle::default(),
            settings: keyspace::Settings::default(),
            newest_settings: std::sync::Arc::default(),
            voters: 0,
            config,
        })
    }

    /// The newest map that this node knows.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    /// Hears what happened at that time and appends what is to be done.
    pub fn handle(&mut self, now: Moment, input: ControlInput, actions: &mut Vec<Action>) {
        if self.stopped {
            return;
        }
        self.wall = now.wall;
        self.now = now.monotonic;
        if self.awaits_reports() {
            self.handle_waiting(input, actions);
        } else {
            self.take_input(input, actions);
            self.do_due_work(actions);
        }
        if let Some(stop) = actions
            .iter()
            .position(|action| matches!(action, Action::Stop(_)))
        {
            self.stopped = true;
            actions.truncate(stop + 1);
        }
    }

    fn take_input(&mut self, input: ControlInput, actions: &mut Vec<Action>) {
        let now = self.now;
        match input {
            ControlInput::Greeted(info) => self.greeted(info, now, actions),
            ControlInput::Lost(node) => {
                self.peers.lost(node, now);
                self.pending.lost(node, actions);
                self.refresh_leaders(actions);
            }
            ControlInput::PeerCluster { node, cluster } => {
                if let Some(peer) = self.peers.get_mut(node) {
                    peer.info.cluster = Some(cluster);
                    self.hurry(now);
                }
            }
            ControlInput::Hosts(views) => {
                self.founding.hear_hosts(views);
                self.introduce_to_all(actions);
            }
            ControlInput::Message { from, bytes } => self.heard(from, &bytes, now, actions),
            ControlInput::Clusters { own, foreign } => self.update_conflicts(own, foreign, actions),
            ControlInput::Outdated(nodes) => self.note_outdated(&nodes),
            ControlInput::RefusedAsCopy(by) => {
                self.bar_as_copy(
                    &format!("the node at {by} has seen a later state of it"),
                    actions,
                );
            }
            ControlInput::Unproven(member) => self.founding.unproven = Some((member, now)),
            ControlInput::Tick => {
                if self.refresh_is_due {
                    self.evaluation.request();
                }
                self.retry_pending(actions);
            }
            ControlInput::ShareEvents => self.share_events(actions),
            ControlInput::Audited(class, text) => self.record_admin(class, &text),
            ControlInput::HoldJoins(is_held) => self.joining.is_held = is_held,
            ControlInput::Map(map) => {
                self.map_is_current |= map.epoch >= self.epoch();
                self.applied_epoch = map.epoch;
                self.adopt(map, actions);
            }
            ControlInput::Status(status) => self.hear_own_status(status, actions),
            ControlInput::Vitals(vitals) => self.take_vitals(vitals, actions),
            ControlInput::RoundTrips(round_trips) => self.round_trips = round_trips,
            ControlInput::ChangeDone { ticket, outcome } => {
                self.change_done(ticket, outcome, actions);
            }
            ControlInput::Archive(status) => {
                let same = self
                    .archive
                    .take()
                    .filter(|it| it.0.newest == status.newest);
                self.archive = Some((status, same.map_or(now, |it| it.1)));
            }
            ControlInput::Spanning(usage) => self.note_spanning(&usage),
            ControlInput::Measured(sizes) => self.place_libraries(sizes, actions),
            ControlInput::TaskDone { number, outcome } => self.task_done(number, outcome),
            ControlInput::Admin { ticket, command } => self.admin(ticket, command, actions),
        }
    }

    fn do_due_work(&mut self, actions: &mut Vec<Action>) {
        let now = self.now;
        self.evaluate_statuses(actions);
        self.keep_settings(actions);
        self.push_map(actions);
        if now >= self.next_second {
            self.next_second = now + SECOND;
            self.each_second(now, actions);
        } else if self.balance_is_due || self.planning.is_due(now) {
            self.balance(now, actions);
        }
        if self.cluster.is_none() {
            self.form(now, actions);
        }
        if std::mem::take(&mut self.state_is_stale) {
            self.tell_state(actions);
            self.check_readiness(actions);
        }
    }

    fn greeted(&mut self, info: PeerInfo, now: Duration, actions: &mut Vec<Action>) {
        let node = info.node;
        self.warn_of_shared_address(&info, actions);
        if self.is_fenced(node) {
            // It is not dialled when it has gone.
            actions.push(Action::Forget(node));
            return self.turn_away(&info, actions);
        }
        self.conflicts.resolve(&info.address);
        let name = info.name.clone();
        self.peers.greeted(info, now);
        if let Some(warning) = self.shared_names().remove(&*name) {
            self.log(true, warning, actions);
        }
        self.hurry(now);
        if self.cluster.is_some() && !self.is_noted() {
            // As long as the map does not know this start, an older copy of the folder would pass for it.
            self.next_second = now;
        }
        if let Some(cluster) = self.cluster {
            if let Some(own) = &self.own
                && self.peers.of_cluster(cluster).any(|(peer, _)| peer == node)
            {
                let status = Message::Status(own.clone());
                self.send(node, &status, actions);
            }
        } else {
            self.introduce(node, actions);
        }
    }

    /// What waits for its second to pass need not, as something has changed.
    fn hurry(&mut self, now: Duration) {
        self.founding.resend_at = now;
        self.joining.ask_at = now;
    }

    fn heard(&mut self, from: NodeId, bytes: &[u8], now: Duration, actions: &mut Vec<Action>) {
        if !self.peers.is_alive(from) {
            return;
        }
        let message = match Message::decode(bytes) {
            Ok(Some(message)) => message,
            Ok(None) => return,
            Err(error) => {
                // Each would come again every second.
                let is_first = self
                    .peers
                    .get_mut(from)
                    .is_some_and(|peer| !std::mem::replace(&mut peer.is_garbled, true));
                if is_first {
                    let text = format!("cannot decode messages from {}: {error}", self.title(from));
                    self.log(true, text, actions);
                }
                return;
            }
        };
        let is_fellow = self.peers.is_of_cluster(from, self.cluster);
        if self.awaits_reports() && !matches!(message, Message::NotJoined { .. }) {
            if is_fellow {
                self.hear_waiting(from, message, actions);
            }
            return;
        }
        match message {
            Message::Hosts(introduction) => self.hear_introduction(from, introduction),
            Message::Proposal(proposal) => self.hear_proposal(from, proposal, now, actions),
            Message::Accepted { cluster } => self.founding.hear_accepted(from, cluster),
            Message::Declined { cluster, why } => self.founding.hear_declined(from, cluster, why),
            Message::Join(founder) => self.hear_join(from, founder, now, actions),
            Message::Joined(map) => self.hear_joined(from, map, actions),
            Message::NotJoined {
                node,
                incarnation,
                forever,
                why,
            } => {
                self.hear_not_joined(from, (node, incarnation), forever, why, actions);
            }
            // What follows is among members alone.
            _ if !is_fellow => {}
            Message::Status(status) if !self.passes_copy_check(from, &status, actions) => {}
            Message::Status(status) => self.hear_status(from, status, actions),
            Message::Positions(theirs) => self.answer_positions(from, &theirs, actions),
            Message::Map(map) if self.fences_sender(from, &map, actions) => {}
            Message::Map(map) => {
                self.map_is_current |= map.epoch >= self.epoch();
                self.take_shared_settings(&map, actions);
                self.adopt(map, actions);
            }
            Message::Order { term, shard, order } => {
                self.hear_order(term, shard, order, actions);
            }
            Message::Command { id, command } => {
                let answer = self.execute(command, now, actions);
                self.send(from, &Message::Answer { id, answer }, actions);
            }
            Message::EventDigest(digest) => {
                let events = self.recorder.history.beyond(&digest);
                if !events.is_empty() {
                    self.send(from, &Message::Events(events), actions);
                }
            }
            Message::Events(events) => self.merge_events(events),
            Message::Health(health) => self.receive_health(from, health, actions),
            Message::KeepLeading(shard) => {
                actions.extend(self.has_replica(shard).then_some(Action::Shard {
                    shard,
                    order: ShardOrder::KeepLeading,
                }));
            }
            Message::Recover(lost) => self.pursue_recovery(&lost, actions),
            Message::Answer { id, answer } => {
                actions.extend(self.pending.answered(from, id, answer));
            }
        }
    }

    fn each_second(&mut self, now: Duration, actions: &mut Vec<Action>) {
        self.state_is_stale = true;
        self.introduce_to_all(actions);
        self.dial(actions);
        self.rejoin(now, actions);
        self.add_key(now, actions);
        self.balance(now, actions);
        self.start_due_checks(actions);
        self.repair_damage(actions);
        self.watch_stalls();
    }

    /// Who this node is.
    fn node(&self) -> NodeId {
        self.config.local.node
    }

    /// The epoch of its map, 0 without one.
    fn epoch(&self) -> u64 {
        self.map.as_ref().map_or(0, |map| map.epoch)
    }

    fn send(&self, to: NodeId, message: &Message, actions: &mut Vec<Action>) {
        let bytes = message.encode();
        actions.push(Action::Send { to, bytes });
    }

    fn log(&self, warning: bool, text: String, actions: &mut Vec<Action>) {
        actions.push(Action::Log { warning, text });
    }

    fn stop(&self, why: String, actions: &mut Vec<Action>) {
        actions.push(Action::Stop(why));
    }

    /// Stops this node, and keeps it from starting again on this data: the evidence may be out of reach by then.
    fn bar(&self, why: String, actions: &mut Vec<Action>) {
        actions.push(Action::Bar(why.clone()));
        self.stop(why, actions);
    }

    /// Tells why there is no cluster, if that is news.
    fn tell_forming(&mut self, reason: String, actions: &mut Vec<Action>) {
        if self.forming.as_ref() != Some(&reason) {
            self.forming = Some(reason.clone());
            actions.push(Action::Forming(reason));
        }
    }

    /// Tells how the cluster is doing, if that is news.
    fn tell_state(&mut self, actions: &mut Vec<Action>) {
        let state = self.cluster_state();
        if self.state != Some(state) {
            self.state = Some(state);
            actions.push(Action::State(state));
        }
        let voters = self.least_voters();
        if self.voters != voters {
            self.voters = voters;
            actions.push(Action::Voters(voters));
        }
    }

    /// What cluster this node would found.
    fn shape(&self) -> Shape {
        Shape {
            shards: self.config.shards,
            replicas: self.config.replicas,
        }
    }

    fn introduction(&self) -> Introduction {
        Introduction {
            local: self.config.local.clone(),
            is_founder: self.founding.is_founder(),
            hosts: self.config.hosts.clone(),
            agreed: self.founding.agreed(),
            shape: Some(self.shape()),
        }
    }

    fn introduce(&self, node: NodeId, actions: &mut Vec<Action>) {
        if self.cluster.is_none() {
            self.send(node, &Message::Hosts(self.introduction()), actions);
        }
    }

    fn introduce_to_all(&self, actions: &mut Vec<Action>) {
        for (node, _) in self.peers.without_cluster() {
            self.introduce(node, actions);
        }
    }
}
