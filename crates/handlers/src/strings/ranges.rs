//! Parts of strings: APPEND, STRLEN, GETRANGE, SETRANGE.

use crate::keys::read_string;
use command_spec::argument::{Outcome, STRING_BYTES_MAX, TOO_LONG, integer, string_of};
use command_spec::estimate::growth;
use command_spec::{
    Categories, Command, Cost, Flags, Growth, KeyFlags, KeySpec, Loads, Reach, ReadContext, Reply,
    Shortcut, Spec, Steps, WriteContext, reads, writes,
};
use keyspace::{Class, Expiry, Keyspace, WrongKind};

const STRING: Spec = Spec {
    categories: Categories::STRING,
    group: "string",
    ..Spec::EMPTY
};

const GETRANGE: Spec = Spec {
    name: "getrange",
    arity: 4,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    since: "2.4.0",
    summary: "Returns a byte range of the string at a key.",
    complexity: "O(N), N being the length of the range",
    syntax: "key start end",
    reach: Reach::Span,
    ..STRING
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "append",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::INSERT))],
        since: "2.0.0",
        summary: "Appends to the string at a key, creating it if needed.",
        complexity: "O(1) amortized, if the appended value is small",
        syntax: "key value",
        growth: Growth::Extend(|args, len| len.checked_add(args[2].len())),
        shortcut: Shortcut::Append,
        ..STRING
    }
    .command(12, writes!(append)),
    Spec {
        name: "strlen",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        since: "2.2.0",
        summary: "Returns the length of the string at a key.",
        complexity: "O(1)",
        syntax: "key",
        shortcut: Shortcut::StringLen,
        loads: Loads::Nothing,
        ..STRING
    }
    .command(13, reads!(strlen)),
    GETRANGE.command(14, reads!(getrange)),
    Spec {
        name: "substr",
        since: "1.0.0",
        deprecated: Some(("2.0.0", "`GETRANGE`")),
        ..GETRANGE
    }
    .command(15, reads!(getrange)),
    Spec {
        name: "setrange",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        since: "2.2.0",
        summary: "Overwrites a byte range of a string, padding with zero bytes.",
        complexity: "O(N), N being the length of the value",
        syntax: "key offset value",
        cost: Cost::Padding,
        steps: Steps::Padding,
        growth: Growth::Extend(|args, _| match args[3].len() {
            0 => None,
            len => growth::number(args[2])?.checked_add(len),
        }),
        shortcut: Shortcut::SetRange,
        ..STRING
    }
    .command(16, writes!(setrange)),
];

fn append(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, tail) = (args[1], args[2]);
    let Some(entry) = keyspace.entry(context.db, key) else {
        keyspace.set(context.db, key, tail, Expiry::Clear);
        keyspace.notify(Class::String, "append", context.db, key);
        return Ok(tail.len().into());
    };
    if string_of(&entry)?.len().saturating_add(tail.len()) > STRING_BYTES_MAX {
        return Err(TOO_LONG);
    }
    let len = keyspace.append(context.db, key, tail)?;
    keyspace.notify(Class::String, "append", context.db, key);
    Ok(len.into())
}

fn strlen<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let Some(entry) = keyspace.get(context.db, args[1], context.now) else {
        return Ok(Reply::ZERO);
    };
    entry.touch(context.now);
    Ok(entry.string_len().ok_or(WrongKind)?.into())
}

fn getrange<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let (start, end) = (integer(args[2])?, integer(args[3])?);
    let string = read_string(keyspace, args[1], context)?.unwrap_or_default();
    Ok(Reply::bulk(part(string, start, end)))
}

/// The bytes from `start` to `end`, both included; negative ones count from the last byte, -1.
fn part(string: &[u8], start: i64, end: i64) -> &[u8] {
    // Without this check, two indices before the first byte would both be clamped to it and return that byte.
    if start < 0 && end < 0 && start > end {
        return b"";
    }
    let index = |position: i64| {
        if position < 0 {
            let back = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
            string.len().saturating_sub(back)
        } else {
            usize::try_from(position).unwrap_or(usize::MAX)
        }
    };
    let end = index(end).saturating_add(1).min(string.len());
    string.get(index(start)..end).unwrap_or(b"")
}

fn setrange(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, bytes) = (args[1], args[3]);
    let offset = usize::try_from(integer(args[2])?)
        .map_err(|_| Reply::refusal("ERR offset is out of range"))?;
    if bytes.is_empty() {
        return match keyspace.entry(context.db, key) {
            Some(entry) => Ok(string_of(&entry)?.len().into()),
            None => Ok(Reply::ZERO),
        };
    }
    if let Some(entry) = keyspace.entry(context.db, key) {
        string_of(&entry)?;
    }
    if offset.saturating_add(bytes.len()) > STRING_BYTES_MAX {
        return Err(TOO_LONG);
    }
    let len = keyspace.set_range(context.db, key, offset, bytes)?;
    keyspace.notify(Class::String, "setrange", context.db, key);
    Ok(len.into())
}
