//! How a request and a majority's confirmation of its leader come together. See ADR 59.
//!
//! A commit in a term shows that a majority was still in that term, and so does a confirmed read. Either also confirms the reads that
//! the same leader has answered before. So the steps of a transaction need no rounds of their own.

use commands::Reply;

/// What a request says about the confirmation of its leader. All but [`Confirmation::Own`] need format 5.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    /// The leader confirms itself.
    #[default]
    Own,
    /// The leader may answer this read unconfirmed. Then its term precedes the replies, and they count only after a later request
    /// [of that term](Confirmation::Of) has been answered.
    Later,
    /// The leader of this term answers such a read unconfirmed.
    Owed(u64),
    /// Only a leader of this term takes the request.
    Of(u64),
    /// The replica of the node that forwards the request was in this term when it did.
    SenderIn(u64),
}

impl Confirmation {
    /// A kind, and a term in 8 bytes, little-endian. The default is left out.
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
