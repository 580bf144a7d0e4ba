//! The messages between a client's node and the leader about a forwarded blocking command.

use base::layout::{Last, Layout, Plain};

/// A state change of a blocking command. It is sent with the id of the forwarded request, or of the last [`WaitUpdate::Accepted`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitUpdate {
    /// From the leader: the command is queued and its keys have no data. Nothing is popped for it until the leader sends `Called` and
    /// gets `Accepted`.
    Begun,
    /// From the leader: the command is queued behind others that may take all the data. Its client must not get a timeout reply before
    /// `Begun` or `Called` follows.
    Queued,
    /// From the leader: a wake-up, because a key has data for the command.
    Called {
        /// The leader's term.
        term: u64,
    },
    /// From the client's node: the client still waits, so the leader may pop. The command is now an ordinary forwarded request, under a
    /// new id.
    Accepted {
        /// The command's previous id.
        of: u64,
        /// The last term in which a leader may accept the pop; `u64::MAX` for any term.
        last_term: u64,
    },
    /// From the leader: the command was removed from the queue without effect, and may be sent again.
    Dropped,
    /// From the client's node: the client no longer waits.
    Over,
    /// From the client's node: cancels a command whose attempt may have begun. The answer is `Dropped` or the outcome.
    Withdrawn,
}

base::tagged!(WaitUpdate, "message about a blocked command", {
    1 => Begun,
    2 => Called { term },
    3 => Accepted { of, last_term },
    4 => Over,
    5 => Queued,
    6 => Dropped,
    7 => Withdrawn,
});

impl WaitUpdate {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        Plain::put(&self, out);
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<WaitUpdate> {
        <Last>::decode(bytes, "message").ok()
    }
}
