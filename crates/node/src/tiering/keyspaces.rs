//! The access that the background tasks of tiering have to the shards of a node.

use base::ShardId;
use keyspace::ShardState;

/// The shard states of a node, for the background tasks of [tiering](crate::tiering). No method waits for a job, which is a slow command
/// on a shard's worker thread.
pub trait Keyspaces {
    /// All shards of the cluster, once they have started on this node.
    fn keyspaces(&self) -> Vec<ShardId>;
    /// Runs short `work`, unless a job is changing the state.
    fn peek_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&ShardState) -> R,
    ) -> Option<R>;
    /// Runs short `work`, or returns `None` if a job holds the state. In that case the shard's next job is delayed briefly, so that a
    /// retry of this call can get in between.
    fn try_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState) -> R,
    ) -> Option<R>;
    /// Asks the node's snapshot task for a new snapshot of the shard, which releases the segments that only the old one refers to.
    fn ask_for_snapshot(&mut self, shard: ShardId);
}
