//! Why connections end.

use std::io;
use std::time::Duration;

use base::field::DecodeError;
use base::{ClusterId, Incarnation, NodeId};

use crate::HostAddr;
use crate::foreign::ForeignNode;
use crate::frame::FrameError;
use crate::greeting::{GreetingError, VERSION, Version};
use crate::message::{Goodbye, Refused};

/// The copy may have accepted writes while it was cut off, which no other node has.
const OLD_COPY_ADVICE: &str = "stop the node, move that directory aside, and start it again. If that leaves no quorum, run `piccolo \
                               recover`. Keep the directory: `piccolo import` reads any writes that it accepted meanwhile";

/// The code of [`Refusal::Stranger`].
const STRANGER: u16 = 2;
/// That of [`Refusal::NodeIdInUse`].
const ID_IN_USE: u16 = 3;
/// Those of [`Refusal::OldIncarnation`] and [`Refusal::OldCopy`].
const OLD_INCARNATION: u16 = 6;
const OLD_COPY: u16 = 9;
/// That of [`Refusal::Unproven`].
pub(crate) const UNPROVEN: u16 = 11;
const NO_PROOF: &str = "one of the two nodes has a password that the other has not proved: set redis.password on the new node to the \
                        cluster's password, or set the same discovery.secret on all nodes";
const COMPARE_CLUSTERS: &str = "either may hold data; compare them with `piccolo status`";

/// Why this node does not want to be connected to another. The text is logged here and, in a frame, sent
/// to the other, which logs it there: it is worded to be true on both sides.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The other speaks another major version of the protocol.
    #[error("unsupported protocol version {theirs}, expected {VERSION}")]
    Version {
        /// What the other speaks.
        theirs: Version,
    },
    /// The other belongs to another cluster.
    #[error("the two nodes belong to different clusters, {ours} and {theirs}: {COMPARE_CLUSTERS}")]
    Stranger {
        /// This node's cluster.
        ours: ClusterId,
        /// The other's cluster.
        theirs: ClusterId,
        /// The other, unless the clusters came to differ after the handshake.
        node: Option<Box<ForeignNode>>,
    },
    /// The other says it has a node id that is in use.
    #[error(
        "node id {node_id} is in use by another process (incarnation {}): was a data directory copied? The running \
         node keeps its id; stop the copy",
        incarnation.0
    )]
    NodeIdInUse {
        /// The id.
        node_id: NodeId,
        /// Of who uses it already.
        incarnation: Incarnation,
    },
    /// The other starts from a state of its data folder that it has left behind already.
    #[error(
        "node id {node_id} was seen with incarnation {}, this process has incarnation {}: was an old copy of its \
         data directory restored? It lacks later votes and writes; {OLD_COPY_ADVICE}",
        seen.0, theirs.0
    )]
    OldIncarnation {
        /// The id.
        node_id: NodeId,
        /// What the other greeted with.
        theirs: Incarnation,
        /// The highest that is known.
        seen: Incarnation,
    },
    /// The other starts from a copy of its data folder that was made before the cluster noted a later state of it.
    #[error(
        "node id {node_id} was seen with newer data than this process started from: was an old copy of its data \
         directory restored? It lacks later votes and writes; {OLD_COPY_ADVICE}"
    )]
    OldCopy {
        /// The id.
        node_id: NodeId,
    },
    /// As many peers are alive as this node can keep.
    #[error("limit of {limit} peers reached")]
    TooManyPeers {
        /// How many.
        limit: usize,
    },
    /// As many connections are open as this node accepts.
    #[error("limit of {limit} connections reached")]
    TooManyConnections {
        /// How many.
        limit: usize,
    },
    /// One of the two has a secret.
    #[error("only one of the two nodes has a discovery.secret: set the same secret on all nodes")]
    OneSecret,
    /// Both have a secret, but the proof of the other is wrong.
    #[error(
        "the two nodes have different values of discovery.secret: set the same secret on all nodes"
    )]
    OtherSecret,
    /// The other dialled in plaintext.
    #[error(
        "one of the two nodes has discovery.tls = \"required\" and the other has no TLS: enable discovery.tls there too"
    )]
    TlsRequired,
    /// The other has not passed the [`gate`](crate::gate).
    #[error("{NO_PROOF}")]
    Unproven {
        /// Its address, if it claims to belong to a cluster.
        member: Option<HostAddr>,
    },
}

impl Refusal {
    /// What stands for it in a frame. Numbers are never reused.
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
        }
    }

    /// The message that tells the other.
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
    /// The other end is this very process.
    #[error("connected to self")]
    Myself,
    /// This node dialled the peer at another of its addresses too, and keeps that connection.
    #[error("node {0} is already connected at another address")]
    Duplicate(NodeId),
    /// This node refused the other.
    #[error("refused the peer: {0}")]
    Refused(Refusal),
    /// The other refused this node.
    #[error("refused by the peer: {0}")]
    RefusedBy(String),
    /// The same, because another process has its id.
    #[error("refused by the peer: {0}")]
    IdInUse(String),
    /// The same, by the member at that address, because this node runs on an old copy of its data directory.
    #[error("refused by the peer at {0}, which has seen newer data of this node")]
    OldCopy(HostAddr),
    /// The same, by the member at that address, because this node has not passed its [`gate`](crate::gate).
    #[error("refused by the peer: {NO_PROOF}")]
    Unproven(HostAddr),
    /// No greeting came in time.
    #[error("no handshake within {0:?}")]
    NoGreeting(Duration),
    /// Nothing at all came for too long.
    #[error("nothing received for {0:?}")]
    Silent(Duration),
    /// Bytes that are not a frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A greeting that cannot be read.
    #[error(transparent)]
    Greeting(GreetingError),
    /// A message that cannot be read.
    #[error("malformed: {0}")]
    Message(#[from] DecodeError),
    /// A message that does not belong where it came.
    #[error("protocol violation: {0}")]
    Protocol(&'static str),
    /// The other said goodbye.
    #[error("the peer disconnected: {}", .0.text)]
    Goodbye(Goodbye),
    /// A later start of the peer has greeted.
    #[error("the peer restarted")]
    Restarted,
    /// The peer has dialled anew, so it has given up the connection that it dialled before.
    #[error("the peer reconnected")]
    Superseded,
    /// Another node answered than was dialled for.
    #[error("the address belongs to node {found}, expected node {expected}")]
    OtherNode {
        /// Who was dialled.
        expected: NodeId,
        /// Who answered.
        found: NodeId,
    },
    /// Too many connections wait to be greeted; this was the oldest of them.
    #[error("too many pending handshakes")]
    Crowded,
    /// The other does not read what it makes this node send.
    #[error("the peer is not reading its replies")]
    Unread,
    /// This node stops.
    #[error("this node is stopping")]
    Stopping,
    /// The other closed the connection between two frames.
    #[error("closed by the peer")]
    Closed,
    /// The other closed the connection within a frame.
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

    /// What stands for it in a goodbye, if this is a reason to say one. Numbers are never reused.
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
