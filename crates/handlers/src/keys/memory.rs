//! MEMORY USAGE. The other subcommands of MEMORY describe a node rather than data.

use command_spec::argument::{Outcome, SYNTAX, is, parse_integer};
use command_spec::{
    Command, Flags, Handler, KeyFlags, KeySpec, Loads, Reach, ReadContext, Reply, Spec, reads,
};
use keyspace::{Entry, Keyspace};

/// Returns the memory of a key and its value. A session forwards this subcommand of MEMORY here.
pub static USAGE: Command = Spec {
    name: "memory|usage",
    arity: -3,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(2, KeyFlags::RO)],
    loads: Loads::Nothing,
    reach: Reach::Small,
    ..Spec::EMPTY
}
.command(502, reads!(usage));

/// MEMORY USAGE in a script. A script must get the same result on every replica, but replicas allocate differently. So this returns the
/// logical size that counts toward memory limits, which depends only on the content.
pub const ESTIMATE: Handler = reads!(estimate);

fn estimate<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let entry = find(keyspace, args, context)?;
    Ok(entry.map_or(Reply::Null, |entry| entry.data_bytes().into()))
}

/// The exact size is known in constant time, so `SAMPLES` has no effect.
fn usage<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let entry = find(keyspace, args, context)?;
    Ok(entry.map_or(Reply::Null, |entry| entry.memory_bytes().into()))
}

/// Checks the options of a call and looks up its key.
fn find<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<Entry<'k>>, Reply<'static>> {
    match args[3..] {
        [] => {}
        [option, count] if is(option, "SAMPLES") => {
            if parse_integer(count).is_none_or(|count| count < 0) {
                return Err(SYNTAX);
            }
        }
        _ => return Err(SYNTAX),
    }
    Ok(keyspace.get(context.db, args[2], context.now))
}

#[cfg(test)]
mod tests {

    use base::{Db, Timestamp};
    use keyspace::{Expiry, ShardState};

    use super::*;

    #[test]
    fn a_key_takes_more_than_its_bytes() {
        let mut keyspace = ShardState::new(1);
        keyspace.set(Db::default(), b"k", &[b'x'; 1000], Expiry::Clear);
        let ask = |args: &[&[u8]]| {
            let meter = command_spec::Meter::default();
            let context = ReadContext::new(Db::default(), Timestamp::ZERO, 1, &meter);
            usage(&keyspace, args, context).unwrap_or_else(|refusal| refusal)
        };
        let Reply::Integer(bytes) = ask(&[b"memory", b"usage", b"k"]) else {
            panic!("it is there");
        };
        assert!((1001..1300).contains(&bytes), "{bytes}");
        let sampled = ask(&[b"memory", b"usage", b"k", b"samples", b"0"]);
        assert_eq!(sampled, Reply::Integer(bytes));
        assert_eq!(ask(&[b"memory", b"usage", b"absent"]), Reply::Null);
        assert_eq!(ask(&[b"memory", b"usage", b"k", b"samples", b"-1"]), SYNTAX);
        assert_eq!(ask(&[b"memory", b"usage", b"k", b"samples"]), SYNTAX);
    }
}
