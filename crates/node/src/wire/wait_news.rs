//! What two nodes say to each other of a command that waits for a key.
//!
//! One byte: 1 begun, 2 called (then the leader's term, u64), 3 accepted (then the former id and the last term, both u64), 4 over, 5 queued,
//! 6 dropped.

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
}

impl WaitNews {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        match self {
            WaitNews::Begun => out.push(1),
            WaitNews::Called { term } => {
                out.push(2);
                out.extend_from_slice(&term.to_le_bytes());
            }
            WaitNews::Accepted { of, last_term } => {
                out.push(3);
                out.extend_from_slice(&of.to_le_bytes());
                out.extend_from_slice(&last_term.to_le_bytes());
            }
            WaitNews::Over => out.push(4),
            WaitNews::Queued => out.push(5),
            WaitNews::Dropped => out.push(6),
        }
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<WaitNews> {
        let (&kind, rest) = bytes.split_first()?;
        match (kind, rest) {
            (1, []) => Some(WaitNews::Begun),
            (2, term) => Some(WaitNews::Called {
                term: u64::from_le_bytes(term.try_into().ok()?),
            }),
            (3, rest) => {
                let (of, last_term) = rest.split_first_chunk()?;
                Some(WaitNews::Accepted {
                    of: u64::from_le_bytes(*of),
                    last_term: u64::from_le_bytes(last_term.try_into().ok()?),
                })
            }
            (4, []) => Some(WaitNews::Over),
            (5, []) => Some(WaitNews::Queued),
            (6, []) => Some(WaitNews::Dropped),
            _ => None,
        }
    }
}
