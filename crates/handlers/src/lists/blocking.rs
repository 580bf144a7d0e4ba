//! Blocking list commands: BLPOP, BRPOP, BLMOVE, BRPOPLPUSH, BLMPOP. The handlers here never block; `engine::blocking` describes the
//! waiting.

use std::time::Duration;

use command_spec::argument::{Outcome, owned};
use command_spec::{
    Command, Cost, Flags, KeyFlags, KeySpec, Loads, Reply, Returns, Role, Spec, WriteContext,
    writes,
};
use keyspace::{Class, End, Keyspace, Kind};

use super::moving::{end, ends, lmove};
use super::{LIST, cold, pop_event, pop_one};
use crate::blocking::{MultiPop, before_timeout, timeout};

const POPPING: Spec = Spec {
    arity: -3,
    since: "2.0.0",
    flags: Flags::WRITE.with(Flags::BLOCKING),
    keys: &[KeySpec::range(1, -2, 1, KeyFlags::TAKE)],
    complexity: "O(N), N being the number of keys",
    syntax: "key [key ...] timeout",
    cost: Cost::Arguments,
    role: Role::PopFirst,
    waits: |args| before_timeout(args, Kind::List),
    ..LIST
};

const MOVING: Spec = Spec {
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::BLOCKING),
    keys: &[
        KeySpec::one(1, KeyFlags::TAKE),
        KeySpec::one(2, KeyFlags::RW.with(KeyFlags::INSERT)),
    ],
    complexity: "O(1)",
    cost: Cost::Arguments,
    role: Role::MoveElement,
    waits: |args| Some((Kind::List, 1..2, check_move(args).ok()?)),
    loads: Loads::Parts(cold::lmove),
    ..LIST
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "blpop",
        summary: "Pops the head of the first non-empty list, blocking while all are empty.",
        loads: Loads::Parts(|args, state, db| cold::pop_first(args, state, db, End::Head)),
        ..POPPING
    }
    .command(250, writes!(pop_first, End::Head)),
    Spec {
        name: "brpop",
        summary: "Pops the tail of the first non-empty list, blocking while all are empty.",
        loads: Loads::Parts(|args, state, db| cold::pop_first(args, state, db, End::Tail)),
        ..POPPING
    }
    .command(251, writes!(pop_first, End::Tail)),
    Spec {
        name: "blmove",
        arity: 6,
        since: "6.2.0",
        summary: "Moves an element from one list to another, blocking while the source is empty.",
        syntax: "source destination <LEFT | RIGHT> <LEFT | RIGHT> timeout",
        ..MOVING
    }
    .command(252, writes!(blmove)),
    Spec {
        name: "brpoplpush",
        arity: 4,
        since: "2.2.0",
        summary: "Moves the tail of one list to the head of another, blocking while the source is empty.",
        syntax: "source destination timeout",
        deprecated: Some(("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")),
        ..MOVING
    }
    .command(253, writes!(blmove)),
    Spec {
        name: "blmpop",
        arity: -5,
        since: "7.0.0",
        flags: Flags::WRITE.with(Flags::BLOCKING),
        keys: &[KeySpec::counted(2, 1, KeyFlags::TAKE)],
        summary: "Pops elements from the first non-empty list, blocking while all are empty.",
        complexity: "O(N+M), N being the number of keys and M the number of elements popped",
        syntax: "timeout numkeys key [key ...] <LEFT | RIGHT> [COUNT count]",
        cost: Cost::Counted,
        returns: Returns::Counted,
        role: Role::PopFirst,
        waits: |args| {
            let pop = MultiPop::parse(&args[2..], end).ok()?;
            pop.awaited(args, Kind::List)
        },
        loads: Loads::Parts(|args, state, db| cold::multi_pop(&args[2..], state, db)),
        ..LIST
    }
    .command(254, writes!(blmpop)),
];

fn pop_first(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    from: End,
) -> Outcome<'static> {
    let [_, keys @ .., wait] = args else {
        unreachable!("the number of arguments was checked");
    };
    timeout(wait)?;
    for key in keys {
        if let Some(element) = pop_one(keyspace, key, context, from)? {
            keyspace.notify_change(Class::List, pop_event(from), context.db, key);
            return Ok(Reply::Array(vec![owned(*key), owned(element)]));
        }
    }
    Ok(Reply::NullArray)
}

/// Validates a BLMOVE or BRPOPLPUSH, and returns its timeout.
fn check_move(args: &[&[u8]]) -> Result<Option<Duration>, Reply<'static>> {
    ends(args)?;
    timeout(args[args.len() - 1])
}

/// BLMOVE and BRPOPLPUSH.
fn blmove(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    check_move(args)?;
    lmove(keyspace, &args[..args.len() - 1], context)
}

fn blmpop(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let taking = MultiPop::parse(&args[2..], end)?;
    timeout(args[1])?;
    taking.run(keyspace, context)
}
