//! The tasks that give each slot one owner again after `piccolo recover`. See ADR 43, and `commands::reconcile` for the shards' part.

use base::{Reconciled, ShardId, SlotMap};
use commands::Reply;
use commands::cross::handover::numbers;
use commands::reconcile::{ASSIGN, CLAIM};
use keyspace::Settings;
use node::ResizeTask;

use crate::host::{call, join_all};
use crate::resize::{ask_all, copy_shared_state};
use crate::{Host, libraries};

/// Stops all moves, and finds the newest owner of each slot and the newest libraries. `slots` are those of the cluster map.
/// `None` while a shard has no leader, or a batch of slots is undecided.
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

/// Brings the settings, the libraries and the result of [`survey`] to all shards. The recovered ones then serve again.
///
/// # Errors
/// Why it has to be tried again.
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
