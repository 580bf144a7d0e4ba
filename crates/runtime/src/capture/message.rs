//! The requests and replies of a capture.

use base::field::take;
use base::{NodeId, ShardId};

/// Layout: kind u8, id u64, shard u32, two u64 arguments, then bytes to the end. Little-endian.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Message {
    /// Chosen by the requester, and repeated in the reply.
    pub(crate) id: u64,
    pub(crate) shard: ShardId,
    pub(crate) body: Body,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Body {
    /// Answered by `Index` at the leader, by `Redirect` elsewhere.
    ReadIndex,
    /// Answered by `Index` once the replica has applied that index and writes no snapshot for another capture.
    Ready {
        index: u64,
    },
    /// Begins a snapshot at or after that index. Answered by `Index`, or by `Occupied` if another capture came first.
    Begin {
        index: u64,
    },
    /// `file` is the id of a `Begin`. Answered by `Index` once the snapshot is written.
    Open {
        file: u64,
    },
    /// Follows `Open`. Answered by `Chunk`, which is empty past the end.
    Read {
        file: u64,
        chunk: u64,
    },
    /// Has the id of a `Begin`. Not answered.
    Close,
    Index(u64),
    Redirect(NodeId),
    Chunk(Vec<u8>),
    Unavailable(String),
    Disk(String),
    Occupied,
}

impl Message {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (kind, first, second, bytes): (u8, u64, u64, &[u8]) = match &self.body {
            Body::ReadIndex => (1, 0, 0, &[]),
            Body::Open { file } => (2, *file, 0, &[]),
            Body::Read { file, chunk } => (3, *file, *chunk, &[]),
            Body::Close => (4, 0, 0, &[]),
            Body::Index(index) => (5, *index, 0, &[]),
            Body::Redirect(node) => (6, node.0, 0, &[]),
            Body::Chunk(bytes) => (7, 0, 0, bytes),
            Body::Unavailable(reason) => (8, 0, 0, reason.as_bytes()),
            Body::Disk(reason) => (9, 0, 0, reason.as_bytes()),
            Body::Ready { index } => (10, *index, 0, &[]),
            Body::Begin { index } => (11, *index, 0, &[]),
            Body::Occupied => (12, 0, 0, &[]),
        };
        out.push(kind);
        out.extend(self.id.to_le_bytes());
        out.extend(self.shard.0.to_le_bytes());
        out.extend(first.to_le_bytes());
        out.extend(second.to_le_bytes());
        out.extend_from_slice(bytes);
    }

    /// None if it is truncated, or of an unknown kind.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Message> {
        let ([kind], id, shard) = (take(&mut bytes)?, take(&mut bytes)?, take(&mut bytes)?);
        let [id, first, second] =
            [id, take(&mut bytes)?, take(&mut bytes)?].map(u64::from_le_bytes);
        let text = || String::from_utf8_lossy(bytes).into_owned();
        let body = match kind {
            1 => Body::ReadIndex,
            2 => Body::Open { file: first },
            3 => Body::Read {
                file: first,
                chunk: second,
            },
            4 => Body::Close,
            5 => Body::Index(first),
            6 => Body::Redirect(NodeId(first)),
            7 => Body::Chunk(bytes.to_vec()),
            8 => Body::Unavailable(text()),
            9 => Body::Disk(text()),
            10 => Body::Ready { index: first },
            11 => Body::Begin { index: first },
            12 => Body::Occupied,
            _ => return None,
        };
        let shard = ShardId(u32::from_le_bytes(shard));
        Some(Message { id, shard, body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_and_truncation_is_refused() {
        let mut known = 0;
        for kind in 0..=u8::MAX {
            let bytes: Vec<u8> = [kind].into_iter().chain(1..40).collect();
            assert!((0..29).all(|len| Message::decode(&bytes[..len]).is_none()));
            if let Some(message) = Message::decode(&bytes) {
                let mut again = Vec::new();
                message.encode(&mut again);
                assert_eq!(Message::decode(&again), Some(message));
                known += 1;
            }
        }
        assert_eq!(known, 12);
    }
}
