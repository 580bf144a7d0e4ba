//! Which part of the keys a keyspace is for.
//!
//! A command names its keys, and so comes to the right shard. A script may find others on its way, and must not touch
//! those of another shard: nobody would look for them here.

use base::{ShardId, Slot};

use crate::keyspace::Keyspace;
use crate::snapshot::encoding::take;

/// One of several shards. A keyspace that was told nothing is for all keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    shard: ShardId,
    shards: u32,
}

impl Share {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.shard.0.to_le_bytes());
        out.extend_from_slice(&self.shards.to_le_bytes());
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
        match shard.0 < shards && shards as usize <= Slot::COUNT && body.is_empty() {
            true => Ok(Share { shard, shards }),
            false => Err("there is no such shard"),
        }
    }
}

impl Keyspace {
    /// Tells that this is one shard of so many. Part of the state, to be set when a cluster is founded.
    pub fn set_share(&mut self, shard: ShardId, shards: u32) {
        self.share = (shards > 1).then_some(Share { shard, shards });
    }

    /// Whether all keys of the cluster belong here.
    pub fn is_whole(&self) -> bool {
        self.share.is_none()
    }

    /// This shard, and the number of shards.
    pub fn share(&self) -> (ShardId, u32) {
        self.share
            .map_or((ShardId(0), 1), |share| (share.shard, share.shards))
    }

    /// Whether a key belongs here.
    pub fn is_for(&self, key: &[u8]) -> bool {
        let here = |share: Share| Slot::of_key(key).shard(share.shards) == share.shard;
        self.share.is_none_or(here)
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
