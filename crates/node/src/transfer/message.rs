//! What the two sides say to each other. Later versions may append to either message.

use base::field::{DecodeError, Fields};
use base::layout::{Decoded, Layout, MayBeZero, Plain, require};
use base::{layout, tagged};
use thiserror::Error;
use wal::SnapshotId;

/// "Give me so many bytes of that snapshot from there on."
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// Which snapshot; the replica is the one whose it is, that of the node asked.
    pub id: SnapshotId,
    /// From where on.
    pub offset: u64,
    /// How many, fewer at the end.
    pub bytes: u32,
}

/// The answer to a [`Fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk<'a> {
    /// As asked.
    pub id: SnapshotId,
    /// As asked.
    pub offset: u64,
    /// What there is.
    pub content: Content<'a>,
}

/// What a [`Chunk`] says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// A part of the snapshot.
    Piece {
        /// The length of the whole.
        length: u64,
        /// The checksum of the whole, see [`wal::SnapshotReader::checksum`].
        checksum: u32,
        /// The bytes at the offset: as many as were asked for, or as there are.
        bytes: &'a [u8],
    },
    /// There is no such snapshot here, or not any more.
    Gone,
    /// Enough others are being served; ask again later.
    Busy,
}

/// A body that cannot be understood.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// It ends too early.
    #[error("truncated snapshot transfer message")]
    Truncated,
    /// A later version wrote it.
    #[error("unknown snapshot transfer message type {0}")]
    Content(u8),
    /// The bytes are not those that were sent.
    #[error("snapshot chunk checksum mismatch")]
    Checksum,
}

/// Only a checksum can be an invalid value.
impl From<DecodeError> for MessageError {
    fn from(error: DecodeError) -> MessageError {
        match error {
            DecodeError::Kind { found, .. } => MessageError::Content(found),
            DecodeError::Value(_) => MessageError::Checksum,
            _ => MessageError::Truncated,
        }
    }
}

layout!(Fetch {
    id: Id,
    offset,
    bytes
});
layout!(Chunk<'a> { id: Id, offset, content });
tagged!(Content<'a>, "chunk", { 1 => Piece { length, checksum, bytes: Checked }, 2 => Gone, 3 => Busy });

struct Id;

layout!(SnapshotId as Id { shard, replica: MayBeZero, term, index });

/// Bytes after their CRC-32C.
struct Checked;

impl<'a> Layout<'a, &'a [u8]> for Checked {
    fn put(bytes: &&[u8], out: &mut Vec<u8>) {
        Plain::put(&crc32c::crc32c(bytes), out);
        Plain::put(bytes, out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<&'a [u8]> {
        let (crc, bytes): (u32, &[u8]) = (fields.read(name)?, fields.read(name)?);
        require(bytes, |bytes| crc == crc32c::crc32c(bytes), name)
    }
}

impl Fetch {
    /// Appends the encoded form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Plain::put(self, out);
    }

    /// Reads it.
    ///
    /// # Errors
    /// [`MessageError::Truncated`].
    pub fn decode(body: &[u8]) -> Result<Fetch, MessageError> {
        Ok(Plain::decode(body, "fetch")?)
    }
}

impl<'a> Chunk<'a> {
    /// Appends the encoded form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Plain::put(self, out);
    }

    /// Reads it.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn decode(body: &'a [u8]) -> Result<Chunk<'a>, MessageError> {
        Ok(Plain::decode(body, "chunk")?)
    }
}

#[cfg(test)]
mod tests {
    use base::{ReplicaId, ShardId};

    use super::*;

    const ID: SnapshotId = SnapshotId {
        shard: ShardId(3),
        replica: ReplicaId(1 << 40),
        term: 7,
        index: 900,
    };

    #[test]
    fn messages_read_back_and_no_cut_one_does() {
        let fetch = Fetch {
            id: ID,
            offset: 1 << 33,
            bytes: 65536,
        };
        let mut bytes = Vec::new();
        fetch.encode(&mut bytes);
        assert_eq!(Fetch::decode(&bytes), Ok(fetch));
        for end in 0..bytes.len() {
            let cut = Fetch::decode(&bytes[..end]);
            assert_eq!(cut, Err(MessageError::Truncated));
        }
        bytes.push(9);
        assert_eq!(Fetch::decode(&bytes), Ok(fetch), "later versions append");

        let piece = Content::Piece {
            length: 1 << 34,
            checksum: 5,
            bytes: b"some bytes",
        };
        for content in [piece, Content::Gone, Content::Busy] {
            let chunk = Chunk {
                id: ID,
                offset: 12,
                content,
            };
            let mut bytes = Vec::new();
            chunk.encode(&mut bytes);
            assert_eq!(Chunk::decode(&bytes), Ok(chunk));
            for end in 0..bytes.len() {
                Chunk::decode(&bytes[..end]).unwrap_err();
            }
            bytes.push(9);
            assert_eq!(Chunk::decode(&bytes), Ok(chunk), "later versions append");
        }
    }

    #[test]
    fn a_damaged_piece_is_refused() {
        let chunk = Chunk {
            id: ID,
            offset: 0,
            content: Content::Piece {
                length: 4,
                checksum: 1,
                bytes: b"abcd",
            },
        };
        let mut bytes = Vec::new();
        chunk.encode(&mut bytes);
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        assert_eq!(Chunk::decode(&bytes), Err(MessageError::Checksum));
        bytes[36] = 9;
        assert_eq!(Chunk::decode(&bytes), Err(MessageError::Content(9)));
    }

    #[test]
    fn messages_keep_their_bytes() {
        use crate::pins::{check, written};

        let (id, offset) = (ID, 12);
        let encode = |fetch: Fetch| written(|out| fetch.encode(out));
        let fetch = encode(Fetch {
            id,
            offset,
            bytes: 13,
        });
        check("fetch", [fetch], |bytes| {
            Fetch::decode(bytes).ok().map(encode)
        });

        let encode = |chunk: Chunk<'_>| written(|out| chunk.encode(out));
        let piece = Content::Piece {
            length: 14,
            checksum: 15,
            bytes: b"ab",
        };
        let chunks = [piece, Content::Gone, Content::Busy].map(|content| {
            encode(Chunk {
                id,
                offset,
                content,
            })
        });
        check("chunks", chunks, |bytes| {
            Chunk::decode(bytes).ok().map(encode)
        });
    }
}
