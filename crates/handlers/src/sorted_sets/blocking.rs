//! Blocking sorted set commands: BZPOPMIN, BZPOPMAX, BZMPOP. The handlers here never block; `engine::blocking` describes the waiting.

use command_spec::argument::{Outcome, owned};
use command_spec::{
    Command, Cost, Flags, KeyFlags, KeySpec, Reply, Returns, Role, Spec, WriteContext, writes,
};
use keyspace::{Keyspace, Kind};

use super::SORTED_SET;
use super::popping::{End, end, pop};
use crate::blocking::{MultiPop, before_timeout, timeout};

const POPPING: Spec = Spec {
    arity: -3,
    since: "5.0.0",
    flags: Flags::WRITE.with(Flags::FAST).with(Flags::BLOCKING),
    keys: &[KeySpec::range(1, -2, 1, KeyFlags::TAKE)],
    complexity: "O(log N), N being the number of members of the set",
    syntax: "key [key ...] timeout",
    role: Role::PopFirst,
    waits: |args| before_timeout(args, Kind::SortedSet),
    ..SORTED_SET
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "bzpopmin",
        summary: "Pops the lowest-scoring member of the first non-empty sorted set, blocking while all are empty.",
        ..POPPING
    }
    .command(255, writes!(pop_first, End::Min)),
    Spec {
        name: "bzpopmax",
        summary: "Pops the highest-scoring member of the first non-empty sorted set, blocking while all are empty.",
        ..POPPING
    }
    .command(256, writes!(pop_first, End::Max)),
    Spec {
        name: "bzmpop",
        arity: -5,
        since: "7.0.0",
        flags: Flags::WRITE.with(Flags::BLOCKING),
        keys: &[KeySpec::counted(2, 1, KeyFlags::TAKE)],
        summary: "Pops members from the first non-empty sorted set, blocking while all are empty.",
        complexity: "O(K) + O(M log N), K being the number of keys, M the number of members popped and N the size of the set",
        syntax: "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
        cost: Cost::Counted,
        returns: Returns::Counted,
        role: Role::PopFirst,
        waits: |args| {
            let pop = MultiPop::parse(&args[2..], end).ok()?;
            pop.awaited(args, Kind::SortedSet)
        },
        ..SORTED_SET
    }
    .command(257, writes!(bzmpop)),
];

fn pop_first(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    end: End,
) -> Outcome<'static> {
    let [_, keys @ .., wait] = args else {
        unreachable!("the number of arguments was checked");
    };
    timeout(wait)?;
    for key in keys {
        if let Some((member, score)) = pop(keyspace, context, key, end, 1)?.pop() {
            let reply = vec![owned(*key), owned(member), Reply::Double(score)];
            return Ok(Reply::Array(reply));
        }
    }
    Ok(Reply::NullArray)
}

fn bzmpop(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let taking = MultiPop::parse(&args[2..], end)?;
    timeout(args[1])?;
    taking.run(keyspace, context)
}
