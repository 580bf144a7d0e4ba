//! What a leader does when the data takes more than it may.
//!
//! Clients never call the two commands here; leaders propose them before the writes that need the room. [`EVICT`] removes keys that the
//! leader has picked, and [`FULL`] says that none could be: from then on commands that may add something are refused with `OOM`, until it
//! says otherwise. Format 2 leaders do not set that flag: their entries carry a budget, which [`admit`] enforces.

use base::Db;
use keyspace::{Budget, Keyspace, ShardState};

use crate::spec::{Cost, Flags, KeyFlags, KeySpec, Spec};
use crate::table::internal;
use crate::{Command, CommandId, Handler, Reply, WriteContext, growth};

/// Removes keys, but for those that are safe by now.
pub static EVICT: Command = Command {
    id: CommandId(282),
    spec: Spec {
        name: "evict",
        arity: -2,
        flags: Flags::WRITE,
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RM)],
        cost: Cost::Freeing,
        ..Spec::EMPTY
    },
    handler: Handler::Write(evict),
};

/// The shard is full, or is not: [`YES`] or [`NO`].
pub static FULL: Command = internal(283, "full", 2, Handler::Write(full));

/// Argument of [`FULL`].
pub const YES: &[u8] = b"1";
/// Argument of [`FULL`].
pub const NO: &[u8] = b"0";

/// The refusal of a full shard.
pub const OOM: Reply<'static> =
    Reply::refusal("OOM command not allowed when used memory > 'maxmemory'.");

/// The refusal of a command for which a replica has too little memory, whatever `maxmemory` says.
pub(crate) const NO_MEMORY: Reply<'static> = Reply::refusal(
    "OOM command not allowed when it could exhaust the memory of a node. Ask for less at once, delete keys or add memory; see memory_guard in INFO.",
);

/// The refusal that names the limit which a full shard has reached.
pub(crate) fn refusal(keyspace: &Keyspace) -> Reply<'static> {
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
pub(crate) fn exceeds_headroom(
    keyspace: &Keyspace,
    command: &Command,
    db: Db,
    args: &[&[u8]],
) -> bool {
    command.spec.flags.contains(Flags::DENYOOM)
        && growth::predict(keyspace, command, db, args) >= keyspace.memory_headroom()
}

/// Whether the shard is full and the command may add something.
pub(crate) fn is_refused(keyspace: &Keyspace, command: &Command) -> bool {
    keyspace.is_full() && command.spec.flags.contains(Flags::DENYOOM)
}

fn evict(state: &mut ShardState, args: &[&[u8]], context: WriteContext) -> Reply<'static> {
    let evicted = args[1..].iter().filter(|key| state.evict(context.db, key));
    Reply::Integer(evicted.count() as i64)
}

fn full(state: &mut ShardState, args: &[&[u8]], _: WriteContext) -> Reply<'static> {
    state.set_full(args[1] == YES);
    Reply::Ok
}

#[cfg(test)]
mod tests {
    use base::Timestamp;

    use super::*;
    use crate::{apply, by_name, log, transaction};

    fn run(keyspace: &mut ShardState, command: &Command, args: &[&[u8]]) -> Reply<'static> {
        let mut bytes = Vec::new();
        log::encode(&mut bytes, command.id, Db::default(), args);
        let (mut rest, mut args) = (bytes.as_slice(), Vec::new());
        let (command, db) = log::decode(&mut rest, &mut args).unwrap();
        let context = WriteContext {
            db,
            stamp: Timestamp::ZERO,
            seed: 1,
        };
        apply(keyspace, command, &args, context).reply
    }

    #[test]
    fn a_full_shard_refuses_what_may_add_to_it() {
        let mut keyspace = ShardState::new(1);
        let named = |name: &str| by_name(name.as_bytes()).unwrap();
        assert_eq!(run(&mut keyspace, named("set"), &[b"a", b"1"]), Reply::Ok);
        assert_eq!(run(&mut keyspace, &FULL, &[YES]), Reply::Ok);
        assert_eq!(run(&mut keyspace, named("set"), &[b"a", b"2"]), OOM);
        let mut queued = Vec::new();
        for (name, args) in [("del", vec![&b"a"[..]]), ("incr", vec![b"a"])] {
            log::encode(&mut queued, named(name).id, Db::default(), &args);
        }
        let reply = run(&mut keyspace, &transaction::EXEC, &[b"", &queued]);
        let Reply::Error(why) = reply else {
            panic!("none of it may run");
        };
        assert!(why.starts_with("EXECABORT Transaction discarded because of: OOM command"));
        assert_eq!(run(&mut keyspace, named("del"), &[b"a"]), Reply::ONE);
        assert_eq!(run(&mut keyspace, &FULL, &[NO]), Reply::Ok);
        assert_eq!(run(&mut keyspace, named("set"), &[b"a", b"2"]), Reply::Ok);
        assert_eq!(run(&mut keyspace, &EVICT, &[b"a", b"b"]), Reply::ONE);
    }
}
