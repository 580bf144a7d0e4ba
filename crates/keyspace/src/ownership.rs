//! Which slots a shard owns.
//!
//! This is the authoritative record of ownership; routing tables only cache it. The map is exact for the shard's own slots. For a slot that
//! has moved away it names the receiver, and for other slots it may be out of date.

use base::{ShardId, Slot, SlotMap, varint};

use crate::codec::{decode_number, take};

/// A shard's number and slots. The default owns all slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotOwnership {
    shard: ShardId,
    map: SlotMap,
    /// Slot moves are numbered in ascending order. This is the highest number of a move that the shard has taken part in.
    last_move: u64,
    /// Derived: whether the shard owns all slots.
    is_whole: bool,
    /// Derived: whether the shard was added to the cluster later, or its slots have changed.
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

    /// Initialises the ownership of a shard in a new cluster of `shards` shards.
    pub fn set_initial(&mut self, shard: ShardId, shards: u32) {
        *self = SlotOwnership::new(shard, SlotMap::even(shards.max(1)));
    }

    /// Initialises a shard that is added to an existing cluster and owns no slot. Format 1 does not support this.
    ///
    /// # Panics
    /// If `shard` is shard 0, which is never added.
    pub fn set_empty(&mut self, shard: ShardId) {
        assert_ne!(shard, ShardId(0), "every cluster has shard 0");
        *self = SlotOwnership::new(shard, SlotMap::default());
    }

    /// Whether this shard owns all keys of the cluster.
    #[inline]
    pub fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// The id of this shard.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The owners of all slots. Exact only for this shard's own slots.
    pub fn map(&self) -> &SlotMap {
        &self.map
    }

    /// Whether a node's routing table may be wrong about this shard, because the shard was added later or has gained or lost slots.
    #[inline]
    pub fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Whether the shard must check that it owns a request's keys, because a node with an outdated routing table may send it keys of
    /// another shard.
    #[inline]
    pub fn checks_owners(&self) -> bool {
        self.has_moved && !self.is_whole
    }

    /// Whether this shard owns all keys of the slot.
    #[inline]
    pub fn owns(&self, slot: Slot) -> bool {
        self.map.owners_at(slot).all(|owner| owner == self.shard)
    }

    /// Records the number of a move. Returns false if the shard has already seen a later move.
    pub fn note_move(&mut self, number: u64) -> bool {
        self.last_move = self.last_move.max(number);
        self.last_move == number
    }

    /// Whether this shard owns the key.
    #[inline]
    pub fn is_for(&self, key: &[u8]) -> bool {
        self.is_whole || self.map.owner_of_key(key) == self.shard
    }

    /// Replaces the map if `map` has a later generation, which a map gets when `SlotMap::pruned` drops the key families (prefixes with
    /// their own owners) that no longer affect any key's owner. Returns false, and keeps the old map, if the two disagree on which keys
    /// this shard owns. That happens while the shard's last slot move is unfinished.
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

    /// Replaces the map. The shard must hold no keys that the new map assigns to other shards.
    pub fn set_map(&mut self, map: SlotMap) {
        *self = SlotOwnership {
            last_move: self.last_move,
            ..SlotOwnership::new(self.shard, map)
        };
    }

    /// Whether the shard was created with the cluster, and no move has begun.
    pub(crate) fn is_initial(&self) -> bool {
        !self.has_moved && self.last_move == 0
    }

    /// Encodes the shard's id as a u32. If `is_initial`, the number of shards follows as a u32. Otherwise (from format 2 on) four zero
    /// bytes follow, then the map, and `last_move` as a varint. The encoding is empty for the only shard of a new cluster.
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

    /// Decodes the output of [`SlotOwnership::encode`]. The error describes the malformation.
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
    use crate::{ShardState, SnapshotLoader};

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
