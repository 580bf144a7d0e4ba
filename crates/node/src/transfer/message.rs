//! The two messages of a snapshot transfer. Later versions may append fields to either.

use base::field::{DecodeError, Fields};
use base::layout::{Decoded, Layout, MayBeZero, Plain, require};
use base::{layout, tagged};
use thiserror::Error;
use wal::SnapshotId;

/// A request for a range of a snapshot's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The snapshot's id on the sending node.
    pub id: SnapshotId,
    /// The offset of the first byte.
    pub offset: u64,
    /// The number of bytes. The last piece may have fewer.
    pub bytes: u32,
}

/// The answer to a [`Fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chunk<'a> {
    /// The snapshot in the request.
    pub id: SnapshotId,
    /// The offset in the request.
    pub offset: u64,
    /// The bytes, or the reason why there are none.
    pub content: Content<'a>,
}

/// The content of a [`Chunk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// A part of the snapshot.
    Piece {
        /// The length of all that the transfer sends: the snapshot file, plus any value segments and the list of them.
        length: u64,
        /// The checksum of the whole snapshot; see [`wal::SnapshotReader::checksum`].
        checksum: u32,
        /// The requested bytes, or those up to the end of the stream.
        bytes: &'a [u8],
    },
    /// The sender does not have this snapshot, or no longer has it.
    Gone,
    /// The sender is at its limit of transfers, and the receiver should retry later.
    Busy,
}

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// The message ends too early.
    #[error("truncated snapshot transfer message")]
    Truncated,
    /// The content type is unknown, so a later version has sent it.
    #[error("unknown snapshot transfer message type {0}")]
    Content(u8),
    /// The bytes of a piece do not match their checksum.
    #[error("snapshot chunk checksum mismatch")]
    Checksum,
}

/// The only value that these messages validate is a checksum.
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
        Plain::put(&base::crc32c(bytes), out);
        Plain::put(bytes, out);
    }

    fn read(fields: &mut Fields<'a>, name: &'static str) -> Decoded<&'a [u8]> {
        let (crc, bytes): (u32, &[u8]) = (fields.read(name)?, fields.read(name)?);
        require(bytes, |bytes| crc == base::crc32c(bytes), name)
    }
}

impl Fetch {
    /// Appends the encoded form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Plain::put(self, out);
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// The message is truncated.
    pub fn decode(body: &[u8]) -> Result<Fetch, MessageError> {
        Ok(Plain::decode(body, "fetch")?)
    }
}

impl<'a> Chunk<'a> {
    /// Appends the encoded form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Plain::put(self, out);
    }

    /// Decodes an answer.
    ///
    /// # Errors
    /// The message is truncated, of an unknown type, or damaged.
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
