//! Runs a command of a log entry, unless the entry's memory budget refuses it.

use base::Db;
use keyspace::{Budget, Keyspace, Lookups, ShardState};

use crate::estimate::{growth, transient};
use crate::reply::{NO_MEMORY, OOM, Reply};
use crate::spec::{Applied, Command, Flags, Handler, WriteContext};

/// Runs a decoded command on a replica. A read, which a transaction may have in the log, sees the
/// stamp as the time.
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

/// The same inside a transaction or script that was admitted: only the hard ceiling of the budget refuses it.
#[inline]
pub fn apply_if_full(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    if exceeds_headroom(state, command, context.db, args) {
        return NO_MEMORY.into();
    }
    run_within(state, command, args, context, transient::limit)
}

/// Runs a command, whatever its predicted growth.
#[inline]
pub fn run_handler(
    state: &mut ShardState,
    command: &'static Command,
    args: &[&[u8]],
    context: WriteContext,
) -> Applied {
    run_within(state, command, args, context, |_| usize::MAX)
}

/// The same, with a limit on the reply of a read.
#[inline]
pub fn run_within(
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

/// The refusal that names the limit which a full shard has reached.
pub fn refusal(keyspace: &Keyspace) -> Reply<'static> {
    let is_at_maxmemory = keyspace.eviction().limit_bytes > 0
        && keyspace.data_bytes() >= keyspace.budget().refuse_bytes;
    let has_budget = *keyspace.budget() != Budget::UNLIMITED;
    if is_at_maxmemory || !has_budget {
        OOM
    } else {
        NO_MEMORY
    }
}

/// Enforces the entry's budget before one of its commands. Never called inside a transaction or script, so no key is
/// evicted in the middle of one.
#[inline]
pub fn admit(state: &mut ShardState, command: &Command, args: &[&[u8]], context: WriteContext) {
    let growth = growth::predict(state, command, context.db, args);
    state.enforce_budget(growth, context.seed);
}

/// Whether a command inside a transaction or script would pass the hard ceiling of the budget.
#[inline]
pub fn exceeds_headroom(keyspace: &Keyspace, command: &Command, db: Db, args: &[&[u8]]) -> bool {
    command.spec.flags.contains(Flags::DENYOOM)
        && growth::predict(keyspace, command, db, args) >= keyspace.memory_headroom()
}

/// Whether the shard is full and the command may add something.
#[inline]
pub fn is_refused(keyspace: &Keyspace, command: &Command) -> bool {
    keyspace.is_full() && command.spec.flags.contains(Flags::DENYOOM)
}
