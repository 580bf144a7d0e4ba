//! The public data types: this node's identity and configuration, and the events and statuses of its peers.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use base::{ClusterId, Incarnation, Lineage, NodeId};

use crate::HostAddr;
use crate::gate::Keyring;
use crate::secret::Secret;
use crate::transport::Tls;

/// The identity that this node sends in its handshakes.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// The id that is stored in the data directory.
    pub node_id: NodeId,
    /// A random number for each start, by which a node distinguishes itself from a process that runs on a copy of its data directory.
    pub run_nonce: u64,
    /// The start count of the data directory.
    pub incarnation: Incarnation,
    /// The history of the data directory, which reveals an old copy.
    pub lineage: Lineage,
    /// The stored cluster id; [`Peers::set_cluster_id`](crate::Peers::set_cluster_id) sets it later.
    pub cluster_id: Option<ClusterId>,
    /// The display name: 1 to 255 bytes without control characters.
    pub name: String,
    /// The address at which other nodes reach this one.
    pub advertised: HostAddr,
    /// The version of Piccolo: at most 64 bytes without control characters.
    pub version: String,
}

/// The settings for discovery, authentication and failure detection.
#[derive(Clone, Debug)]
pub struct Config {
    /// The hosts to dial. Each is dialled forever, unless it turns out to be this node.
    pub hosts: Vec<HostAddr>,
    /// The heartbeat interval. A peer that is silent for three intervals plus a second is disconnected.
    pub heartbeat: Duration,
    /// The cluster's shared secret, if it has one.
    pub secret: Option<Secret>,
    /// The keys for connections without the secret and without TLS. With `None`, all such connections are admitted.
    pub keyring: Option<Keyring>,
    /// `None`: plaintext only.
    pub tls: Option<Tls>,
}

impl Config {
    /// The heartbeat where none is configured.
    pub const DEFAULT_HEARTBEAT: Duration = Duration::from_millis(100);
}

/// An event of a peer. For each peer the order is: `Greeted`, any number of `Joined` and `Payload`, `Lost`. No event comes between `Lost`
/// and the next `Greeted`.
///
/// A payload that was sent since the latest `Greeted` arrives exactly once, unless `Lost` follows. Both the sender and the receiver get
/// `Lost`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The handshake with a peer is complete, so payloads can be sent to it.
    Greeted(PeerStatus),
    /// A peer that had no cluster at its handshake has joined one.
    Joined {
        /// The peer that has joined.
        node_id: NodeId,
        /// Its cluster.
        cluster_id: ClusterId,
    },
    /// A connection to a peer has ended, so recent payloads in both directions may be lost. If the peer is alive through another
    /// connection, `Greeted` follows at once.
    Lost {
        /// The peer of that connection.
        node_id: NodeId,
        /// A human-readable reason.
        why: String,
    },
    /// A payload has arrived.
    Payload {
        /// The sender.
        from: NodeId,
        /// The bytes that the sender passed to [`Peers::send`](crate::Peers::send).
        bytes: Vec<u8>,
    },
}

/// Whether a peer can be sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerState {
    /// At least one connection has completed its handshake.
    Alive,
    /// The peer was alive before, and has no connection now.
    Lost,
}

/// Lower-case words, as `INFO` shows them.
impl fmt::Display for PeerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerState::Alive => "alive",
            PeerState::Lost => "lost",
        })
    }
}

/// A node that has completed a handshake with this one at least once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The id that is stored in the peer's data directory.
    pub node_id: NodeId,
    /// A random number that identifies the peer's process.
    pub run_nonce: u64,
    /// The start count of the peer's data directory.
    pub incarnation: Incarnation,
    /// The cluster that the peer claims to belong to.
    pub cluster_id: Option<ClusterId>,
    /// [`HostAddr::list_hash`] of its `discovery.hosts`.
    pub hosts_hash: u64,
    /// The display name; no control characters.
    pub name: String,
    /// The address that the peer advertises.
    pub address: HostAddr,
    /// The remote address of the connection with the latest handshake.
    pub remote: Option<SocketAddr>,
    /// The version of Piccolo that it runs; no control characters.
    pub version: String,
    /// Whether the peer is connected.
    pub state: PeerState,
    /// The smoothed round-trip time of pings; `None` until one was answered and while it is lost.
    pub rtt: Option<Duration>,
    /// The round-trip time of the latest ping that was answered.
    pub last_rtt: Option<Duration>,
    /// How far its wall clock is ahead of this node's; negative when it is behind. Exact to about half a
    /// round trip.
    pub clock_offset_ms: Option<i64>,
}

/// A host of `discovery.hosts`, with its dial state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostStatus {
    /// The address as configured.
    pub host: HostAddr,
    /// The result of the latest attempt.
    pub state: HostState,
}

/// The dial state of a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostState {
    /// A connection is being made, or its handshake is incomplete.
    Dialling,
    /// The latest attempt failed, or its connection ended; the next follows within two seconds.
    Failed {
        /// A human-readable reason.
        why: String,
    },
    /// The handshake with that node has succeeded. Two hosts may lead to the same node.
    Greeted(NodeId),
    /// The host is this node itself, and is no longer dialled.
    IsSelf,
}

/// A human-readable phrase.
impl fmt::Display for HostState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HostState::Dialling => f.write_str("dialling"),
            HostState::Failed { why } => write!(f, "failed: {why}"),
            HostState::Greeted(node_id) => write!(f, "connected to node {node_id}"),
            HostState::IsSelf => f.write_str("this node"),
        }
    }
}

/// Why a payload was not queued. No part of it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The peer has no confirmed connection, or has announced that it stops.
    #[error("the peer is not connected")]
    NotConnected,
    /// The peer reads its messages more slowly than they are sent.
    #[error("the peer's send queue is full ({SEND_QUEUE_LIMIT} bytes)")]
    QueueFull,
    /// The payload is longer than [`SEND_LIMIT`].
    #[error("a payload of {0} bytes is longer than {SEND_LIMIT} bytes")]
    TooLarge(usize),
}

/// How many bytes a payload may have.
pub const SEND_LIMIT: usize = 1024 * 1024 * 1024;

/// How many bytes of payloads may wait for one connection. One payload counts as three quarters of this at most.
pub const SEND_QUEUE_LIMIT: usize = 64 * 1024 * 1024;
