//! The decisions across all connections of a node: which peers are admitted and alive, which connection carries payloads, which events the
//! owner gets, which peers are introduced to each other, and which are dialled.
//!
//! The hub is deterministic: it has no sockets, tasks or clocks. Two drivers use it: `shared` with sockets, and the simulator. A driver
//! must:
//! - start a [`Dialling`] for each [`Effect::Dial`]; [`Hub::start`] emits the first ones;
//! - for each connection, dialled or accepted, get an id from [`Hub::open`] and create a [`Session`] with [`Hub::greeting`], pass each
//!   [`Input`] of that session to [`Hub::take_in`], and report the connection's end to [`Hub::ended`] exactly once;
//! - perform the effects in order, before it calls the hub again.
//!
//! A loss is never silent. When a connection ends and payloads may be lost with it, the owner gets [`Event::Lost`], directly followed by
//! [`Event::Greeted`] if the peer is alive through another connection. No payload is lost if the peer sent a goodbye, which follows all
//! its payloads, and this side sent none on that connection. A peer that announces its stop is reported as lost once, with its last
//! connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use base::{ClusterId, Incarnation, Moment, NodeId};
use tracing::{Level, debug, info, warn};

use crate::HostAddr;
use crate::dialling::{Aim, Dialling};
use crate::directory::{Admission, Confirmation, ConnectionId, Directory, PEERS_LIMIT};
use crate::foreign::{ClusterSummary, ForeignNode};
use crate::greeting::{Greeting, Side};
use crate::hang_up::{HangUp, Refusal};
use crate::message::Introduction;
use crate::session::{Input, Session};
use crate::status::{Event, HostState, LocalNode, PeerState, PeerStatus};

/// The most accepted connections that may wait for a handshake. Beyond this, the oldest is closed.
pub const UNGREETED_LIMIT: usize = 128;

/// The most introduced nodes that are dialled, besides the configured hosts and those given to [`Hub::dial`].
pub const LEARNED_LIMIT: usize = 256;

/// The most nodes that are dialled through [`Hub::dial`].
pub const DIALLED_LIMIT: usize = PEERS_LIMIT;

/// How many nodes of other clusters are kept for [`Hub::take_foreign`].
pub const FOREIGN_LIMIT: usize = 64;

/// An action for the driver.
#[derive(Debug)]
pub enum Effect {
    /// Deliver this event to the owner.
    Tell(Event),
    /// Call [`Session::introduce`] on that connection, unless it is ending.
    Introduce(ConnectionId, Vec<Introduction>),
    /// Close that connection for that reason, and pass none of its further input to the hub.
    HangUp(ConnectionId, HangUp),
    /// Start running this plan.
    Dial(Dialling),
}

/// The identity and the endpoints of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The id from [`Hub::open`].
    pub id: ConnectionId,
    /// This node's side.
    pub side: Side,
    /// The address of the other end.
    pub remote: Option<SocketAddr>,
    /// The node that must answer: [`Dialling::expected`].
    pub expected: Option<NodeId>,
}

#[derive(Debug)]
struct Dial {
    /// The number of the plan that dials the node. Another plan for the same node has another number.
    serial: u64,
    address: HostAddr,
    /// Whether the node was given to [`Hub::dial`], and not only introduced by a peer.
    is_given: bool,
}

/// The state of all connections and dial plans of a node.
#[derive(Debug)]
pub struct Hub {
    local: LocalNode,
    hosts_hash: u64,
    directory: Directory,
    /// The connections that are accepted but not admitted, oldest first.
    ungreeted: VecDeque<ConnectionId>,
    dials: BTreeMap<NodeId, Dial>,
    summary: ClusterSummary,
    foreign: BTreeMap<NodeId, ForeignNode>,
    outdated: BTreeSet<NodeId>,
    refusal: Option<HangUp>,
    next_serial: u64,
    next_connection: u64,
    is_stopping: bool,
    changes: u64,
}

impl Hub {
    /// Creates a hub without connections. `hosts` are those of `discovery.hosts`.
    pub fn new(hosts: Vec<HostAddr>, local: LocalNode) -> Hub {
        Hub {
            hosts_hash: HostAddr::list_hash(&hosts),
            directory: Directory::new(hosts),
            ungreeted: VecDeque::new(),
            dials: BTreeMap::new(),
            summary: ClusterSummary::default(),
            foreign: BTreeMap::new(),
            outdated: BTreeSet::new(),
            refusal: None,
            next_serial: 0,
            next_connection: 0,
            is_stopping: false,
            changes: 0,
            local,
        }
    }

    /// Dials the hosts.
    pub fn start(&mut self, effects: &mut Vec<Effect>) {
        let hosts = self.directory.hosts().len();
        effects.extend(
            (0..hosts).map(|host| Effect::Dial(Dialling::host(host, self.local.run_nonce))),
        );
    }

    /// Stops dialling and admitting peers. The driver must close all connections with [`HangUp::Stopping`].
    pub fn stop(&mut self) {
        self.is_stopping = true;
        self.changes += 1;
    }

    /// Whether [`Hub::stop`] was called.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// The table of peers.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Counts the changes of the peer table and of the dial targets, except repeated measurements. A waiting [`Dialling`] runs again when
    /// this number changes.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// This node's handshake.
    pub fn greeting(&self, side: Side) -> Greeting {
        Greeting {
            summary: self.summary,
            ..Greeting::of(&self.local, self.local.cluster_id, self.hosts_hash, side)
        }
    }

    /// See [`Peers::set_summary`](crate::Peers::set_summary).
    pub fn set_summary(&mut self, summary: ClusterSummary) {
        self.summary = summary;
    }

    /// See [`Peers::take_foreign`](crate::Peers::take_foreign).
    pub fn take_foreign(&mut self) -> Vec<ForeignNode> {
        std::mem::take(&mut self.foreign).into_values().collect()
    }

    /// See [`Peers::take_outdated`](crate::Peers::take_outdated).
    pub fn take_outdated(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.outdated)
    }

    /// See [`Peers::take_refusal`](crate::Peers::take_refusal).
    pub fn take_refusal(&mut self) -> Option<HangUp> {
        self.refusal.take()
    }

    /// Whether that is the address of a node given to [`Hub::dial`].
    pub fn is_member_address(&self, address: &HostAddr) -> bool {
        (self.dials.values()).any(|dial| dial.is_given && dial.address == *address)
    }

    /// Records the cluster that this node has joined, and returns whether it is new. The driver must then call [`Session::set_cluster_id`]
    /// on all sessions.
    ///
    /// # Panics
    /// When the node belongs to another cluster.
    pub fn set_cluster_id(&mut self, cluster_id: ClusterId) -> bool {
        if let Some(known) = self.local.cluster_id {
            assert_eq!(known, cluster_id, "a node never changes its cluster");
            return false;
        }
        info!(cluster = %cluster_id, "announcing the cluster id to peers");
        self.local.cluster_id = Some(cluster_id);
        true
    }

    /// Gives a new connection its id.
    pub fn open(&mut self, side: Side, effects: &mut Vec<Effect>) -> ConnectionId {
        let id = ConnectionId(self.next_connection);
        self.next_connection += 1;
        if side == Side::Accepted {
            self.ungreeted.push_back(id);
            if self.ungreeted.len() > UNGREETED_LIMIT
                && let Some(oldest) = self.ungreeted.pop_front()
            {
                effects.push(Effect::HangUp(oldest, HangUp::Crowded));
            }
        }
        id
    }

    /// Handles an input from the session of a connection.
    ///
    /// # Errors
    /// The reason to close that connection.
    pub fn take_in(
        &mut self,
        origin: &Origin,
        session: &mut Session,
        input: Input,
        now: Moment,
        effects: &mut Vec<Effect>,
    ) -> Result<(), HangUp> {
        let id = origin.id;
        match input {
            Input::Introduced(greeting) => {
                self.admit(origin, &greeting, effects)?;
                session.admit(now);
            }
            Input::Confirmed => self.confirm(origin, effects),
            Input::Payload(bytes) => {
                if let Some(from) = self.directory.node_of(id) {
                    effects.push(Effect::Tell(Event::Payload { from, bytes }));
                }
            }
            Input::ClusterId(cluster_id) => {
                self.directory.set_cluster_id(id, cluster_id);
                self.changes += 1;
                // If the peer is not confirmed yet, its `Greeted` event will carry the cluster id.
                if let Some(node_id) = self.directory.node_of(id)
                    && self.directory.is_alive(node_id)
                {
                    effects.push(Effect::Tell(Event::Joined {
                        node_id,
                        cluster_id,
                    }));
                }
            }
            Input::Introductions(others) => {
                for other in others {
                    self.learn(other.node_id, other.address, effects);
                }
            }
            Input::Measured => {
                // A node that has just started must know the clocks of the others before it leads.
                self.changes += u64::from(session.link().is_measured_once());
                self.directory.measured(id, session.link());
            }
        }
        Ok(())
    }

    fn admit(
        &mut self,
        origin: &Origin,
        greeting: &Greeting,
        effects: &mut Vec<Effect>,
    ) -> Result<(), HangUp> {
        let found = greeting.node_id;
        if self.is_stopping {
            return Err(HangUp::Stopping);
        }
        if let Some(expected) = origin.expected.filter(|&expected| expected != found) {
            self.learn(found, greeting.advertised.clone(), effects);
            return Err(HangUp::OtherNode { expected, found });
        }
        let before = self.directory.status(found);
        let (id, side) = (origin.id, origin.side);
        let admission = self.directory.admit(id, side, greeting, origin.remote)?;
        self.foreign
            .retain(|_, node| node.address != greeting.advertised);
        self.ungreeted.retain(|&waiting| waiting != id);
        self.changes += 1;
        if let Admission::Restarted { former, was_alive } = admission {
            let hang_up = |&former: &ConnectionId| Effect::HangUp(former, HangUp::Restarted);
            effects.extend(former.iter().map(hang_up));
            if let Some(before) = before.filter(|_| was_alive) {
                self.lose(&before, &HangUp::Restarted, effects);
            }
        }
        Ok(())
    }

    fn confirm(&mut self, origin: &Origin, effects: &mut Vec<Effect>) {
        let id = origin.id;
        let confirmation = self.directory.confirm(id);
        let status = self
            .directory
            .node_of(id)
            .and_then(|node_id| self.directory.status(node_id));
        let (Some(confirmation), Some(status)) = (confirmation, status) else {
            return;
        };
        self.changes += 1;
        let (node_id, name) = (status.node_id, status.name.as_str());
        match confirmation {
            Confirmation::Further(given_up) => {
                debug!(connection = id.0, node = %node_id, name, "additional connection to a peer established");
                let hang_up = |&other: &ConnectionId| Effect::HangUp(other, HangUp::Superseded);
                effects.extend(given_up.iter().map(hang_up));
                if !given_up.is_empty() && !self.is_stopping {
                    self.lose(&status, &HangUp::Superseded, effects);
                    effects.push(Effect::Tell(Event::Greeted(status)));
                }
            }
            Confirmation::Came => {
                info!(
                    connection = id.0, node = %node_id, name, address = %status.address,
                    version = status.version.as_str(), side = ?origin.side,
                    incarnation = status.incarnation.0, "connected to a peer"
                );
                self.introduce(&status, effects);
                effects.push(Effect::Tell(Event::Greeted(status)));
            }
        }
    }

    /// Introduces a new peer to the live peers, and them to the new peer.
    fn introduce(&self, newcomer: &PeerStatus, effects: &mut Vec<Effect>) {
        let others = self.directory.others_alive(newcomer.node_id);
        for other in &others {
            if let Some(route) = self.directory.route(other.node_id) {
                let newcomer = Introduction {
                    node_id: newcomer.node_id,
                    address: newcomer.address.clone(),
                };
                effects.push(Effect::Introduce(route, vec![newcomer]));
            }
        }
        if let Some(route) = self.directory.route(newcomer.node_id)
            && !others.is_empty()
        {
            effects.push(Effect::Introduce(route, others));
        }
    }

    /// Records the end of a connection, before or after its handshake.
    pub fn ended(&mut self, id: ConnectionId, why: &HangUp, effects: &mut Vec<Effect>) {
        self.ungreeted.retain(|&waiting| waiting != id);
        if let HangUp::Refused(Refusal::Stranger {
            node: Some(node), ..
        }) = why
            && self.foreign.len() < FOREIGN_LIMIT
        {
            let mut node = (**node).clone();
            node.claims_address |=
                (self.foreign.get(&node.node_id)).is_some_and(|it| it.claims_address);
            self.changes += u64::from(node.claims_address);
            self.foreign.insert(node.node_id, node);
        }
        let is_kept_out = self.local.cluster_id.is_none() && why.unproven_member().is_some();
        let is_old_release = matches!(why, HangUp::Refused(Refusal::OldRelease { .. }));
        if is_kept_out || is_old_release || matches!(why, HangUp::OldCopy(_)) {
            self.refusal = Some(why.clone());
            self.changes += 1;
        }
        if let HangUp::Refused(
            Refusal::OldIncarnation { node_id, .. } | Refusal::OldCopy { node_id },
        ) = why
            && self.outdated.len() < FOREIGN_LIMIT
        {
            self.outdated.insert(*node_id);
        }
        if matches!(why, HangUp::Goodbye(goodbye) if goodbye.is_stop()) {
            self.directory.set_stopping(id);
        }
        let Some(removal) = self.directory.remove(id) else {
            return;
        };
        self.changes += 1;
        let status = removal.status;
        if !removal.was_alive {
            return;
        }
        if status.state == PeerState::Lost {
            self.lose(&status, why, effects);
            if !removal.is_forgotten {
                self.learn(status.node_id, status.address, effects);
            }
            return;
        }
        let is_harmless = matches!(why, HangUp::Goodbye(_)) && !removal.has_sent;
        if !is_harmless && !removal.is_stopping && !self.is_stopping {
            self.lose(&status, why, effects);
            effects.push(Effect::Tell(Event::Greeted(status)));
        }
    }

    fn lose(&self, peer: &PeerStatus, why: &HangUp, effects: &mut Vec<Effect>) {
        let level = match why {
            HangUp::Stopping => Level::DEBUG,
            HangUp::Goodbye(goodbye) if goodbye.is_stop() => Level::INFO,
            _ => Level::WARN,
        };
        let (node_id, why) = (peer.node_id, why.to_string());
        let (name, address) = (peer.name.as_str(), &peer.address);
        if self.directory.is_alive(node_id) {
            log_at!(level, node = %node_id, name, %address, why,
                "lost a connection to a peer and its messages in flight; another connection remains");
        } else {
            log_at!(level, node = %node_id, name, %address, why, "lost a peer");
        }
        effects.push(Effect::Tell(Event::Lost { node_id, why }));
    }

    /// The connection for a payload to that peer, if the peer is alive. The caller must send the payload on it now.
    pub fn send(&mut self, to: NodeId) -> Option<ConnectionId> {
        self.directory.send(to)
    }

    /// Sets the dial state of a host.
    ///
    /// # Panics
    /// When there is no such host.
    pub(crate) fn set_host(&mut self, index: usize, state: HostState) {
        if self.directory.set_host(index, state) {
            self.changes += 1;
        }
    }

    /// See [`Peers::know`](crate::Peers::know).
    pub fn know(
        &mut self,
        node_id: NodeId,
        incarnation: Incarnation,
        mark: u64,
        effects: &mut Vec<Effect>,
    ) {
        let former = self.directory.know(node_id, incarnation, mark);
        let hang_up = |former| Effect::HangUp(former, HangUp::Restarted);
        effects.extend(former.into_iter().map(hang_up));
    }

    /// See [`Peers::dial`](crate::Peers::dial).
    pub fn dial(&mut self, node_id: NodeId, address: HostAddr, effects: &mut Vec<Effect>) {
        if node_id == self.local.node_id || self.is_stopping {
            return;
        }
        self.directory.set_forgotten(node_id, false);
        let given = self.dials.values().filter(|dial| dial.is_given).count();
        let known = self.dials.get_mut(&node_id);
        if given == DIALLED_LIMIT && known.as_ref().is_none_or(|dial| !dial.is_given) {
            warn!(node = %node_id, %address, "not connecting: limit of {DIALLED_LIMIT} addresses reached");
            return;
        }
        match known {
            Some(dial) if dial.is_given && dial.address == address => {}
            Some(dial) => {
                dial.is_given = true;
                dial.address = address;
                self.changes += 1;
            }
            None => self.add_dial(node_id, address, true, effects),
        }
    }

    /// See [`Peers::forget`](crate::Peers::forget).
    pub fn forget(&mut self, node_id: NodeId) {
        self.dials.remove(&node_id);
        self.directory.set_forgotten(node_id, true);
        self.changes += 1;
    }

    /// Starts dialling an introduced node, unless it is alive or dialled already.
    pub(crate) fn learn(&mut self, node_id: NodeId, address: HostAddr, effects: &mut Vec<Effect>) {
        if node_id == self.local.node_id
            || self.is_stopping
            || self.directory.is_alive(node_id)
            || self.directory.is_host(node_id)
            || self.dials.contains_key(&node_id)
        {
            return;
        }
        let learned = self.dials.values().filter(|dial| !dial.is_given).count();
        if learned == LEARNED_LIMIT {
            debug!(node = %node_id, %address, "not connecting: limit of {LEARNED_LIMIT} discovered peers reached");
            return;
        }
        self.add_dial(node_id, address, false, effects);
    }

    fn add_dial(
        &mut self,
        node_id: NodeId,
        address: HostAddr,
        is_given: bool,
        effects: &mut Vec<Effect>,
    ) {
        let serial = self.next_serial;
        self.next_serial += 1;
        let dial = Dial {
            serial,
            address,
            is_given,
        };
        self.dials.insert(node_id, dial);
        let plan = Dialling::node(node_id, serial, self.local.run_nonce);
        effects.push(Effect::Dial(plan));
    }

    /// The next step of the plan `serial` for that node; `None` if the plan must end.
    pub(crate) fn aim(&self, node_id: NodeId, serial: u64) -> Option<Aim> {
        let dial = self.dial_of(node_id, serial)?;
        if self.directory.is_alive(node_id) {
            return Some(Aim::Wait);
        }
        if dial.is_given {
            let is_dialled_as_host = self
                .directory
                .hosts()
                .iter()
                .any(|host| host.host == dial.address && host.state != HostState::IsSelf);
            return Some(match is_dialled_as_host {
                true => Aim::Wait,
                false => Aim::Connect(dial.address.clone()),
            });
        }
        let known = self.directory.status(node_id).map(|peer| peer.address);
        Some(Aim::Connect(known.unwrap_or_else(|| dial.address.clone())))
    }

    fn dial_of(&self, node_id: NodeId, serial: u64) -> Option<&Dial> {
        self.dials
            .get(&node_id)
            .filter(|dial| dial.serial == serial)
    }

    /// Ends the plan `serial`, unless its node was given to [`Hub::dial`]. Returns whether the plan has ended.
    pub(crate) fn give_up(&mut self, node_id: NodeId, serial: u64) -> bool {
        match self.dial_of(node_id, serial) {
            Some(dial) if dial.is_given => false,
            Some(_) => {
                self.dials.remove(&node_id);
                true
            }
            None => true,
        }
    }
}

#[cfg(test)]
mod tests;
