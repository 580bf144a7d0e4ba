//! The encoding of the outcome of forwarded commands.
//!
//! Either 0, the number of replies u32 and the replies as [`engine::wire`] writes them, or a [`Refusal`].

use base::field::DecodeError;
use base::layout::{Last, Layout, Plain};
use engine::Reply;
use shard::Refusal;
use thiserror::Error;

/// The result of forwarded commands: a reply for each, or a refusal of all.
pub type Outcome = Result<Vec<Reply<'static>>, Refusal>;

/// Why an outcome cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OutcomeError {
    /// The bytes end too early, or continue after the end.
    #[error("unexpected length")]
    Length,
    /// The type is unknown, so a later version wrote the outcome.
    #[error("unknown type {0}")]
    Kind(u8),
    /// A reply cannot be read.
    #[error("{0}")]
    Reply(#[from] engine::wire::WireError),
}

/// A piece of large replies, as [`engine::wire::encode_pieces`] writes them: the length of all pieces, the offset of this one and the
/// memory of the replies, u64 each, then its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    total: u64,
    offset: u64,
    memory_bytes: u64,
    bytes: Vec<u8>,
}

/// The pieces that have arrived.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    all: Vec<Vec<u8>>,
    bytes: u64,
}

impl Piece {
    pub(crate) fn decode(mut bytes: &[u8]) -> Result<Piece, OutcomeError> {
        let mut number = || {
            let number = base::field::take(&mut bytes).map(u64::from_le_bytes);
            number.ok_or(OutcomeError::Length)
        };
        Ok(Piece {
            total: number()?,
            offset: number()?,
            memory_bytes: number()?,
            bytes: bytes.to_vec(),
        })
    }

    /// The memory that the replies need beyond that of the earlier pieces.
    pub(crate) fn needed_bytes(&self) -> usize {
        usize::try_from(self.memory_bytes.saturating_sub(self.offset)).unwrap_or(usize::MAX)
    }

    pub(crate) fn is_last(&self) -> bool {
        self.offset.saturating_add(self.bytes.len() as u64) >= self.total
    }

    /// Adds this piece to the earlier ones, and returns the outcome after the last. The outcome is uncertain if a piece was lost or
    /// damaged.
    pub(crate) fn join(self, earlier: &mut Pieces) -> Option<Outcome> {
        if self.offset != earlier.bytes {
            return Some(Err(Refusal::Uncertain));
        }
        let is_last = self.is_last();
        earlier.bytes += self.bytes.len() as u64;
        earlier.all.push(self.bytes);
        let decoded = is_last.then(|| engine::wire::decode_pieces(std::mem::take(earlier).all));
        decoded.map(|replies| replies.map_err(|_| Refusal::Uncertain))
    }
}

pub(crate) fn encode(outcome: &Outcome, out: &mut Vec<u8>) {
    match outcome {
        Ok(replies) => encode_replies(replies, out),
        Err(refusal) => Plain::put(refusal, out),
    }
}

pub(crate) fn encode_replies(replies: &[Reply<'_>], out: &mut Vec<u8>) {
    out.push(0);
    // The count fits, because the size of a request is limited and each command takes some bytes.
    out.extend_from_slice(&(replies.len() as u32).to_le_bytes());
    for reply in replies {
        engine::wire::encode(reply, out);
    }
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Outcome, OutcomeError> {
    let [0, rest @ ..] = bytes else {
        return match <Last>::decode(bytes, "outcome") {
            Ok(refusal) => Ok(Err(refusal)),
            Err(DecodeError::Kind { found, .. }) => Err(OutcomeError::Kind(found)),
            Err(_) => Err(OutcomeError::Length),
        };
    };
    let (count, mut rest) = rest.split_first_chunk().ok_or(OutcomeError::Length)?;
    let count = u32::from_le_bytes(*count) as usize;
    // The count is untrusted, and a reply takes much more memory than its smallest encoding of one byte.
    let mut replies = Vec::with_capacity(count.min(rest.len()).min(AHEAD));
    for _ in 0..count {
        replies.push(engine::wire::decode(&mut rest)?);
    }
    if rest.is_empty() {
        Ok(Ok(replies))
    } else {
        Err(OutcomeError::Length)
    }
}

/// The most replies for which memory is reserved before they are decoded.
const AHEAD: usize = 1024;
