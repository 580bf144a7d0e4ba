//! Which slots a keyspace owns.
//!
//! This is the truth about ownership: routing tables are caches of it. The map is exact for the shard's own slots. For a slot that
//! the shard has given away it names the receiver, and for others it may be out of date.

use base::{ShardId, Slot, SlotMap, varint};

use crate::keyspace::Keyspace;
use crate::snapshot::encoding::{decode_number, take};

/// A shard's number and slots. The default owns all slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    shard: ShardId,
    map: SlotMap,
    /// The highest number of a move that the shard has taken part in.
    last_move: u64,
    /// Derived: it owns all slots.
    is_whole: bool,
    /// Derived: it is not one of the shards of a new cluster, or its slots have changed.
    has_moved: bool,
}

impl Default for Share {
    fn default() -> Share {
        Share::new(ShardId(0), SlotMap::default())
    }
}

impl Share {
    fn new(shard: ShardId, map: SlotMap) -> Share {
        let is_whole = map.ranges().all(|(_, owner)| owner == shard);
        Share {
            has_moved: map.epoch() > 0 || shard.0 >= map.shards(),
            shard,
            map,
            last_move: 0,
            is_whole,
        }
    }

    pub(crate) fn set_map(&mut self, map: SlotMap) {
        *self = Share {
            last_move: self.last_move,
            ..Share::new(self.shard, map)
        };
    }

    /// Whether it is one of the shards of a new cluster, and no move has begun.
    pub(crate) fn is_initial(&self) -> bool {
        !self.has_moved && self.last_move == 0
    }

    /// The shard as a u32. Then, if it is initial, the number of shards as a u32; otherwise (format 2) four zeros, the map,
    /// and the last move as a varint. Empty for the default.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.shard.0.to_le_bytes().to_vec();
        match self.is_initial() {
            true if self.is_whole => out.clear(),
            true => out.extend_from_slice(&self.map.shards().to_le_bytes()),
            false => {
                out.extend_from_slice(&[0; 4]);
                self.map.encode(&mut out);
                varint::put(&mut out, self.last_move);
            }
        }
        out
    }

    /// Reads what [`Share::encode`] wrote; what is wrong with it if it is not that.
    pub(crate) fn decode(mut body: &[u8]) -> Result<Share, &'static str> {
        let mut number = || -> Result<u32, &'static str> {
            let bytes = take(&mut body, 4)?;
            Ok(u32::from_le_bytes(
                bytes.try_into().expect("there are four"),
            ))
        };
        let (shard, shards) = (ShardId(number()?), number()?);
        let map = match shards {
            0 => SlotMap::decode(&mut body),
            _ => {
                (shard.0 < shards && shards as usize <= Slot::COUNT).then(|| SlotMap::even(shards))
            }
        };
        let last_move = match shards {
            0 => decode_number(&mut body)?,
            _ => 0,
        };
        let map = map.filter(|_| body.is_empty());
        Ok(Share {
            last_move,
            ..Share::new(shard, map.ok_or("there is no such shard")?)
        })
    }
}

impl Keyspace {
    /// Makes this one of the shards of a new cluster. Part of the state.
    pub fn set_share(&mut self, shard: ShardId, shards: u32) {
        self.share = Share::new(shard, SlotMap::even(shards.max(1)));
    }

    /// Makes this a shard that is added to a cluster, and owns no slot. Format 1 cannot hold that.
    ///
    /// # Panics
    /// For shard 0, which is never added.
    pub fn set_empty_share(&mut self, shard: ShardId) {
        assert_ne!(shard, ShardId(0), "every cluster has shard 0");
        self.share = Share::new(shard, SlotMap::default());
    }

    /// Whether all keys of the cluster belong here.
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.share.is_whole
    }

    /// The shard that this is.
    pub fn shard(&self) -> ShardId {
        self.share.shard
    }

    /// The owners of the slots; see the module.
    pub fn slot_map(&self) -> &SlotMap {
        &self.share.map
    }

    /// Whether a node may have a wrong idea of this shard's slots: it was added to its cluster, or has gained or lost slots.
    #[inline]
    pub fn has_moved(&self) -> bool {
        self.share.has_moved
    }

    /// Whether a request may name a slot of another shard.
    #[inline]
    pub fn checks_owners(&self) -> bool {
        self.share.has_moved && !self.share.is_whole
    }

    /// Whether the slot belongs here.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.share.map.owner(slot) == self.share.shard
    }

    /// Records the number of a move. False if a later one has been here.
    pub fn note_move(&mut self, number: u64) -> bool {
        self.share.last_move = self.share.last_move.max(number);
        self.share.last_move == number
    }

    /// Whether a key belongs here.
    #[inline]
    pub fn is_for(&self, key: &[u8]) -> bool {
        self.is_whole() || self.share.map.owner_of_key(key) == self.share.shard
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SnapshotLoader;

    #[test]
    fn each_key_is_for_one_shard_and_snapshots_know_which() {
        let mut owners = 0;
        for shard in 0..3 {
            let mut keyspace = Keyspace::new(1);
            assert!(keyspace.is_whole() && keyspace.is_for(b"key"));
            keyspace.set_share(ShardId(shard), 3);
            let mut bytes = Vec::new();
            keyspace.begin_snapshot();
            while !keyspace.snapshot_step(1, &mut bytes) {}
            let mut loader = SnapshotLoader::new();
            loader.feed(&bytes).expect("the snapshot is whole");
            let restored = loader.finish().expect("the snapshot is whole");
            assert!(!restored.is_whole());
            assert_eq!(restored.is_for(b"key"), keyspace.is_for(b"key"));
            owners += u32::from(restored.is_for(b"key"));
        }
        assert_eq!(owners, 1);
        assert!(Share::decode(&[1, 0, 0, 0, 1, 0, 0, 0]).is_err());
        assert!(Share::decode(&[0, 0, 0, 0]).is_err());
    }
}
