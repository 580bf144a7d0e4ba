//! What one turn has to say, gathered so that each node gets one payload, or two: what is urgent has its own.

use std::ops::Range;

use base::{Db, Feature, Format, NodeId, ShardId, varint};
use bytes::Bytes;
use commands::Reply;
use commands::wire::{CUT_BYTES, encode_pieces};
use shard::Origin;

use crate::wire::outcome;
use crate::wire::{Feed, Inquiry, Kind, Outcome, VERSION, WaitNews};

/// A payload is begun anew once it is this large, so that replies that are large one by one do not
/// grow over what a connection takes at once.
const PARCEL_BYTES: usize = 64 << 20;
/// Replies that take more memory than this travel in pieces.
const WHOLE_BYTES: usize = 4 << 20;
/// A payload begins with room for a few small items.
const FIRST_BYTES: usize = 256;

/// Items for other nodes, gathered into payloads.
#[derive(Debug, Default)]
pub struct Outbox {
    parcels: Vec<Parcel>,
}

/// A payload for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    /// Whom it is for.
    pub to: NodeId,
    /// The payload.
    pub payload: Vec<u8>,
    /// The end of the payload, if that is a large log entry or a piece of a large reply: it is shared, not copied.
    pub tail: Bytes,
    /// The ids of the forwards in it lie in this range, and no others that go to this node do. If the
    /// payload cannot be sent, [`FromPeer::Unsent`](crate::FromPeer::Unsent) tells so.
    pub forwards: Range<u64>,
    /// It should not wait behind others, and may overtake them.
    pub is_urgent: bool,
    /// It has replies that a full queue must not drop. The peer's clients wait for them, which bounds their number.
    pub is_owed: bool,
}

impl Parcel {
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
        self.parcels.is_empty()
    }

    /// Adds an item whose body `write` appends.
    ///
    /// # Panics
    /// If the body is longer than 4 GiB; nothing that is sent comes near that.
    pub fn put(&mut self, to: NodeId, kind: Kind, write: impl FnOnce(&mut Vec<u8>)) {
        self.put_in(to, false, kind, write);
    }

    /// Does that and gives the payload that the item is in.
    fn put_in(
        &mut self,
        to: NodeId,
        is_urgent: bool,
        kind: Kind,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> &mut Parcel {
        let parcel = self.open(to, is_urgent);
        let payload = &mut parcel.payload;
        payload.push(kind as u8);
        let start = payload.len();
        payload.extend_from_slice(&[0; 4]);
        write(payload);
        let length = u32::try_from(payload.len() - start - 4).expect("an item is below 4 GiB");
        payload[start..start + 4].copy_from_slice(&length.to_le_bytes());
        parcel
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
        self.parcels.push(Parcel {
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
        let parcel = self.put_in(to, false, kind, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&id.to_le_bytes());
            out.extend_from_slice(&last_term.to_le_bytes());
            commands(out);
        });
        parcel.note_forward(id);
    }

    /// Adds what becomes of a command that waits. An acceptance is a forward, whose id is greater than all before.
    pub(crate) fn put_waiting(&mut self, to: NodeId, shard: ShardId, id: u64, news: WaitNews) {
        let parcel = self.put_in(to, false, Kind::Waiting, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&id.to_le_bytes());
            news.encode(out);
        });
        if let WaitNews::Accepted { .. } = news {
            parcel.note_forward(id);
        }
    }

    /// Adds a question for the outcome of a forward, or its answer.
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

    /// Adds a [`FromPeer::HotKeys`](crate::FromPeer::HotKeys).
    pub(crate) fn put_hot_keys(&mut self, to: NodeId, shard: ShardId, keys: &[(Db, Vec<u8>)]) {
        self.put(to, Kind::HotKeys, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            for (db, key) in keys {
                out.push(db.number());
                varint::put_bytes(out, key);
            }
        });
    }

    /// Adds what became of a forward.
    pub fn put_forwarded(
        &mut self,
        to: NodeId,
        shard: ShardId,
        id: u64,
        outcome: &Outcome,
    ) -> &mut Parcel {
        self.put_in(to, false, Kind::Forwarded, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.extend_from_slice(&id.to_le_bytes());
            outcome::encode(outcome, out);
        })
    }

    /// The same for the replies to a forward; see [`Parcel::is_owed`]. From format 3 on, large ones are owed and go in pieces, so that no size is
    /// too large and neither node holds them twice.
    pub(crate) fn put_replies(
        &mut self,
        Origin { node, id }: Origin,
        shard: ShardId,
        replies: Vec<Reply<'static>>,
        is_owed: bool,
        format: Format,
    ) {
        let memory_bytes: usize = replies.iter().map(Reply::memory_bytes).sum();
        if memory_bytes <= WHOLE_BYTES || format.lacks(Feature::LargeReplies) {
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

    /// Adds that what that node forwarded takes long.
    pub(crate) fn put_working(&mut self, to: NodeId, shard: ShardId) {
        self.put_in(to, true, Kind::Working, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
        });
    }

    /// Adds a [`FromPeer::Stalled`](crate::FromPeer::Stalled).
    pub fn put_stalled(&mut self, to: NodeId, shard: ShardId, leads: bool) {
        self.put_in(to, true, Kind::Stalled, |out| {
            out.extend_from_slice(&shard.0.to_le_bytes());
            out.push(leads.into());
        });
    }

    /// Takes all payloads out, those for one node in the order in which they are to be sent.
    pub fn drain(&mut self) -> impl Iterator<Item = Parcel> + '_ {
        self.parcels.drain(..)
    }

    /// The payload for that node that is being filled.
    fn open(&mut self, to: NodeId, is_urgent: bool) -> &mut Parcel {
        let of_node = |parcel: &Parcel| parcel.to == to && parcel.is_urgent == is_urgent;
        let found = self.parcels.iter().rposition(of_node);
        let is_open =
            |parcel: &Parcel| parcel.payload.len() < PARCEL_BYTES && parcel.tail.is_empty();
        let found = found.filter(|&at| is_open(&self.parcels[at]));
        let at = found.unwrap_or_else(|| {
            let mut payload = Vec::with_capacity(FIRST_BYTES);
            payload.push(VERSION);
            self.parcels.push(Parcel {
                to,
                payload,
                tail: Bytes::new(),
                forwards: 0..0,
                is_urgent,
                is_owed: false,
            });
            self.parcels.len() - 1
        });
        &mut self.parcels[at]
    }
}
