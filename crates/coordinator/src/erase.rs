//! `BGREWRITEAOF`: removes deleted data from the files of all nodes (ADR 61).
//!
//! 1. Logged commands drop deleted data that is still in memory: the removed vectors that a vector set keeps until it is swept, and the key
//!    names that imports keep for their reports.
//! 2. The leader of each shard gives a log index that covers all acknowledged deletions (a *read barrier*).
//! 3. Every node runs an [`Eraser`] up to those indexes.
//! 4. A replica may meanwhile have received a snapshot from a node that had not finished erasing. So step 3 is repeated in *rounds*, in
//!    which only the nodes with such a replica erase again, until a round finds no change.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Db, Feature, NodeId, ShardId};
use engine::import::ERASE_KEYS;
use engine::sweep::{SWEEP, UNSWEPT};
use engine::{Command, Reply};
use node::{EraseError, EraseStep, Eraser, SnapshotFailure};
use shard::{Commands, Refusal};
use thiserror::Error;

use crate::archive::ArchiveHost;
use crate::durability::replication::read_barrier;
use crate::futures::join_all;
use crate::host::Host;
use crate::message::{Message, decode_erased, encode_erased};

/// The most rounds, including the last one, which only confirms.
const ROUNDS: usize = 5;
/// The time between two steps of an [`Eraser`].
const PAUSE: Duration = Duration::from_millis(50);
/// A node fails after this long without progress, plus the interval of the continuous backup.
const STALL: Duration = Duration::from_mins(1);

/// The number of vector sets swept concurrently.
const SWEEPS: usize = 16;
/// The most attempts of an internal command that is refused, or whose key is locked.
const ATTEMPTS: usize = 20;

/// Why some file may still hold deleted data.
#[derive(Debug, Error)]
pub enum NotErased {
    /// Some node may be too old to erase.
    #[error("erasure needs format 5; upgrade all nodes")]
    Format,
    /// The logged commands of step 1 have not run on this shard.
    #[error("shard {} refuses requests, or its slots are moving; see PICCOLO STATUS", .0.0)]
    Refused(ShardId),
    /// The shard has no leader, so the index of its last deletion is unknown.
    #[error("shard {} has no leader; see PICCOLO STATUS", .0.0)]
    NoLeader(ShardId),
    /// The name of the node that failed, and the reason.
    #[error("node {0}: {1}")]
    Node(String, String),
    /// Replicas changed in every round.
    #[error("replicas are being moved or rebuilt; see PICCOLO STATUS")]
    Moving,
}

/// Erases on all nodes that can be reached, even if one fails. `members` returns the nodes of the cluster with their names.
///
/// # Errors
/// Some file may still hold deleted data.
pub async fn erase(
    host: &impl ArchiveHost,
    members: impl Fn() -> BTreeMap<NodeId, String>,
) -> Result<(), NotErased> {
    let (calls, shards) = (host.calls(), (0..host.shard_count()).map(ShardId));
    if host.cluster().is_none_or(|it| it.1.lacks(Feature::Erasure)) {
        return Err(NotErased::Format);
    }
    for shard in shards.clone() {
        ask(host, (shard, Db::default()), &ERASE_KEYS, &[]).await?;
        for db in (0..=u8::MAX).take(host.db_count()).map(Db::new) {
            sweep_all(host, shard, db).await?;
        }
    }
    let barrier = read_barrier(host, shards.clone().collect()).await;
    let target = |shard| (barrier.get(&shard).map(|it| it.1)).ok_or(NotErased::NoLeader(shard));
    let targets = shards.map(target).collect::<Result<Vec<_>, _>>()?;
    let mut erased = BTreeMap::<NodeId, Vec<u64>>::new();
    for _ in 0..ROUNDS {
        let names = members();
        let earlier = |node| erased.get(&node).cloned().unwrap_or_default();
        let call = |&node: &NodeId| {
            let request = Message::Erase(targets.clone(), earlier(node)).encode();
            (node, calls.call(node, &request, Duration::MAX))
        };
        let others = Vec::from_iter(names.keys().filter(|it| **it != calls.node).map(call));
        let own = erase_files(host, targets.clone(), earlier(calls.node)).await;
        let mut outcomes = vec![(calls.node, own.map_err(|error| error.to_string()))];
        for (node, call) in others {
            let outcome = match call.await.as_deref() {
                Ok(answer) => decode_erased(answer),
                Err(_) => {
                    Err("it cannot be reached; start it, or remove it from the cluster".into())
                }
            };
            outcomes.push((node, outcome));
        }
        let before = std::mem::take(&mut erased);
        for (node, outcome) in outcomes {
            let name = || (names.get(&node).cloned()).unwrap_or_else(|| node.to_string());
            erased.insert(node, outcome.map_err(|it| NotErased::Node(name(), it))?);
        }
        if erased == before {
            return Ok(());
        }
    }
    Err(NotErased::Moving)
}

async fn sweep_all(host: &impl Host, shard: ShardId, db: Db) -> Result<(), NotErased> {
    const START: [u8; 8] = [0; 8];
    let mut cursor = START.to_vec();
    loop {
        let Reply::Array(page) = ask(host, (shard, db), &UNSWEPT, &[&cursor]).await? else {
            return Err(NotErased::Refused(shard));
        };
        let mut page = page.into_iter().filter_map(|it| match it {
            Reply::Bulk(bytes) => Some(bytes.to_vec()),
            _ => None,
        });
        cursor = page.next().ok_or(NotErased::Refused(shard))?;
        for keys in Vec::from_iter(page).chunks(SWEEPS) {
            let swept = join_all(keys.iter().map(|key| sweep(host, (shard, db), key))).await;
            swept.into_iter().collect::<Result<(), _>>()?;
        }
        if cursor == START {
            return Ok(());
        }
    }
}

/// Drops the removed vectors of one vector set. A sweep that is already running may miss the latest removals, so this continues until
/// nothing is left or two sweeps have ended.
async fn sweep(host: &impl Host, place: (ShardId, Db), key: &[u8]) -> Result<(), NotErased> {
    let mut ended = 0;
    while ended < 2
        && let Reply::Integer(has_ended) = ask(host, place, &SWEEP, &[key]).await?
    {
        ended += has_ended;
    }
    Ok(())
}

/// Retries an idempotent command until it is neither refused nor halted.
async fn ask(
    host: &impl Host,
    (shard, db): (ShardId, Db),
    command: &Command,
    arguments: &[&[u8]],
) -> Result<Reply<'static>, NotErased> {
    let args = [&[command.spec.name.as_bytes()], arguments].concat();
    for _ in 0..ATTEMPTS {
        let commands = Commands::at_once(command, db, &args);
        match host
            .submit(shard, commands)
            .await
            .outcome
            .map(|mut it| it.pop())
        {
            Ok(Some(reply @ (Reply::Array(_) | Reply::Integer(_) | Reply::Null))) => {
                return Ok(reply);
            }
            Err(Refusal::NotLeader { .. } | Refusal::Busy) | Ok(_) => host.sleep(4 * PAUSE).await,
            Err(_) => break,
        }
    }
    Err(NotErased::Refused(shard))
}

/// Answers [`Message::Erase`].
pub(crate) async fn answer(
    host: &impl ArchiveHost,
    targets: Vec<u64>,
    earlier: Vec<u64>,
) -> Vec<u8> {
    let outcome = erase_files(host, targets, earlier).await;
    encode_erased(outcome.map_err(|error| error.to_string()))
}

async fn erase_files(
    host: &impl ArchiveHost,
    targets: Vec<u64>,
    earlier: Vec<u64>,
) -> Result<Vec<u64>, EraseError> {
    let interval = host.archive().map_or(Duration::ZERO, |it| it.interval());
    let mut eraser = Eraser::new(targets, earlier, STALL + interval);
    loop {
        let step;
        (eraser, step) = host.erase_step(eraser).await?;
        match step {
            EraseStep::Done(origins) => return Ok(origins),
            EraseStep::Wait => {}
            EraseStep::Save(shard) => match host.snapshot(shard).await {
                Ok(_) | Err(SnapshotFailure::NoReplica) => {}
                Err(failure) => return Err(failure.into()),
            },
        }
        host.sleep(PAUSE).await;
    }
}
