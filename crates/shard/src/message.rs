//! The wire encoding of Raft messages.
//!
//! # Layout
//! All numbers after the first two bytes are LEB128 varints.
//!
//! | field | content |
//! | --- | --- |
//! | 1 byte | [`FORMAT`] |
//! | 1 byte | the type, as an index into [`TYPES`] |
//! | to, from | replica ids |
//! | term, log term, index, commit, commit term, reject (0 or 1), reject hint | as in Raft, except as listed below |
//! | context | length, bytes |
//! | entries | count, then for each: term, index, length, [payload](crate::entry) |
//! | snapshot | only in a snapshot message: term, index, file size in bytes, length, membership; from format 3 on also its [`TermStarts`] |
//!
//! Any further bytes belong to newer minor versions, and are ignored.
//!
//! # Fields that Raft ignores
//! Piccolo uses these for its own information. Nodes of an older format ignore them too.
//!
//! | message | field | meaning | since format |
//! | --- | --- | --- | --- |
//! | heartbeat response | reject hint | the sender's election timeout in ms, or 0 if it is not reported | 1 |
//! | append or heartbeat response | commit term | 1 if the sender's disk is full; from format 3 on, 2 if only the log's reserved space is left ([`Priority`](crate::Priority)) | 1 |
//! | append or heartbeat response, unless it rejects | log term | 1 if appends to the sender must not be delayed | 1 |
//! | heartbeat | reject hint | the remaining [grace period](crate::pacing) in ms, during which the follower does not campaign | after 1 |
//! | vote request | reject hint | 1 if the candidate takes into account that a voter may have lost entries (`Suspicion`) | 2 |
//! | append, snapshot | reject hint | 1 if a learner whose committed entries contradict the leader's is to be replaced, not kept | 2 |
//! | vote or append response | context | the sender's [`Suspicion`](crate::Suspicion): why it may have lost entries that it acknowledged | 2 |
//! | append | commit term | 1 if the entries may use the reserved space of the follower's log | 3 |
//! | vote response | reject hint | 1 if the election is to skip terms, which a disk restored from a copy may have forgotten | 3 |
//! | heartbeat | index | the ms for which the follower must not vote for others; older followers use their election timeout | 4 |

use base::layout::{Layout, Omitted, Versioned};
use base::varint::{VarintError, put, put_bytes, take, take_bytes};
use bytes::Bytes;
use cluster_map::{Membership, TermStarts};
use raft::eraftpb::{Message, MessageType};
use thiserror::Error;

use crate::entry;

/// The format that this program writes.
const FORMAT: u8 = 1;

/// An upper estimate of the size of most messages without their entries.
const HEAD_BYTES: usize = 48;
/// An upper bound on the size of an entry without its payload.
const ENTRY_HEAD_BYTES: usize = 30;
/// A payload of at least this size at the end of a message is shared instead of copied. Raft puts no entry after a very large one.
const SHARED_BYTES: usize = 128 << 10;

/// The message types that are sent, indexed by their type byte.
const TYPES: [MessageType; 13] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// Why a message was dropped. Raft treats that like message loss in the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// The message ends too early.
    #[error("truncated Raft message")]
    Truncated,
    /// The named field has an invalid value.
    #[error("the Raft message has an invalid {0}")]
    Field(&'static str),
    /// The message has a format that this version cannot read.
    #[error("the Raft message has format {0}, this version reads format {FORMAT}")]
    Format(u8),
    /// The message is for another replica, which was removed from this node or is not created yet.
    #[error("the Raft message is for replica {0}, which is not on this node")]
    NotHere(u64),
}

/// The description of a snapshot, which a snapshot message carries instead of the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) bytes: u64,
    pub(crate) membership: Membership,
    pub(crate) term_starts: TermStarts,
}

/// Whether an encoded message is a heartbeat, a vote request, or a response to either. These are small and useful only if they arrive
/// soon, so they may overtake all other messages.
pub fn is_urgent(message: &[u8]) -> bool {
    let kind = message
        .get(1)
        .and_then(|&kind| TYPES.get(usize::from(kind)));
    matches!(
        kind,
        Some(
            MessageType::MsgHeartbeat
                | MessageType::MsgHeartbeatResponse
                | MessageType::MsgRequestVote
                | MessageType::MsgRequestVoteResponse
                | MessageType::MsgRequestPreVote
                | MessageType::MsgRequestPreVoteResponse
        )
    )
}

/// Appends the encoded message to `out`, and returns the bytes that must follow it: none, or the shared payload of its last entry. A
/// snapshot message needs an `offer`.
#[must_use]
pub(crate) fn encode(message: &Message, offer: Option<&Offer>, out: &mut Vec<u8>) -> Bytes {
    let kind = TYPES
        .iter()
        .position(|&kind| kind == message.get_msg_type())
        .expect("Raft sends no other type");
    let payloads = message.entries.iter().map(entry::payload);
    let entries = payloads.map(|payload| payload.len() + ENTRY_HEAD_BYTES);
    let last = message.entries.last().map(entry::payload_bytes);
    let tail = last.filter(|payload| payload.len() >= SHARED_BYTES && offer.is_none());
    out.reserve(HEAD_BYTES + entries.sum::<usize>() - tail.map_or(0, Bytes::len));
    out.extend_from_slice(&[FORMAT, kind as u8]);
    for number in [
        message.to,
        message.from,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        u64::from(message.reject),
        message.reject_hint,
    ] {
        put(out, number);
    }
    put_bytes(out, &message.context);
    put(out, message.entries.len() as u64);
    for (count, entry) in (1..).zip(&message.entries) {
        put(out, entry.term);
        put(out, entry.index);
        if let Some(tail) = tail.filter(|_| count == message.entries.len()) {
            put(out, tail.len() as u64);
            return tail.clone();
        }
        put_bytes(out, entry::payload(entry));
    }
    if let Some(offer) = offer {
        put(out, offer.term);
        put(out, offer.index);
        put(out, offer.bytes);
        let mut members = Vec::new();
        offer.membership.encode(&mut members);
        put_bytes(out, &members);
        <Omitted>::put(&offer.term_starts, out);
    }
    Bytes::new()
}

/// Decodes the output of [`encode`].
pub(crate) fn decode(mut bytes: &[u8]) -> Result<(Message, Option<Offer>), MessageError> {
    let bytes = &mut bytes;
    let format = take_byte(bytes)?;
    if format != FORMAT {
        return Err(MessageError::Format(format));
    }
    let kind = *TYPES
        .get(usize::from(take_byte(bytes)?))
        .ok_or(MessageError::Field("type"))?;
    let mut message = Message::default();
    message.set_msg_type(kind);
    for field in [
        &mut message.to,
        &mut message.from,
        &mut message.term,
        &mut message.log_term,
        &mut message.index,
        &mut message.commit,
        &mut message.commit_term,
    ] {
        *field = take(bytes)?;
    }
    message.reject = match take(bytes)? {
        0 => false,
        1 => true,
        _ => return Err(MessageError::Field("rejection")),
    };
    message.reject_hint = take(bytes)?;
    message.context = take_bytes(bytes)?.to_vec().into();
    let count = take(bytes)?;
    // Each entry takes at least three bytes, so this check bounds the allocation by the size of the message.
    if count > bytes.len() as u64 / 3 {
        return Err(MessageError::Truncated);
    }
    let mut entries = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let term = take(bytes)?;
        let index = take(bytes)?;
        entries.push(entry::from_payload(
            term,
            index,
            take_bytes(bytes)?.to_vec(),
        ));
    }
    if !contiguous(&message, &entries) {
        return Err(MessageError::Field("sequence of entries"));
    }
    message.entries = entries.into();
    let offer = if kind == MessageType::MsgSnapshot {
        Some(Offer {
            term: take(bytes)?,
            index: take(bytes)?,
            bytes: take(bytes)?,
            membership: Membership::decode(take_bytes(bytes)?)
                .map_err(|_| MessageError::Field("membership"))?,
            term_starts: <Omitted>::decode(bytes, "starts of terms").unwrap_or_default(),
        })
    } else {
        None
    };
    Ok((message, offer))
}

/// Whether the entries of an append have consecutive indexes. Raft assumes that, and panics otherwise.
fn contiguous(message: &Message, entries: &[raft::eraftpb::Entry]) -> bool {
    message.get_msg_type() != MessageType::MsgAppend
        || entries
            .iter()
            .zip(message.index.saturating_add(1)..)
            .all(|(entry, index)| entry.index == index)
}

fn take_byte(bytes: &mut &[u8]) -> Result<u8, MessageError> {
    let (&first, rest) = bytes.split_first().ok_or(MessageError::Truncated)?;
    *bytes = rest;
    Ok(first)
}

impl From<VarintError> for MessageError {
    fn from(error: VarintError) -> Self {
        match error {
            VarintError::Truncated => Self::Truncated,
            VarintError::Malformed => Self::Field("number"),
        }
    }
}

#[cfg(test)]
mod tests {
    use base::{NodeId, ReplicaId};
    use cluster_map::{Member, Role};
    use proptest::prelude::*;

    use super::*;

    fn message(
        (kind, numbers, reject, context, payloads): (usize, [u64; 8], bool, Vec<u8>, Vec<Vec<u8>>),
    ) -> Message {
        let mut message = Message::default();
        message.set_msg_type(TYPES[kind]);
        [
            message.to,
            message.from,
            message.term,
            message.log_term,
            message.index,
            message.commit,
            message.commit_term,
            message.reject_hint,
        ] = numbers;
        message.reject = reject;
        message.context = context.into();
        let entries: Vec<_> = payloads
            .into_iter()
            .zip(message.index + 1..)
            .map(|(payload, index)| entry::from_payload(3, index, payload))
            .collect();
        message.entries = entries.into();
        message
    }

    proptest! {
        #[test]
        fn messages_read_back_and_no_prefix_does(
            parts in (
                0..TYPES.len(),
                prop::array::uniform8(0..u64::MAX / 2),
                any::<bool>(),
                prop::collection::vec(any::<u8>(), 0..10),
                prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 0..4),
            )
        ) {
            let message = message(parts);
            let offer = (message.get_msg_type() == MessageType::MsgSnapshot).then(|| Offer {
                term: 1,
                index: 2,
                bytes: 3,
                term_starts: TermStarts::default(),
                membership: Membership::new([Member { replica: ReplicaId(4), node: NodeId(5), role: Role::Learner }]),
            });
            let mut bytes = Vec::new();
            prop_assert!(encode(&message, offer.as_ref(), &mut bytes).is_empty());
            let type_name = format!("{:?}", message.get_msg_type());
            let is_small = type_name.contains("Heartbeat") || type_name.contains("Vote");
            prop_assert_eq!(is_urgent(&bytes), is_small, "{}", type_name);
            for cut in 0..bytes.len() {
                prop_assert!(decode(&bytes[..cut]).is_err());
            }
            bytes.push(42);
            prop_assert_eq!(decode(&bytes), Ok((message, offer)));
        }

        #[test]
        fn other_bytes_are_refused_or_read_but_never_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..200)
        ) {
            drop(decode(&[&[FORMAT], &bytes[..]].concat()));
        }
    }

    #[test]
    fn a_gap_between_entries_is_refused() {
        let mut message = message((0, [1; 8], false, Vec::new(), vec![vec![1], vec![2]]));
        message.entries[1].index = 9;
        let mut bytes = Vec::new();
        assert!(encode(&message, None, &mut bytes).is_empty());
        assert_eq!(
            decode(&bytes),
            Err(MessageError::Field("sequence of entries"))
        );
    }

    #[test]
    fn a_large_last_entry_is_shared() {
        let payloads = vec![vec![1; SHARED_BYTES], vec![2], vec![3; SHARED_BYTES]];
        let message = message((0, [1; 8], false, Vec::new(), payloads));
        let mut bytes = Vec::new();
        let tail = encode(&message, None, &mut bytes);
        assert_eq!(tail.as_ptr(), message.entries[2].data.as_ptr());
        bytes.extend_from_slice(&tail);
        assert!(decode(&bytes) == Ok((message, None)));
    }

    #[test]
    fn another_format_is_refused_by_name() {
        assert_eq!(decode(&[9, 0]), Err(MessageError::Format(9)));
    }
}
