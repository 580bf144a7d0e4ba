//! Runs the committed logs once more, to learn which commands took effect.
//!
//! The log alone does not show that: a command that meets a lock has no effect and is sent again, and the commands of a
//! transaction across shards run only when it commits.

use base::{ShardId, varint};
use commands::cross::protocol::{self, COMMIT, DECIDE, Vote};
use commands::cross::{self, Guard, Halt};
use commands::log::{BatchHeader, decode};
use commands::{Reply, WriteContext, apply};
use keyspace::{Keyspace, TransactionId};
use shard::batch_of;

use super::state_machine::{StateMachine, digest};
use super::{Invariant, Violation, violated};
use crate::op::Words;

/// The commands of the protocol that run no command of a client.
const INTERNAL: [&str; 7] = [
    "shard-limit",
    "guard",
    "lock",
    "prepare",
    "release",
    "resolve",
    "forget",
];

/// A write that ran.
pub(super) struct Executed {
    pub(super) shard: ShardId,
    /// Its name and arguments.
    pub(super) words: Words,
    pub(super) reply: Reply<'static>,
    /// The transaction across shards that it is a part of.
    pub(super) transaction: Option<TransactionId>,
}

/// The writes of each shard in order. `hash_seed` is that of the cluster.
pub(super) fn executed(
    machine: &StateMachine,
    shards: u32,
    hash_seed: u64,
) -> Result<Vec<Executed>, Violation> {
    let mut all = Vec::new();
    for shard in (0..shards).map(ShardId) {
        let mut keyspace = Keyspace::new(hash_seed);
        keyspace.set_share(shard, shards);
        let mut last = 0;
        for (index, entry) in machine.entries_of(shard) {
            last = index;
            if let Some(batch) = batch_of(&entry.payload)
                && apply_batch(&mut keyspace, batch, &mut all).is_none()
            {
                let text = format!("entry {index} of shard {} cannot be read", shard.0);
                return violated(Invariant::Acknowledged, text);
            }
        }
        let known = machine.digest_after(shard, last);
        if known.is_some_and(|known| known != digest(&keyspace)) {
            let text = format!("the log of shard {} leads to another state", shard.0);
            return violated(Invariant::StateMachineSafety, text);
        }
    }
    Ok(all)
}

fn apply_batch(keyspace: &mut Keyspace, mut batch: &[u8], all: &mut Vec<Executed>) -> Option<()> {
    let BatchHeader {
        stamp,
        seed,
        format,
        ..
    } = BatchHeader::decode(&mut batch).ok()?;
    keyspace.set_stamp(stamp);
    keyspace.set_format(format);
    let (mut guard, mut args) = (Guard::default(), Vec::new());
    let shard = keyspace.shard();
    let mut note = |args: &[&[u8]], reply, transaction| {
        let words = args.iter().map(|arg| arg.to_vec()).collect();
        all.push(Executed {
            shard,
            words,
            reply,
            transaction,
        });
    };
    while !batch.is_empty() {
        let (command, db) = decode(&mut batch, &mut args).ok()?;
        if let Some(halt) = guard.check(keyspace, command, &args) {
            guard.note(command, &args, &halt);
            continue;
        }
        let is_step = command.id == DECIDE.id || command.id == COMMIT.id;
        let id = is_step.then(|| protocol::ids(args[1]).next()).flatten();
        let staged = id.and_then(|id| Some(keyspace.locks().holder(id)?.staged.clone()));
        let reply = apply(keyspace, command, &args, WriteContext { db, stamp, seed }).reply;
        guard.note(command, &args, &reply);
        let (mut ops, replies) = match reply {
            reply if command.id == DECIDE.id => match Vote::of(reply) {
                Vote::Yes(_, replies) => (proposed_ops(args[1])?, replies),
                _ => continue,
            },
            Reply::Array(replies) if is_step => (staged.as_deref()?, replies),
            reply => {
                if !is_step && !INTERNAL.contains(&command.spec.name) && Halt::of(&reply).is_none()
                {
                    note(&args, reply, None);
                }
                continue;
            }
        };
        let mut args = Vec::new();
        for reply in replies {
            let (command, _) = cross::decode(&mut ops, &mut args)?;
            if command.handler.is_write() && command.spec.name != "cache" {
                note(&args, reply, id);
            }
        }
    }
    keyspace.sweep(usize::MAX);
    Some(())
}

/// The commands in an encoded [`protocol::Proposal`].
fn proposed_ops(mut proposal: &[u8]) -> Option<&[u8]> {
    const TERMS: usize = 4;
    let bytes = &mut proposal;
    TransactionId::decode(bytes)?;
    let mut numbers = std::iter::from_fn(|| varint::take(bytes).ok());
    let shards = numbers.nth(TERMS)?;
    // Behind the shards is one flag.
    numbers.nth(shards as usize)?;
    varint::take_bytes(bytes).ok()
}
