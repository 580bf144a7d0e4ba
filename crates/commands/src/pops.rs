//! Which calls pop: their reply is the only copy of what they have taken, so it is worth waiting for through an outage.
//!
//! A transaction or a script pops if one of its commands does, or if it both reads elements and removes some. The commands of a script
//! are those that its text names. The answer only decides how long a client waits, and never what a command does.

use command::{Categories, Command, Flags, KeyFlags, Returns, Role};
use keyspace::ShardState;

use crate::blocking::TAKE;
use crate::table::by_name;
use crate::{log, scripts};

/// What the commands of a transaction or a script do together.
#[derive(Default)]
struct Effects {
    pops: bool,
    reads: bool,
    removes: bool,
}

impl Effects {
    fn add(&mut self, command: &Command) {
        let spec = &command.spec;
        let has = |flags| spec.keys.iter().any(|key| key.flags.contains(flags));
        if !spec.flags.contains(Flags::WRITE) {
            self.reads |= has(KeyFlags::ACCESS);
            return;
        }
        // RENAME and SMOVE take what their caller has named.
        let is_named =
            spec.categories.contains(Categories::KEYSPACE) || spec.role == Role::MoveMember;
        self.pops |= has(KeyFlags::TAKE) && !is_named
            || spec.role == Role::ReadStreams
            || spec.returns == Returns::Data;
        self.removes |= has(KeyFlags::DELETE);
    }

    fn add_call(&mut self, command: &Command, args: &[&[u8]], state: Option<&ShardState>) {
        if command.spec.queued.is_some() {
            let (mut queued, mut args) = (args[2], Vec::new());
            while let Ok((command, _)) = log::decode_logged(&mut queued, &mut args) {
                self.add_call(command, &args, state);
            }
        } else if !command::spec::runs_script(&command.spec) {
            self.pops |= command.id == TAKE.id;
            self.add(command);
        } else if command.handler.is_write() {
            self.pops |= scripts::text_of(command, args, state).is_none_or(script_pops);
        }
    }

    fn is_pop(&self) -> bool {
        self.pops || self.reads && self.removes
    }
}

fn script_pops(text: &[u8]) -> bool {
    let mut effects = Effects::default();
    // A lock's release compares a string and deletes it, which takes no element.
    let is_string_read =
        |it: &&Command| !it.handler.is_write() && it.spec.categories.contains(Categories::STRING);
    (text.split(|byte| b"'\"[]".contains(byte)))
        .filter_map(by_name)
        .filter(|command| !is_string_read(command))
        .for_each(|command| effects.add(command));
    effects.is_pop()
}

/// Whether a call may pop. That is assumed of a script whose text neither the call nor `state` has.
pub fn may_pop(command: &Command, args: &[&[u8]], state: Option<&ShardState>) -> bool {
    let mut effects = Effects::default();
    effects.add_call(command, args, state);
    effects.is_pop()
}

#[cfg(test)]
mod tests {
    use base::Db;

    use super::*;
    use crate::transaction::EXEC;

    fn pops(words: &[&str], state: Option<&ShardState>) -> bool {
        let args: Vec<_> = words.iter().map(|word| word.as_bytes()).collect();
        may_pop(by_name(args[0]).unwrap(), &args, state)
    }

    #[test]
    fn the_commands_that_pop() {
        let is_pop = |command: &&Command| {
            let mut effects = Effects::default();
            effects.add(command);
            effects.is_pop()
        };
        let mut names: Vec<_> = crate::COMMANDS
            .iter()
            .filter(is_pop)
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
    fn a_transaction_pops_if_a_command_does_or_if_it_reads_and_removes() {
        for (calls, expected) in [
            ("incr n", false),
            ("incr n;get n;expire n 5", false),
            ("del a;rpush a 1", false),
            ("incr n;lpop q", true),
            ("lrange q 0 9;ltrim q 10 -1", true),
            ("get a;del a", true),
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
                may_pop(&EXEC, &[b"exec", b"", &queued], None),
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
            assert_eq!(pops(&["eval", text, "0"], None), expected, "{text}");
            let (mut state, digest) = (ShardState::new(1), "ab".repeat(20));
            assert!(pops(&["evalsha", &digest, "0"], Some(&state)), "unknown");
            state.scripts.keep_loaded([0xab; 20], text.as_bytes());
            assert_eq!(
                pops(&["evalsha", &digest, "0"], Some(&state)),
                expected,
                "{text}"
            );
        }
    }
}
