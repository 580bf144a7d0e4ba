//! The payloads of a shard's log entries, which are the same in memory, on disk and on the wire.
//!
//! # Layout of a payload
//! An empty payload is a new leader's first entry. Otherwise the first byte gives the kind:
//!
//! | byte | content |
//! | --- | --- |
//! | 1, 2 | a batch of commands: an [`engine::log::BatchHeader`], whose format is this byte, and the commands |
//! | 0xB1, 0xB2 | a batch with forwarded requests: their [`Origins`], then a batch as above |
//! | 0xC1 | a [`MemberChange`]: kind u8 (1 add learner, 2 promote, 3 remove), replica u64, node u64, little-endian |
//! | 0xD1 | a [`cluster_map::Change`], encoded; in the log of shard 0 alone |
//! | 0xE1 | a [`CheckEntry`] |

use std::iter::empty;

use base::layout::Versioned;
use base::{NodeId, ReplicaId, Timestamp};
use bytes::Bytes;
use cluster_map::Change;
use engine::cross::handover::must_be_synced;
use engine::log::BatchHeader;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType};

use crate::check::CheckEntry;
use crate::origins::Origins;
use crate::request::Request;

const MEMBERS: u8 = 0xC1;
const META: u8 = 0xD1;
pub(crate) const CHECK: u8 = 0xE1;
const MEMBERS_BYTES: usize = 18;

/// A change of the shard's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a replica that receives the log but does not vote.
    AddLearner {
        /// The id of the new replica, which must never have been used.
        replica: ReplicaId,
        /// The node that holds the new replica.
        node: NodeId,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner.
        replica: ReplicaId,
    },
    /// Removes a replica from the shard.
    Remove {
        /// The replica to remove.
        replica: ReplicaId,
    },
}

impl MemberChange {
    /// The replica that is added, promoted or removed.
    pub fn replica(&self) -> ReplicaId {
        match *self {
            MemberChange::AddLearner { replica, .. }
            | MemberChange::Promote { replica }
            | MemberChange::Remove { replica } => replica,
        }
    }

    pub(crate) fn payload(&self) -> Vec<u8> {
        let (kind, node) = match *self {
            MemberChange::AddLearner { node, .. } => (1, node.0),
            MemberChange::Promote { .. } => (2, 0),
            MemberChange::Remove { .. } => (3, 0),
        };
        let mut out = Vec::with_capacity(MEMBERS_BYTES);
        out.extend_from_slice(&[MEMBERS, kind]);
        out.extend_from_slice(&self.replica().0.to_le_bytes());
        out.extend_from_slice(&node.to_le_bytes());
        out
    }

    fn decode(payload: &[u8]) -> Option<MemberChange> {
        let payload: &[u8; MEMBERS_BYTES] = payload.try_into().ok()?;
        let number = |at: usize| {
            let mut bytes = [0; 8];
            bytes.copy_from_slice(&payload[at..at + 8]);
            u64::from_le_bytes(bytes)
        };
        let replica = ReplicaId(number(2));
        match payload[1] {
            1 => Some(MemberChange::AddLearner {
                replica,
                node: NodeId(number(10)),
            }),
            2 => Some(MemberChange::Promote { replica }),
            3 => Some(MemberChange::Remove { replica }),
            _ => None,
        }
    }

    /// The change as a raft-rs configuration change.
    pub(crate) fn to_raft(self) -> ConfChange {
        let mut change = ConfChange::default();
        change.set_change_type(match self {
            MemberChange::AddLearner { .. } => ConfChangeType::AddLearnerNode,
            MemberChange::Promote { .. } => ConfChangeType::AddNode,
            MemberChange::Remove { .. } => ConfChangeType::RemoveNode,
        });
        change.node_id = self.replica().0;
        change
    }
}

/// The payload of a change to the map.
pub(crate) fn meta_payload(change: &Change) -> Vec<u8> {
    let mut out = vec![META];
    change.encode(&mut out);
    out
}

/// Decodes a payload that changes the cluster map; `None` for any other payload.
pub(crate) fn change_of(payload: &[u8]) -> Option<Change> {
    Change::decode(payload.strip_prefix(&[META])?).ok()
}

/// The decoded kind of an entry. A malformed entry causes a panic, because a replica that skipped it would diverge from the others.
pub(crate) enum Content<'e> {
    /// A new leader's first entry.
    Nothing,
    Members(MemberChange),
    Meta(&'e [u8]),
    Check(CheckEntry),
    Batch(Origins<'e>, &'e [u8]),
}

/// Decodes an entry.
///
/// # Panics
/// If a membership change, a check entry or the origins of a batch are malformed.
pub(crate) fn content(entry: &Entry) -> Content<'_> {
    let payload = payload(entry);
    match payload.first() {
        None => Content::Nothing,
        Some(&MEMBERS) => Content::Members(MemberChange::decode(payload).unwrap_or_else(|| {
            panic!("log entry {} has an unsupported membership change: was it written by a newer version?", entry.index)
        })),
        Some(&META) => Content::Meta(&payload[1..]),
        Some(&CHECK) => Content::Check(CheckEntry::decode(&payload[1..]).unwrap_or_else(|| {
            panic!("log entry {} is a consistency check of an unsupported kind: was it written by a newer version?", entry.index)
        })),
        Some(_) => {
            let (origins, batch) = Origins::split(payload)
                .unwrap_or_else(|| panic!("log entry {} has a malformed origin", entry.index));
            Content::Batch(origins, batch)
        }
    }
}

/// Whether the entry changes the membership.
pub(crate) fn is_of_members(entry: &Entry) -> bool {
    payload(entry).first() == Some(&MEMBERS)
}

/// Whether the entry changes the membership, the owners of slots or, with `has_map`, the cluster map, which includes the settings. Such
/// entries are synced whatever `storage.fsync` says.
pub(crate) fn is_structural(entry: &Entry, has_map: bool) -> bool {
    match batch_of(payload(entry)) {
        Some(mut batch) => {
            BatchHeader::decode(&mut batch).is_ok()
                && (must_be_synced(batch) || has_map && configures(batch))
        }
        None => is_of_members(entry) || has_map && payload(entry).first() == Some(&META),
    }
}

/// Whether the first of these encoded commands must be the first of its log entry. That holds for the commands that force a sync, so that
/// `is_structural` needs to check only an entry's first command.
#[inline]
pub(crate) fn begins_entry(writes: &[u8]) -> bool {
    // The commands that force a sync have ids of more than one byte, so the first byte rules out the common commands.
    matches!(writes, [0x80..=0xff, ..]) && (configures(writes) || must_be_synced(writes))
}

/// Whether the first of these encoded commands changes the settings.
fn configures(mut writes: &[u8]) -> bool {
    base::varint::take(&mut writes)
        .is_ok_and(|id| id == u64::from(engine::settings::CONFIGURE.id.0))
}

/// The payload of an entry, as it is stored and sent.
pub(crate) fn payload(entry: &Entry) -> &[u8] {
    payload_bytes(entry)
}

/// The payload as shareable bytes.
pub(crate) fn payload_bytes(entry: &Entry) -> &Bytes {
    match entry.get_entry_type() {
        // In a configuration change, `data` holds Raft's own encoding.
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &entry.context,
        EntryType::EntryNormal => &entry.data,
    }
}

/// Rebuilds an entry from its [`payload`].
pub(crate) fn from_payload(term: u64, index: u64, payload: Vec<u8>) -> Entry {
    let mut entry = Entry {
        term,
        index,
        ..Entry::default()
    };
    if payload.first() == Some(&MEMBERS) {
        entry.set_entry_type(EntryType::EntryConfChange);
        entry.context = payload.into();
    } else {
        entry.data = payload.into();
    }
    entry
}

/// The batch of commands in a payload, in the encoding of [`engine::log`]; `None` for other kinds of payload.
pub fn batch_of(payload: &[u8]) -> Option<&[u8]> {
    match payload {
        [] | [MEMBERS | META | CHECK, ..] => None,
        payload => Origins::split(payload).map(|(_, batch)| batch),
    }
}

/// The timestamp of a batch. A malformed batch gives `None` here, and stops the shard when it is applied.
pub(crate) fn stamp(entry: &Entry) -> Option<Timestamp> {
    BatchHeader::stamp_of(batch_of(payload(entry))?)
}

/// Encodes the payload of a batch.
pub(crate) fn batch<'w>(
    origins: &[u8],
    header: BatchHeader,
    writes: impl Iterator<Item = &'w [u8]> + Clone,
) -> Vec<u8> {
    let size: usize = writes.clone().map(<[u8]>::len).sum();
    let mut data = Vec::with_capacity(origins.len() + BatchHeader::MAX_BYTES + size);
    data.extend_from_slice(origins);
    header.encode(&mut data);
    writes.for_each(|writes| data.extend_from_slice(writes));
    data
}

/// As [`batch`], for the writes of `requests`. A single large request hands over its buffer, and then shares the payload.
pub(crate) fn batch_of_requests(
    origins: &[u8],
    header: BatchHeader,
    requests: &mut [Request],
) -> Bytes {
    if let [Request { commands, .. }] = requests
        && commands.can_become_entry()
        && let Some(data) = (commands.writes).become_entry(&batch(origins, header, empty()))
    {
        return data;
    }
    let writes = requests.iter().map(|request| &request.commands.writes[..]);
    batch(origins, header, writes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_that_must_be_synced_begins_an_entry() {
        for id in 0..1024 {
            let mut writes = Vec::new();
            for number in [id, 0, 1, 10, u64::MAX] {
                base::varint::put(&mut writes, number);
            }
            let expected = configures(&writes) || must_be_synced(&writes);
            assert_eq!(begins_entry(&writes), expected, "{id}");
        }
    }

    #[test]
    fn changes_of_members_travel_as_raft_entries_of_their_kind() {
        for change in [
            MemberChange::AddLearner {
                replica: ReplicaId(7),
                node: NodeId(9),
            },
            MemberChange::Promote {
                replica: ReplicaId(7),
            },
            MemberChange::Remove {
                replica: ReplicaId(7),
            },
        ] {
            let entry = from_payload(3, 4, change.payload());
            assert_eq!(entry.get_entry_type(), EntryType::EntryConfChange);
            assert_eq!(payload(&entry), change.payload());
            assert!(matches!(content(&entry), Content::Members(found) if found == change));
        }
    }

    #[test]
    fn other_payloads_are_left_as_they_are() {
        let entry = from_payload(3, 4, vec![1, 2, 3]);
        assert_eq!(entry.get_entry_type(), EntryType::EntryNormal);
        assert_eq!(payload(&entry), [1, 2, 3]);
        assert!(matches!(
            content(&from_payload(3, 4, Vec::new())),
            Content::Nothing
        ));
    }
}
