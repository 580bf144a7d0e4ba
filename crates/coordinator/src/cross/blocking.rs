//! Blocking commands whose keys are in several shards.
//!
//! The command runs as a transaction that does not block, so it takes one element, from the first key that has one. While it finds
//! nothing, a probe without effect blocks at each shard, and the first one to return starts another attempt.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::task::Poll;

use base::{Db, ShardId};
use commands::blocking::{ENDS, READY, Wait};
use commands::{Command, Reply};
use keyspace::Kind;
use shard::{Commands, Refusal};

use super::{Context, Pipeline, send_all};
use crate::Host;

/// Runs a blocking command once, without blocking. `None` if it finds nothing.
pub(crate) async fn attempt<H: Host>(
    context: &mut Context<'_, H>,
    command: &'static Command,
    db: Db,
    args: &[&[u8]],
) -> Result<Option<Reply<'static>>, Refusal> {
    let mut call = Pipeline::default();
    call.push(command, db, args, &context.slots);
    call.run(context).await;
    let reply = call
        .replies
        .pop()
        .filter(|reply| !matches!(reply, Reply::Null | Reply::NullArray));
    call.refusal.map_or(Ok(reply), |(refusal, _)| Err(refusal))
}

/// Runs the command until it finds something, or `over` gives the reply.
pub(crate) async fn wait<H: Host>(
    context: &mut Context<'_, H>,
    (command, db, args): (&'static Command, Db, Vec<&[u8]>),
    mut over: Pin<&mut impl Future<Output = Reply<'static>>>,
) -> Result<Reply<'static>, Refusal> {
    let wait = Wait::of(command, &args).expect("the command blocks");
    let mut keys: BTreeMap<ShardId, Vec<&[u8]>> = BTreeMap::new();
    for key in &args[wait.keys.clone()] {
        keys.entry(context.slots.owner_of_key(key))
            .or_default()
            .push(key);
    }
    let mut args: Vec<Vec<u8>> = args.iter().map(|arg| arg.to_vec()).collect();
    loop {
        // Read before the attempt, so that no entry falls between it and the probes.
        let ends = match wait.kind {
            Kind::Stream => last_ids(context.host, db, &keys).await?,
            _ => BTreeMap::new(),
        };
        for (key, id) in wait.open_ends(&borrowed(&args)) {
            args[id] = ends
                .get(&args[key][..])
                .cloned()
                .unwrap_or_else(|| b"0".to_vec());
        }
        if let Some(reply) = attempt(context, command, db, &borrowed(&args)).await? {
            return Ok(reply);
        }
        let host = context.host;
        let probes = keys.iter().map(|(shard, keys)| {
            Box::pin(host.wait(*shard, probe(wait.kind, db, keys, &ends), pending()))
        });
        let mut probes: Vec<_> = probes.collect();
        let ended = poll_fn(|task| match over.as_mut().poll(task) {
            Poll::Ready(reply) => Poll::Ready(Some(reply)),
            // A probe that is refused also leads to an attempt, which reports the refusal if it lasts.
            Poll::Pending
                if probes
                    .iter_mut()
                    .any(|probe| probe.as_mut().poll(task).is_ready()) =>
            {
                Poll::Ready(None)
            }
            Poll::Pending => Poll::Pending,
        });
        if let Some(reply) = ended.await {
            return Ok(reply);
        }
    }
}

fn borrowed(args: &[Vec<u8>]) -> Vec<&[u8]> {
    args.iter().map(Vec::as_slice).collect()
}

/// The id of each stream's last entry.
async fn last_ids<'k>(
    host: &impl Host,
    db: Db,
    keys: &BTreeMap<ShardId, Vec<&'k [u8]>>,
) -> Result<BTreeMap<&'k [u8], Vec<u8>>, Refusal> {
    let requests = keys.iter().map(|(shard, keys)| {
        (
            *shard,
            Commands::at_once(&ENDS, db, &[&[&b"ends"[..]], &keys[..]].concat()),
        )
    });
    let mut ends = BTreeMap::new();
    for (shard, outcome) in send_all(host, requests.collect()).await {
        // A key of another type has none, and the attempt reports it.
        let Reply::Array(ids) = outcome? else {
            continue;
        };
        for (key, id) in keys[&shard].iter().zip(ids) {
            if let Reply::Bulk(id) = id {
                ends.insert(*key, id.into_owned());
            }
        }
    }
    Ok(ends)
}

/// A command that blocks until one of the keys has something, and changes nothing.
fn probe(kind: Kind, db: Db, keys: &[&[u8]], ends: &BTreeMap<&[u8], Vec<u8>>) -> Commands {
    let mut commands = Commands::default();
    if kind == Kind::Stream {
        let ids: Vec<&[u8]> = keys
            .iter()
            .map(|key| ends.get(key).map_or(&b"0"[..], Vec::as_slice))
            .collect();
        let head: &[&[u8]] = &[b"xread", b"count", b"1", b"block", b"0", b"streams"];
        commands.push(
            commands::by_name(b"xread").expect("XREAD is a command"),
            db,
            &[head, keys, &ids].concat(),
        );
    } else {
        commands.push(
            &READY,
            db,
            &[&[&b"ready"[..], &[kind as u8]], keys].concat(),
        );
    }
    commands
}
