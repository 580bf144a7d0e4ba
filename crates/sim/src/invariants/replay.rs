//! Runs the committed logs once more, to learn which commands took effect.
//!
//! The log alone does not show that: a command that meets a lock has no effect and is sent again, and the commands of a
//! transaction across shards run only when it commits.

use std::collections::BTreeSet;

use base::{Db, ShardId, Timestamp};
use engine::blocking::READY_IN_GROUP;
use engine::cross::commit::{self, RUN, Run};
use engine::cross::protocol::{self, DECIDE};
use engine::cross::{self, Guard, Halt, Outcome};
use engine::log::{BatchHeader, decode};
use engine::transaction::{EXEC, ReadBudget, run_sliced};
use engine::{Meter, Reply, WriteContext, apply};
use keyspace::{Class, Classes, ShardState, SlotOwnership, TransactionId};
use node::snapshot::empty_keyspace;
use shard::batch_of;

use super::state_machine::{StateMachine, digest};
use super::{Invariant, Violation, pubsub, violated};
use crate::op::Words;

/// The commands of the protocol that run no write of a client.
const INTERNAL: [&str; 15] = [
    "finds",
    "logged_ro",
    "batch-stage",
    "seal",
    "done",
    "shard-limit",
    "guard",
    "lock",
    "renew",
    "prepare",
    "release",
    "resolve",
    "forget",
    "vsweep",
    "import-erase-keys",
];

/// The log of a shard whose id was used before starts further than this after the end of the earlier one.
const REUSE_GAP: u64 = 1 << 20;

/// The name of an [`Executed`] that stands for the decision to commit a transaction.
pub(super) const DECISION: &str = "decision";
/// The name of one that follows a transaction which ran after a [`Correction`]. It has that one's time, and the keys as arguments.
pub(super) const OVERDUE: &str = "overdue";

/// A write that ran.
pub(super) struct Executed {
    pub(super) shard: ShardId,
    /// Its log entry.
    pub(super) index: u64,
    pub(super) db: Db,
    /// Its name and arguments.
    pub(super) words: Words,
    pub(super) reply: Reply<'static>,
    /// The transaction across shards that it is a part of.
    pub(super) transaction: Option<TransactionId>,
    /// The time that it saw, unless it is a part of a transaction: their decision has that.
    pub(super) time: Timestamp,
    /// The [progress](super::Witness::progress) just before its entry was first applied.
    pub(super) progress: usize,
}

/// The time of a shard was set back.
pub(super) struct Correction {
    /// See [`Executed::progress`].
    pub(super) progress: usize,
    /// Its time before.
    pub(super) from: Timestamp,
    pub(super) slots: SlotOwnership,
}

/// What the logs lead to.
#[derive(Default)]
pub(super) struct Replayed {
    /// The writes of all shards, in the order in which they were first applied.
    pub(super) executed: Vec<Executed>,
    pub(super) corrections: Vec<Correction>,
    /// The slots of a corrected shard have changed while it took over no time that is far ahead. Each has the new slots.
    pub(super) guarded_moves: Vec<Correction>,
    pub(super) keyspaces: Vec<ShardState>,
    pub(super) streams: pubsub::Streams,
}

/// `hash_seed` is that of the cluster.
pub(super) fn replay(
    machine: &StateMachine,
    shards: u32,
    hash_seed: u64,
) -> Result<Replayed, Violation> {
    let mut all = Replayed::default();
    for shard in machine.shards() {
        let mut keyspace = ShardState::new(hash_seed);
        keyspace.slots.set_initial(shard, shards);
        let (mut last, mut corrected_from) = (0, None);
        for (index, entry) in machine.entries_of(shard) {
            // A resize has added the shard, or reused its id.
            if last == 0 && shard.0 >= shards || index - last > REUSE_GAP {
                (keyspace, corrected_from) = (empty_keyspace(shard, hash_seed), None);
            }
            last = index;
            let progress = machine.progress_at(shard, index);
            (keyspace.events).want(Classes::default().with(Class::String));
            let (from, slots) = (keyspace.stamp(), keyspace.slots.clone());
            if let Some(batch) = batch_of(&entry.payload)
                && apply_batch(&mut keyspace, batch, (index, progress), &mut all.executed).is_none()
            {
                let text = format!("entry {index} of shard {} cannot be read", shard.0);
                return violated(Invariant::Acknowledged, text);
            }
            let is_guarded_move = keyspace.time_limit().is_some() && keyspace.slots != slots;
            if keyspace.stamp() < from {
                corrected_from = corrected_from.max(Some(from));
                all.corrections.push(Correction {
                    progress,
                    from,
                    slots,
                });
            }
            if is_guarded_move && let Some(from) = corrected_from {
                all.guarded_moves.push(Correction {
                    progress,
                    from,
                    slots: keyspace.slots.clone(),
                });
            }
            let mut notices = keyspace.events.take();
            engine::messages::end_entry(&mut keyspace, index, &mut notices);
            for notice in &notices {
                pubsub::note(&mut all.streams, shard, &node::wire::EventRef::of(notice));
            }
        }
        let known = machine.digest_after(shard, last);
        if known.is_some_and(|known| known != digest(&keyspace)) {
            let text = format!("the log of shard {} leads to another state", shard.0);
            return violated(Invariant::StateMachineSafety, text);
        }
        all.keyspaces.push(keyspace);
    }
    all.executed.sort_by_key(|write| write.progress);
    // The first participant that runs a transaction decides it.
    let mut decided = BTreeSet::new();
    (all.executed)
        .retain(|it| it.words[0] != DECISION.as_bytes() || decided.insert(it.transaction));
    Ok(all)
}

fn apply_batch(
    keyspace: &mut ShardState,
    mut batch: &[u8],
    (index, progress): (u64, usize),
    all: &mut Vec<Executed>,
) -> Option<()> {
    let header = BatchHeader::decode(&mut batch).ok()?;
    header.begin(keyspace);
    let (mut guard, mut args) = (Guard::default(), Vec::new());
    let (shard, mut is_halted) = (keyspace.slots.shard(), keyspace.is_ahead(keyspace.stamp()));
    let mut note = |db, args: &[&[u8]], reply, transaction, time| {
        if args[0].starts_with(b"slots-") {
            return;
        }
        let words = args.iter().map(|arg| arg.to_vec()).collect();
        all.push(Executed {
            shard,
            index,
            db,
            words,
            reply,
            transaction,
            time,
            progress,
        });
    };
    for position in 0.. {
        if batch.is_empty() {
            break;
        }
        let (command, db) = decode(&mut batch, &mut args).ok()?;
        let again = (is_halted && cross::is_batched(command, &args)).then(|| Halt::Again.reply());
        if let Some(halt) = guard.check(keyspace, command, &args).or(again) {
            guard.note(command, &args, &halt);
            continue;
        }
        // No simulated read is large enough to halt the writes behind it.
        if !command.handler.is_write() {
            guard.note(command, &args, &Reply::Null);
            continue;
        }
        let is_step = protocol::runs_work(command);
        let id = is_step.then(|| protocol::ids(args[1]).next()).flatten();
        let run = (command.id == RUN.id)
            .then(|| Run::decode(&mut { args[1] }))
            .flatten();
        let holder = id.and_then(|id| keyspace.locks.holder(id));
        let staged = holder.map(|holder| match &run {
            Some((run, _)) => commit::ops_of(holder, run).into(),
            None => holder.staged.clone(),
        });
        let vote = holder.and_then(|holder| holder.vote.as_ref());
        let set_back_from = vote.map_or(Timestamp::ZERO, |vote| vote.set_back_from);
        let (stamp, seed) = (keyspace.stamp(), header.seed_at(position));
        let (meter, slice) = (Meter::default(), header.slice_steps);
        let context = WriteContext::new(db, stamp, seed, &meter);
        let reply = if command.id == EXEC.id {
            let mut reads = ReadBudget::default();
            let ran = run_sliced(keyspace, &args, context, Some(&mut reads), slice);
            is_halted |= ran.halts_entry(header.format);
            ran.applied.reply
        } else {
            apply(
                keyspace,
                command,
                &args,
                context.with(&engine::Scripting::NONE.sliced(slice)),
            )
            .reply
        };
        is_halted |= Halt::of(&reply) == Some(Halt::Slow)
            || engine::transient::halts_entry(header.format, command, &args, &reply);
        guard.note(command, &args, &reply);
        let (mut ops, replies) = match reply {
            reply if command.id == DECIDE.id => match Outcome::of(&DECIDE, reply) {
                Outcome::Yes(time, replies) => {
                    note(db, &[DECISION.as_bytes()], Reply::Ok, id, time);
                    (protocol::proposed(args[1])?, replies)
                }
                _ => continue,
            },
            // Without staged commands, they are the replies that it has kept.
            Reply::Array(replies) if is_step && staged.is_some() => {
                if let Some((run, _)) = run {
                    note(db, &[DECISION.as_bytes()], Reply::Ok, id, run.time);
                }
                (staged.as_deref()?, replies)
            }
            reply => {
                let is_internal =
                    INTERNAL.contains(&command.spec.name) || command.id == READY_IN_GROUP.id;
                if !is_step && !is_internal && !reply.is_halted() {
                    note(db, &args, reply, None, stamp);
                }
                continue;
            }
        };
        let (mut args, mut overdue) = (Vec::new(), vec![OVERDUE.as_bytes()]);
        for reply in replies {
            let (command, db) = cross::decode(&mut ops, &mut args)?;
            overdue.extend(command.spec.key_positions(&args).map(|at| args[at]));
            if command.handler.is_write() && command.spec.name != "cache" {
                note(db, &args, reply, id, stamp);
            }
        }
        if set_back_from != Timestamp::ZERO {
            note(db, &overdue, Reply::Ok, id, set_back_from);
        }
    }
    keyspace.sweep(usize::MAX);
    Some(())
}
