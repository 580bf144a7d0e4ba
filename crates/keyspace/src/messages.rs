//! The log positions of a shard's Pub/Sub messages, which reveal lost or repeated messages. See ADR 44.

use std::collections::BTreeMap;

use base::layout::{Decoded, Layout, List, Omitted};
use base::{ShardId, Timestamp, layout};

/// Identifies a log entry. After a recovery from a lost quorum, a log index can be used again for another entry; the timestamp tells
/// the two apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryId {
    /// The log index.
    pub index: u64,
    /// The shard's time at the entry, plus all backward corrections of that time, so that it never decreases
    /// (`ShardState::steady_stamp`).
    pub stamp: Timestamp,
}

layout!(EntryId { index, stamp });

impl EntryId {
    /// Whether this entry was applied after `other`.
    pub fn is_after(self, other: EntryId) -> bool {
        self.index > other.index || self.stamp > other.stamp
    }
}

/// The last log entries that carried Pub/Sub messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageMarks {
    /// The last entry with messages.
    pub last: EntryId,
    /// Only on shard 0, to which the other shards relay their messages: for each of those shards, its last entry whose messages have
    /// arrived.
    pub relayed: BTreeMap<ShardId, EntryId>,
}

layout!(MessageMarks {
    last,
    relayed: List
});

impl MessageMarks {
    /// Encodes the marks. Empty until the first message, and therefore always in formats 1 and 2.
    pub(crate) fn encode(&self) -> Vec<u8> {
        <Omitted>::encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Decoded<MessageMarks> {
        <Omitted>::decode(bytes, "message marks")
    }
}
