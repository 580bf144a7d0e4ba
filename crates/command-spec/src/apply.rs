//! Runs a command of a log entry, unless the entry's memory budget refuses it.

use base::Db;
use keyspace::tier::Backup;
use keyspace::{Budget, Keyspace, Lookups, ShardState};

use crate::estimate::{cold, growth, transient};
use crate::reply::{AT_GUARD, NO_DISK, NO_MEMORY, OOM, Reply, damaged};
use crate::spec::{Applied, Command, Flags, Handler, WriteContext, runs_script};

/// Runs a decoded command on a replica. A logged read, such as one in a transaction, uses the entry's timestamp as the current time.
#[inline]
pub fn apply(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    debug_assert_eq!(
        state.stamp(),
        context.stamp,
        "the entry's stamp is set before its commands"
    );
    if is_refused(state, command) {
        return refusal(state).into();
    }
    run_handler(state, command, args, context)
}

/// Runs a command inside a transaction or script that has already passed the memory check as a whole. Only the budget's hard ceiling
/// (`hard_bytes`, which keeps the process from running out of memory) refuses the command.
#[inline]
pub fn apply_if_full(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    if state.budget().tier.is_some() && command.handler.is_write() {
        state.withhold_removed();
    }
    if exceeds_headroom(state, command, context.db, args) {
        return NO_MEMORY.into();
    }
    run_within(state, command, args, context, transient::limit)
}

/// Runs a command without checking its predicted growth.
#[inline]
pub fn run_handler(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    run_within(state, command, args, context, |_| usize::MAX)
}

/// Like [`run_handler`], with a memory limit on the reply to a read.
#[inline]
pub fn run_within(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
    read_limit: fn(&Keyspace) -> usize,
) -> Applied {
    if transient::loads_too_much(state, command, context.db, args) {
        return NO_MEMORY.into();
    }
    if state.rewrites.counts() {
        cold::count_rewrites(state, command, context.db, args);
    }
    match state.tier.is_on() {
        true => run_tiered(state, command, args, context, read_limit),
        false => dispatch(state, command, args, context, read_limit),
    }
}

/// Runs a command whose values may be on disk. The commands inside a script or transaction come here one by one.
#[inline(never)]
fn run_tiered(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
    read_limit: fn(&Keyspace) -> usize,
) -> Applied {
    let run = |state: &mut ShardState| dispatch(state, command, args, context, read_limit);
    keep_value(state, command, context.db, args);
    let applied = match state.tier.may_block && !runs_script(&command.spec) {
        true => unless_damaged(state, (command, context.db, args), run),
        false => run(state),
    };
    relieve(state);
    if !runs_script(&command.spec) {
        let next = cold::read_ahead(command, args, state, context.db);
        state.tier.read_ahead(&next);
    }
    applied
}

/// Runs a call that may read the disk. A call with keys that reads a damaged value fails and changes nothing.
fn unless_damaged(
    state: &mut ShardState,
    (command, db, args): (&Command, Db, &[&[u8]]),
    run: impl FnOnce(&mut ShardState) -> Applied,
) -> Applied {
    let keys = || command.spec.key_positions(args).map(|at| args[at]);
    let Some(first) = keys().next() else {
        return run(state);
    };
    // Discard any record of a failed disk read from the estimate of another command, so that it is not blamed on this call.
    state.tier.note_damage();
    let parted = keys().find(|key| state.entry(db, key).is_some_and(|it| it.has_cold_parts()));
    let is_loaded = !command.handler.is_write() || cold::warm(command, args, state, db);
    let failure = |damage| damaged(&damage, parted.or(Some(first))).into();
    if let Some(damage) = state.tier.note_damage() {
        return failure(damage);
    }
    // Only partly cold values need a backup: a wholly cold value is loaded before it is changed.
    let backup = (!is_loaded && parted.is_some()).then(|| Backup::of(state, db, keys()));
    let applied = run(state);
    let Some(damage) = state.tier.note_damage() else {
        return applied;
    };
    if let Some(backup) = backup {
        backup.restore(state);
    }
    failure(damage)
}

/// In a background job or a log replay, keeps the first large value of a call from spilling to disk. Otherwise each of a series of commands
/// on that value would load and spill it again.
#[inline]
pub fn keep_value(state: &mut ShardState, command: &Command, db: Db, args: &[&[u8]]) {
    if state.tier.may_block && !runs_script(&command.spec) && !cold::is_blind(command, args) {
        state.keep_in_memory(db, command.spec.key_positions(args).map(|at| args[at]));
    }
}

/// Spills values to disk between two commands of a background job or a log replay.
#[inline]
pub fn relieve(state: &mut ShardState) {
    if state.tier.may_block {
        // A failed spill is ignored, because no result may depend on this replica's disk. The store reports the failure, and the leader
        // then refuses writes that add data.
        state.relieve().ok();
    }
}

#[inline(always)]
fn dispatch(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
    read_limit: fn(&Keyspace) -> usize,
) -> Applied {
    match command.handler {
        Handler::Write(run) => run(state, args, context).into(),
        Handler::Read(run) => {
            let before = Lookups::of_thread();
            let reply =
                run(state, args, context.for_read()).into_owned_within(|| read_limit(state));
            state.metrics.note_reads_in_entry(before);
            reply.into()
        }
        Handler::Flush(run) => run(state, args, context),
    }
}

/// The error that names the limit which a full shard has reached.
pub fn refusal(keyspace: &Keyspace) -> Reply<'static> {
    let budget = keyspace.budget();
    let is_at_limit = keyspace.data_bytes() >= budget.refuse_bytes;
    let is_pinned_full = (budget.tier).is_some_and(|it| keyspace.pinned_bytes() >= it.refuse_bytes);
    let is_at_maxmemory = keyspace.eviction().limit_bytes > 0 && (is_at_limit || is_pinned_full);
    // If the shard is full only once the call's predicted growth is added, the call is too large. That is the only refusal with eviction
    // enabled, where the shard normally stays at its limit.
    if !keyspace.is_full_after(0) && *budget != Budget::UNLIMITED {
        NO_MEMORY
    } else if is_at_limit && budget.tier.is_some_and(|it| it.is_disk_limit) {
        NO_DISK
    } else if is_at_maxmemory || *budget == Budget::UNLIMITED {
        OOM
    } else {
        AT_GUARD
    }
}

/// Enforces the entry's budget before one of its commands. Never called inside a transaction or script, so no key is
/// evicted in the middle of one.
#[inline]
pub fn admit(state: &mut ShardState, command: &Command, args: &[&[u8]], context: WriteContext) {
    let growth = growth::predict(state, command, context.db, args);
    state.enforce_budget(growth, context.seed);
}

/// Whether a command inside a transaction or script would exceed the budget's hard ceiling.
#[inline]
pub fn exceeds_headroom(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> bool {
    command.spec.flags.contains(Flags::DENYOOM)
        && growth::predict(keyspace, command, db, args) >= keyspace.memory_headroom()
}

/// Whether the shard is full and the command may add data.
#[inline]
pub fn is_refused(keyspace: &Keyspace, command: &Command) -> bool {
    keyspace.is_full() && command.spec.flags.contains(Flags::DENYOOM)
}
