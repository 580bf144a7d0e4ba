//! The decoded messages and the connection events that a shard receives from other nodes.

use std::ops::Range;

use base::{NodeId, ShardId};
use shard::{Commands, Refusal};

use super::{Envelope, Feed, Inquiry, Outbox, Outcome, Piece, WaitUpdate};

/// A message from another node, or a change of the connection to it.
#[derive(Debug)]
pub enum FromPeer {
    /// A Raft message.
    Raft {
        /// The sending node.
        from: NodeId,
        /// The encoded message.
        bytes: Vec<u8>,
    },
    /// Commands of sessions on another node.
    Forward {
        /// The forwarding node.
        from: NodeId,
        /// The request id, which the outcome repeats.
        id: u64,
        /// The last term in which a leader may accept the writes. A leader of a later term must refuse them, because the sender may have
        /// concluded that they had no effect and sent them elsewhere. [`u64::MAX`] if the sender has no way to conclude that.
        ///
        /// For reads, it is the term of the sender's replica. If that is the leader's term, the sender counts toward the majority that
        /// confirms the leadership.
        last_term: u64,
        /// The validated commands.
        commands: Commands,
        /// The request is one blocking command that has found no data before. The leader pops nothing for it until the sender has
        /// confirmed that its client still waits (`WaitUpdate::Accepted`), so it can always be sent again safely.
        has_waited: bool,
    },
    /// The outcome of commands that this node forwarded.
    Forwarded {
        /// The node that they were forwarded to.
        from: NodeId,
        /// The id of the request.
        id: u64,
        /// The replies, or the refusal.
        outcome: Outcome,
    },
    /// A part of a large outcome.
    Piece {
        /// The responding node.
        from: NodeId,
        /// The id of the request.
        id: u64,
        /// The bytes, and their offset in the outcome.
        piece: Piece,
    },
    /// A question about the outcome of a forwarded write, or its answer.
    Inquiry {
        /// The sending node.
        from: NodeId,
        /// The id of the write's request.
        id: u64,
        /// The question or answer.
        inquiry: Inquiry,
    },
    /// A keep-alive: the unanswered requests that were forwarded to that node are not lost, but take long.
    Working {
        /// The node that has the requests.
        from: NodeId,
    },
    /// That node is running, but slow work delays its messages. See [`crate::Watchdog`].
    Stalled {
        /// The stalled node.
        from: NodeId,
        /// Whether it led the shard after its last turn.
        leads: bool,
    },
    /// A message about a forwarded blocking command, in either direction.
    Waiting {
        /// The sending node.
        from: NodeId,
        /// The id of the command's request.
        id: u64,
        /// The command's new state.
        update: WaitUpdate,
    },
    /// A message about the events of the shard.
    Feed {
        /// The sending node.
        from: NodeId,
        /// The decoded message.
        message: Feed,
    },
    /// A sample of the keys that the leader reads.
    HotKeys(Vec<(base::Db, Vec<u8>)>),
    /// A payload of the outbox could not be queued for sending, so it certainly did not arrive.
    Unsent {
        /// The destination of the payload.
        to: NodeId,
        /// The range of the ids of the forwarded requests in the payload.
        forwards: Range<u64>,
    },
    /// A connection was lost, possibly with payloads in both directions.
    Lost(NodeId),
    /// A connection was established.
    Greeted(NodeId),
}

impl FromPeer {
    /// The answer of a node whose shards have not started. The sender of forwarded commands must learn that they had no effect.
    pub fn refusal_before_start(&self, shard: ShardId) -> Option<Envelope> {
        self.refusal(shard, Refusal::NotLeader { leader: None })
    }

    pub(crate) fn refusal(&self, shard: ShardId, refusal: Refusal) -> Option<Envelope> {
        let FromPeer::Forward { from, id, .. } = self else {
            return None;
        };
        let mut outbox = Outbox::default();
        outbox.put_forwarded(*from, shard, *id, &Err(refusal));
        outbox.drain().next()
    }
}
