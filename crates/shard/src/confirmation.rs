//! Lets several requests share one confirmation of their leader by a majority. See ADR 59.
//!
//! A commit in a term shows that a majority was still in that term, and so does a read that a majority has confirmed. Either one also
//! confirms the reads that the same leader answered earlier. So the reads of a cross-shard transaction need no heartbeat rounds of their
//! own, if a later request of that transaction is confirmed.

use engine::Reply;

/// How the leader is confirmed for a request. All variants except [`Confirmation::Own`] need format 5.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    /// The leader obtains a confirmation for this request.
    #[default]
    Own,
    /// The leader may answer this read without a confirmation. It then puts its term before the replies. The replies are valid only once a
    /// later request that [requires that term](Confirmation::Of) has been answered.
    Later,
    /// A [`Confirmation::Later`] read that the leader of this term has decided to answer unconfirmed.
    Owed(u64),
    /// Only the leader of this term may accept the request.
    Of(u64),
    /// The forwarding node's own replica was in this term when the node forwarded the request. With at most three voters, that replica and
    /// the leader of this term can form the majority, so that no heartbeat round is needed.
    SenderIn(u64),
}

impl Confirmation {
    /// Encodes a kind byte, and a term in 8 bytes, little-endian. The default is not encoded.
    pub(crate) fn encode(self) -> Option<[u8; 9]> {
        let (kind, term) = match self {
            Confirmation::Own => return None,
            Confirmation::Later | Confirmation::Owed(_) => (1, 0),
            Confirmation::Of(term) => (2, term),
            Confirmation::SenderIn(term) => (3, term),
        };
        let mut bytes = [kind; 9];
        bytes[1..].copy_from_slice(&term.to_le_bytes());
        Some(bytes)
    }

    pub(crate) fn decode([kind, term @ ..]: [u8; 9]) -> Option<Confirmation> {
        match kind {
            1 => Some(Confirmation::Later),
            2 => Some(Confirmation::Of(u64::from_le_bytes(term))),
            3 => Some(Confirmation::SenderIn(u64::from_le_bytes(term))),
            _ => None,
        }
    }

    /// Puts the term before the replies, if they are unconfirmed.
    pub(crate) fn mark(self, mut replies: Vec<Reply<'static>>) -> Vec<Reply<'static>> {
        if let Confirmation::Owed(term) = self {
            replies.insert(0, Reply::Integer(term.cast_signed()));
        }
        replies
    }

    /// The term that is yet to be confirmed, from the replies to one command with [`Confirmation::Later`].
    pub fn owed_for(replies: &[Reply<'_>]) -> Option<u64> {
        match replies {
            [Reply::Integer(term), _] => Some(term.cast_unsigned()),
            _ => None,
        }
    }
}
