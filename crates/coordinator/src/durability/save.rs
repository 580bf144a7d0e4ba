//! `SAVE`: a snapshot of every replica.
//!
//! 1. The leader of each shard gives a log index that covers all acknowledged writes (a *read barrier*).
//! 2. Every reachable node waits until its replicas have applied those indexes, takes their snapshots and syncs its log.
//! 3. The save fails if a node failed, or if some shard was saved nowhere.
//!
//! Both waits end after `cluster.patience_ms`: a replica without a leader, or far behind, saves its current state.

use std::collections::BTreeSet;
use std::time::Duration;

use base::{NodeId, ShardId};
use node::SnapshotFailure;
use thiserror::Error;

use crate::durability::replication::read_barrier;
use crate::futures::within;
use crate::host::NodeHost;
use crate::message::{Message, decode_saved, encode_saved};

/// Which nodes save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveScope {
    /// Only this node.
    Node,
    /// All reachable nodes.
    Cluster,
}

/// Why a save is incomplete.
#[derive(Debug, Error)]
pub enum SaveError {
    /// The node that failed, and the reason.
    #[error("the save failed on node {0}: {1}")]
    Node(NodeId, String),
    /// No node saved this shard.
    #[error("shard {} was not saved: its replicas are down or catching up; see PICCOLO STATUS", .0.0)]
    NoReplica(ShardId),
}

/// Saves all shards. The future must be run to its end.
///
/// # Errors
/// A node failed, or no node saved some shard.
pub async fn save(host: &impl NodeHost, scope: SaveScope) -> Result<(), SaveError> {
    host.record_save(async {
        let (calls, shards) = (host.calls(), (0..host.shard_count()).map(ShardId));
        let barrier = read_barrier(host, shards.clone().collect()).await;
        let target = |shard| barrier.get(&shard).map_or(0, |(_, index)| *index);
        let targets: Vec<u64> = shards.clone().map(target).collect();
        let request = Message::Save(targets.clone()).encode();
        let mut peers = calls.peers();
        peers.retain(|_| scope == SaveScope::Cluster);
        let call = |node| (node, calls.call(node, &request, Duration::MAX));
        let others: Vec<_> = peers.into_iter().map(call).collect();
        let (mut saved, own) = (BTreeSet::new(), save_replicas(host, &targets).await);
        let mut outcomes = vec![(calls.node, own.map_err(|failure| failure.to_string()))];
        for (node, call) in others {
            let answer = call.await.ok().filter(|answer| !answer.is_empty());
            outcomes.extend(answer.map(|answer| (node, decode_saved(&answer))));
        }
        for (node, outcome) in outcomes {
            saved.extend(outcome.map_err(|reason| SaveError::Node(node, reason))?);
        }
        match shards.clone().find(|shard| !saved.contains(shard)) {
            Some(shard) if scope == SaveScope::Cluster => Err(SaveError::NoReplica(shard)),
            _ => Ok(()),
        }
    })
    .await
}

/// Answers [`Message::Save`].
pub(crate) async fn answer(host: &impl NodeHost, targets: &[u64]) -> Vec<u8> {
    let outcome = host.record_save(save_replicas(host, targets)).await;
    encode_saved(outcome.map_err(|failure| failure.to_string()))
}

/// Saves this node's replicas, and returns the shards whose snapshots reach their targets.
async fn save_replicas(
    host: &impl NodeHost,
    targets: &[u64],
) -> Result<Vec<ShardId>, SnapshotFailure> {
    let (link, mut saved) = (&host.calls().link, Vec::new());
    let deadline = link.monotonic() + host.timeout();
    for (shard, &target) in (0..host.shard_count()).map(ShardId).zip(targets) {
        if host.applied_index(shard) > 0 {
            let left = deadline.saturating_sub(link.monotonic());
            within(host, left, host.applied(shard, target)).await;
        }
        match host.snapshot(shard).await {
            Ok(index) => saved.extend((index >= target).then_some(shard)),
            Err(SnapshotFailure::NoReplica) => {}
            Err(failure) => return Err(failure),
        }
    }
    let is_synced = host.sync_log().await;
    is_synced.then_some(saved).ok_or(SnapshotFailure::Stopping)
}
