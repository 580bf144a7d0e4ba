//! The messages between nodes. A payload is a batch of items.
//!
//! # Layout of a payload
//! A version byte, then items up to the end, each:
//!
//! | bytes | field |
//! | --- | --- |
//! | 1 | the kind |
//! | 4 | the length of the body |
//! | | the body |
//!
//! | kind | body |
//! | --- | --- |
//! | 1 Raft | shard u32, a message from [`shard::Effects::messages`] |
//! | 2 forward | shard u32, id u64, term u64, commands as [`shard::Commands::encode`] writes them |
//! | 3 forwarded | shard u32, id u64, an [outcome](Outcome) |
//! | 4 control | a message between the `Control`s of two nodes |
//! | 5 fetch, 6 chunk | a request and a response of a snapshot transfer |
//! | 7 working | shard u32 |
//! | 8 question, 9 answer | a call between the front ends of two nodes, and its response |
//! | 10 | reserved: events in formats 1 and 2 |
//! | 11 waiting | shard u32, id u64, a [message](WaitUpdate) about a blocking command |
//! | 12 forward again | as a forward: a blocking command that was queued at a leader before |
//! | 13 piece | shard u32, id u64, a [`Piece`] of an outcome |
//! | 14 inquiry | shard u32, id u64, an [`Inquiry`] |
//! | 15 stalled | shard u32, 1 if the sender leads it or 0 |
//! | 16 hot keys | shard u32, then for each key its database (1 byte), its length (varint) and its bytes |
//! | 20 feed | shard u32, a [message](Feed) about the shard's events |
//! | 24 capture | a request or reply about the snapshots of a backup |
//!
//! Numbers are little-endian. An item of an unknown kind is skipped, because it belongs to a later minor version. A payload of another
//! version is refused as a whole.
//!
//! [`items`] only splits a payload. The consumer of an item validates its body.

mod feed;
mod from_peer;
mod inquiry;
mod outbox;
pub(crate) mod outcome;
mod wait_update;

use base::{Db, NodeId, ShardId, varint};
use thiserror::Error;

pub use feed::{EventRef, Feed, Topics};
pub use from_peer::FromPeer;
pub use inquiry::Inquiry;
pub use outbox::{Envelope, Outbox};
pub(crate) use outcome::Pieces;
pub use outcome::{Outcome, Piece};
pub use wait_update::WaitUpdate;

/// The version that this program writes.
pub const VERSION: u8 = 1;

/// The most keys in [`Item::HotKeys`]. Further ones are ignored.
pub(crate) const HOT_KEYS_MAX: usize = 512;

/// The kinds of items that this program writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A message between two replicas.
    Raft = 1,
    /// Commands for the leader of a shard.
    Forward = 2,
    /// The outcome of forwarded commands.
    Forwarded = 3,
    /// A message between the `Control`s of two nodes.
    Control = 4,
    /// A request for a chunk of a snapshot.
    Fetch = 5,
    /// A chunk of a snapshot.
    Chunk = 6,
    /// A keep-alive for forwarded requests that take long.
    Working = 7,
    /// A call to the front end of another node.
    Question = 8,
    /// The response to such a call.
    Answer = 9,
    /// A message about a blocking command.
    Waiting = 11,
    /// A blocking command that was queued at a leader before.
    ForwardAgain = 12,
    /// A part of a large outcome.
    Piece = 13,
    /// A question about the outcome of a forwarded write, or its answer.
    Inquiry = 14,
    /// The sender is alive, but slow work delays its messages.
    Stalled = 15,
    /// A sample of the keys that a leader reads.
    HotKeys = 16,
    /// A message about the events of a shard.
    Feed = 20,
    /// A request or reply about the snapshots of a backup.
    Capture = 24,
}

/// The sizes of the shard number and of the request id at the start of a body.
const SHARD_BYTES: usize = 4;
const ID_BYTES: usize = 8;

/// Why a payload cannot be decoded. Its sender has another version or a bug.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The payload ends inside an item.
    #[error("truncated payload")]
    Truncated,
    /// A version that this program does not read.
    #[error("the payload has version {0}, this node reads version {VERSION}; upgrade this node")]
    Version(u8),
    /// The forwarded commands cannot be decoded.
    #[error("the forwarded commands are damaged: {0}")]
    Commands(#[from] shard::CommandsError),
    /// A message about a blocking command cannot be decoded.
    #[error("malformed message about a blocked command")]
    Waiting,
    /// An inquiry cannot be read.
    #[error("malformed inquiry about a forwarded write")]
    Inquiry,
    /// A message about events cannot be read.
    #[error("malformed message about events")]
    Feed,
    /// The outcome of forwarded commands cannot be decoded.
    #[error("the outcome of forwarded commands is damaged: {0}")]
    Outcome(#[from] outcome::OutcomeError),
}

/// An item of a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'p> {
    /// A message between two replicas.
    Raft {
        /// The shard of both replicas.
        shard: ShardId,
        /// For [`shard::Shard::step`].
        bytes: &'p [u8],
    },
    /// Commands of another node's clients, for a shard that this node may lead.
    Forward {
        /// The shard that must run the commands.
        shard: ShardId,
        /// The request id, which the outcome repeats.
        id: u64,
        /// The last term in which a leader may accept the writes. For reads, the term of the sender's replica. See [`FromPeer::Forward`].
        last_term: u64,
        /// Encoded commands.
        commands: &'p [u8],
        /// Whether the request is a blocking command that was queued at a leader before.
        has_waited: bool,
    },
    /// The outcome of commands that this node forwarded.
    Forwarded {
        /// The shard of the request.
        shard: ShardId,
        /// The id of the request.
        id: u64,
        /// The encoded outcome.
        outcome: &'p [u8],
    },
    /// A part of a large outcome.
    Piece {
        /// The shard of the request.
        shard: ShardId,
        /// The id of the request.
        id: u64,
        /// An encoded [`Piece`].
        bytes: &'p [u8],
    },
    /// A question about the outcome of a forwarded write, or its answer.
    Inquiry {
        /// The shard of the write.
        shard: ShardId,
        /// The id of the write's request.
        id: u64,
        /// An encoded [`Inquiry`].
        bytes: &'p [u8],
    },
    /// A message about a forwarded blocking command.
    Waiting {
        /// The shard of the command.
        shard: ShardId,
        /// The id of the command's request.
        id: u64,
        /// Encoded [`WaitUpdate`].
        update: &'p [u8],
    },
    /// A message about the events of a shard.
    Feed {
        /// The source of the events.
        shard: ShardId,
        /// An encoded [`Feed`].
        bytes: &'p [u8],
    },
    /// A sample of the keys that the leader reads, whose values a follower then keeps in memory.
    HotKeys {
        /// The shard of the keys.
        shard: ShardId,
        /// The encoded keys.
        bytes: &'p [u8],
    },
    /// A message for `Control`.
    Control(&'p [u8]),
    /// A request for a chunk of a snapshot.
    Fetch(&'p [u8]),
    /// A chunk of a snapshot.
    Chunk(&'p [u8]),
    /// A call to this node's front end.
    Question(&'p [u8]),
    /// The response to a call of this node's front end.
    Answer(&'p [u8]),
    /// A request or reply about the snapshots of a backup.
    Capture(&'p [u8]),
    /// The sender is alive, but slow work delays its messages.
    Stalled {
        /// A shard of which the sender has a replica.
        shard: ShardId,
        /// Whether the sender leads it.
        leads: bool,
    },
    /// A keep-alive: the unanswered forwarded requests are not lost, but take long.
    Working {
        /// The shard of those requests.
        shard: ShardId,
    },
}

impl Item<'_> {
    /// Decodes and validates an item that is addressed to a shard. Returns `None` for other items.
    ///
    /// # Errors
    /// If the body is malformed.
    pub fn for_shard(&self, from: NodeId) -> Result<Option<(ShardId, FromPeer)>, WireError> {
        Ok(match *self {
            Item::Raft { shard, bytes } => {
                let bytes = bytes.to_vec();
                Some((shard, FromPeer::Raft { from, bytes }))
            }
            Item::Forward {
                shard,
                id,
                last_term,
                commands,
                has_waited,
            } => {
                let forward = FromPeer::Forward {
                    from,
                    id,
                    last_term,
                    commands: shard::Commands::decode(commands)?,
                    has_waited,
                };
                Some((shard, forward))
            }
            Item::Forwarded { shard, id, outcome } => {
                let outcome = outcome::decode(outcome)?;
                Some((shard, FromPeer::Forwarded { from, id, outcome }))
            }
            Item::Piece { shard, id, bytes } => {
                let piece = Piece::decode(bytes)?;
                Some((shard, FromPeer::Piece { from, id, piece }))
            }
            Item::Inquiry { shard, id, bytes } => {
                let inquiry = Inquiry::decode(bytes).ok_or(WireError::Inquiry)?;
                Some((shard, FromPeer::Inquiry { from, id, inquiry }))
            }
            Item::Stalled { shard, leads } => Some((shard, FromPeer::Stalled { from, leads })),
            Item::HotKeys { shard, mut bytes } => {
                let mut keys = Vec::new();
                while keys.len() < HOT_KEYS_MAX
                    && let Some(db) = bytes.split_off_first()
                {
                    let key = varint::take_bytes(&mut bytes).or(Err(WireError::Truncated))?;
                    keys.extend(Db::among(Db::COUNT_MAX, *db).map(|db| (db, key.to_vec())));
                }
                Some((shard, FromPeer::HotKeys(keys)))
            }
            Item::Working { shard } => Some((shard, FromPeer::Working { from })),
            Item::Waiting { shard, id, update } => {
                let update = WaitUpdate::decode(update).ok_or(WireError::Waiting)?;
                Some((shard, FromPeer::Waiting { from, id, update }))
            }
            Item::Feed { shard, bytes } => {
                let message = Feed::decode(bytes).ok_or(WireError::Feed)?;
                Some((shard, FromPeer::Feed { from, message }))
            }
            Item::Control(_)
            | Item::Fetch(_)
            | Item::Chunk(_)
            | Item::Question(_)
            | Item::Answer(_)
            | Item::Capture(_) => None,
        })
    }
}

/// The items of a payload, in order.
///
/// # Errors
/// [`WireError::Version`], and from the iterator [`WireError::Truncated`], after which it ends.
pub fn items(payload: &[u8]) -> Result<Items<'_>, WireError> {
    match payload.split_first() {
        Some((&VERSION, rest)) => Ok(Items { rest }),
        Some((&version, _)) => Err(WireError::Version(version)),
        None => Err(WireError::Truncated),
    }
}

/// An iterator over the items of a payload, from [`items`].
#[derive(Clone, Debug)]
pub struct Items<'p> {
    rest: &'p [u8],
}

impl<'p> Iterator for Items<'p> {
    type Item = Result<Item<'p>, WireError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let Some((kind, body)) = take_item(&mut self.rest) else {
                self.rest = &[];
                return Some(Err(WireError::Truncated));
            };
            let item = match kind {
                1 => split_shard(body).map(|(shard, bytes)| Item::Raft { shard, bytes }),
                2 | 12 => split_id(body).and_then(|(shard, id, rest)| {
                    let (last_term, commands) = rest.split_first_chunk()?;
                    Some(Item::Forward {
                        shard,
                        id,
                        last_term: u64::from_le_bytes(*last_term),
                        commands,
                        has_waited: kind == 12,
                    })
                }),
                3 => split_id(body).map(|(shard, id, outcome)| Item::Forwarded {
                    shard,
                    id,
                    outcome,
                }),
                4 => Some(Item::Control(body)),
                5 => Some(Item::Fetch(body)),
                6 => Some(Item::Chunk(body)),
                7 => split_shard(body).map(|(shard, _)| Item::Working { shard }),
                8 => Some(Item::Question(body)),
                9 => Some(Item::Answer(body)),
                11 => split_id(body).map(|(shard, id, update)| Item::Waiting { shard, id, update }),
                13 => split_id(body).map(|(shard, id, bytes)| Item::Piece { shard, id, bytes }),
                14 => split_id(body).map(|(shard, id, bytes)| Item::Inquiry { shard, id, bytes }),
                15 => split_shard(body).map(|(shard, rest)| Item::Stalled {
                    shard,
                    leads: rest.starts_with(&[1]),
                }),
                16 => split_shard(body).map(|(shard, bytes)| Item::HotKeys { shard, bytes }),
                20 => split_shard(body).map(|(shard, bytes)| Item::Feed { shard, bytes }),
                24 => Some(Item::Capture(body)),
                _ => continue,
            };
            return Some(item.ok_or(WireError::Truncated));
        }
        None
    }
}

fn take_item<'p>(rest: &mut &'p [u8]) -> Option<(u8, &'p [u8])> {
    let (&kind, bytes) = rest.split_first()?;
    let (length, bytes) = bytes.split_first_chunk()?;
    let (body, bytes) = bytes.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *rest = bytes;
    Some((kind, body))
}

fn split_shard(body: &[u8]) -> Option<(ShardId, &[u8])> {
    let (shard, rest) = body.split_first_chunk::<SHARD_BYTES>()?;
    Some((ShardId(u32::from_le_bytes(*shard)), rest))
}

fn split_id(body: &[u8]) -> Option<(ShardId, u64, &[u8])> {
    let (shard, rest) = split_shard(body)?;
    let (id, rest) = rest.split_first_chunk::<ID_BYTES>()?;
    Some((shard, u64::from_le_bytes(*id), rest))
}

#[cfg(test)]
mod tests;
