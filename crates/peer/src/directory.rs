//! The table of peers and their connections.
//!
//! Two nodes that dial each other have two connections. Both are kept, because the nodes could disagree on which one to close. The rules:
//! - A connection is *admitted* when this side accepts the handshake, and *confirmed* when the other side has accepted it too. A peer is
//!   alive while it has a confirmed connection.
//! - Messages to a peer use the connection that this node dialled, or else the one that was admitted last. None is sent once the peer has
//!   announced that it stops.
//! - If this node has dialled the same process twice, the second connection is a duplicate. So when a peer confirms a newly dialled
//!   connection, it has abandoned the one that it dialled before, even if this side has not noticed yet.
//! - A higher incarnation replaces a lower one, whose connections are closed. An incarnation below the highest known one is refused. So is
//!   another process with the same incarnation: each start on a data directory has its own, so that process runs on a copy. A process that
//!   is alive keeps its id against one at another address.
//! - A lost peer is removed when another node takes its address, or when the table is full. Its incarnation is remembered.

use std::net::SocketAddr;
use std::time::Duration;

use base::{ClusterId, Incarnation, Lineage, NodeId, Timestamp};

use crate::HostAddr;
use crate::greeting::{Greeting, Side};
use crate::hang_up::{HangUp, Refusal};
use crate::link::Link;
use crate::message::{INTRODUCTIONS_LIMIT, Introduction};
use crate::status::{HostState, HostStatus, PeerState, PeerStatus};

mod incarnations;

pub use incarnations::INCARNATIONS_LIMIT;
use incarnations::Incarnations;

/// How many peers are remembered.
pub const PEERS_LIMIT: usize = 1024;

const _: () = assert!(PEERS_LIMIT <= INTRODUCTIONS_LIMIT);

/// The id of a connection, unique within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// The effect of admitting a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The connection is the first of its process, or an additional one.
    Joined,
    /// The peer has restarted, so the connections of its former process must be closed.
    Restarted {
        /// Those connections, which are already removed from the table.
        former: Vec<ConnectionId>,
        /// Whether one of them was confirmed.
        was_alive: bool,
    },
}

/// The effect of confirming a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// The peer was not alive.
    Came,
    /// The peer was already alive through another connection of the same process. It has abandoned these connections, which are removed
    /// from the table and must be closed.
    Further(Vec<ConnectionId>),
}

/// The effect of removing a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The peer's status after the removal.
    pub status: PeerStatus,
    /// Whether the peer was alive before.
    pub was_alive: bool,
    /// Whether payloads were sent on the connection.
    pub has_sent: bool,
    /// Whether the peer has announced that it stops.
    pub is_stopping: bool,
    /// Whether the peer must not be dialled again.
    pub is_forgotten: bool,
}

#[derive(Debug)]
struct Peer {
    status: PeerStatus,
    lineage: Lineage,
    /// In the order of their admissions.
    connections: Vec<Connection>,
    /// The process has announced that it stops.
    is_stopping: bool,
    /// See [`Directory::set_forgotten`].
    is_forgotten: bool,
}

#[derive(Debug)]
struct Connection {
    id: ConnectionId,
    side: Side,
    is_confirmed: bool,
    /// Whether payloads were sent on it.
    has_sent: bool,
    link: Link,
}

impl Peer {
    fn of(greeting: &Greeting) -> Peer {
        Peer {
            status: status_of(greeting),
            lineage: greeting.lineage,
            connections: Vec::new(),
            is_stopping: false,
            is_forgotten: false,
        }
    }

    /// The index of the connection that carries messages.
    fn route_index(&self) -> Option<usize> {
        let confirmed = |connection: &Connection| connection.is_confirmed;
        self.connections
            .iter()
            .position(|found| found.side == Side::Dialled && confirmed(found))
            .or_else(|| self.connections.iter().rposition(confirmed))
    }

    fn route(&self) -> Option<&Connection> {
        self.route_index().map(|index| &self.connections[index])
    }

    fn status(&self) -> PeerStatus {
        let mut status = self.status.clone();
        if let Some(Connection { link, .. }) = self.route() {
            status.state = PeerState::Alive;
            status.rtt = link.smoothed_rtt();
            status.last_rtt = link.last_rtt();
            status.clock_offset_ms = link.clock_offset_ms();
        }
        status
    }

    fn is_alive(&self) -> bool {
        self.connections
            .iter()
            .any(|connection| connection.is_confirmed)
    }
}

#[derive(Debug)]
struct Host {
    status: HostStatus,
    /// The node that last completed a handshake at this host.
    node_id: Option<NodeId>,
}

/// The known peers with their connections, the configured hosts, and the highest incarnation of each node.
#[derive(Debug)]
pub struct Directory {
    /// In the order of their first handshakes.
    peers: Vec<Peer>,
    hosts: Vec<Host>,
    incarnations: Incarnations,
}

impl Directory {
    /// Creates a table with these hosts and no peers.
    pub fn new(hosts: Vec<HostAddr>) -> Directory {
        let hosts = hosts.into_iter().map(|host| Host {
            status: HostStatus {
                host,
                state: HostState::Dialling,
            },
            node_id: None,
        });
        Directory {
            peers: Vec::new(),
            hosts: hosts.collect(),
            incarnations: Incarnations::default(),
        }
    }

    /// Admits a connection whose other side has sent its handshake.
    ///
    /// # Errors
    /// [`HangUp::Duplicate`] or [`HangUp::Refused`]: the connection must be closed, and the table is unchanged.
    pub fn admit(
        &mut self,
        id: ConnectionId,
        side: Side,
        greeting: &Greeting,
        remote: Option<SocketAddr>,
    ) -> Result<Admission, HangUp> {
        let node_id = greeting.node_id;
        self.check_incarnation(greeting, remote)?;
        let index = match self.index(node_id) {
            Some(index) => index,
            None => {
                self.make_room()?;
                self.peers.push(Peer::of(greeting));
                self.peers.len() - 1
            }
        };
        let peer = &mut self.peers[index];
        let mut admission = Admission::Joined;
        let mut cluster_id = greeting.cluster_id;
        if peer.status.run_nonce == greeting.run_nonce {
            let is_dialled = |connection: &Connection| connection.side == Side::Dialled;
            if side == Side::Dialled && peer.connections.iter().any(is_dialled) {
                return Err(HangUp::Duplicate(node_id));
            }
            // An update on another connection may have overtaken the handshake.
            cluster_id = cluster_id.or(peer.status.cluster_id);
        } else {
            let was_alive = peer.is_alive();
            let former = std::mem::take(&mut peer.connections);
            peer.is_stopping = false;
            if !former.is_empty() {
                let former = former.iter().map(|former| former.id).collect();
                admission = Admission::Restarted { former, was_alive };
            }
        }
        peer.status = PeerStatus {
            remote,
            cluster_id,
            ..status_of(greeting)
        };
        peer.lineage = greeting.lineage;
        peer.connections.push(Connection {
            id,
            side,
            is_confirmed: false,
            has_sent: false,
            link: Link::default(),
        });
        self.peers.retain(|peer| {
            let displaced =
                peer.status.address == greeting.advertised && peer.connections.is_empty();
            peer.status.node_id == node_id || !displaced
        });
        self.incarnations
            .seen(node_id, greeting.incarnation, greeting.lineage);
        Ok(admission)
    }

    fn check_incarnation(
        &self,
        greeting: &Greeting,
        remote: Option<SocketAddr>,
    ) -> Result<(), HangUp> {
        let (node_id, theirs) = (greeting.node_id, greeting.incarnation);
        // A known peer that has turned out to be an old copy must not block the real node.
        let is_no_copy = |peer: &&Peer| self.incarnations.are_of(node_id, &peer.lineage);
        let known = self.peer(node_id).filter(is_no_copy);
        let runs_elsewhere = known.is_some_and(|peer| {
            let ips = peer.status.remote.zip(remote);
            let has_moved = peer.status.address != greeting.advertised
                || ips.is_some_and(|(a, b)| a.ip() != b.ip());
            has_moved && peer.is_alive() && !peer.is_stopping
        });
        let known = known.map(|peer| &peer.status);
        let remembered = self.incarnations.highest(node_id);
        let seen = remembered.max(known.map(|known| known.incarnation));
        let is_copy = !self.incarnations.are_of(node_id, &greeting.lineage);
        let refusal = match seen {
            Some(seen) if theirs < seen => Refusal::OldIncarnation {
                node_id,
                theirs,
                seen,
            },
            _ if is_copy => Refusal::OldCopy { node_id },
            _ => match known.filter(|known| known.run_nonce != greeting.run_nonce) {
                Some(&PeerStatus { incarnation, .. })
                    if incarnation == theirs || runs_elsewhere =>
                {
                    Refusal::NodeIdInUse {
                        node_id,
                        incarnation,
                    }
                }
                _ => return Ok(()),
            },
        };
        Err(HangUp::Refused(refusal))
    }

    /// Records a node's incarnation and lineage mark from the cluster map. From now on, processes of that node that run on an older state
    /// of its data directory are refused. If such a process is connected, it loses its route, and its connections are returned to be
    /// closed.
    pub fn know(
        &mut self,
        node_id: NodeId,
        incarnation: Incarnation,
        mark: u64,
    ) -> Vec<ConnectionId> {
        self.incarnations.told(node_id, incarnation, mark);
        let Some(index) = self.index(node_id) else {
            return Vec::new();
        };
        let peer = &mut self.peers[index];
        if peer.status.incarnation >= incarnation && peer.lineage.includes(mark, incarnation) {
            return Vec::new();
        }
        peer.is_stopping = true;
        peer.connections.iter().map(|former| former.id).collect()
    }

    /// Notes that the other side of an admitted connection has admitted this one too. `None` when the table no longer has the connection.
    pub fn confirm(&mut self, id: ConnectionId) -> Option<Confirmation> {
        let peer = self.peer_of(id)?;
        let was_alive = peer.is_alive();
        let index = peer.connections.iter().position(|found| found.id == id)?;
        peer.connections[index].is_confirmed = true;
        let mut given_up = Vec::new();
        if peer.connections[index].side == Side::Accepted {
            let is_given_up = |connection: &mut Connection| {
                connection.side == Side::Accepted && connection.is_confirmed
            };
            let earlier = peer.connections.extract_if(..index, is_given_up);
            given_up.extend(earlier.map(|connection| connection.id));
        }
        Some(match was_alive {
            true => Confirmation::Further(given_up),
            false => Confirmation::Came,
        })
    }

    fn make_room(&mut self) -> Result<(), HangUp> {
        if self.peers.len() < PEERS_LIMIT {
            return Ok(());
        }
        match self
            .peers
            .iter()
            .position(|peer| peer.connections.is_empty())
        {
            Some(lost) => {
                self.peers.remove(lost);
                Ok(())
            }
            None => Err(HangUp::Refused(Refusal::TooManyPeers {
                limit: PEERS_LIMIT,
            })),
        }
    }

    /// Removes a connection; `None` if it was not admitted or is already removed.
    pub fn remove(&mut self, id: ConnectionId) -> Option<Removal> {
        let peer = self.peer_of(id)?;
        let was_alive = peer.is_alive();
        let index = peer.connections.iter().position(|found| found.id == id)?;
        let removed = peer.connections.remove(index);
        let removal = Removal {
            status: peer.status(),
            was_alive,
            has_sent: removed.has_sent,
            is_stopping: peer.is_stopping,
            is_forgotten: peer.is_forgotten,
        };
        self.drop_forgotten();
        Some(removal)
    }

    fn drop_forgotten(&mut self) {
        self.peers
            .retain(|peer| !(peer.is_forgotten && peer.connections.is_empty()));
    }

    /// Notes that the peer of a connection stops: it has no route any more.
    pub fn set_stopping(&mut self, id: ConnectionId) {
        if let Some(peer) = self.peer_of(id) {
            peer.is_stopping = true;
        }
    }

    /// Sets whether a lost peer is removed from the table and not dialled again.
    pub fn set_forgotten(&mut self, node_id: NodeId, is_forgotten: bool) {
        if let Some(index) = self.index(node_id) {
            self.peers[index].is_forgotten = is_forgotten;
        }
        self.drop_forgotten();
    }

    /// The peer of an admitted connection.
    pub fn node_of(&self, id: ConnectionId) -> Option<NodeId> {
        let mut peers = self.peers.iter();
        let peer = peers.find(|peer| peer.connections.iter().any(|found| found.id == id))?;
        Some(peer.status.node_id)
    }

    fn index(&self, node_id: NodeId) -> Option<usize> {
        self.peers
            .iter()
            .position(|peer| peer.status.node_id == node_id)
    }

    fn peer_of(&mut self, id: ConnectionId) -> Option<&mut Peer> {
        self.peers
            .iter_mut()
            .find(|peer| peer.connections.iter().any(|found| found.id == id))
    }

    /// Stores the ping measurements of a connection.
    pub fn measured(&mut self, id: ConnectionId, link: &Link) {
        let connections = self.peers.iter_mut().flat_map(|peer| &mut peer.connections);
        if let Some(connection) = connections
            .into_iter()
            .find(|connection| connection.id == id)
        {
            connection.link = link.clone();
        }
    }

    /// Records the cluster that the peer of a connection has joined.
    pub fn set_cluster_id(&mut self, id: ConnectionId, cluster_id: ClusterId) {
        if let Some(peer) = self.peer_of(id) {
            peer.status.cluster_id = Some(cluster_id);
        }
    }

    /// The connection that carries messages to a peer, if the peer is alive and not stopping.
    pub fn route(&self, node_id: NodeId) -> Option<ConnectionId> {
        let peer = self.peer(node_id).filter(|peer| !peer.is_stopping)?;
        peer.route().map(|connection| connection.id)
    }

    /// As [`Directory::route`], for a payload that is sent there now.
    pub fn send(&mut self, node_id: NodeId) -> Option<ConnectionId> {
        let index = self.index(node_id)?;
        let peer = &mut self.peers[index];
        if peer.is_stopping {
            return None;
        }
        let route = peer.route_index()?;
        let connection = &mut peer.connections[route];
        connection.has_sent = true;
        Some(connection.id)
    }

    /// Whether a peer is alive.
    pub fn is_alive(&self, node_id: NodeId) -> bool {
        self.peer(node_id).is_some_and(Peer::is_alive)
    }

    fn peer(&self, node_id: NodeId) -> Option<&Peer> {
        self.index(node_id).map(|index| &self.peers[index])
    }

    /// The status of a peer, if it is in the table.
    pub fn status(&self, node_id: NodeId) -> Option<PeerStatus> {
        self.peer(node_id).map(Peer::status)
    }

    /// All peers in the order of their first handshakes.
    pub fn statuses(&self) -> Vec<PeerStatus> {
        self.peers.iter().map(Peer::status).collect()
    }

    /// The last reading of each connected peer's wall clock, and its age.
    pub fn clocks(&self, now: Duration) -> Vec<(NodeId, (Timestamp, Duration))> {
        let clock = |peer: &Peer| Some((peer.status.node_id, peer.route()?.link.clock(now)?));
        self.peers.iter().filter_map(clock).collect()
    }

    /// The last round trip to each connected peer.
    pub fn round_trips(&self) -> Vec<Duration> {
        self.peers
            .iter()
            .filter_map(|peer| peer.route()?.link.last_rtt())
            .collect()
    }

    /// Introductions of all live peers except `node_id`.
    pub fn others_alive(&self, node_id: NodeId) -> Vec<Introduction> {
        let others = self.peers.iter().filter(|peer| peer.is_alive());
        others
            .map(|peer| &peer.status)
            .filter(|status| status.node_id != node_id)
            .map(|status| Introduction {
                node_id: status.node_id,
                address: status.address.clone(),
            })
            .collect()
    }

    /// Whether this node has an admitted connection to that node that it dialled itself.
    pub fn is_dialled(&self, node_id: NodeId) -> bool {
        let connections = self.peer(node_id).map_or(&[][..], |peer| &peer.connections);
        connections
            .iter()
            .any(|connection| connection.side == Side::Dialled)
    }

    /// The hosts in the order they were given.
    pub fn hosts(&self) -> Vec<HostStatus> {
        self.hosts.iter().map(|host| host.status.clone()).collect()
    }

    /// Sets the dial state of a host. Returns whether it has changed.
    ///
    /// # Panics
    /// When there is no such host.
    pub fn set_host(&mut self, index: usize, state: HostState) -> bool {
        let host = &mut self.hosts[index];
        if let HostState::Greeted(node_id) = state {
            host.node_id = Some(node_id);
        }
        let is_news = host.status.state != state;
        host.status.state = state;
        is_news
    }

    /// Whether dialling one of the hosts leads to that node, as far as is known.
    pub fn is_host(&self, node_id: NodeId) -> bool {
        self.hosts.iter().any(|host| host.node_id == Some(node_id))
    }
}

/// The status of a peer without connections.
fn status_of(greeting: &Greeting) -> PeerStatus {
    PeerStatus {
        node_id: greeting.node_id,
        run_nonce: greeting.run_nonce,
        incarnation: greeting.incarnation,
        cluster_id: greeting.cluster_id,
        hosts_hash: greeting.hosts_hash,
        name: greeting.name.clone(),
        address: greeting.advertised.clone(),
        remote: None,
        version: greeting.version.clone(),
        state: PeerState::Lost,
        rtt: None,
        last_rtt: None,
        clock_offset_ms: None,
    }
}

#[cfg(test)]
mod tests;
