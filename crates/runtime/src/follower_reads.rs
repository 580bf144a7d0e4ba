//! The I/O of [follower reads](coordinator::read_index).

use std::time::Duration;

use base::{NodeId, ShardId};
use coordinator::Batch;
use coordinator::read_index::ReadHost;
use node::Order;

use crate::Core;

impl Core {
    /// Runs a batch that does not block: on this node's replicas if it can, and otherwise at the leaders.
    pub async fn run_batch(&self, batch: &mut Batch) {
        while batch.read_locally(self, &self.read_indexes) {
            // Boxed, so that it does not enlarge every connection's future.
            Box::pin(batch.await_read_indexes(self, &self.read_indexes)).await;
        }
        batch.submit(self).await;
    }
}

impl ReadHost for Core {
    fn yield_now(&self) -> impl Future<Output = ()> {
        tokio::task::yield_now()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    fn heartbeat(&self) -> Duration {
        self.store().config().heartbeat
    }

    fn ask(&self, node: NodeId, question: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>> {
        let call = self.store().calls.call(node, &question, Duration::MAX);
        async { call.answer().await.ok() }
    }

    async fn applied(&self, shard: ShardId, index: u64) {
        let cell = self.store().cell(shard.0 as usize);
        if cell.status().applied < index {
            self.store().order(shard, Order::ReadsWait);
            cell.applied(index).await;
        }
    }
}
