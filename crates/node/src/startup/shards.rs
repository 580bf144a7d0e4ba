//! Turns the recovered replicas into the running shards of a node.

use std::sync::Arc;

use base::ShardId;
use cluster_map::{ClusterMap, SHARDS_MAX};
use keyspace::ShardState;
use wal::Disk;

use super::{OpenError, Recovered};
use crate::memory::NodeMemory;
use crate::snapshot_policy::SnapshotPolicy;
use crate::turn::{Turn, TurnConfig};

impl<D: Disk> Recovered<D> {
    /// The cluster map that the replica of shard 0 has, if there is one here.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.replicas.iter().find_map(|replica| replica.shard.map())
    }

    /// Creates a [`Turn`] and a keyspace for each shard of the cluster, with its replica if this node has one. It also passes the
    /// snapshots' sizes to the policy, and makes the log reserve space for the next snapshot.
    pub fn take_shards(
        &mut self,
        map: &ClusterMap,
        memory: &Arc<NodeMemory>,
        policy: &mut SnapshotPolicy,
        config: impl Fn(ShardId) -> TurnConfig,
    ) -> Result<Vec<(Turn, ShardState)>, OpenError> {
        self.tiering.note_format(map.format());
        self.tiering.report(memory, false);
        memory.set_maxmemory(self.maxmemory);
        let mut all = Vec::new();
        // Also run replicas of shards beyond `map.shards`: a resize has removed them, or has added them since this map was stored.
        // `Control` reconciles them with the map later.
        let resized = self.replicas.iter().map(|replica| &replica.shard);
        let resized =
            resized.filter(|it| map.resizing.version > 0 || it.replica().0 >= map.next_replica);
        let count = resized.map(|it| it.id().0.saturating_add(1).min(SHARDS_MAX));
        for shard in (0..count.fold(map.shards, u32::max)).map(ShardId) {
            let mut turn = Turn::new(config(shard));
            turn.share_memory(Arc::clone(memory));
            all.push((turn, ShardState::new(map.hash_seed)));
        }
        for replica in self.replicas.drain(..) {
            let (shard, shards) = (replica.shard.id(), map.shards);
            let Some((turn, keyspace)) = all.get_mut(shard.0 as usize) else {
                return Err(OpenError::OtherCluster { shard, shards });
            };
            turn.set_replica(replica.shard);
            *keyspace = replica.keyspace;
            policy.note_snapshot(shard, replica.snapshot.map_or(0, |(_, bytes)| bytes));
        }
        self.wal.leave_free(policy.reserve_bytes());
        Ok(all)
    }
}
