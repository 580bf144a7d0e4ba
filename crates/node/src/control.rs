//! The control plane of a node: bootstrap, joining, distribution of the cluster map, balancing and admin requests.
//!
//! [`Control`] is a deterministic state machine. It takes a [`ControlInput`] with the time, and returns [`Action`]s for the driver to
//! perform. It reads no clock and never blocks. Messages between nodes may be lost, duplicated or delayed. None is acknowledged: each node
//! repeats its messages every second for as long as they matter.
//!
//! `Control` only dispatches inputs. The state belongs to its parts, one per subject. A part reads the shared [`View`] (identity, time,
//! map, statuses and leaders) and appends actions to the [`Output`].
//!
//! # Bootstrap
//!
//! The *initial members* are the nodes that the hosts in `discovery.hosts` resolve to. A node *holds a proposal* once it has agreed to
//! bootstrap that cluster with exactly those members, and has stored the proposal on disk.
//!
//! 1. Nodes without a cluster exchange their lists of hosts. If the lists differ, both sides report that, and neither bootstraps.
//! 2. A node is ready when it is connected to every host of its list, is one of them, knows of no cluster, and has received the same list
//!    and the same numbers of shards and replicas from all of them. The ready node with the lowest id creates a proposal: a cluster id and
//!    the complete first map.
//! 3. A ready node that sees the same members and holds no proposal accepts that one, and persists it before it answers. While any member
//!    holds a different proposal, no node creates or accepts one: it could not succeed, and would have to be cleared too.
//! 4. A holder sends its proposal to the other members each second, which implies its own agreement. They answer with their agreement, or
//!    with their reason to decline. Once *all* have agreed, or a peer reports that it belongs to that cluster, the holder creates its
//!    replicas, and the cluster exists.
//! 5. A member of the cluster keeps answering proposals of that cluster with its agreement.
//!
//! A holder never accepts another proposal and never joins another cluster. So after a crash at any point, resending the proposal
//! resumes the bootstrap. If a member's disk is wiped during the bootstrap, the bootstrap cannot resume, and waits for an operator. No
//! data is stored yet, so the operator can move aside the data directories that hold the proposal.
//!
//! **One list of hosts never yields two clusters while the disk of any initial member survives.** Suppose that the proposals *P* and *Q*
//! both led to a cluster, and that *P* was proposed first.
//!
//! 1. Each was agreed to by one data directory per host. A directory holds only one proposal, so at each host *P* and *Q* used different
//!    directories, and one of these was wiped before the other was created.
//! 2. Each directory of *Q* existed when *Q* was proposed, and agreed afterwards. If it had come first at its host, it would have been
//!    wiped before *P* was proposed, and so before *Q* was. That is a contradiction.
//! 3. So at every host, *P*'s directory was wiped first. When *Q* was proposed, no initial member of *P* was left to bootstrap *P* or to
//!    admit other nodes to it.
//!
//! If a node at one of the hosts had joined *P* by then, it blocks *Q*, because it has a cluster and agrees to no other. Agreement by a
//! majority would not be enough: after two of three disks are wiped, the two new nodes would bootstrap *Q* beside the third, which has
//! the data of *P*.
//!
//! If the disks of all listed hosts are wiped, a node outside the list keeps the old cluster, and the new cluster refuses it. With a list
//! of one host, a single lost disk causes this. So a node that would bootstrap alone first waits a while for members of an existing
//! cluster to connect. If none does in time, there are two clusters, and the new one stops when they meet (`conflict.rs`).
//!
//! # Joining
//!
//! A node with neither a cluster nor a proposal sends a join request to any peer that has a cluster. That member forwards it to the leader
//! of shard 0. The change of the map is the decision, and the member answers with the map once it has received it. Members send the same
//! request after each start, so that the map records their incarnation (start count), their addresses and the mark of their data directory
//! ([`base::Lineage`]). A removed node stops with the reason, and so does a node that has started from an old copy of its data directory
//! (`old_copy.rs`). Control sees only peers that the handshake has authenticated.
//!
//! # The cluster map
//!
//! Shard 0 stores the map. Each node includes the epoch of its map in its status. The leader of shard 0 sends a newer map to all nodes,
//! and any other node sends it to a peer that stays behind. A node creates the learners that the map lists for it, and destroys the
//! replicas that the map has dropped. It never creates a voter, which would have forgotten its votes. The exception is an initial voter of
//! a shard that a resize adds (`replicas.rs`).
//!
//! # Balancing
//!
//! The leader of shard 0 calls [`cluster_map::plan`] each second, and sends the steps as orders to the leaders of the shards. Orders carry
//! the term of shard 0, so those of a deposed leader are ignored. A lost step is planned again. Large clusters limit how often they plan
//! and send the map (`throttle.rs`).
//!
//! Connections, client requests, snapshots and the creation of replicas are outside this module.

mod action;
mod admin;
mod balance;
mod bootstrap;
mod clocks;
mod comparison;
mod conflict;
mod consistency;
mod damage;
mod events;
mod forwarding;
mod health;
pub(crate) mod history;
pub(crate) mod holds;
mod imports;
mod input;
mod join;
mod leaders;
mod message;
mod old_copy;
mod orders;
mod output;
mod peers;
mod placement;
mod proposal;
mod readiness;
mod recovery;
mod replicas;
mod report;
mod resize;
mod spread;
mod stalls;
mod state;
mod status_diff;
#[cfg(test)]
mod tests;
mod throttle;
mod upgrade;
mod view;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base::layout::{Decoded, Versioned};
use base::{Moment, NodeId, ShardId, Timestamp};
use cluster_map::{ClusterMap, NodeStatus, Outcome, Rejected, SlowNodes};
use serde_json::json;
use shard::{Refusal, Ticket};
use thiserror::Error;

use balance::Balancer;
use bootstrap::{Bootstrap, Step};
use clocks::Clocks;
use conflict::Conflicts;
use consistency::Checks;
use events::Recorder;
use forwarding::Pending;
use health::HealthTracker;
use holds::Holds;
use join::Joining;
use message::Message;
use old_copy::CopyCheck;
use orders::{Orders, Purpose};
use output::Output;
use proposal::Proposal;
use readiness::Readiness;
use recovery::LostNodes;
use replicas::LocalReplicas;
use resize::Resizer;
use spread::Spread;
use state::StateTracker;
use upgrade::Upgrade;
use view::View;

pub use action::{Action, ClusterState, ShardOrder};
pub use admin::AdminCommand;
pub use clocks::ClockLimits;
pub use conflict::ClusterSide;
pub use health::Vitals;
pub use input::{AuditClass, ControlConfig, ControlInput, HostState, HostView, PeerInfo, Restored};
pub use resize::TaskOutcome;

/// The interval of periodic work and of repeated messages.
const SECOND: Duration = Duration::from_secs(1);

/// The shard that stores the cluster map.
const META: ShardId = ShardId(0);

/// The cluster state in the node's data directory is unusable.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RestoreError {
    /// The stored bootstrap proposal cannot be decoded.
    #[error(
        "cannot read the stored bootstrap proposal: {0}; this node has no data yet, so move its data directory \
         aside and restart it"
    )]
    Founding(#[from] cluster_map::DecodeError),
}

/// The control plane of a node: membership, the cluster map, balancing and admin requests.
#[derive(Debug)]
pub struct Control {
    view: View,
    /// When the work of each second is due next.
    next_second: Duration,
    stopped: bool,
    bootstrap: Bootstrap,
    joining: Joining,
    upgrade: Upgrade,
    copy_check: CopyCheck,
    conflicts: Conflicts,
    spread: Spread,
    replicas: LocalReplicas,
    orders: Orders,
    balancer: Balancer,
    resizer: Resizer,
    pending: Pending,
    lost: LostNodes,
    checks: Checks,
    health: HealthTracker,
    clocks: Clocks,
    state: StateTracker,
    readiness: Readiness,
    recorder: Recorder,
}

impl Control {
    /// Creates the control plane of a starting node. It emits no action before the first input.
    ///
    /// # Errors
    /// Fails if the stored bootstrap proposal cannot be decoded.
    pub fn new(
        mut config: ControlConfig,
        restored: Restored,
        now: Moment,
    ) -> Result<Control, RestoreError> {
        config.hosts.sort_unstable();
        config.hosts.dedup();
        let cluster = restored.cluster;
        // A node that has a cluster no longer needs its proposal.
        let proposal = match restored.founding {
            Some(bytes) if cluster.is_none() => Some(Proposal::decode(&bytes)?),
            _ => None,
        };
        let map = restored.map.filter(|map| Some(map.cluster) == cluster);
        Ok(Control {
            next_second: now.monotonic,
            stopped: false,
            bootstrap: Bootstrap::new(proposal, config.seed),
            joining: Joining::default(),
            upgrade: Upgrade::default(),
            copy_check: CopyCheck::default(),
            conflicts: Conflicts::default(),
            spread: Spread::default(),
            replicas: LocalReplicas::default(),
            orders: Orders::default(),
            balancer: Balancer::new(map.as_ref()),
            resizer: Resizer::default(),
            pending: Pending::new(now.wall),
            lost: LostNodes::default(),
            checks: Checks::default(),
            health: HealthTracker::new(config.election, now.monotonic),
            clocks: Clocks::default(),
            state: StateTracker::new(),
            readiness: Readiness::default(),
            recorder: Recorder::default(),
            view: View::new(config, cluster, map, now),
        })
    }

    /// Handles one input that occurred at `now`, and appends the resulting actions.
    pub fn handle(&mut self, now: Moment, input: ControlInput, actions: &mut Vec<Action>) {
        if self.stopped {
            return;
        }
        self.view.set_time(now);
        let mut out = Output::new(std::mem::take(actions));
        if self.copy_check.is_waiting() {
            self.on_input_while_waiting(input, &mut out);
        } else {
            self.on_input(input, &mut out);
            self.do_due_work(&mut out);
        }
        *actions = out.into_actions();
        if let Some(stop) = actions
            .iter()
            .position(|action| matches!(action, Action::Stop(_)))
        {
            self.stopped = true;
            actions.truncate(stop + 1);
        }
    }

    fn on_input(&mut self, input: ControlInput, out: &mut Output) {
        let now = self.view.now();
        match input {
            ControlInput::Greeted(info) => self.on_connected(info, out),
            ControlInput::Lost(node) => {
                self.view.peers_mut().lost(node, now);
                self.pending.lost(node, out);
                self.refresh_leaders(out);
            }
            ControlInput::PeerCluster { node, cluster } => {
                if self.view.peers_mut().set_cluster(node, cluster) {
                    self.resend_now();
                }
            }
            ControlInput::Hosts(views) => {
                self.bootstrap.set_hosts(views);
                self.bootstrap.introduce_to_all(&self.view, out);
            }
            ControlInput::Message { from, bytes } => self.on_message(from, &bytes, out),
            ControlInput::Clusters { own, foreign } => {
                if self.conflicts.update(&self.view, own, foreign, out) {
                    self.state.mark_stale();
                }
            }
            ControlInput::Outdated(nodes) => self.conflicts.note_outdated(&self.view, &nodes),
            ControlInput::RefusedAsCopy(by) => {
                old_copy::bar_as_copy(
                    &format!("the node at {by} has seen a later state of it"),
                    out,
                );
            }
            ControlInput::Unproven(member) => self.bootstrap.note_unproven(member, now),
            ControlInput::OldRelease(node, text) => {
                self.upgrade.note_refusal(&self.view, node, text);
                self.state.mark_stale();
            }
            ControlInput::Tick => {
                self.state.tick();
                self.run_pending(None, out);
            }
            ControlInput::ShareEvents => self.recorder.share(&self.view, out),
            ControlInput::Audited(class, text) => {
                self.recorder.record_admin(&self.view, class, &text);
            }
            ControlInput::HoldJoins(is_held) => self.joining.hold(is_held),
            ControlInput::Map(map) => {
                self.view.set_applied_epoch(map.epoch);
                self.adopt(map, out);
            }
            ControlInput::Status(status) => self.on_own_status(status, out),
            ControlInput::Vitals(vitals) => {
                if self
                    .health
                    .on_vitals(&self.view, &mut self.recorder, vitals, out)
                {
                    self.state.mark_stale();
                }
            }
            ControlInput::RoundTrips(round_trips) => {
                self.view.peers_mut().set_round_trips(round_trips);
            }
            ControlInput::ChangeDone { ticket, outcome } => {
                self.on_change_done(ticket, outcome, out);
            }
            ControlInput::Archive(status) => self.view.set_archive(status),
            ControlInput::Spanning(usage) => self.resizer.note_spanning(&self.view, &usage),
            ControlInput::Measured(sizes) => {
                let observed = self.balancer.observe(&self.view, &self.health);
                self.resizer
                    .place_libraries(&self.view, &observed, sizes, out);
            }
            ControlInput::TaskDone { number, outcome } => self.resizer.task_done(number, outcome),
            ControlInput::Admin { ticket, command } => self.on_admin(ticket, command, out),
        }
    }

    /// Handles an input while the shards may not start, because [`CopyCheck`] waits for the peers to confirm that this node's data
    /// directory is not an old copy. Most inputs are dropped then.
    fn on_input_while_waiting(&mut self, input: ControlInput, out: &mut Output) {
        let now = self.view.now();
        match input {
            ControlInput::Greeted(info) => {
                let node = info.node;
                self.on_connected(info, out);
                self.copy_check.send_positions(node, out);
            }
            ControlInput::Lost(node) => self.view.peers_mut().lost(node, now),
            ControlInput::Message { from, bytes } => self.on_message(from, &bytes, out),
            ControlInput::Tick => {
                self.state.report_forming(old_copy::WAITING.into(), out);
                self.view.dial(out);
            }
            ControlInput::PeerCluster { .. }
            | ControlInput::Hosts(_)
            | ControlInput::RefusedAsCopy(_)
            | ControlInput::OldRelease(..)
            | ControlInput::Audited(..)
            | ControlInput::Admin { .. } => self.on_input(input, out),
            _ => {}
        }
        if let Some(statuses) = self.copy_check.end_wait(&self.view, out) {
            self.state.end_forming();
            for (node, status) in statuses {
                self.on_status(node, status, out);
            }
        }
    }

    fn do_due_work(&mut self, out: &mut Output) {
        let now = self.view.now();
        self.evaluate_statuses(out);
        self.spread.store_deferred(&self.view, out);
        self.spread.broadcast_if_due(&self.view, out);
        if now >= self.next_second {
            self.next_second = now + SECOND;
            self.each_second(out);
        } else if self.balancer.is_due(now) || self.resizer.is_due() {
            self.balance(out);
        }
        if self.view.cluster().is_none() {
            let step = match self.upgrade.refusal(&self.view) {
                // A peer was refused because it runs an old release. This node may have belonged to that peer's cluster and lost its
                // disk, so it must not bootstrap a new cluster.
                Some(text) if self.view.peers().clusters().is_empty() => Step::Wait(text.into()),
                _ => self.bootstrap.advance(&self.view, out),
            };
            self.on_bootstrap_step(step, out);
        } else if upgrade::is_pending(&self.view) {
            self.state
                .report_forming(self.upgrade.reason(&self.view), out);
        } else {
            self.state.end_forming();
        }
        if self.state.take_stale() {
            let state = self.cluster_state();
            self.state.report(&self.view, state, out);
            let observe = || self.balancer.observe(&self.view, &self.health);
            self.readiness.update(&self.view, state, observe, out);
        }
    }

    fn each_second(&mut self, out: &mut Output) {
        self.state.mark_stale();
        self.bootstrap.introduce_to_all(&self.view, out);
        self.view.dial(out);
        self.joining.rejoin(&self.view, &mut self.orders, out);
        self.upgrade.report_old_member(&self.view, out);
        (self.upgrade).raise_absent_nodes(&self.view, &self.lost, &mut self.orders, out);
        join::add_key(&self.view, &mut self.orders, out);
        self.balance(out);
        self.checks.start_due(&self.view, out);
        damage::repair(&self.view, out);
        self.state.update_stalls(&self.view);
    }

    fn balance(&mut self, out: &mut Output) {
        let (orders, resizer) = (&mut self.orders, &mut self.resizer);
        (self.balancer).run(&self.view, orders, resizer, &self.health, out);
    }

    fn cluster_state(&self) -> ClusterState {
        let (view, checks, conflicts) = (&self.view, &self.checks, &self.conflicts);
        (self.state).cluster_state(view, checks, conflicts, &self.copy_check, &self.health)
    }

    fn on_connected(&mut self, info: PeerInfo, out: &mut Output) {
        let (node, now) = (info.node, self.view.now());
        self.view
            .peers()
            .warn_of_shared_address(self.view.local(), &info, out);
        if self.lost.is_fenced(&self.view, node) {
            // The node was declared lost in a recovery, and is shut out (*fenced*). It must not be redialled after it disconnects.
            out.push(Action::Forget(node));
            return recovery::reject_fenced(&self.view, &info, out);
        }
        self.conflicts.resolve(&info.address);
        let name = info.name.clone();
        self.view.peers_mut().connected(info, now);
        if let Some(warning) = self.view.shared_names().remove(&*name) {
            out.warn(warning);
        }
        self.resend_now();
        if self.view.cluster().is_some() && !self.view.is_registered() {
            // Register this start at once: until the map has it, an old copy of the data directory could pass for this node.
            self.next_second = now;
        }
        if let Some(cluster) = self.view.cluster() {
            if let Some(own) = self.view.own()
                && self.view.peers().is_of_cluster(node, Some(cluster))
            {
                let status = Message::Status(own.clone());
                out.send(node, &status);
            }
        } else {
            self.bootstrap.introduce(&self.view, node, out);
        }
    }

    /// Resends the bootstrap proposal or the join request at once, because the peers have changed.
    fn resend_now(&mut self) {
        self.bootstrap.resend_now(self.view.now());
        self.joining.resend_now(self.view.now());
    }

    fn on_message(&mut self, from: NodeId, bytes: &[u8], out: &mut Output) {
        if !self.view.peers().is_alive(from) {
            return;
        }
        let message = match Message::decode(bytes) {
            Ok(Some(message)) => message,
            Ok(None) => return,
            Err(error) => {
                // Warn only once, since the peer repeats its messages every second.
                if self.view.peers_mut().mark_garbled(from) {
                    let text = format!(
                        "cannot decode messages from {}: {error}",
                        self.view.title(from)
                    );
                    out.warn(text);
                }
                return;
            }
        };
        let is_member = self.view.peers().is_of_cluster(from, self.view.cluster());
        if self.copy_check.is_waiting() && !matches!(message, Message::NotJoined { .. }) {
            if is_member {
                self.copy_check.on_message(&self.view, from, message, out);
            }
            return;
        }
        match message {
            Message::Hosts(introduction) => {
                self.view.peers_mut().set_introduction(from, introduction);
            }
            Message::Proposal(proposal) => {
                if let Some(step) = self.bootstrap.on_proposal(&self.view, from, proposal, out) {
                    self.on_bootstrap_step(step, out);
                }
            }
            Message::Accepted { cluster } => self.bootstrap.on_accepted(from, cluster),
            Message::Declined { cluster, why } => self.bootstrap.on_declined(from, cluster, why),
            Message::Join(founder) => {
                self.joining
                    .on_join(&self.view, &mut self.orders, from, founder, out);
            }
            Message::Joined(map) => {
                if join::on_joined(&self.view, &self.bootstrap, from, &map, out) {
                    self.enter_cluster(map, out);
                }
            }
            Message::NotJoined {
                node,
                incarnation,
                forever,
                why,
            } => {
                self.joining.on_not_joined(
                    &self.view,
                    &self.bootstrap,
                    from,
                    (node, incarnation),
                    (forever, why),
                    out,
                );
            }
            _ if is_member => self.on_member_message(from, message, out),
            _ => {}
        }
    }

    /// Handles the messages that count only if they come from a node of this cluster.
    fn on_member_message(&mut self, from: NodeId, message: Message, out: &mut Output) {
        match message {
            Message::Hosts(_)
            | Message::Proposal(_)
            | Message::Accepted { .. }
            | Message::Declined { .. }
            | Message::Join(_)
            | Message::Joined(_)
            | Message::NotJoined { .. } => unreachable!("handled for any peer"),
            Message::Status(status) if !self.copy_check.passes(&self.view, from, &status, out) => {}
            Message::Status(status) => self.on_status(from, status, out),
            Message::Positions(theirs) => {
                old_copy::answer_positions(&self.view, from, &theirs, out);
            }
            Message::Map(map) if recovery::revives_lost_nodes(&self.view, from, &map) => {
                self.fence(from, out);
            }
            Message::Map(map) => {
                recovery::take_shared_settings(&self.view, &map, out);
                self.adopt(map, out);
            }
            Message::Order { term, shard, order } => {
                self.orders.on_order(&self.view, term, shard, order, out);
            }
            Message::Command { id, command } => {
                let answer = admin::execute(
                    &self.view,
                    &mut self.orders,
                    &mut self.balancer,
                    &mut self.resizer,
                    &self.health,
                    command,
                    out,
                );
                out.send(from, &Message::Answer { id, answer });
            }
            Message::EventDigest(digest) => self.recorder.answer_digest(from, &digest, out),
            Message::Events(events) => self.recorder.merge(events),
            Message::Health(health) => {
                if self.health.on_health(&self.view, from, health, out) {
                    self.state.mark_stale();
                }
            }
            Message::KeepLeading(shard) => {
                out.extend(self.replicas.contains(shard).then_some(Action::Shard {
                    shard,
                    order: ShardOrder::KeepLeading,
                }));
            }
            Message::Recover(lost) => self.pursue_recovery(&lost, out),
            Message::Answer { id, answer } => {
                out.extend(self.pending.answered(from, id, answer));
            }
        }
    }

    fn on_bootstrap_step(&mut self, step: Step, out: &mut Output) {
        match step {
            Step::Wait(reason) => self.state.report_forming(reason, out),
            Step::Join(cluster) => {
                let reason = self.joining.ask_to_join(&self.view, cluster, out);
                self.state.report_forming(reason, out);
            }
            Step::Start(map) => {
                self.replicas.note_bootstrap(&self.view, &map);
                self.enter_cluster(*map, out);
            }
        }
    }

    /// Makes this node a member of the map's cluster, unless it is one already, and adopts the map.
    fn enter_cluster(&mut self, map: ClusterMap, out: &mut Output) {
        if self.view.cluster().is_none() {
            self.view.set_cluster(map.cluster);
            self.state.end_forming();
            out.push(Action::SetCluster(map.cluster));
        }
        self.adopt(map, out);
    }

    /// Replaces this node's map if the given one is newer, and lets each part follow it.
    fn adopt(&mut self, map: ClusterMap, out: &mut Output) {
        self.replicas.note_epoch(&self.view, map.epoch);
        if !spread::is_adoptable(&self.view, &map, out) {
            return;
        }
        // These steps compare the new map with the old one in the view.
        let keeps_access = self.view.follow_settings(&map);
        let is_deferred = self.spread.store(&self.view, &map, keeps_access, out);
        self.recorder.record_map(&self.view, &map);
        replicas::announce_format(&self.view, &map, out);
        if let Some(kept) = replicas::kept_shards(&self.view, &map) {
            self.replicas.retain_shards(&kept);
            self.view.retain_shards(&kept);
            self.checks.retain_shards(&kept);
            self.readiness.retain_shards(&kept);
            replicas::announce_shard_count(&self.view, &map, out);
        }

        self.view.set_map(map);
        self.balancer.request_round();
        self.view.dial(out);
        self.replicas.announce_placements(&self.view, out);
        self.refresh_leaders(out);
        self.replicas.reconcile(&self.view, out);
        self.joining.answer_admitted(&self.view, out);
        if self.view.leads_meta() && !is_deferred {
            self.spread.broadcast(&self.view, out);
        }
    }

    fn on_own_status(&mut self, mut status: NodeStatus, out: &mut Output) {
        let Some(cluster) = self.view.cluster() else {
            return;
        };
        status.epoch = self.view.epoch();
        self.replicas.note_status(&status);
        let peers = self.view.peers().of_cluster(cluster).map(|(node, _)| node);
        out.send_to_all(peers, &Message::Status(status.clone()));
        if status_diff::has_other_voters(self.view.own(), &status) {
            self.balancer.request_round();
        }
        replicas::log_new_faults(&self.view, &mut self.recorder, &status, out);
        self.recorder.record_own_status(&self.view, &status);
        let leads_with_damage = (status.replicas.iter()).any(|it| it.leads && it.damage.is_some());
        self.view.set_own_status(status);
        recovery::share_settings(&self.view, out);
        self.replicas.reconcile(&self.view, out);
        self.refresh_leaders(out);
        // Repair at once instead of at the next second, because reads of the damaged values wait until another replica leads.
        if leads_with_damage {
            damage::repair(&self.view, out);
        }
    }

    fn on_status(&mut self, from: NodeId, status: NodeStatus, out: &mut Output) {
        let Some(peer) = self.view.peers().get(from) else {
            return;
        };
        let before = peer.status();
        if status_diff::has_other_voters(before, &status) || self.resizer.awaits_statuses() {
            self.balancer.request_round();
        }
        let is_routine = before.is_some_and(|it| status_diff::has_only_advanced(it, &status));
        let changed = before.map(|it| status_diff::shards_with_other_leaders(it, &status));

        let (epoch, own_epoch) = (status.epoch, self.view.epoch());
        let (now, pause) = (self.view.now(), self.view.pause());
        let peers = self.view.peers_mut();
        let has_missed_map = peers.set_status(from, status, own_epoch, now, pause);
        self.spread
            .send_if_behind(&self.view, from, epoch, has_missed_map, out);
        self.replicas.confirm_map(&self.view, epoch, out);

        // Refresh only the shards whose leaders may have changed: visiting every replica of the cluster is too expensive for each status
        // of each node.
        match changed {
            None => self.refresh_leaders(out),
            Some(_) if is_routine => self.state.evaluate_at_next_tick(),
            Some(shards) => {
                for shard in shards {
                    self.view.refresh_leaders(Some(shard), out);
                }
                self.state.request_evaluation();
            }
        }
    }

    /// Recomputes the leaders of all shards, and the state that depends on them.
    fn refresh_leaders(&mut self, out: &mut Output) {
        if self.view.map().is_some() {
            self.view.refresh_leaders(None, out);
            self.state.request_evaluation();
            self.evaluate_statuses(out);
        }
    }

    /// Derives the memberships and the results of consistency checks from the statuses, if that is due.
    fn evaluate_statuses(&mut self, out: &mut Output) {
        if self.state.take_evaluation(&self.view) {
            self.view.record_memberships();
            self.checks
                .compare_digests(&self.view, &mut self.recorder, out);
        }
    }

    fn on_change_done(
        &mut self,
        ticket: Ticket,
        outcome: Result<Result<Outcome, Rejected>, Refusal>,
        out: &mut Output,
    ) {
        match self.orders.change_done(ticket, outcome) {
            Some((
                Purpose::Join {
                    node,
                    incarnation,
                    answer_to,
                },
                rejected,
            )) => {
                join::on_rejected(&self.view, (node, incarnation), answer_to, &rejected, out);
            }
            Some((Purpose::Plan, rejected)) => {
                out.info(format!("cluster map change rejected: {rejected}"));
            }
            None => {}
        }
    }

    fn on_admin(&mut self, ticket: Ticket, command: AdminCommand, out: &mut Output) {
        let answer = if command == AdminCommand::Status {
            Ok(self.report().to_json())
        } else if let AdminCommand::Events(count) = command {
            Ok(json!(self.recorder.report(count)).to_string())
        } else if self.copy_check.is_waiting() {
            Err("TRYAGAIN this node is still starting".into())
        } else if upgrade::is_pending(&self.view) && command.needs_served_format() {
            Err(format!("CLUSTERDOWN {}", self.upgrade.reason(&self.view)))
        } else if self.view.cluster().is_none() {
            let reason = self.state.forming().unwrap_or("it has just started");
            Err(format!("CLUSTERDOWN this node has no cluster: {reason}"))
        } else if let AdminCommand::Verify(after) = command {
            self.checks.verify(&self.view, &self.orders, after, out)
        } else if let AdminCommand::Recover(lost) = command {
            self.recover(lost, &[], out)
        } else if let AdminCommand::RecoverWithout(lost, shards) = command {
            self.recover(lost, &shards, out)
        } else {
            return self.run_pending(Some((ticket, command)), out);
        };
        out.push(Action::AdminReply { ticket, answer });
    }

    /// Retries the admin requests that wait for the leader of shard 0, and then submits a new one.
    fn run_pending(&mut self, new: Option<(Ticket, AdminCommand)>, out: &mut Output) {
        let execute = &mut |command, out: &mut Output| {
            admin::execute(
                &self.view,
                &mut self.orders,
                &mut self.balancer,
                &mut self.resizer,
                &self.health,
                command,
                out,
            )
        };
        self.pending.retry(&self.view, execute, out);
        if let Some((ticket, command)) = new {
            self.pending
                .submit(&self.view, ticket, command, execute, out);
        }
    }

    /// Answers [`AdminCommand::Recover`] and [`AdminCommand::RecoverWithout`].
    fn recover(
        &mut self,
        lost: Option<BTreeSet<NodeId>>,
        abandoned: &[u32],
        out: &mut Output,
    ) -> Result<String, String> {
        // Nodes that the handshake refuses for their old release count as down. But they may be serving, and could not be told to stop.
        if let Some(refusal) = self.upgrade.refusal(&self.view) {
            return Err(format!("ERR {refusal}"));
        }
        let observed = self.balancer.observe(&self.view, &self.health);
        let mut plan = recovery::prepare(&self.view, &observed, abandoned)?;
        if let Some(lost) = lost {
            self.lost.check_declaration(&self.view, &lost, &plan)?;
            recovery::announce(&self.view, &lost, out);
            self.pursue_recovery(&lost, out);
            plan.done = recovery::has_recovered(&self.view, &lost);
        }
        Ok(json!(plan).to_string())
    }

    /// Fences the lost nodes, and takes this node's next step of the recovery.
    fn pursue_recovery(&mut self, lost: &BTreeSet<NodeId>, out: &mut Output) {
        let Some(map) = self
            .view
            .map()
            .filter(|_| !lost.contains(&self.view.node()))
        else {
            return;
        };
        let members = Vec::from_iter(lost.iter().copied().filter(|it| map.nodes.contains_key(it)));
        for node in &members {
            self.fence(*node, out);
        }
        recovery::step(
            &self.view,
            &self.replicas,
            &mut self.orders,
            lost,
            members,
            out,
        );
    }

    /// Ignores the node from now on, and makes it stop.
    fn fence(&mut self, node: NodeId, out: &mut Output) {
        self.lost.insert(node);
        if let Some(peer) = self.view.peers().get(node) {
            recovery::reject_fenced(&self.view, &peer.info, out);
            let now = self.view.now();
            self.view.peers_mut().lost(node, now);
            self.refresh_leaders(out);
        }
    }
}

/// Queries and updates for the driver, each served by one part.
impl Control {
    /// The newest cluster map that this node knows.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.view.map()
    }

    /// The latest statuses of this node and of its connected peers.
    pub fn statuses(&self) -> impl Iterator<Item = (NodeId, &NodeStatus)> {
        self.view.statuses()
    }

    /// The slow nodes, this one included.
    pub fn slow_nodes(&self) -> &SlowNodes {
        self.health.slow_nodes()
    }

    /// Whether this node is ready (it holds the replicas that the cluster needs of it), and its voters have applied what they missed while
    /// it was down or cut off, and have built the search indexes that their leaders have.
    pub fn is_caught_up(&self) -> bool {
        self.readiness.is_caught_up()
    }

    /// Whether some shards have a quorum, and this node is ready and caught up if only those shards are considered.
    pub fn can_serve(&self) -> bool {
        self.readiness.can_serve()
    }

    /// The task of a resize that this node is to run.
    pub fn resize_task(&self) -> Option<cluster_map::Task> {
        (self.resizer.task(&self.view)).filter(|_| !upgrade::is_pending(&self.view))
    }

    /// Whether the driver is to measure the size of each slot and key prefix, and answer with [`ControlInput::Measured`]. The sizes are
    /// needed to plan moving the keys of a job-queue library to one shard.
    pub fn wants_sizes(&self) -> bool {
        self.resizer.wants_sizes() && !upgrade::is_pending(&self.view)
    }

    /// Computes the range of plausible wall clocks, from the uncorrected clocks of this node and its peers and the age of each reading.
    /// The driver calls it at each tick and each change of the peers, and applies the result to every reading of its clock.
    pub fn compare_clocks(
        &mut self,
        now: Moment,
        peers: Vec<(NodeId, (Timestamp, Duration))>,
    ) -> ClockLimits {
        self.clocks.compare(&self.view, now, peers)
    }

    /// Whether this node has a replica of the shard, or has ordered one.
    pub(crate) fn has_replica(&self, shard: ShardId) -> bool {
        self.replicas.contains(shard)
    }

    /// The smallest memory limit for data among the live nodes.
    pub(crate) fn least_data_limit(&self) -> u64 {
        placement::least_data_limit(&self.view)
    }

    /// Takes the settings in force on this node, which can be newer than those of its map.
    pub(crate) fn set_newest_settings(&mut self, settings: Arc<keyspace::Settings>) {
        self.view.set_newest_settings(settings);
    }

    /// Begins to check that the replicas recovered at startup are not from an old copy of the data directory. Returns whether they may run
    /// now. Otherwise `Action::StartShards` follows, unless the node stops.
    pub(crate) fn check_copy<'s>(
        &mut self,
        replicas: impl Iterator<Item = &'s shard::Shard> + Clone,
        map: &ClusterMap,
    ) -> bool {
        self.copy_check.start(replicas, map)
    }

    /// Restores the stored consistency checks in which no majority agreed, so that periodic checks of those shards stay paused.
    pub(crate) fn restore_checks(&mut self, holds: &Holds) {
        self.checks.restore(holds);
    }

    /// Returns `holds`, the findings about replicas that must survive a restart, updated from this node's status and consistency checks.
    pub(crate) fn updated_holds(&self, holds: &Holds) -> Holds {
        holds.updated(self.view.own(), self.checks.undecided())
    }

    /// Merges a stored history of cluster events, as returned by `encode_events`.
    pub(crate) fn restore_events(&mut self, bytes: &[u8]) -> Decoded<()> {
        self.recorder.restore(bytes)
    }

    /// The digest and the encoding of the history of cluster events, for storing. `None` if the history on disk, whose digest is `stored`,
    /// is current, or if this node has no cluster.
    pub(crate) fn encode_events(
        &self,
        stored: &history::Digest,
    ) -> Option<(history::Digest, Vec<u8>)> {
        self.recorder.encode(&self.view, stored)
    }
}
