//! Eviction, for when the data exceeds the memory limit.
//!
//! Clients never call the two commands here; a leader proposes them before the writes that need the memory. [`EVICT`] removes keys that the
//! leader has picked. [`FULL`] records that no key could be evicted: commands that may add data are then refused with `OOM`, until another
//! [`FULL`] clears the flag. Format 2 leaders do not set that flag: their entries carry a budget, which [`admit`] enforces.

use command_spec::{
    Command, Cost, Flags, Handler, KeyFlags, KeySpec, Loads, Reply, Spec, WriteContext, internal,
};
use keyspace::ShardState;

pub use command_spec::apply::admit;
pub use command_spec::reply::OOM;

/// Evicts the given keys, except those that are locked or that the eviction policy now protects.
pub static EVICT: Command = Spec {
    name: "evict",
    arity: -2,
    flags: Flags::WRITE,
    keys: &[KeySpec::range(1, -1, 1, KeyFlags::RM)],
    loads: command_spec::Loads::Nothing,
    cost: Cost::Freeing,
    ..Spec::EMPTY
}
.command(282, Handler::Write(evict));

/// Sets or clears the shard's full flag. Takes [`YES`] or [`NO`].
pub static FULL: Command = internal(283, "full", 2, Handler::Write(full)).loading(Loads::Nothing);

/// The argument of [`FULL`] that sets the flag.
pub const YES: &[u8] = b"1";
/// The argument of [`FULL`] that clears the flag.
pub const NO: &[u8] = b"0";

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
    use command_spec::apply::apply;
    use command_spec::codec;

    use super::*;
    use crate::cross::logged;
    use crate::table::by_name;
    use crate::transaction;
    use base::Db;

    fn run(keyspace: &mut ShardState, command: &Command, args: &[&[u8]]) -> Reply<'static> {
        let mut bytes = Vec::new();
        codec::encode(&mut bytes, command.id, Db::default(), args);
        let (mut rest, mut args) = (bytes.as_slice(), Vec::new());
        let (command, db) = logged::decode(&mut rest, &mut args).unwrap();
        let meter = command_spec::Meter::default();
        let context = WriteContext::new(db, Timestamp::ZERO, 1, &meter);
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
            codec::encode(&mut queued, named(name).id, Db::default(), &args);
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
