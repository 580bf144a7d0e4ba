//! Finds the transaction whose locks block a client's command. Such a command has no effect, and returns a [`Halt`](command_spec::Halt).

use base::Feature;
use command_spec::spec::{runs_script, spans_keyspace};
use command_spec::{Command, Flags, Role, codec};
use handlers::sort::has_patterns;
use keyspace::{Holder, Locks, Mode, ShardState, TransactionId};

/// The mode in which a command locks its keys.
pub(crate) fn mode(command: &Command) -> Mode {
    match command.handler.is_write() {
        true => Mode::Exclusive,
        false => Mode::Shared,
    }
}

/// The transaction that keeps a call from running. Reads of the whole keyspace are never blocked here, because their coordinator waits for
/// the locks itself.
pub(crate) fn blocker(
    state: &ShardState,
    command: &Command,
    args: &[&[u8]],
) -> Option<TransactionId> {
    let (locks, spec, mode) = (&state.locks, &command.spec, mode(command));
    if spans_keyspace(spec) && mode == Mode::Exclusive || has_patterns(spec, args) {
        return locks.blocker(None, mode);
    }
    if matches!(spec.role, Role::Libraries | Role::ScriptCache) {
        return blocker_of_scripts(locks, command, args)
            .filter(|_| state.format().has(Feature::WaitForCommit));
    }
    // Scripts check each of their calls.
    if runs_script(spec) {
        return None;
    }
    let mut keys = spec.key_positions(args);
    keys.find_map(|key| locks.blocker(Some(args[key]), mode))
}

/// The transaction that blocks a FUNCTION or SCRIPT call. These commands name no key.
fn blocker_of_scripts(locks: &Locks, command: &Command, args: &[&[u8]]) -> Option<TransactionId> {
    let spec = &command.spec;
    if spec.role == Role::Libraries {
        // A transaction that uses the libraries locks all keys of shard 0, so checking any one key is enough.
        let mode = match spec.subcommand(args[1])?.flags.contains(Flags::WRITE) {
            true => Mode::Exclusive,
            false => Mode::Shared,
        };
        return locks.blocker(Some(b""), mode);
    }
    let uses_cache = |holder: &&Holder| codec::ids(&holder.staged).any(|id| id == command.id);
    locks.holders().find(uses_cache).map(|holder| holder.id)
}
