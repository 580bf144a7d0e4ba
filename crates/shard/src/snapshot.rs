//! The header of a shard's snapshot, which gives the log position of the state.

use base::field::{Fields, put_value};
use base::layout;
use base::layout::{Appended, Last, Layout, Optional, Plain, Record, WithVersion};
use cluster_map::{ClusterMap, DecodeError, Membership};
use thiserror::Error;

use crate::message::Offer;

/// The header that precedes the keyspace's bytes in a snapshot.
///
/// Layout: the magic `PSHD`, then a [versioned value](base::field) of version 3.0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The term of the last entry that the snapshot holds.
    pub term: u64,
    /// The index of the last entry that the snapshot holds.
    pub index: u64,
    /// The replicas as of that entry.
    pub membership: Membership,
    /// The cluster map as of that entry. Only shard 0 has one.
    pub map: Option<ClusterMap>,
    /// The first index of each term, up to that entry. Formats 1 and 2 ignore this field.
    pub term_starts: cluster_map::TermStarts,
}

layout!(SnapshotMeta { term, index, membership: Record<Last<WithVersion>>, map: Record<Optional<Last<WithVersion>>>, term_starts: Appended });

/// Why a snapshot header could not be decoded.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum SnapshotMetaError {
    /// The bytes end too early.
    #[error("truncated snapshot header")]
    Truncated,
    /// The bytes do not begin with the magic of a snapshot.
    #[error("not a shard snapshot")]
    BadMagic,
    /// A field is invalid, or the header has an unsupported version.
    #[error("cannot read the snapshot header: {0}")]
    Unreadable(DecodeError),
    /// The length field exceeds the size of any valid header.
    #[error("the snapshot header is damaged: invalid length of {0} bytes")]
    TooLong(usize),
}

const MAGIC: [u8; 4] = *b"PSHD";
const VERSION: (u16, u16) = (3, 0);
const WHAT: &str = "snapshot header";
/// The offset of the length field. `FIXED_BYTES` is the offset of the first field after it.
const LENGTH_AT: usize = 8;
const FIXED_BYTES: usize = 12;
/// An upper bound on the size of any header. It limits the allocation that a damaged length can cause.
const MAX_BYTES: usize = 128 << 20;

impl SnapshotMeta {
    /// The header of a newly bootstrapped, empty shard with these members, at log index 1 in term 1.
    ///
    /// The index is not 0, so that a bootstrapped replica differs from one that still waits for its first snapshot.
    pub fn founding(membership: Membership, map: Option<ClusterMap>) -> SnapshotMeta {
        SnapshotMeta {
            term: 1,
            index: 1,
            membership,
            map,
            term_starts: cluster_map::TermStarts::default(),
        }
    }

    /// Appends the encoded form.
    ///
    /// # Panics
    /// If the header exceeds 128 MiB.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        let start = out.len();
        put_value(out, VERSION, |out| Plain::put(self, out));
        let length = out.len() - start;
        assert!(length <= MAX_BYTES, "a head of {length} bytes");
    }

    /// Decodes the header at the start of `bytes`, and returns it with its encoded size.
    ///
    /// # Errors
    /// [`SnapshotMetaError::Truncated`] if more bytes are needed. The other variants mean that the header is invalid.
    pub fn decode(bytes: &[u8]) -> Result<(SnapshotMeta, usize), SnapshotMetaError> {
        let (magic, value) = bytes
            .split_at_checked(MAGIC.len())
            .ok_or(SnapshotMetaError::Truncated)?;
        if magic != MAGIC {
            return Err(SnapshotMetaError::BadMagic);
        }
        if let Some(length) = bytes.get(LENGTH_AT..FIXED_BYTES) {
            let length = u32::from_le_bytes([length[0], length[1], length[2], length[3]]) as usize;
            if length > MAX_BYTES {
                return Err(SnapshotMetaError::TooLong(length));
            }
        }
        let (mut fields, length) =
            Fields::of_value(value, VERSION.0, WHAT).map_err(|error| match error {
                DecodeError::Short(_) => SnapshotMetaError::Truncated,
                other => SnapshotMetaError::Unreadable(other),
            })?;
        let meta = fields.read(WHAT).map_err(SnapshotMetaError::Unreadable)?;
        Ok((meta, MAGIC.len() + length))
    }

    /// The offer of this snapshot, whose file has a size of `bytes`.
    pub(crate) fn offer(&self, bytes: u64) -> Offer {
        Offer {
            term: self.term,
            index: self.index,
            bytes,
            term_starts: self.term_starts.clone(),
            membership: self.membership.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use base::{NodeId, ReplicaId};
    use cluster_map::{Member, Role};

    use super::*;

    #[test]
    fn reads_back_what_it_wrote() {
        let member = |replica, role| Member {
            replica: ReplicaId(replica),
            node: NodeId(replica + 10),
            role,
        };
        let meta = SnapshotMeta {
            term: 7,
            index: 9,
            membership: Membership::new([member(1, Role::Voter), member(5, Role::Learner)]),
            map: None,
            term_starts: cluster_map::TermStarts::default(),
        };
        let mut bytes = Vec::new();
        meta.encode(&mut bytes);
        let length = bytes.len();
        bytes.push(42);
        assert_eq!(SnapshotMeta::decode(&bytes), Ok((meta, length)));
        for cut in 0..length {
            assert_eq!(
                SnapshotMeta::decode(&bytes[..cut]),
                Err(SnapshotMetaError::Truncated)
            );
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        assert_eq!(
            SnapshotMeta::decode(&[0; 64]),
            Err(SnapshotMetaError::BadMagic)
        );
        let mut founding = Vec::new();
        SnapshotMeta::founding(Membership::default(), None).encode(&mut founding);
        let mut endless = founding.clone();
        endless[LENGTH_AT..FIXED_BYTES].fill(0xff);
        assert_eq!(
            SnapshotMeta::decode(&endless),
            Err(SnapshotMetaError::TooLong(u32::MAX as usize))
        );
        founding[MAGIC.len()] = 9;
        let refused = SnapshotMeta::decode(&founding).unwrap_err();
        assert_eq!(
            refused.to_string(),
            "cannot read the snapshot header: the snapshot header has version 9.0, this node reads version 3: \
             start a newer version of Piccolo on this node"
        );
    }

    #[test]
    fn later_minor_versions_append() {
        let meta = SnapshotMeta::founding(Membership::default(), None);
        let mut bytes = Vec::new();
        meta.encode(&mut bytes);
        bytes[MAGIC.len() + 2] = 1;
        let length = (bytes.len() - FIXED_BYTES + 4) as u32;
        bytes[LENGTH_AT..FIXED_BYTES].copy_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(b"more and what follows");
        let head = bytes.len() - b" and what follows".len();
        assert_eq!(SnapshotMeta::decode(&bytes), Ok((meta, head)));
    }
}
