//! Snapshot transfer between nodes.
//!
//! If a follower lacks entries that the leader has purged, the leader offers it a snapshot in a Raft message. The follower then pulls it
//! in pieces: it requests the bytes at an offset ([`Fetch`]), and the sender answers ([`Chunk`]). Requests are idempotent, a lost piece is
//! requested again, and received bytes are kept when a connection breaks.
//!
//! Invariants:
//! - A partial snapshot is never visible. The file has a temporary name until its length and checksum match the sender's, it is durable,
//!   and it has been loaded into a keyspace.
//! - A snapshot is loaded only after the replica has dropped its old state, which is reloaded if the load fails.
//! - The value segments that a snapshot names are sent with it, and are verified and durable before the snapshot is.
//! - Pieces of two files are never mixed: each piece carries the length and checksum of its file, and the transfer restarts if they
//!   change.
//! - At most one window of bytes is in flight, and less on a slow link, so that heartbeats do not queue behind a snapshot.
//! - A peer's message never causes an allocation larger than one piece.
//!
//! Other modules decide when a snapshot is taken or offered, record it in the log, and carry the messages.

mod message;
mod receiver;
mod reload;
mod sender;
mod stream;
mod task;

use std::time::Duration;

use base::NodeId;

use crate::memory::SNAPSHOTS_RECEIVED_AT_ONCE;
pub use message::{Chunk, Content, Fetch, MessageError};
pub use receiver::{Received, Receiver, TransferError};
pub use sender::Sender;
pub use task::Transfers;

/// The limits and timeouts of snapshot transfers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The size of one piece; at most [`Settings::CHUNK_BYTES_MAX`].
    pub chunk_bytes: u32,
    /// The most pieces in flight. On a slow link, both the pieces and the window shrink.
    pub window: usize,
    /// The most snapshots that are received at once. Further ones wait.
    pub receiving: usize,
    /// The most snapshots that are sent at once. Further requests are answered with [`Content::Busy`].
    pub sending: usize,
    /// The limit on the rate of sending, over all transfers; 0 for none.
    pub bytes_per_second: u64,
    /// The timeout after which a piece is requested again.
    pub patience: Duration,
    /// The time without progress after which a transfer fails. The leader then offers a snapshot again.
    pub give_up: Duration,
    /// The time without requests after which the sender closes a file.
    pub idle: Duration,
}

impl Settings {
    /// The largest piece that a sender returns, whatever size is requested.
    pub const CHUNK_BYTES_MAX: u32 = 64 << 10;
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            chunk_bytes: Settings::CHUNK_BYTES_MAX,
            window: 128,
            receiving: SNAPSHOTS_RECEIVED_AT_ONCE,
            sending: 4,
            bytes_per_second: 0,
            patience: Duration::from_secs(1),
            give_up: Duration::from_secs(15),
            idle: Duration::from_secs(30),
        }
    }
}

/// A message to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Letter {
    /// The receiving node.
    pub to: NodeId,
    /// The type of the message in `body`.
    pub kind: Kind,
    /// The encoded message.
    pub body: Vec<u8>,
}

/// The kinds of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The body is a [`Fetch`].
    Fetch,
    /// The body is a [`Chunk`].
    Chunk,
}
