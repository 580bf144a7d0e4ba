//! Runs the tasks of a resize, on the node that leads shard 0. The cluster map determines which task is due.
//!
//! Each task may be repeated, even by a deposed leader after later tasks. Shards recognize an outdated task by its number, and ignore it.

pub mod moves;
pub mod reconcile;

use std::ops::Range;
use std::time::Duration;

use base::layout::{Layout, List, Plain};
use base::usage::StemSizes;
use base::{KeyFilter, Prefix, Reconciled, ShardId, Slot, SlotMap, varint};
use engine::libraries::ADVANCE;
use engine::resize::{LIMIT, SIZES};
use engine::{Command, Reply};
use keyspace::Settings;
use node::{ResizeTask, ResizeWork};

use crate::archive::ArchiveHost;
use crate::futures::join_all;
use crate::host::{Host, META, call};
use crate::pubsub::catch_up_all;
use crate::resize::moves::{Move, Pace, move_slots};

/// The pause after a task has failed.
pub const RETRY: Duration = Duration::from_millis(200);

/// Runs one task. `keys` selects the keys of a move, `slots` comes from the cluster map, `settings` are the newest that this node knows,
/// and `seed` is random. The caller keeps `pace` from task to task. Only a `Survey` task, which follows `piccolo recover`, has a result:
/// the owners that it has found for the slots.
///
/// # Errors
/// The reason why the task must be retried.
pub async fn run_task(
    host: &impl ArchiveHost,
    (task, keys, slots): (ResizeTask, &KeyFilter, &SlotMap),
    settings: &Settings,
    seed: u64,
    pace: &mut Pace,
) -> Result<Option<Reconciled>, String> {
    let ResizeTask { number, shards, .. } = task;
    let done = match task.work {
        ResizeWork::Survey => {
            // Use one constant error text. The reason is stored in the cluster map, and during a recovery each change of the map needs all
            // surviving nodes to agree.
            let found = reconcile::survey(host, task, slots).await;
            return Ok(Some(
                found.ok_or("not all shards have reported their slots")?,
            ));
        }
        ResizeWork::Assign => reconcile::assign(host, task, slots, settings).await,
        ResizeWork::Equip => {
            pace.reset();
            limit(host, 0..shards, number, shards, slots).await?;
            catch_up_all(host).await;
            copy_shared_state(host, shards, settings).await
        }
        ResizeWork::Move(slots) => {
            let (from, to, range) = (slots.from, slots.to, slots.range());
            let wanted = Move {
                number,
                from,
                to,
                range,
            };
            move_slots(host, wanted, keys, seed, pace).await.map(drop)
        }
        ResizeWork::Retire { keep } => {
            // Limit the leaving shards first. While one of them holds a transaction, a remaining shard may yet record a decision that
            // involves it.
            limit(host, keep..shards, number, keep, slots).await?;
            catch_up_all(host).await;
            limit(host, 0..keep, number, keep, slots).await
        }
    };
    done.map(|()| None)
}

/// Has `shards` refuse new transactions that involve a shard with an id of `count` or more, and fails while they still hold older such
/// transactions. If the generation of `slots` is above 0, as after redundant key families were removed from it, they also adopt that map,
/// as the basis for later moves.
async fn limit(
    host: &impl Host,
    shards: Range<u32>,
    number: u64,
    count: u32,
    slots: &SlotMap,
) -> Result<(), String> {
    let mut argument = varints([number, count.into()]);
    if slots.generation() > 0 {
        slots.encode(&mut argument);
    }
    let replies = ask_all(host, shards, &LIMIT, &argument).await?;
    match replies.iter().all(|reply| *reply == Reply::Integer(1)) {
        true => Ok(()),
        false => Err("earlier transactions have not ended yet".to_owned()),
    }
}

/// Copies the settings and function libraries to new shards. Later changes reach them like any shard that has missed a change.
pub(crate) async fn copy_shared_state(
    host: &impl Host,
    shards: u32,
    settings: &Settings,
) -> Result<(), String> {
    if settings.data_version() > 0 {
        let mut encoded = Vec::new();
        settings.of_data().encode(&mut encoded);
        ask_all(host, 1..shards, &engine::settings::ADOPT, &encoded).await?;
    }
    // Raise the libraries' version number (*generation*) first: a cluster of one shard has none yet, and no shard adopts libraries without
    // one.
    ask(host, META, &ADVANCE, &0_u64.to_le_bytes()).await?;
    match crate::libraries::distribute(host, (1..shards).map(ShardId)).await {
        true => Ok(()),
        false => Err("a shard could not take the function libraries".to_owned()),
    }
}

/// Estimates the memory of each slot, from the shards below `shards`. Also estimates that of each *stem* (the leading part that groups
/// related keys), and of each prefix in `families`.
///
/// # Errors
/// A shard did not answer.
pub async fn measure(
    host: &impl Host,
    shards: u32,
    families: &[Prefix],
) -> Result<(Vec<u64>, StemSizes), String> {
    let (mut sums, mut all_stems) = (vec![0_u64; Slot::COUNT], StemSizes::default());
    let families = <List>::encode(&families.to_vec());
    for shard in (0..shards).map(ShardId) {
        let (mut sizes, mut used) = (Vec::with_capacity(Slot::COUNT), 0);
        let mut stems = StemSizes::default();
        while sizes.len() < Slot::COUNT {
            let (before, mut parts) = (sizes.len(), Vec::new());
            let first = varints([before as u64]);
            let args = [&first[..], &families];
            match refused(shard, call(host, shard, &SIZES, &args).await)? {
                Reply::Array(pair) => parts = pair,
                page => parts.push(page),
            }
            if let Some(Reply::Bulk(page)) = parts.first() {
                let mut bytes = &page[..];
                let mut numbers = std::iter::from_fn(|| varint::take(&mut bytes).ok());
                used = numbers.next().unwrap_or(0);
                sizes.extend(numbers);
            }
            if let Some(Reply::Bulk(page)) = parts.get(1) {
                let page: StemSizes = Plain::decode(page, "stems")
                    .map_err(|error| format!("shard {} sent malformed sizes: {error}", shard.0))?;
                page.stems()
                    .for_each(|(stem, bytes)| stems.add(stem, bytes));
            }
            if sizes.len() == before {
                return Err(format!("shard {} sent no sizes", shard.0));
            }
        }
        // Samples miss rare large values, so they only apportion the shard's true size among its slots.
        let sampled: u128 = sizes.iter().copied().map(u128::from).sum();
        let share = |size: u64| {
            u64::try_from(u128::from(size) * u128::from(used) / sampled.max(1)).unwrap_or(used)
        };
        for (sum, size) in sums.iter_mut().zip(sizes) {
            *sum = sum.saturating_add(share(size));
        }
        stems
            .stems()
            .for_each(|(stem, size)| all_stems.add(stem, share(size)));
    }
    Ok((sums, all_stems))
}

async fn ask(
    host: &impl Host,
    shard: ShardId,
    command: &Command,
    argument: &[u8],
) -> Result<Reply<'static>, String> {
    refused(shard, call(host, shard, command, &[argument]).await)
}

fn refused(shard: ShardId, reply: Reply<'static>) -> Result<Reply<'static>, String> {
    match reply {
        Reply::Error(text) => Err(format!("shard {} answered {text}", shard.0)),
        reply => Ok(reply),
    }
}

pub(crate) async fn ask_all(
    host: &impl Host,
    shards: Range<u32>,
    command: &Command,
    argument: &[u8],
) -> Result<Vec<Reply<'static>>, String> {
    let each = shards.map(|shard| ask(host, ShardId(shard), command, argument));
    join_all(each).await.into_iter().collect()
}

fn varints<const N: usize>(numbers: [u64; N]) -> Vec<u8> {
    let mut out = Vec::new();
    for number in numbers {
        varint::put(&mut out, number);
    }
    out
}
