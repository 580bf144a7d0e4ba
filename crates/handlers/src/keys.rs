//! Commands for keys of any type: DEL, EXISTS, TYPE, RENAME, COPY, MOVE and others.

pub mod database;
pub(crate) mod expiry;
pub mod keysizes;
pub mod memory;
pub mod object;
pub mod scan;
pub(crate) mod ttl;

use base::Db;
use command_spec::argument::{
    NO_SUCH_KEY, Outcome, SAME_OBJECT, SYNTAX, is, small_integer, string_of,
};
use command_spec::split::{Gather, Split};
use command_spec::{
    Categories, Command, Cost, Flags, Growth, KeyFlags, KeySpec, Loads, ReadContext, Reply,
    Shortcut, Spec, Steps, Traits, WriteContext, reads, writes,
};
use keyspace::{Class, Keyspace, Located, PrefetchKey};

const GENERIC: Spec = Spec {
    categories: Categories::KEYSPACE,
    group: "generic",
    since: "1.0.0",
    complexity: "O(1)",
    ..Spec::EMPTY
};

/// The base record of commands that take only keys and return a count.
const COUNTING: Spec = Spec {
    arity: -2,
    complexity: "O(N), N being the number of keys",
    syntax: "key [key ...]",
    tips: &["request_policy:multi_shard", "response_policy:agg_sum"],
    split: Split::ByKey(Gather::Sum),
    ..GENERIC
};

const DELETING: Spec = Spec {
    keys: &[KeySpec::range(
        1,
        -1,
        1,
        KeyFlags::RM.with(KeyFlags::DELETE),
    )],
    cost: Cost::Freeing,
    growth: Growth::Delete,
    shortcut: Shortcut::IgnoresValue(|_| true),
    traits: Traits::DIVISIBLE,
    ..COUNTING
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "del",
        flags: Flags::WRITE,
        summary: "Removes keys.",
        ..DELETING
    }
    .command(23, writes!(del)),
    Spec {
        name: "unlink",
        flags: Flags::WRITE.with(Flags::FAST),
        since: "4.0.0",
        summary: "Removes keys, like DEL.",
        ..DELETING
    }
    .command(24, writes!(del)),
    Spec {
        name: "exists",
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
        summary: "Counts how many of the keys exist.",
        shortcut: Shortcut::IgnoresValue(|_| true),
        ..COUNTING
    }
    .command(25, reads!(exists)),
    Spec {
        name: "touch",
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::range(1, -1, 1, KeyFlags::RO)],
        since: "3.2.1",
        summary: "Marks keys as accessed and counts how many exist.",
        traits: Traits::TOUCHES,
        loads: Loads::Nothing,
        ..COUNTING
    }
    .command(26, reads!(touch)),
    Spec {
        name: "type",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        summary: "Returns the type of a key's value.",
        syntax: "key",
        loads: Loads::Nothing,
        ..GENERIC
    }
    .command(27, reads!(kind)),
    Spec {
        name: "rename",
        arity: 3,
        flags: Flags::WRITE,
        keys: &[
            KeySpec::one(1, KeyFlags::TAKE),
            KeySpec::one(2, KeyFlags::REPLACE),
        ],
        summary: "Renames a key, replacing any key with the new name.",
        syntax: "key newkey",
        cost: Cost::Renaming,
        steps: Steps::Moving(0),
        growth: Growth::Rename,
        loads: Loads::Nothing,
        ..GENERIC
    }
    .command(28, writes!(rename)),
    Spec {
        name: "renamenx",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[
            KeySpec::one(1, KeyFlags::TAKE),
            KeySpec::one(2, KeyFlags::OW.with(KeyFlags::INSERT)),
        ],
        summary: "Renames a key unless the new name exists.",
        syntax: "key newkey",
        cost: Cost::Renaming,
        steps: Steps::Moving(0),
        growth: Growth::Rename,
        loads: Loads::Nothing,
        ..GENERIC
    }
    .command(29, writes!(renamenx)),
    Spec {
        name: "copy",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: &[
            KeySpec::one(1, KeyFlags::READ),
            KeySpec::one(2, KeyFlags::REPLACE),
        ],
        since: "6.2.0",
        summary: "Copies a key with its expiry.",
        complexity: "O(N), N being the size of the value",
        syntax: "source destination [DB destination-db] [REPLACE]",
        traits: Traits::COMPOUNDS.with(Traits::OTHER_DB),
        steps: Steps::Copying,
        growth: Growth::Copy,
        loads: Loads::Nothing,
        ..GENERIC
    }
    .command(30, writes!(copy)),
    Spec {
        name: "move",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::CHANGE)],
        summary: "Moves a key to another database unless it exists there.",
        syntax: "key db",
        cost: Cost::Renaming,
        steps: Steps::Moving(1),
        growth: Growth::Unknown,
        traits: Traits::OTHER_DB,
        loads: Loads::Nothing,
        ..GENERIC
    }
    .command(31, writes!(move_key)),
];

/// Removes a key and emits the `del` event. Returns whether the key existed.
pub fn delete(keyspace: &mut Keyspace, db: Db, key: &[u8]) -> bool {
    let removed = keyspace.remove(db, key);
    if removed {
        keyspace.notify(Class::Generic, "del", db, key);
    }
    removed
}

/// The string at a key, for a read that counts as a use of it.
pub(crate) fn read_string<'k>(
    keyspace: &'k Keyspace,
    key: &[u8],
    context: ReadContext,
) -> Result<Option<&'k [u8]>, Reply<'static>> {
    let entry = keyspace.get(context.db, key, context.now);
    let entry = entry.inspect(|entry| entry.touch(context.now));
    entry.as_ref().map(string_of).transpose()
}

fn del(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let keys = args[1..].iter();
    let removed = keys.filter(|key| delete(keyspace, context.db, key));
    Ok(removed.count().into())
}

fn exists<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let found = |key: &&&[u8]| keyspace.get(context.db, key, context.now).is_some();
    let count = |keys: &[&[u8]]| {
        if keys.len() > 1 {
            let (db, next) = (context.db, &[][..]);
            let located = &mut [Located::NONE; Keyspace::PREFETCHED][..keys.len()];
            keyspace.prefetch(located, |at| PrefetchKey {
                db,
                key: keys[at],
                next,
            });
        }
        keys.iter().filter(found).count()
    };
    let counts = args[1..].chunks(Keyspace::PREFETCHED).map(count);
    Ok(counts.sum::<usize>().into())
}

fn touch<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let found = |key: &&&[u8]| {
        let entry = keyspace.get(context.db, key, context.now);
        entry.inspect(|entry| entry.touch(context.now)).is_some()
    };
    Ok(args[1..].iter().filter(found).count().into())
}

fn kind<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let entry = keyspace.get(context.db, args[1], context.now);
    Ok(Reply::Simple(
        entry.map_or("none", |entry| entry.type_name()),
    ))
}

fn rename(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    // Renaming a key to itself changes nothing, but the key must exist.
    let done = if args[1] == args[2] {
        keyspace.entry(context.db, args[1]).is_some()
    } else {
        rename_to(keyspace, args, context)
    };
    if done {
        Ok(Reply::Ok)
    } else {
        Err(NO_SUCH_KEY)
    }
}

fn renamenx(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    if keyspace.entry(context.db, args[1]).is_none() {
        return Err(NO_SUCH_KEY);
    }
    if keyspace.entry(context.db, args[2]).is_some() {
        return Ok(Reply::ZERO);
    }
    Ok(rename_to(keyspace, args, context).into())
}

fn rename_to(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> bool {
    let (from, to) = (args[1], args[2]);
    let done = keyspace.rename(context.db, from, to);
    if done {
        keyspace.notify(Class::Generic, "rename_from", context.db, from);
        keyspace.notify(Class::Generic, "rename_to", context.db, to);
    }
    done
}

/// The reply to a database that the cluster does not have.
pub const DB_OUT_OF_RANGE: Reply<'static> = Reply::refusal("ERR DB index is out of range");

/// Parses a database number.
pub(crate) fn database(keyspace: &Keyspace, arg: &[u8]) -> Result<Db, Reply<'static>> {
    Db::among(keyspace.db_count(), small_integer(arg)?).ok_or(DB_OUT_OF_RANGE)
}

fn copy(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (from, to) = (args[1], args[2]);
    let (mut to_db, mut replace) = (context.db, false);
    let mut rest = &args[3..];
    while let [arg, tail @ ..] = rest {
        rest = tail;
        if is(arg, "REPLACE") {
            replace = true;
        } else if is(arg, "DB")
            && let [number, tail @ ..] = rest
        {
            to_db = database(keyspace, number)?;
            rest = tail;
        } else {
            return Err(SYNTAX);
        }
    }
    if to_db == context.db && from == to {
        return Err(SAME_OBJECT);
    }
    if !replace && keyspace.entry(to_db, to).is_some() {
        return Ok(Reply::ZERO);
    }
    let done = keyspace.copy(context.db, from, to_db, to);
    if done {
        keyspace.notify(Class::Generic, "copy_to", to_db, to);
    }
    Ok(done.into())
}

fn move_key(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let (key, to_db) = (args[1], database(keyspace, args[2])?);
    if to_db == context.db {
        return Err(SAME_OBJECT);
    }
    if keyspace.entry(to_db, key).is_some() {
        return Ok(Reply::ZERO);
    }
    let moved = keyspace.copy(context.db, key, to_db, key);
    if moved {
        keyspace.remove(context.db, key);
        keyspace.notify(Class::Generic, "move_from", context.db, key);
        keyspace.notify(Class::Generic, "move_to", to_db, key);
    }
    Ok(moved.into())
}
