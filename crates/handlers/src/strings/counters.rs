//! Strings as numbers: INCR, DECR and their variants.

pub(crate) mod bounded;

use command_spec::argument::{Outcome, integer, owned, string_of};
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, Reply, Returns, Spec, Steps, WriteContext,
    writes,
};
use keyspace::{Class, Expiry, Keyspace};

use crate::numbers::float80::Extended;

const COUNTER: Spec = Spec {
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
    categories: Categories::STRING,
    group: "string",
    since: "1.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "incr",
        arity: 2,
        summary: "Adds one to the integer at a key.",
        syntax: "key",
        returns: Returns::Number,
        ..COUNTER
    }
    .command(17, writes!(incr)),
    Spec {
        name: "decr",
        arity: 2,
        summary: "Subtracts one from the integer at a key.",
        syntax: "key",
        returns: Returns::Number,
        ..COUNTER
    }
    .command(18, writes!(decr)),
    Spec {
        name: "incrby",
        arity: 3,
        summary: "Adds an amount to the integer at a key.",
        syntax: "key increment",
        returns: Returns::Number,
        ..COUNTER
    }
    .command(19, writes!(incrby)),
    Spec {
        name: "decrby",
        arity: 3,
        summary: "Subtracts an amount from the integer at a key.",
        syntax: "key decrement",
        returns: Returns::Number,
        ..COUNTER
    }
    .command(20, writes!(decrby)),
    Spec {
        name: "incrbyfloat",
        arity: 3,
        since: "2.6.0",
        summary: "Adds an amount to the floating-point number at a key.",
        syntax: "key increment",
        steps: Steps::Float,
        ..COUNTER
    }
    .command(21, writes!(incrbyfloat)),
];

fn incr(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    add(keyspace, args[1], 1, context)
}

fn decr(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    add(keyspace, args[1], -1, context)
}

fn incrby(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    add(keyspace, args[1], integer(args[2])?, context)
}

fn decrby(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let decrement = integer(args[2])?;
    let increment = decrement
        .checked_neg()
        .ok_or(Reply::refusal("ERR decrement would overflow"))?;
    add(keyspace, args[1], increment, context)
}

fn add(
    keyspace: &mut Keyspace,
    key: &[u8],
    increment: i64,
    context: WriteContext,
) -> Outcome<'static> {
    let number = keyspace.set_number(context.db, key, |entry| {
        let before = match entry {
            Some(entry) => integer(string_of(&entry)?)?,
            None => 0,
        };
        before
            .checked_add(increment)
            .ok_or_else(|| Reply::refusal("ERR increment or decrement would overflow"))
    })?;
    keyspace.notify(Class::String, "incrby", context.db, key);
    Ok(Reply::Integer(number))
}

fn incrbyfloat(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let parse =
        |bytes| Extended::parse(bytes).ok_or(Reply::refusal("ERR value is not a valid float"));
    let before = match keyspace.entry(context.db, args[1]) {
        Some(entry) => parse(string_of(&entry)?)?,
        None => Extended::ZERO,
    };
    let sum = before.add(parse(args[2])?).ok_or(Reply::refusal(
        "ERR increment would produce NaN or Infinity",
    ))?;
    let digits = sum.to_string();
    keyspace.set(context.db, args[1], digits.as_bytes(), Expiry::Keep);
    keyspace.notify(Class::String, "incrbyfloat", context.db, args[1]);
    Ok(owned(digits))
}
