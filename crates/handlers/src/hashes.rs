//! Hashes: HSET, HGET and related commands.

pub(crate) mod expiry;
mod options;

use base::Rng;
use command_spec::argument::{Outcome, integer, owned, wrong_arity};
use command_spec::estimate::transient;
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, Meter, Reach, ReadContext, Reply, Returns, Spec,
    Steps, Traits, WriteContext, reads, writes,
};
use keyspace::{Absent, Element, Expiry, Hash, HashBuilder, Keyspace};

use crate::keys::scan::{self, Options};
use crate::numbers::float80::Extended;
use crate::select::random::Picks;

const HASH: Spec = Spec {
    categories: Categories::HASH,
    group: "hash",
    since: "2.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

/// The base record of reads that return metadata of a field or of the hash.
const INSPECTING: Spec = Spec {
    flags: Flags::READONLY.with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::RO)],
    ..HASH
};

/// The base record of reads that return a whole hash.
const WHOLE: Spec = Spec {
    arity: 2,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    complexity: "O(N), N being the number of fields",
    syntax: "key",
    tips: &["nondeterministic_output_order"],
    ..HASH
};

/// The base record of commands that set fields.
const SETTING: Spec = Spec {
    arity: -4,
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
    keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
    complexity: "O(N), N being the number of fields set",
    syntax: "key field value [field value ...]",
    ..HASH
};

/// The base record of commands that increment a field.
const COUNTING: Spec = Spec {
    arity: 4,
    keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
    complexity: "O(1)",
    syntax: "key field increment",
    ..SETTING
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "hset",
        summary: "Sets fields of a hash.",
        ..SETTING
    }
    .command(49, writes!(hset)),
    Spec {
        name: "hsetnx",
        arity: 4,
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::INSERT))],
        summary: "Sets a field of a hash unless the field exists.",
        complexity: "O(1)",
        syntax: "key field value",
        ..SETTING
    }
    .command(50, writes!(hsetnx)),
    Spec {
        name: "hmset",
        summary: "Sets fields of a hash.",
        deprecated: Some(("4.0.0", "`HSET` with multiple field-value pairs")),
        ..SETTING
    }
    .command(51, writes!(hmset)),
    Spec {
        name: "hget",
        arity: 3,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        summary: "Returns a field of a hash.",
        syntax: "key field",
        traits: Traits::NAMED_FIELDS,
        ..INSPECTING
    }
    .command(52, reads!(hget)),
    Spec {
        name: "hmget",
        arity: -3,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        summary: "Returns fields of a hash.",
        complexity: "O(N), N being the number of fields requested",
        syntax: "key field [field ...]",
        traits: Traits::NAMED_FIELDS,
        ..INSPECTING
    }
    .command(53, reads!(hmget)),
    Spec {
        name: "hgetall",
        summary: "Returns all fields of a hash with their values.",
        ..WHOLE
    }
    .command(54, reads!(hgetall)),
    Spec {
        name: "hkeys",
        summary: "Returns all fields of a hash.",
        ..WHOLE
    }
    .command(55, reads!(hkeys)),
    Spec {
        name: "hvals",
        summary: "Returns all values of a hash.",
        ..WHOLE
    }
    .command(56, reads!(hvals)),
    Spec {
        name: "hlen",
        arity: 2,
        summary: "Counts the fields of a hash.",
        syntax: "key",
        ..INSPECTING
    }
    .command(57, reads!(hlen)),
    Spec {
        name: "hstrlen",
        arity: 3,
        since: "3.2.0",
        summary: "Returns the length of a hash field's value.",
        syntax: "key field",
        traits: Traits::NAMED_FIELDS,
        ..INSPECTING
    }
    .command(58, reads!(hstrlen)),
    Spec {
        name: "hexists",
        arity: 3,
        summary: "Checks whether a hash has a field.",
        syntax: "key field",
        traits: Traits::NAMED_FIELDS,
        ..INSPECTING
    }
    .command(59, reads!(hexists)),
    Spec {
        name: "hdel",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        summary: "Removes fields of a hash.",
        complexity: "O(N), N being the number of fields removed",
        syntax: "key field [field ...]",
        ..HASH
    }
    .command(60, writes!(hdel)),
    Spec {
        name: "hincrby",
        summary: "Adds an amount to the integer in a hash field.",
        returns: Returns::Number,
        ..COUNTING
    }
    .command(61, writes!(hincrby)),
    Spec {
        name: "hincrbyfloat",
        since: "2.6.0",
        summary: "Adds an amount to the floating-point number in a hash field.",
        steps: Steps::Float,
        ..COUNTING
    }
    .command(62, writes!(hincrbyfloat)),
    Spec {
        name: "hscan",
        arity: -3,
        since: "2.8.0",
        summary: "Scans the fields of a hash with a cursor.",
        complexity: "O(1) per call, O(N) for a full scan, N being the number of fields",
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        tips: &["nondeterministic_output"],
        reach: Reach::Page,
        unpredicted: command_spec::glob::unpredicted,
        ..WHOLE
    }
    .command(63, reads!(hscan)),
    Spec {
        name: "hrandfield",
        arity: -2,
        since: "6.2.0",
        summary: "Returns fields of a hash, picked at random.",
        complexity: "O(N), N being the number of fields returned",
        syntax: "key [count [WITHVALUES]]",
        tips: &["nondeterministic_output"],
        reach: Reach::Sample,
        ..WHOLE
    }
    .command(64, reads!(hrandfield)),
];

/// The hash at the first argument, for a read.
fn hash<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<Hash<'k>>, Reply<'static>> {
    Ok(keyspace.hash(context.db, args[1], context.now)?)
}

/// Like [`hash`], for a read that iterates or samples fields. Expired fields stay in the hash until a later log entry removes them, so this
/// also counts the steps of skipping them.
fn whole_hash<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<Option<Hash<'k>>, Reply<'static>> {
    let hash = hash(keyspace, args, context)?;
    context
        .meter
        .add(hash.map_or(0, |hash| hash.expired_len()), Meter::VISIT);
    Ok(hash)
}

/// Reports an event for the fields of all these pairs.
fn notify_pairs(
    keyspace: &mut Keyspace,
    event: &'static str,
    key: &[u8],
    pairs: &[[&[u8]; 2]],
    context: WriteContext,
) {
    let mut fields = keyspace.events.field_names();
    pairs.iter().for_each(|[field, _]| fields.push(field));
    keyspace.notify_fields(event, context.db, key, fields);
}

/// Sets all pairs that follow the key, and returns the number of new fields.
fn set_all(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    name: &str,
) -> Result<usize, Reply<'static>> {
    let (pairs, []) = args[2..].as_chunks::<2>() else {
        return Err(wrong_arity(name));
    };
    crate::indexed::check_fields(keyspace, args[1], pairs, context)?;
    let new = keyspace.change_hash(context.db, args[1], Absent::Create, |hash| {
        if let [[field, value]] = pairs {
            return hash.set(field, value).into();
        }
        let mut hash = HashBuilder::new(hash);
        let new = |&&[field, value]: &&[&[u8]; 2]| hash.set(field, value, None);
        pairs.iter().filter(new).count()
    })?;
    notify_pairs(keyspace, "hset", args[1], pairs, context);
    Ok(new.expect("an absent hash is made"))
}

fn hset(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    Ok(set_all(keyspace, args, context, "hset")?.into())
}

fn hmset(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    set_all(keyspace, args, context, "hmset")?;
    Ok(Reply::Ok)
}

/// The current value of the call's field, for a write that changes it.
fn field<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Result<Option<Element<'k>>, Reply<'static>> {
    let hash = keyspace.hash(context.db, args[1], context.stamp)?;
    Ok(hash.and_then(|hash| hash.get(args[2])))
}

/// Sets a field, which keeps its expiry.
fn set_one(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    value: &[u8],
    event: &'static str,
    context: WriteContext,
) -> Result<(), Reply<'static>> {
    crate::indexed::check_fields(keyspace, args[1], &[[args[2], value]], context)?;
    keyspace.change_hash(context.db, args[1], Absent::Create, |hash| {
        hash.set_with_expiry(args[2], value, Expiry::Keep);
    })?;
    notify_pairs(keyspace, event, args[1], &[[args[2], value]], context);
    Ok(())
}

fn hsetnx(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    if field(keyspace, args, context)?.is_some() {
        return Ok(Reply::ZERO);
    }
    set_one(keyspace, args, args[3], "hset", context)?;
    Ok(Reply::ONE)
}

fn hget<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let value = hash(keyspace, args, context)?.and_then(|hash| hash.get(args[2]));
    Ok(value.map_or_else(|| Reply::Null, Reply::from))
}

fn hmget<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let hash = hash(keyspace, args, context)?;
    let value = |field: &&[u8]| hash.and_then(|hash| hash.get(field));
    let values = args[2..].iter().map(value);
    Ok(Reply::Array(
        values
            .map(|value| value.map_or(Reply::Null, Reply::from))
            .collect(),
    ))
}

fn hgetall<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut pairs = Vec::new();
    if let Some(hash) = whole_hash(keyspace, args, context)? {
        transient::charge(keyspace, context.meter, 2 * hash.len(), 0)?;
        pairs.reserve(hash.len());
        hash.for_each(&mut |(field, value)| pairs.push((field.into(), value.into())));
    }
    Ok(Reply::Map(pairs))
}

fn hkeys<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut fields = Vec::new();
    if let Some(hash) = whole_hash(keyspace, args, context)? {
        transient::charge(keyspace, context.meter, hash.len(), 0)?;
        fields.reserve(hash.len());
        hash.for_each(&mut |(field, _)| fields.push(field.into()));
    }
    Ok(Reply::Array(fields))
}

fn hvals<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut values = Vec::new();
    if let Some(hash) = whole_hash(keyspace, args, context)? {
        transient::charge(keyspace, context.meter, hash.len(), 0)?;
        values.reserve(hash.len());
        hash.for_each(&mut |(_, value)| values.push(value.into()));
    }
    Ok(Reply::Array(values))
}

fn hlen<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let hash = hash(keyspace, args, context)?;
    Ok(hash.map_or(0, |hash| hash.len()).into())
}

fn hstrlen<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let value = hash(keyspace, args, context)?.and_then(|hash| hash.get(args[2]));
    Ok(value.map_or(0, Element::len).into())
}

fn hexists<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let value = hash(keyspace, args, context)?.and_then(|hash| hash.get(args[2]));
    Ok(value.is_some().into())
}

fn hdel(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let hash = keyspace.hash(context.db, args[1], context.stamp)?;
    let is_there = |field: &&[u8]| hash.is_some_and(|hash| hash.get(field).is_some());
    if !args[2..].iter().any(is_there) {
        return Ok(Reply::ZERO);
    }
    let mut removed = keyspace.events.field_names();
    keyspace.change_hash(context.db, args[1], Absent::Skip, |hash| {
        let fields = args[2..].iter().filter(|field| hash.remove(field));
        fields.for_each(|field| removed.push(field));
    })?;
    let count = removed.count();
    keyspace.notify_fields("hdel", context.db, args[1], removed);
    keyspace.notify_if_gone(context.db, args[1]);
    Ok(count.into())
}

fn hincrby(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let increment = integer(args[3])?;
    let before = match field(keyspace, args, context)? {
        Some(Element::Number(number)) => number,
        Some(Element::Bytes(bytes)) => {
            integer(bytes).map_err(|_| Reply::refusal("ERR hash value is not an integer"))?
        }
        None => 0,
    };
    let number = before
        .checked_add(increment)
        .ok_or(Reply::refusal("ERR increment or decrement would overflow"))?;
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(number).as_bytes();
    set_one(keyspace, args, digits, "hincrby", context)?;
    Ok(Reply::Integer(number))
}

fn hincrbyfloat(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let increment =
        Extended::parse(args[3]).ok_or(Reply::refusal("ERR value is not a valid float"))?;
    if matches!(increment, Extended::Infinite { .. }) {
        return Err(Reply::refusal("ERR value is NaN or Infinity"));
    }
    let before = match field(keyspace, args, context)? {
        Some(value) => value
            .with_bytes(Extended::parse)
            .ok_or(Reply::refusal("ERR hash value is not a float"))?,
        None => Extended::ZERO,
    };
    let sum = before.add(increment).ok_or(Reply::refusal(
        "ERR increment would produce NaN or Infinity",
    ))?;
    let digits = sum.to_string();
    set_one(keyspace, args, digits.as_bytes(), "hincrbyfloat", context)?;
    Ok(owned(digits))
}

fn hscan<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let cursor = scan::cursor(args[2])?;
    let Some(hash) = hash(keyspace, args, context)? else {
        return Ok(scan::page(0, Vec::new()));
    };
    let options = Options::parse(&args[3..], Some(keyspace::Kind::Hash), keyspace.format())?;
    let mut found = transient::Elements::new(keyspace, context.meter);
    let next = hash.scan(cursor, options.count, &mut |(field, value)| {
        if field.with_bytes(|field| options.wants(field, keyspace, context.meter)) {
            found.push(field.into());
            if !options.names_only {
                found.push(value.into());
            }
        }
    });
    options.page(next, found.finish()?)
}

fn hrandfield<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut rng = Rng::new(context.random);
    let Some(count) = args.get(2..).filter(|options| !options.is_empty()) else {
        let hash = whole_hash(keyspace, args, context)?;
        return Ok(hash.map_or(Reply::Null, |hash| hash.nth(rng.index(hash.len())).0.into()));
    };
    let (picks, with_values) = Picks::parse_with(count, "WITHVALUES")?;
    let Some(hash) = whole_hash(keyspace, args, context)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    transient::charge(keyspace, context.meter, 2 * picks.count(hash.len()), 0)?;
    let picked = picks.pick(hash.len(), &mut rng);
    let pairs = hash.each(&picked);
    Ok(if with_values {
        let pairs = pairs.into_iter();
        Reply::Pairs(
            pairs
                .map(|(field, value)| (field.into(), value.into()))
                .collect(),
        )
    } else {
        Reply::Array(pairs.into_iter().map(|(field, _)| field.into()).collect())
    })
}
