//! Several strings at once: MGET, MSET, MSETNX, MSETEX.

use command_spec::argument::{Outcome, SYNTAX, parse_integer, string_of, wrong_arity};
use command_spec::estimate::transient;
use command_spec::split::{Gather, Split};
use command_spec::{
    Categories, Command, Cost, Flags, KeyFlags, KeySpec, ReadContext, Reply, Returns, Spec, Traits,
    WriteContext, reads, writes,
};
use keyspace::{Class, Expiry, Keyspace};

use super::options::SetOptions;

const MANY: Spec = Spec {
    categories: Categories::STRING,
    group: "string",
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "mget",
        arity: -2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::READ)],
        since: "1.0.0",
        summary: "Returns the strings at several keys.",
        complexity: "O(N), N being the number of keys",
        syntax: "key [key ...]",
        tips: &["request_policy:multi_shard"],
        split: Split::ByKey(Gather::InOrder),
        returns: Returns::Strings,
        ..MANY
    }
    .command(9, reads!(mget)),
    Spec {
        name: "mset",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::range(1, -1, 2, KeyFlags::REPLACE)],
        since: "1.0.1",
        summary: "Sets several keys to strings in one command.",
        complexity: "O(N), N being the number of keys",
        syntax: "key value [key value ...]",
        tips: &[
            "request_policy:multi_shard",
            "response_policy:all_succeeded",
        ],
        cost: Cost::Arguments,
        traits: Traits::SPLIT_IN_TRANSACTION.with(Traits::DIVISIBLE),
        ..MANY
    }
    .command(10, writes!(mset)),
    Spec {
        name: "msetnx",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::range(
            1,
            -1,
            2,
            KeyFlags::OW.with(KeyFlags::INSERT),
        )],
        since: "1.0.1",
        summary: "Sets several keys to strings unless one of them exists.",
        complexity: "O(N), N being the number of keys",
        syntax: "key value [key value ...]",
        cost: Cost::Arguments,
        traits: Traits::DIVISIBLE,
        ..MANY
    }
    .command(11, writes!(msetnx)),
    Spec {
        name: "msetex",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[KeySpec::counted(1, 2, KeyFlags::REPLACE)],
        since: "8.4.0",
        summary: "Sets several keys to strings with one TTL, optionally only if none or all of them exist.",
        complexity: "O(N), N being the number of keys",
        syntax: "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | \
                 EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
        tips: &[
            "request_policy:multi_shard",
            "response_policy:all_succeeded",
        ],
        cost: Cost::Arguments,
        traits: Traits::DIVISIBLE,
        ..MANY
    }
    .command(353, writes!(msetex)),
];

/// Keys that hold something else than a string count as absent.
fn mget<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    transient::charge_loaded(keyspace, context.meter, || {
        let entries = args[1..]
            .iter()
            .filter_map(|key| keyspace.entry(context.db, key));
        entries.filter_map(|entry| entry.string_len()).sum()
    })?;
    let value = |key: &&[u8]| {
        let entry = keyspace.get(context.db, key, context.now)?;
        entry.touch(context.now);
        string_of(&entry).ok().map(Reply::bulk)
    };
    Ok(Reply::Array(
        args[1..]
            .iter()
            .map(|key| value(key).unwrap_or(Reply::Null))
            .collect(),
    ))
}

/// The pairs of key and value.
fn pairs<'a>(args: &'a [&'a [u8]], name: &str) -> Result<&'a [[&'a [u8]; 2]], Reply<'static>> {
    match args[1..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(wrong_arity(name)),
    }
}

fn set_all(keyspace: &mut Keyspace, pairs: &[[&[u8]; 2]], expiry: Expiry, context: WriteContext) {
    for [key, value] in pairs {
        keyspace.set(context.db, key, value, expiry);
        if matches!(expiry, Expiry::At(_)) {
            keyspace.notify(Class::Generic, "expire", context.db, key);
        }
        keyspace.notify(Class::String, "set", context.db, key);
        if matches!(expiry, Expiry::At(at) if at <= context.stamp) {
            keyspace.notify(Class::Expired, "expired", context.db, key);
        }
    }
}

fn mset(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    set_all(keyspace, pairs(args, "mset")?, Expiry::Clear, context);
    Ok(Reply::Ok)
}

fn msetnx(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let pairs = pairs(args, "msetnx")?;
    if pairs
        .iter()
        .any(|[key, _]| keyspace.entry(context.db, key).is_some())
    {
        return Ok(Reply::ZERO);
    }
    set_all(keyspace, pairs, Expiry::Clear, context);
    Ok(Reply::ONE)
}

fn msetex(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let count = parse_integer(args[1]).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or(Reply::refusal("ERR invalid numkeys value"))?;
    let (pairs, options) = args[2..]
        .split_at_checked(count as usize * 2)
        .ok_or(Reply::refusal("ERR wrong number of key-value pairs"))?;
    let (pairs, _) = pairs.as_chunks();
    let options = SetOptions::parse(options, keyspace.format())?;
    if options.get || options.comparison.is_some() {
        return Err(SYNTAX);
    }
    let expiry = options.expiry(context.stamp, "msetex")?;
    let is_allowed =
        |[key, _]: &[&[u8]; 2]| options.allows(|| keyspace.entry(context.db, key).is_some());
    if !pairs.iter().all(is_allowed) {
        return Ok(Reply::ZERO);
    }
    set_all(keyspace, pairs, expiry, context);
    Ok(Reply::ONE)
}
