//! What a shard remembers of Pub/Sub messages, so that a lost or repeated one is noticed. See ADR 44.

use std::collections::BTreeMap;

use base::layout::{Decoded, Layout, List, Omitted};
use base::{ShardId, Timestamp, layout};

/// Names a log entry. The stamp tells it from an earlier one at that index, which a log has lost with its quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryId {
    /// Its index.
    pub index: u64,
    /// Its [time](crate::ShardState::steady_stamp).
    pub stamp: Timestamp,
}

layout!(EntryId { index, stamp });

impl EntryId {
    /// Whether it was applied later than `other`.
    pub fn is_after(self, other: EntryId) -> bool {
        self.index > other.index || self.stamp > other.stamp
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageMarks {
    /// The last entry with messages.
    pub last: EntryId,
    /// On shard 0: the last entry of each other shard whose messages have arrived.
    pub relayed: BTreeMap<ShardId, EntryId>,
}

layout!(MessageMarks {
    last,
    relayed: List
});

impl MessageMarks {
    /// Empty until the first message, and so in formats 1 and 2.
    pub(crate) fn encode(&self) -> Vec<u8> {
        <Omitted>::encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Decoded<MessageMarks> {
        <Omitted>::decode(bytes, "message marks")
    }
}
