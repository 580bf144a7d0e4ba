//! COMMAND GETKEYS and COMMAND GETKEYSANDFLAGS.

use crate::argument::{is, owned, parse_integer};
use crate::reply::Reply;
use crate::spec::{Begin, Find, Flags, KeyFlags, KeySpec, Role, Spec};

/// The keys of a call of `command`; with `with_flags`, each with its access flags.
pub fn keys(command: Option<&'static Spec>, call: &[&[u8]], with_flags: bool) -> Reply<'static> {
    let called = command.and_then(|spec| match call.get(1) {
        Some(name) if !spec.subcommands.is_empty() => spec.subcommand(name),
        _ => Some(spec),
    });
    let Some(spec) = called else {
        return Reply::refusal("ERR Invalid command specified");
    };
    if spec.keys.is_empty() {
        return Reply::refusal("ERR The command has no key arguments");
    }
    if !spec.arity_matches(call.len()) {
        return Reply::refusal("ERR Invalid number of arguments specified for command");
    }
    let keys: Vec<(usize, KeyFlags)> = match spec.role {
        Role::Migrate => of_migrate(call)
            .map(|at| (at, spec.keys[0].flags))
            .collect(),
        _ if spec.keys.iter().any(|rule| has_bad_count(rule, call)) => Vec::new(),
        _ => spec.keys_of(call).collect(),
    };
    if keys.is_empty() && !spec.flags.contains(Flags::NO_MANDATORY_KEYS) {
        return Reply::refusal("ERR Invalid arguments specified for command");
    }
    let described = keys.into_iter().map(|(at, flags)| match with_flags {
        true => {
            let flags = Reply::Set(flags.names().map(Reply::Simple).collect());
            Reply::Array(vec![owned(call[at]), flags])
        }
        false => owned(call[at]),
    });
    Reply::Array(described.collect())
}

/// Whether the call's number of keys is not a positive integer, or exceeds its arguments.
fn has_bad_count(rule: &KeySpec, call: &[&[u8]]) -> bool {
    let (
        Begin::Index(begin),
        Find::KeyNum {
            number,
            first,
            step,
        },
    ) = (rule.begin, rule.find)
    else {
        return false;
    };
    let most = call
        .len()
        .saturating_sub(usize::from(begin + first))
        .div_ceil(usize::from(step));
    let count = call
        .get(usize::from(begin + number))
        .and_then(|count| parse_integer(count));
    count.is_none_or(|count| !(1..=most as i64).contains(&count))
}

/// MIGRATE has one key, or an empty string in its place and the keys after KEYS. A password can be the word KEYS too.
fn of_migrate(call: &[&[u8]]) -> std::ops::Range<usize> {
    let mut at = 6;
    while let Some(option) = call.get(at) {
        at += match option {
            _ if is(option, "KEYS") && call[3].is_empty() => return at + 1..call.len(),
            _ if is(option, "KEYS") => return 0..0,
            _ if is(option, "AUTH") => 2,
            _ if is(option, "AUTH2") => 3,
            _ => 1,
        };
    }
    3..4
}
