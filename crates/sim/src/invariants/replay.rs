//! Runs the committed logs once more, to learn which commands took effect.
//!
//! The log alone does not show that: a command that meets a lock has no effect and is sent again, and the commands of a
//! transaction across shards run only when it commits.

use base::{ShardId, varint};
use commands::cross::handover::ACCEPT;
use commands::cross::protocol::{self, COMMIT, DECIDE, Vote};
use commands::cross::{self, Guard, Halt};
use commands::log::{BatchHeader, decode};
use commands::{Reply, WriteContext, apply};
use keyspace::{Keyspace, TransactionId};
use node::startup::empty_keyspace;
use shard::batch_of;

use super::state_machine::{StateMachine, digest};
use super::{Invariant, Violation, violated};
use crate::op::Words;

/// The commands of the protocol that run no command of a client.
const INTERNAL: [&str; 8] = [
    "shard-limit",
    "guard",
    "lock",
    "renew",
    "prepare",
    "release",
    "resolve",
    "forget",
];

/// The log of a shard whose id was used before starts further than this after the end of the earlier one.
const REUSE_GAP: u64 = 1 << 20;

/// A write that ran.
pub(super) struct Executed {
    pub(super) shard: ShardId,
    /// Its name and arguments.
    pub(super) words: Words,
    pub(super) reply: Reply<'static>,
    /// The transaction across shards that it is a part of.
    pub(super) transaction: Option<TransactionId>,
    /// The number of the last move of which its shard had accepted slots.
    last_move: u64,
}

/// The writes of each shard in order, and those of each slot too. `hash_seed` is that of the cluster.
pub(super) fn executed(
    machine: &StateMachine,
    shards: u32,
    hash_seed: u64,
) -> Result<Vec<Executed>, Violation> {
    let mut all = Vec::new();
    for shard in machine.shards() {
        let mut keyspace = Keyspace::new(hash_seed);
        keyspace.set_share(shard, shards);
        let (mut last, mut last_move) = (0, 0);
        for (index, entry) in machine.entries_of(shard) {
            // A resize has added the shard, or reused its id.
            if last == 0 && shard.0 >= shards || index - last > REUSE_GAP {
                keyspace = empty_keyspace(shard, hash_seed);
            }
            last = index;
            if let Some(batch) = batch_of(&entry.payload)
                && apply_batch(&mut keyspace, batch, &mut last_move, &mut all).is_none()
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
    // Moves run one at a time. The writes to their slots at the source come before them, and those at the target after them.
    all.sort_by_key(|write| write.last_move);
    Ok(all)
}

fn apply_batch(
    keyspace: &mut Keyspace,
    mut batch: &[u8],
    last_move: &mut u64,
    all: &mut Vec<Executed>,
) -> Option<()> {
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
    let mut note = |args: &[&[u8]], reply, transaction, last_move| {
        if args[0].starts_with(b"slots-") {
            return;
        }
        let words = args.iter().map(|arg| arg.to_vec()).collect();
        all.push(Executed {
            shard,
            words,
            reply,
            transaction,
            last_move,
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
                Vote::Yes(_, replies) => (protocol::proposed(args[1])?, replies),
                _ => continue,
            },
            Reply::Array(_) if command.id == ACCEPT.id => {
                let argument = &mut { args[1] };
                TransactionId::decode(argument)?;
                *last_move = varint::take(argument).ok()?;
                continue;
            }
            Reply::Array(replies) if is_step => (staged.as_deref()?, replies),
            reply => {
                if !is_step && !INTERNAL.contains(&command.spec.name) && Halt::of(&reply).is_none()
                {
                    note(&args, reply, None, *last_move);
                }
                continue;
            }
        };
        let mut args = Vec::new();
        for reply in replies {
            let (command, _) = cross::decode(&mut ops, &mut args)?;
            if command.handler.is_write() && command.spec.name != "cache" {
                note(&args, reply, id, *last_move);
            }
        }
    }
    keyspace.sweep(usize::MAX);
    Some(())
}
