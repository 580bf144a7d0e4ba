//! Estimates how long a command takes to apply, so that a shard can hand slow ones to a worker.
//!
//! The unit is that of [`effort`]: a cost of [`SHORT_BYTES`](crate::SHORT_BYTES) takes milliseconds. Estimates choose
//! the thread and never change a result, so they are not part of the format. Each record names its [`Cost`].

use base::Db;
use keyspace::ShardState;

use crate::argument::{is, parse_integer};
use crate::split::Split;
use crate::{Categories, Command, Cost, Flags, Handler, Traits, effort, growth, log};

/// Looking up or storing one argument, beside its bytes.
const ARGUMENT: usize = 32;
/// Removing one element and putting it into the reply.
const ELEMENT: usize = 128;
/// Trimming one element from a list or stream, which frees whole nodes.
pub(crate) const TRIMMED: usize = 2;
/// A smaller key is not worth a closer estimate.
const SMALL_BYTES: usize = 16 << 10;
/// Building a collection takes this many times longer than reading it.
const REBUILD: usize = 4;
/// Freeing or scanning data is this many times faster than reading it into a reply.
pub(crate) const FREE: usize = 8;
/// Compiling a byte of a script.
pub(crate) const COMPILED: usize = 16;
/// Loading a byte of a DUMP payload, which may be compressed.
pub(crate) const LOADED: usize = 64;

/// Whether the command runs a script that may write. [`attempt_script`](crate::attempt_script) bounds those.
#[inline]
pub fn is_script(command: &Command) -> bool {
    command.spec.categories.contains(Categories::SCRIPTING)
        && matches!(command.handler, Handler::Flush(_))
}

/// The cost of a call of valid arity on the keyspace as it is now, without the run of a script. `args[0]` is the name.
#[inline]
pub fn of(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let bytes: usize = args.iter().map(|arg| arg.len()).sum();
    let data = match command.spec.cost {
        Cost::Digesting
            if !args[3..]
                .iter()
                .any(|arg| is(arg, "ifdeq") || is(arg, "ifdne")) =>
        {
            0
        }
        _ => of_data(command, args, state, db),
    };
    data.saturating_add(ARGUMENT * args.len() + bytes / 4)
}

pub(crate) fn of_data(command: &Command, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let spec = &command.spec;
    if !command.handler.is_write() {
        return effort(spec, args, state, db);
    }
    let size = || -> usize {
        let keys = spec.key_positions(args);
        let entries = keys.filter_map(|key| state.entry(db, args[key]));
        entries.map(|entry| entry.memory_bytes()).sum()
    };
    let elements = |count: &&[u8]| match parse_integer(count) {
        Some(count @ 1..=100) => count as usize * ELEMENT,
        Some(count @ 1..) => (count as usize)
            .saturating_mul(ELEMENT)
            .min(size() * REBUILD),
        _ => size(),
    };
    let count = || {
        args.iter()
            .rposition(|arg| is(arg, "count"))
            .and_then(|at| args.get(at + 1))
    };
    match spec.cost {
        Cost::Arguments => 0,
        Cost::Freeing | Cost::Renaming | Cost::Digesting => size() / FREE,
        Cost::Padding => growth::predict(state, command, db, args),
        Cost::Popping => args.get(2).map_or(0, elements),
        Cost::Counted => count().map_or(0, elements),
        Cost::CountedOrAll => count().map_or_else(|| size() / FREE, elements),
        Cost::Removing => match size() {
            size @ ..SMALL_BYTES => size / FREE,
            _ => (spec.members)(args, state, db).unwrap_or(0) * ELEMENT,
        },
        Cost::Of(estimate) => estimate(args, state, db),
        // Each pattern looks up one key per element.
        Cost::ByFlags if spec.split == Split::ByPattern => {
            size().saturating_mul(REBUILD * args.len())
        }
        Cost::ByFlags if spec.flags.contains(Flags::FAST) || is_script(command) => 0,
        Cost::ByFlags => size().saturating_mul(REBUILD),
    }
}

/// A transaction cannot be suspended, so it is estimated before its first command has run.
pub(crate) fn of_transaction(mut commands: &[u8], state: &ShardState) -> usize {
    let (mut args, mut total, mut renamed) = (Vec::new(), 0_usize, 0_usize);
    while let Ok((command, db)) = log::decode_listed(&mut commands, &mut args) {
        if is_script(command) {
            return usize::MAX;
        }
        if command.spec.has(Traits::COMPOUNDS) {
            total = total
                .saturating_mul(2)
                .saturating_add(renamed.saturating_mul(FREE * REBUILD));
        }
        let cost = of(command, &args, state, db);
        if matches!(command.spec.cost, Cost::Renaming) {
            renamed = renamed.saturating_add(cost);
        }
        total = total.saturating_add(cost);
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction::EXEC;
    use crate::{WriteContext, apply, by_name};

    fn parse(call: &str) -> (&'static Command, Vec<&[u8]>) {
        let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        (by_name(args[0]).unwrap(), args)
    }

    #[test]
    fn cost_follows_the_data_that_a_command_visits() {
        const LIMIT: usize = 10_000;
        let (mut keyspace, db) = (ShardState::new(1), Db::default());
        let context = WriteContext {
            db,
            stamp: keyspace.stamp(),
            seed: 0,
        };
        for member in 0..5_000 {
            for add in ["sadd big", "rpush list", "zadd sorted 1", "xadd stream * f"] {
                let call = format!("{add} a-member-of-the-set-{member}");
                let (command, args) = parse(&call);
                apply(&mut keyspace, command, &args, context);
            }
        }
        for (call, alone, in_transaction) in [
            ("sunionstore to big", true, true),
            ("zunionstore to 1 big", true, true),
            ("sort big alpha store to", true, true),
            ("copy big to", true, true),
            ("del none big", true, true),
            ("spop big 1000", true, true),
            ("smembers big", true, true),
            ("setrange none 100000 x", true, true),
            ("eval return 1 big", false, true),
            ("fcall name 1 big", false, true),
            ("sunionstore to none", false, false),
            ("spop big 2", false, false),
            ("ltrim list 1 0", true, true),
            ("ltrim list 0 4990", false, false),
            ("zremrangebyscore sorted 0 1", true, true),
            ("zremrangebyscore sorted 0 0", false, false),
            ("xadd stream maxlen 0 * f v", true, true),
            ("xadd stream maxlen 4990 * f v", false, false),
            ("sadd big a", false, false),
            ("set a 1", false, false),
        ] {
            let (command, args) = parse(call);
            assert_eq!(of(command, &args, &keyspace, db) > LIMIT, alone, "{call}");
            let mut queued = Vec::new();
            log::encode(&mut queued, command.id, db, &args[1..]);
            let cost = of(&EXEC, &[b"exec", b"", &queued], &keyspace, db);
            assert_eq!(cost > LIMIT, in_transaction, "MULTI {call}");
        }
    }

    #[test]
    fn malformed_calls_have_a_cost() {
        let keyspace = ShardState::new(1);
        for command in crate::COMMANDS.iter() {
            for filler in ["x", "0", "-1", "9223372036854775807", "count"] {
                for len in (1..9).filter(|len| command.spec.arity_matches(*len)) {
                    let args = vec![filler.as_bytes(); len];
                    assert!(of(command, &args, &keyspace, Db::default()) > 0);
                }
            }
        }
    }
}
