//! What two nodes say to each other of a command that waits for a key.

use base::layout::{Last, Layout, Plain};

/// The session is on one node, the leader with its queue on another. The id is that of the forward that brought the
/// command to the leader, or of the last acceptance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitNews {
    /// The leader: nothing is there. It stands in the queue; nothing is taken for it before it was called and
    /// accepted.
    Begun,
    /// The leader: it stands in the queue, behind others who may take all that is there. Whether they do is not known yet,
    /// so nobody may say that there was nothing until it has begun or is called.
    Queued,
    /// The leader: a key has something for it.
    Called {
        /// In which it leads.
        term: u64,
    },
    /// The session's node: it waits still and takes what is there. From here on it is a forward like any other, under
    /// an id of its own.
    Accepted {
        /// By which it waited.
        of: u64,
        /// See [`FromPeer::Forward`](crate::FromPeer::Forward).
        last_term: u64,
    },
    /// The leader: it no longer stands in the queue, and nothing was taken for it. It may ask anew.
    Dropped,
    /// The session's node: it no longer waits.
    Over,
    /// The session's node: nothing is to be taken for it, though that may have begun. The answer is `Dropped` or the outcome. Format 4.
    Withdrawn,
}

base::tagged!(WaitNews, "message about a blocked command", {
    1 => Begun,
    2 => Called { term },
    3 => Accepted { of, last_term },
    4 => Over,
    5 => Queued,
    6 => Dropped,
    7 => Withdrawn,
});

impl WaitNews {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        Plain::put(&self, out);
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<WaitNews> {
        <Last>::decode(bytes, "message").ok()
    }
}
