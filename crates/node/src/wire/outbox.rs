//! Batches the outgoing messages of a turn, so that each node gets one payload, plus one for urgent messages.

use std::ops::Range;

use base::{Db, NodeId, ShardId, varint};
use bytes::Bytes;
use engine::Reply;
use engine::wire::{CUT_BYTES, encode_pieces};
use shard::Origin;

use crate::wire::outcome;
use crate::wire::{Feed, Inquiry, Kind, Outcome, VERSION, WaitUpdate};

/// A new payload begins at this size, so that several large replies together do not exceed the connection's message limit.
const PAYLOAD_BYTES: usize = 64 << 20;
/// Replies that take more memory than this travel in pieces.
const WHOLE_BYTES: usize = 4 << 20;
/// The initial capacity of a payload.
const FIRST_BYTES: usize = 256;

/// Items for other nodes, batched into payloads.
#[derive(Debug, Default)]
pub struct Outbox {
    envelopes: Vec<Envelope>,
}

/// A payload for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The destination.
    pub to: NodeId,
    /// The encoded items.
    pub payload: Vec<u8>,
    /// The end of the payload, if that is a large log entry or a piece of a large reply: it is shared, not copied.
    pub tail: Bytes,
    /// The range of the ids of the forwarded requests in the payload. It contains no id of a request that goes to the same node in
    /// another payload. [`FromPeer::Unsent`](crate::FromPeer::Unsent) reports it if the payload cannot be sent.
    pub forwards: Range<u64>,
    /// Whether the payload may overtake others in the send queue.
    pub is_urgent: bool,
    /// Whether the payload has replies that must not be dropped even if the send queue is full. Their number is bounded anyway, because
    /// the peer's clients wait for them before they send more.
    pub is_owed: bool,
}

impl Envelope {
    /// Copies the tail into the payload.
    pub fn join(&mut self) {
        self.payload
            .extend_from_slice(&std::mem::take(&mut self.tail));
    }

    fn note_forward(&mut self, id: u64) {
        if self.forwards.is_empty() {
            self.forwards.start = id;
        }
        self.forwards.end = id + 1;
    }
}

impl Outbox {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.envelopes.is_empty()
    }

    /// Adds an item whose body `write` appends.
    ///
    /// # Panics
    /// If the body is longer than 4 GiB; nothing that is sent comes near that.
    pub fn put(&mut self, to: NodeId, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) {
        self.put_in(to, false, kind, write);
    }

    /// Like [`Outbox::put`], but returns the payload that holds the item.
    fn put_in(
        &mut self,
        to: NodeId,
        is_urgent: bool,
        kind: Kind,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> &mut Envelope {
        let envelope = self.open(to, is_urgent);
        let payload = &mut envelope.payload;
        payload.push(kind as u8);
        let start = payload.len();
        payload.extend_from_slice(&[0; 4]);
        write(payload);
        let length = u32::try_from(payload.len() - start - 4).expect("an item is below 4 GiB");
        payload[start..start + 4].copy_from_slice(&length.to_le_bytes());
        envelope
    }

    /// Adds a message between two replicas.
    pub fn put_raft(&mut self, to: NodeId, shard: ShardId, mut message: Vec<u8>) {
        self.put_in(to, shard::is_urgent(&message), Kind::Raft, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.append(&mut message);
        });
    }

    /// Adds a message between two replicas that ends with `tail`. Unless that is empty, it gets a payload of its own.
    ///
    /// # Panics
    /// As [`Outbox::put`].
    pub fn put_raft_with_tail(
        &mut self,
        to: NodeId,
        shard: ShardId,
        message: Vec<u8>,
        tail: Bytes,
    ) {
        if tail.is_empty() {
            return self.put_raft(to, shard, message);
        }
        self.put_with_tail(to, Kind::Raft, &[&shard.0.to_le_bytes(), &message], tail);
    }

    fn put_with_tail(&mut self, to: NodeId, kind: Kind, head: &[&[u8]], tail: Bytes) {
        let head = head.concat();
        let length = u32::try_from(head.len() + tail.len()).expect("an item is below 4 GiB");
        self.envelopes.push(Envelope {
            to,
            payload: [&[VERSION, kind as u8][..], &length.to_le_bytes(), &head].concat(),
            tail,
            forwards: 0..0,
            is_urgent: false,
            is_owed: kind == Kind::Piece,
        });
    }

    /// Adds commands for the leader: of the kind [`Kind::Forward`] or [`Kind::ForwardAgain`]. Ids only ever grow.
    pub(crate) fn put_forward(
        &mut self,
        to: NodeId,
        kind: Kind,
        shard: ShardId,
        id: u64,
        last_term: u64,
        commands: impl FnOnce(&mut Vec<u8>),
    ) {
        let envelope = self.put_in(to, false, kind, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&id.to_le_bytes());
            out.extend_from_slice(&last_term.to_le_bytes());
            commands(out);
        });
        envelope.note_forward(id);
    }

    /// Adds a message about a blocking command. A `WaitUpdate::Accepted` counts as a forwarded request, so its id must exceed all
    /// earlier ones.
    pub(crate) fn put_waiting(&mut self, to: NodeId, shard: ShardId, id: u64, update: WaitUpdate) {
        let envelope = self.put_in(to, false, Kind::Waiting, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&id.to_le_bytes());
            update.encode(out);
        });
        if let WaitUpdate::Accepted { .. } = update {
            envelope.note_forward(id);
        }
    }

    /// Adds a question about the outcome of a forwarded write, or its answer.
    pub(crate) fn put_inquiry(&mut self, to: NodeId, shard: ShardId, id: u64, inquiry: &Inquiry) {
        self.put(to, Kind::Inquiry, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&id.to_le_bytes());
            inquiry.encode(out);
        });
    }

    /// Adds a message about the events of a shard.
    pub(crate) fn put_feed(&mut self, to: NodeId, shard: ShardId, message: &Feed) {
        self.put(to, Kind::Feed, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            message.encode(out);
        });
    }

    /// Adds a sample of the keys that the leader reads, for a follower.
    pub(crate) fn put_hot_keys(&mut self, to: NodeId, shard: ShardId, keys: &[(Db, Vec<u8>)]) {
        self.put(to, Kind::HotKeys, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            for (db, key) in keys {
                out.push(db.number());
                varint::put_bytes(out, key);
            }
        });
    }

    /// Adds the outcome of a forwarded request.
    pub fn put_forwarded(
        &mut self,
        to: NodeId,
        shard: ShardId,
        id: u64,
        outcome: &Outcome,
    ) -> &mut Envelope {
        self.put_in(to, false, Kind::Forwarded, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&id.to_le_bytes());
            outcome::encode(outcome, out);
        })
    }

    /// Adds the replies to a forwarded request; see [`Envelope::is_owed`]. Large replies are never dropped and go in
    /// pieces, so that their size is unlimited and neither node holds them twice.
    pub(crate) fn put_replies(
        &mut self,
        Origin { node, id }: Origin,
        shard: ShardId,
        replies: Vec<Reply<'static>>,
        is_owed: bool,
    ) {
        let memory_bytes: usize = replies.iter().map(Reply::memory_bytes).sum();
        if memory_bytes <= WHOLE_BYTES {
            return self.put_forwarded(node, shard, id, &Ok(replies)).is_owed |= is_owed;
        }
        let pieces = encode_pieces(replies);
        let (total, mut offset) = (pieces.iter().map(Vec::len).sum(), 0);
        for mut rest in pieces.into_iter().map(Bytes::from) {
            while !rest.is_empty() {
                let piece = rest.split_to(rest.len().min(CUT_BYTES));
                let numbers = [total, offset, memory_bytes].map(|it| (it as u64).to_le_bytes());
                let head = [
                    &shard.0.to_le_bytes()[..],
                    &id.to_le_bytes(),
                    numbers.as_flattened(),
                ];
                offset += piece.len();
                self.put_with_tail(node, Kind::Piece, &head, piece);
            }
        }
    }

    /// Adds a keep-alive for the requests that `to` has forwarded.
    pub(crate) fn put_working(&mut self, to: NodeId, shard: ShardId) {
        self.put_in(to, true, Kind::Working, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
        });
    }

    /// Adds the notice that this node is alive, but slow work delays its messages. `leads` says whether it leads `shard`.
    pub fn put_stalled(&mut self, to: NodeId, shard: ShardId, leads: bool) {
        self.put_in(to, true, Kind::Stalled, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.push(leads.into());
        });
    }

    /// Removes all payloads. Those for one node come in the order in which they must be sent.
    pub fn drain(&mut self) -> impl Iterator<Item = Envelope> + '_ {
        self.envelopes.drain(..)
    }

    /// The payload to which the next item for that node is added.
    fn open(&mut self, to: NodeId, is_urgent: bool) -> &mut Envelope {
        let of_node = |envelope: &Envelope| envelope.to == to && envelope.is_urgent == is_urgent;
        let found = self.envelopes.iter().rposition(of_node);
        let is_open = |envelope: &Envelope| {
            envelope.payload.len() < PAYLOAD_BYTES && envelope.tail.is_empty()
        };
        let found = found.filter(|&at| is_open(&self.envelopes[at]));
        let at = found.unwrap_or_else(|| {
            let mut payload = Vec::with_capacity(FIRST_BYTES);
            payload.push(VERSION);
            self.envelopes.push(Envelope {
                to,
                payload,
                tail: Bytes::new(),
                forwards: 0..0,
                is_urgent,
                is_owed: false,
            });
            self.envelopes.len() - 1
        });
        &mut self.envelopes[at]
    }
}
