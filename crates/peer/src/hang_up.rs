//! The reasons for which a connection ends.

use std::io;
use std::time::Duration;

use base::field::DecodeError;
use base::{ClusterId, Incarnation, NodeId};

use crate::HostAddr;
use crate::foreign::ForeignNode;
use crate::frame::FrameError;
use crate::greeting::{GreetingError, VERSION, Version};
use crate::message::{Goodbye, Refused};

/// The copy may have accepted writes while it was isolated, which no other node has.
const OLD_COPY_ADVICE: &str = "stop the node, move that directory aside, and start it again. If that leaves no quorum, run `piccolo \
                               recover`. Keep the directory: `piccolo import` reads any writes that it accepted meanwhile";

/// The code of [`Refusal::Stranger`].
const STRANGER: u16 = 2;
/// The code of [`Refusal::NodeIdInUse`].
const ID_IN_USE: u16 = 3;
/// The codes of [`Refusal::OldIncarnation`] and [`Refusal::OldCopy`].
const OLD_INCARNATION: u16 = 6;
const OLD_COPY: u16 = 9;
/// The code of [`Refusal::Unproven`].
pub(crate) const UNPROVEN: u16 = 11;
const NO_PROOF: &str = "one of the two nodes has a password that the other has not proved: set redis.password on the new node to the \
                        cluster's password, or set the same discovery.secret on all nodes";
const COMPARE_CLUSTERS: &str = "either may hold data; compare them with `piccolo status`";

/// Why this node refuses a peer. The text is logged here and also sent to the peer, which logs it, so it must be true on both sides.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The peer uses another major version of the protocol.
    #[error("unsupported protocol version {theirs}, expected {VERSION}")]
    Version {
        /// The peer's version.
        theirs: Version,
    },
    /// The peer runs a release before 0.4.0.
    #[error(
        "the node at {address} runs Piccolo {version}, and this release connects only to 0.4.0 or later: either upgrade all nodes to \
         0.4.0 first, or stop all nodes and start them with the new binary"
    )]
    OldRelease {
        /// The peer's advertised address.
        address: HostAddr,
        /// The peer's version.
        version: String,
        /// The peer's id.
        node_id: NodeId,
    },
    /// The peer belongs to another cluster.
    #[error("the two nodes belong to different clusters, {ours} and {theirs}: {COMPARE_CLUSTERS}")]
    Stranger {
        /// This node's cluster.
        ours: ClusterId,
        /// The peer's cluster.
        theirs: ClusterId,
        /// The peer, unless the clusters came to differ after the handshake.
        node: Option<Box<ForeignNode>>,
    },
    /// The peer claims a node id that is in use.
    #[error(
        "node id {node_id} is in use by another process (incarnation {}): was a data directory copied? The running \
         node keeps its id; stop the copy",
        incarnation.0
    )]
    NodeIdInUse {
        /// The contested id.
        node_id: NodeId,
        /// The incarnation of the process that already uses the id.
        incarnation: Incarnation,
    },
    /// The peer has started from an outdated state of its data directory.
    #[error(
        "node id {node_id} was seen with incarnation {}, this process has incarnation {}: was an old copy of its \
         data directory restored? It lacks later votes and writes; {OLD_COPY_ADVICE}",
        seen.0, theirs.0
    )]
    OldIncarnation {
        /// The peer's id.
        node_id: NodeId,
        /// The incarnation in the peer's handshake.
        theirs: Incarnation,
        /// The highest known incarnation.
        seen: Incarnation,
    },
    /// The peer has started from a copy of its data directory that is older than the state recorded in the cluster map.
    #[error(
        "node id {node_id} was seen with newer data than this process started from: was an old copy of its data \
         directory restored? It lacks later votes and writes; {OLD_COPY_ADVICE}"
    )]
    OldCopy {
        /// The peer's id.
        node_id: NodeId,
    },
    /// The table of peers is full.
    #[error("limit of {limit} peers reached")]
    TooManyPeers {
        /// The maximum number of peers.
        limit: usize,
    },
    /// This node has reached its limit of accepted connections.
    #[error("limit of {limit} connections reached")]
    TooManyConnections {
        /// The maximum number of connections.
        limit: usize,
    },
    /// Only one of the two nodes has a secret.
    #[error("only one of the two nodes has a discovery.secret: set the same secret on all nodes")]
    OneSecret,
    /// Both nodes have a secret, but the peer's proof is wrong.
    #[error(
        "the two nodes have different values of discovery.secret: set the same secret on all nodes"
    )]
    OtherSecret,
    /// The peer dialled in plaintext.
    #[error(
        "one of the two nodes has discovery.tls = \"required\" and the other has no TLS: enable discovery.tls there too"
    )]
    TlsRequired,
    /// The peer has not passed the [`gate`](crate::gate).
    #[error("{NO_PROOF}")]
    Unproven {
        /// The peer's address, if it claims to belong to a cluster.
        member: Option<HostAddr>,
    },
}

impl Refusal {
    /// The code of this refusal in a frame. Numbers are never reused.
    pub fn code(&self) -> u16 {
        match self {
            Refusal::Version { .. } => 1,
            Refusal::Stranger { .. } => STRANGER,
            Refusal::NodeIdInUse { .. } => ID_IN_USE,
            Refusal::TooManyPeers { .. } => 4,
            Refusal::TooManyConnections { .. } => 5,
            Refusal::OldIncarnation { .. } => OLD_INCARNATION,
            Refusal::OneSecret => 7,
            Refusal::OtherSecret => 8,
            Refusal::OldCopy { .. } => OLD_COPY,
            Refusal::TlsRequired => 10,
            Refusal::Unproven { .. } => UNPROVEN,
            Refusal::OldRelease { .. } => 12,
        }
    }

    /// The message that reports this refusal to the peer.
    pub fn message(&self) -> Refused {
        Refused {
            code: self.code(),
            text: self.to_string(),
        }
    }
}

/// Why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HangUp {
    /// The other end is this process itself.
    #[error("connected to self")]
    Myself,
    /// This node dialled the peer at another of its addresses too, and keeps that connection.
    #[error("node {0} is already connected at another address")]
    Duplicate(NodeId),
    /// This node refused the peer.
    #[error("refused the peer: {0}")]
    Refused(Refusal),
    /// The peer refused this node.
    #[error("refused by the peer: {0}")]
    RefusedBy(String),
    /// The peer refused this node, because another process has this node's id.
    #[error("refused by the peer: {0}")]
    IdInUse(String),
    /// The member at that address refused this node, because this node runs on an old copy of its data directory.
    #[error("refused by the peer at {0}, which has seen newer data of this node")]
    OldCopy(HostAddr),
    /// The member at that address refused this node, because this node has not passed its [`gate`](crate::gate).
    #[error("refused by the peer: {NO_PROOF}")]
    Unproven(HostAddr),
    /// No handshake arrived in time.
    #[error("no handshake within {0:?}")]
    NoGreeting(Duration),
    /// No bytes arrived for too long.
    #[error("nothing received for {0:?}")]
    Silent(Duration),
    /// The received bytes are not a frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The handshake cannot be decoded.
    #[error(transparent)]
    Greeting(GreetingError),
    /// A message cannot be decoded.
    #[error("malformed: {0}")]
    Message(#[from] DecodeError),
    /// A message is not allowed at this point of the protocol.
    #[error("protocol violation: {0}")]
    Protocol(&'static str),
    /// The peer sent a goodbye.
    #[error("the peer disconnected: {}", .0.text)]
    Goodbye(Goodbye),
    /// A later incarnation of the peer has connected.
    #[error("the peer restarted")]
    Restarted,
    /// The peer has dialled again, so it has abandoned the connection that it dialled before.
    #[error("the peer reconnected")]
    Superseded,
    /// Another node than the expected one answered.
    #[error("the address belongs to node {found}, expected node {expected}")]
    OtherNode {
        /// The node that was dialled.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// Too many connections wait for their handshake, and this was the oldest.
    #[error("too many pending handshakes")]
    Crowded,
    /// The peer does not read the replies to its messages.
    #[error("the peer is not reading its replies")]
    Unread,
    /// This node stops.
    #[error("this node is stopping")]
    Stopping,
    /// The peer closed the connection between two frames.
    #[error("closed by the peer")]
    Closed,
    /// The peer closed the connection within a frame.
    #[error("closed by the peer in the middle of a frame")]
    Truncated,
    /// The connection broke.
    #[error("{0}")]
    Broken(io::ErrorKind),
    /// A certificate was rejected, or TLS failed otherwise.
    #[error("TLS: {0}")]
    Tls(String),
}

impl Refused {
    /// Whether the refused node runs on an old copy of its data directory.
    pub(crate) fn is_of_old_copy(&self) -> bool {
        matches!(self.code, OLD_INCARNATION | OLD_COPY)
    }
}

impl HangUp {
    pub(crate) fn refused_by(refused: Refused) -> HangUp {
        HangUp::RefusedBy(match refused.code {
            ID_IN_USE => return HangUp::IdInUse(refused.text),
            // The text of protocol 1.0 advises emptying a data directory, whichever side reads it.
            STRANGER => format!("the two nodes belong to different clusters: {COMPARE_CLUSTERS}"),
            _ => refused.text,
        })
    }

    /// The address of a cluster's member with which this node shares no password, if that is the reason.
    pub fn unproven_member(&self) -> Option<&HostAddr> {
        match self {
            HangUp::Refused(Refusal::Unproven { member }) => member.as_ref(),
            HangUp::Unproven(member) => Some(member),
            _ => None,
        }
    }

    /// The code of this reason in a goodbye, if it calls for one. Numbers are never reused.
    pub fn goodbye_code(&self) -> Option<u16> {
        match self {
            HangUp::Stopping => Some(Goodbye::STOPPING),
            HangUp::Duplicate(_) => Some(2),
            HangUp::Restarted => Some(3),
            HangUp::Crowded => Some(4),
            HangUp::Superseded => Some(5),
            HangUp::OtherNode { .. } => Some(6),
            _ => None,
        }
    }
}
