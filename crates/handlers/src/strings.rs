//! Strings as a whole: GET, SET and their variants.

pub(crate) mod conditional;
pub(crate) mod counters;
pub(crate) mod lcs;
pub(crate) mod multi_key;
mod options;
pub(crate) mod ranges;

use base::Feature;
use command_spec::argument::{Outcome, has_any, owned, string_of};
use command_spec::{
    Categories, Command, Cost, Flags, KeyFlags, KeySpec, NoOp, ReadContext, Reply, Returns,
    Shortcut, Spec, WriteContext, reads, writes,
};
use keyspace::{Class, Expiry, Keyspace};

use crate::keys::ttl::{Unit, positive_expiry};
use crate::keys::{delete, expiry};
use crate::strings::conditional::compares;
use crate::strings::options::{Lifetime, SetOptions};

const STRING: Spec = Spec {
    categories: Categories::STRING,
    group: "string",
    since: "1.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "get",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        summary: "Returns the string at a key.",
        syntax: "key",
        returns: Returns::Strings,
        ..STRING
    }
    .command(1, reads!(get)),
    Spec {
        name: "set",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(
            1,
            KeyFlags::CHANGE.with(KeyFlags::VARIABLE_FLAGS),
        )],
        summary: "Sets a key to a string, replacing a value of any type.",
        syntax: "key value [NX | XX | IFEQ compared-value | IFNE compared-value | IFDEQ digest | IFDNE digest] \
                 [GET] [EX seconds | PX milliseconds | \
                 EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        cost: Cost::Digesting,
        returns: Returns::StringIfAsked,
        key_flags: Some(flags_of_set),
        no_op: NoOp::of_set,
        shortcut: Shortcut::IgnoresValue(|args| {
            !has_any(&args[3..], &["get"]) && !compares(&args[3..])
        }),
        has_relative_ttl: |args| has_any(&args[3..], &["ex", "px"]),
        ..STRING
    }
    .command(2, writes!(set)),
    Spec {
        name: "setnx",
        deprecated: Some(("2.6.12", "`SET` with the `NX` argument")),
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::OW.with(KeyFlags::INSERT))],
        summary: "Sets a key to a string unless the key exists.",
        syntax: "key value",
        no_op: |_| Some(NoOp::IfPresent(|| Reply::ZERO)),
        ..STRING
    }
    .command(3, writes!(setnx)),
    Spec {
        name: "setex",
        deprecated: Some(("2.6.12", "`SET` with the `EX` argument")),
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::REPLACE)],
        since: "2.0.0",
        summary: "Sets a key to a string with a TTL in seconds.",
        syntax: "key seconds value",
        cost: Cost::Arguments,
        has_relative_ttl: |_| true,
        ..STRING
    }
    .command(4, writes!(setex)),
    Spec {
        name: "psetex",
        deprecated: Some(("2.6.12", "`SET` with the `PX` argument")),
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::REPLACE)],
        since: "2.6.0",
        summary: "Sets a key to a string with a TTL in milliseconds.",
        syntax: "key milliseconds value",
        cost: Cost::Arguments,
        has_relative_ttl: |_| true,
        ..STRING
    }
    .command(5, writes!(psetex)),
    Spec {
        name: "getex",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
        since: "6.2.0",
        summary: "Returns the string at a key and updates its TTL.",
        syntax: "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | \
                 PXAT unix-time-milliseconds | PERSIST]",
        returns: Returns::String,
        ..STRING
    }
    .command(6, writes!(getex)),
    Spec {
        name: "getdel",
        arity: 2,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::TAKE)],
        since: "6.2.0",
        summary: "Returns the string at a key and removes the key.",
        syntax: "key",
        cost: Cost::Freeing,
        returns: Returns::String,
        ..STRING
    }
    .command(7, writes!(getdel)),
    Spec {
        name: "getset",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
        summary: "Sets a key to a string and returns the old value.",
        syntax: "key value",
        deprecated: Some(("6.2.0", "`SET` with the `!GET` argument")),
        cost: Cost::Freeing,
        returns: Returns::String,
        ..STRING
    }
    .command(8, writes!(getset)),
];

fn get<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let Some(entry) = keyspace.get(context.db, args[1], context.now) else {
        return Ok(Reply::Null);
    };
    entry.touch(context.now);
    Ok(Reply::bulk(string_of(&entry)?))
}

/// The reply that GET would give, for commands that then change the key.
fn current(
    keyspace: &Keyspace,
    key: &[u8],
    context: WriteContext,
) -> Result<Option<Reply<'static>>, Reply<'static>> {
    let Some(entry) = keyspace.entry(context.db, key) else {
        return Ok(None);
    };
    entry.touch(context.stamp);
    string_of(&entry).map(|value| Some(owned(value)))
}

/// Sets a key and emits its keyspace events.
fn put(keyspace: &mut Keyspace, key: &[u8], value: &[u8], expiry: Expiry, context: WriteContext) {
    if matches!(expiry, Expiry::At(at) if at <= context.stamp)
        && keyspace.format().has(Feature::CorrectedResults)
    {
        delete(keyspace, context.db, key);
        return;
    }
    keyspace.set(context.db, key, value, expiry);
    keyspace.notify(Class::String, "set", context.db, key);
    if let Expiry::At(at) = expiry {
        keyspace.notify(Class::Generic, "expire", context.db, key);
        if at <= context.stamp {
            keyspace.notify(Class::Expired, "expired", context.db, key);
        }
    }
}

fn flags_of_set(args: &[&[u8]]) -> KeyFlags {
    match args.get(3..).unwrap_or_default() {
        options if has_any(options, &["get"]) => KeyFlags::CHANGE,
        options if compares(options) => KeyFlags::RW.with(KeyFlags::UPDATE),
        _ => KeyFlags::REPLACE,
    }
}

fn set(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, value) = (args[1], args[2]);
    // The common call, without options.
    if args.len() == 3 {
        put(keyspace, key, value, Expiry::Clear, context);
        return Ok(Reply::Ok);
    }
    let options = SetOptions::parse(&args[3..], keyspace.format())?;
    let expiry = options.expiry(context.stamp, "set")?;
    let before = match options.get {
        true => current(keyspace, key, context)?.unwrap_or(Reply::Null),
        false => Reply::Null,
    };
    if !options.allows(|| keyspace.entry(context.db, key).is_some()) {
        return Ok(before);
    }
    if let Some((comparison, argument)) = options.comparison {
        let entry = keyspace.entry(context.db, key);
        let string = entry.as_ref().map(string_of).transpose()?;
        if !comparison.passes(string, argument, context.meter)? {
            return Ok(before);
        }
    }
    put(keyspace, key, value, expiry, context);
    Ok(if options.get { before } else { Reply::Ok })
}

fn setnx(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    if keyspace.entry(context.db, args[1]).is_some() {
        return Ok(Reply::ZERO);
    }
    put(keyspace, args[1], args[2], Expiry::Clear, context);
    Ok(Reply::ONE)
}

fn setex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let expires_at = positive_expiry(Unit::Seconds, args[2], context.stamp, "setex")?;
    put(keyspace, args[1], args[3], Expiry::At(expires_at), context);
    Ok(Reply::Ok)
}

fn psetex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let expires_at = positive_expiry(Unit::Millis, args[2], context.stamp, "psetex")?;
    put(keyspace, args[1], args[3], Expiry::At(expires_at), context);
    Ok(Reply::Ok)
}

fn getex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let lifetime = Lifetime::of_getex(&args[2..])?;
    let Some(value) = current(keyspace, args[1], context)? else {
        return Ok(Reply::Null);
    };
    match lifetime {
        Some(Lifetime::Until(unit, time)) => {
            let expires_at = positive_expiry(unit, time, context.stamp, "getex")?;
            expiry::change(keyspace, args[1], Some(expires_at), context);
        }
        Some(Lifetime::Persist) => {
            expiry::clear(keyspace, args[1], context);
        }
        Some(Lifetime::Keep) | None => {}
    }
    Ok(value)
}

fn getdel(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let Some(value) = current(keyspace, args[1], context)? else {
        return Ok(Reply::Null);
    };
    delete(keyspace, context.db, args[1]);
    Ok(value)
}

fn getset(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let before = current(keyspace, args[1], context)?.unwrap_or(Reply::Null);
    put(keyspace, args[1], args[2], Expiry::Clear, context);
    Ok(before)
}
