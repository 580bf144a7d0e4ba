//! Which slots a shard owns.
//!
//! This is the truth about ownership: routing tables are caches of it. The map is exact for the shard's own slots. For a slot that
//! the shard has given away it names the receiver, and for others it may be out of date.

use base::{ShardId, Slot, SlotMap, varint};

use crate::snapshot::encoding::{decode_number, take};

/// A shard's number and slots. The default owns all slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotOwnership {
    shard: ShardId,
    map: SlotMap,
    /// The highest number of a move that the shard has taken part in.
    last_move: u64,
    /// Derived: it owns all slots.
    is_whole: bool,
    /// Derived: it is not one of the shards of a new cluster, or its slots have changed.
    has_moved: bool,
}

impl Default for SlotOwnership {
    fn default() -> SlotOwnership {
        SlotOwnership::new(ShardId(0), SlotMap::default())
    }
}

impl SlotOwnership {
    fn new(shard: ShardId, map: SlotMap) -> SlotOwnership {
        let is_whole = map.owners().into_iter().eq([shard]);
        SlotOwnership {
            has_moved: map.epoch() > 0 || shard.0 >= map.shards(),
            shard,
            map,
            last_move: 0,
            is_whole,
        }
    }

    /// Makes this one of the shards of a new cluster.
    pub fn set_initial(&mut self, shard: ShardId, shards: u32) {
        *self = SlotOwnership::new(shard, SlotMap::even(shards.max(1)));
    }

    /// Makes this a shard that is added to a cluster, and owns no slot. Format 1 cannot hold that.
    ///
    /// # Panics
    /// For shard 0, which is never added.
    pub fn set_empty(&mut self, shard: ShardId) {
        assert_ne!(shard, ShardId(0), "every cluster has shard 0");
        *self = SlotOwnership::new(shard, SlotMap::default());
    }

    /// Whether all keys of the cluster belong here.
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// The shard that this is.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The owners of the slots; see the module.
    pub fn map(&self) -> &SlotMap {
        &self.map
    }

    /// Whether a node may have a wrong idea of this shard's slots: it was added to its cluster, or has gained or lost slots.
    #[inline]
    pub fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Whether a request may name a slot of another shard.
    #[inline]
    pub fn checks_owners(&self) -> bool {
        self.has_moved && !self.is_whole
    }

    /// Whether all keys of the slot belong here.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.map.owners_at(slot).all(|owner| owner == self.shard)
    }

    /// Records the number of a move. False if a later one has been here.
    pub fn note_move(&mut self, number: u64) -> bool {
        self.last_move = self.last_move.max(number);
        self.last_move == number
    }

    /// Whether a key belongs here.
    #[inline]
    pub fn is_for(&self, key: &[u8]) -> bool {
        self.is_whole || self.map.owner_of_key(key) == self.shard
    }

    /// Takes the map of a later generation. Returns false if that gives the shard other keys, as before the end of its last move.
    pub fn adopt(&mut self, map: SlotMap) -> bool {
        if map.generation() > self.map.generation() {
            let (mut own, mut other) = (Vec::new(), Vec::new());
            self.map.encode_share(self.shard, &mut own);
            map.encode_share(self.shard, &mut other);
            if own != other {
                return false;
            }
            self.set_map(map);
        }
        true
    }

    /// Replaces the map. The shard must have no keys that it gives to others.
    pub fn set_map(&mut self, map: SlotMap) {
        *self = SlotOwnership {
            last_move: self.last_move,
            ..SlotOwnership::new(self.shard, map)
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

    /// Reads what [`SlotOwnership::encode`] wrote; what is wrong with it if it is not that.
    pub(crate) fn decode(mut body: &[u8]) -> Result<SlotOwnership, &'static str> {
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
        Ok(SlotOwnership {
            last_move,
            ..SlotOwnership::new(shard, map.ok_or("there is no such shard")?)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardState;
    use crate::SnapshotLoader;

    #[test]
    fn each_key_is_for_one_shard_and_snapshots_know_which() {
        let mut owners = 0;
        for shard in 0..3 {
            let mut keyspace = ShardState::new(1);
            assert!(keyspace.slots.is_whole() && keyspace.slots.is_for(b"key"));
            keyspace.slots.set_initial(ShardId(shard), 3);
            let mut bytes = Vec::new();
            keyspace.begin_snapshot();
            while !keyspace.snapshot_step(1, &mut bytes) {}
            let mut loader = SnapshotLoader::new();
            loader.feed(&bytes).expect("the snapshot is whole");
            let restored = loader.finish().expect("the snapshot is whole");
            assert!(!restored.slots.is_whole());
            assert_eq!(restored.slots.is_for(b"key"), keyspace.slots.is_for(b"key"));
            owners += u32::from(restored.slots.is_for(b"key"));
        }
        assert_eq!(owners, 1);
        assert!(SlotOwnership::decode(&[1, 0, 0, 0, 1, 0, 0, 0]).is_err());
        assert!(SlotOwnership::decode(&[0, 0, 0, 0]).is_err());
    }
}
