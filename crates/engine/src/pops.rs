//! Detects calls that pop. Their reply is the only copy of the data that they removed, so a client should wait for it through an outage.
//!
//! A transaction or a script pops if one of its commands does. A transaction also pops if it reads a key and then removes data from it. A
//! script also pops if its text names both a command that reads elements and one that removes data. A function is judged by the code that
//! it reaches, and not by its whole library. The answer only decides how long a client waits, and never what a command does.

use std::collections::BTreeSet;

use command_spec::Command;

use crate::blocking::TAKE;
pub use crate::internal::script_pops::{POPS, stored_pops};
use crate::internal::script_pops::{pops, reads, removes, script_pops};
use crate::log;
use crate::scripts::{self, Source};

/// Visits a call, or those of a transaction.
fn for_each_call(command: &Command, args: &[&[u8]], mut visit: impl FnMut(&Command, &[&[u8]])) {
    if command.spec.queued.is_none() {
        return visit(command, args);
    }
    let (mut queued, mut args) = (args[2], Vec::new());
    while let Ok((command, _)) = log::decode_logged(&mut queued, &mut args) {
        visit(command, &args);
        args.clear();
    }
}

/// The script of a call, if it may write.
fn script_of<'a>(command: &Command, args: &[&'a [u8]]) -> Option<Source<'a>> {
    let may_write = command_spec::spec::runs_script(&command.spec) && command.handler.is_write();
    may_write.then(|| scripts::source_of(command, args))?
}

/// Visits the names of the stored scripts that [`may_pop`] would look up.
pub fn for_each_stored(command: &Command, args: &[&[u8]], mut visit: impl FnMut(Vec<u8>)) {
    for_each_call(command, args, |command, args| {
        if let Some(Source::Stored(name)) = script_of(command, args) {
            visit(name);
        }
    });
}

/// Whether a call may pop. `stored` answers that for the name of a stored script.
pub fn may_pop(command: &Command, args: &[&[u8]], mut stored: impl FnMut(&[u8]) -> bool) -> bool {
    let (mut found, mut read) = (false, BTreeSet::new());
    for_each_call(command, args, |command, args| {
        let spec = &command.spec;
        let mut keys = spec.key_positions(args).map(|at| args[at]);
        found |= match script_of(command, args) {
            Some(Source::Text(text)) => script_pops(text),
            Some(Source::Stored(name)) => stored(&name),
            None if command_spec::spec::runs_script(spec) => false,
            None if reads(spec) => return read.extend(keys.map(<[u8]>::to_vec)),
            None => {
                command.id == TAKE.id
                    || pops(spec)
                    || removes(spec) && keys.any(|key| read.contains(key))
            }
        };
    });
    found
}

#[cfg(test)]
mod tests {
    use base::Db;
    use keyspace::ShardState;

    use super::*;
    use crate::table::by_name;
    use crate::transaction::EXEC;

    fn call_pops(words: &[&str], state: &ShardState) -> bool {
        let args: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        let stored = |name: &[u8]| stored_pops(state, name).unwrap();
        may_pop(by_name(args[0]).unwrap(), &args, stored)
    }

    #[test]
    fn the_commands_that_pop() {
        let mut names: Vec<_> = crate::COMMANDS
            .iter()
            .filter(|it| pops(&it.spec))
            .map(|it| it.spec.name)
            .collect();
        names.sort_unstable();
        assert_eq!(
            names.join(" "),
            "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin getdel hgetdel json.arrpop lmove lmpop lpop \
             rpop rpoplpush spop xautoclaim xclaim xreadgroup zmpop zpopmax zpopmin"
        );
    }

    #[test]
    fn a_transaction_pops_if_a_command_does_or_if_it_removes_what_it_has_read() {
        for (calls, expected) in [
            ("incr n", false),
            ("incr n;get n;expire n 5", false),
            ("del a;rpush a 1", false),
            ("incr n;lpop q", true),
            ("lrange q 0 9;ltrim q 10 -1", true),
            ("get a;del a", true),
            ("incr n;hget a f;del b", false),
            ("zremrangebyscore w 0 5;zadd w 9 a;zrange w 0 -1", false),
            ("eval return(redis.call('incr','n')) 0", false),
            ("eval return(redis.call('lpop','q')) 0", true),
        ] {
            let mut queued = Vec::new();
            for call in calls.split(';') {
                let args: Vec<_> = call.split(' ').map(str::as_bytes).collect();
                log::encode(
                    &mut queued,
                    by_name(args[0]).unwrap().id,
                    Db::default(),
                    &args[1..],
                );
            }
            assert_eq!(
                may_pop(&EXEC, &[b"exec", b"", &queued], |_| unreachable!()),
                expected,
                "{calls}"
            );
        }
    }

    #[test]
    fn a_script_pops_if_its_text_names_such_commands() {
        for (text, expected) in [
            (
                "redis.call('incr', KEYS[1]) return redis.call('pttl', KEYS[1]) -- lpop",
                false,
            ),
            (
                "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end",
                false,
            ),
            (
                "local rcall = redis.call return rcall(\"RPOPLPUSH\", KEYS[1], KEYS[2])",
                true,
            ),
            (
                "local a = redis.call('zrange', KEYS[1], 0, 0) redis.call([[zrem]], KEYS[1], a[1])",
                true,
            ),
        ] {
            let (mut state, digest) = (ShardState::new(1), "ab".repeat(20));
            state.scripts.keep_loaded([0xab; 20], text.as_bytes());
            for call in [["eval", text, "0"], ["evalsha", &digest, "0"]] {
                assert_eq!(call_pops(&call, &state), expected, "{call:?}");
            }
        }
    }

    #[test]
    fn a_function_pops_only_if_the_code_that_it_reaches_does() {
        let library = "#!lua name=queue
            local M, NAMES = {}, {take = 'lpop', put = 'rpush'}
            local function call(name, key) return redis.call(name, key) end
            local function again(keys) return keys[1] and again({}) or call(NAMES.take, 'q') end
            function M.count(keys) return call('incr', keys[1]) end
            function M.put(keys) M.count(keys) return call(NAMES.put, keys[1]) end
            function M.take(keys) M.count(keys) return again(keys) end
            redis.register_function('put', M.put)
            redis.register_function('take', M.take)
            redis.register_function('indirect', function(keys) return M.take(keys) end)
            redis.register_function('inner', function() return pcall(function() redis.call('SPOP', 's') end) end)
            redis.register_function('list', function(keys) return call('lrange', keys[1]) end)
            redis.register_function('remove', function(keys) return call('lrem', keys[1]) end)
            local ENDS = {left = 'lpop', right = 'rpop'}
            redis.register_function('chosen', function(keys, args) return call(ENDS[args[1]], keys[1]) end)
            for at = 1, 2 do
                local name = ({'rpop', 'rpush'})[at]
                redis.register_function(name, function(keys) return call(name, keys[1]) end)
            end";
        let mut state = ShardState::new(1);
        state.set_library(
            b"queue",
            Some(library.as_bytes().into()),
            scripts::functions::function_names,
        );
        let names = [
            "put", "take", "indirect", "inner", "list", "remove", "rpop", "rpush", "chosen",
        ];
        let popping = names
            .into_iter()
            .filter(|name| call_pops(&["fcall", name, "0"], &state));
        assert_eq!(
            Vec::from_iter(popping),
            ["take", "indirect", "inner", "rpop", "chosen"]
        );
    }
}
