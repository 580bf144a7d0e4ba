//! The tasks that give each slot one owner again after `piccolo recover`. See ADR 43, and `engine::reconcile` for the shards' part.

use base::{Reconciled, ShardId, SlotMap};
use engine::Reply;
use engine::cross::handover::numbers;
use engine::reconcile::{ASSIGN, CLAIM};
use keyspace::Settings;
use node::ResizeTask;

use crate::futures::join_all;
use crate::host::{Host, call};
use crate::libraries;
use crate::resize::{ask_all, copy_shared_state};

/// Stops all slot moves, finds the newest owner of each slot, and has shard 0 adopt the newest function libraries of any shard. `slots` are
/// those of the cluster map. `None` while a shard has no leader, or a batch of slots is undecided.
pub async fn survey(host: &impl Host, task: ResizeTask, slots: &SlotMap) -> Option<Reconciled> {
    let argument = numbers([task.number, task.shards.into()]);
    let claim = async |shard| match call(host, ShardId(shard), &CLAIM, &[&argument]).await {
        Reply::Bulk(map) => Some((shard, SlotMap::decode(&mut &map[..])?)),
        _ => None,
    };
    let mut claims: Vec<_> = join_all((0..task.shards).map(&claim))
        .await
        .into_iter()
        .collect::<Option<_>>()?;
    claims.sort_by_key(|(shard, _)| *shard);
    libraries::reclaim(host, task.shards).await?;
    let states = Vec::from_iter(claims.into_iter().map(|(_, map)| map));
    Some(slots.reconciled(&states, task.number))
}

/// Copies the settings, the libraries and the result of [`survey`] to all shards. The recovered shards then serve again.
///
/// # Errors
/// The reason why the task must be retried.
pub async fn assign(
    host: &impl Host,
    task: ResizeTask,
    slots: &SlotMap,
    settings: &Settings,
) -> Result<(), String> {
    copy_shared_state(host, task.shards, settings).await?;
    let mut argument = numbers([task.number, task.shards.into()]);
    slots.encode(&mut argument);
    ask_all(host, 0..task.shards, &ASSIGN, &argument)
        .await
        .map(drop)
}
