//! Whole databases: DBSIZE, FLUSHDB, FLUSHALL, SWAPDB.

use command_spec::argument::{Outcome, SYNTAX, is, small_integer};
use command_spec::estimate::cost;
use command_spec::split::{Gather, Split};
use command_spec::{
    Applied, Categories, Command, Cost, Flags, ReadContext, Reply, Role, Spec, Steps, WriteContext,
    flushes, reads, writes,
};
use keyspace::{Discarded, Keyspace};

use super::database;

const SERVER: Spec = Spec {
    categories: Categories::KEYSPACE,
    group: "server",
    since: "1.0.0",
    ..Spec::EMPTY
};

const FLUSH: Spec = Spec {
    arity: -1,
    flags: Flags::WRITE,
    categories: Categories::KEYSPACE.with(Categories::DANGEROUS),
    syntax: "[ASYNC | SYNC]",
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    split: Split::Everywhere(Gather::AllOk),
    cost: Cost::Of(|_, state, _| state.memory_used() / cost::FREE),
    steps: Steps::Fixed(500),
    is_audited: Some(|_| true),
    ..SERVER
};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "dbsize",
        arity: 1,
        flags: Flags::READONLY.with(Flags::FAST),
        summary: "Counts the keys of the database.",
        complexity: "O(1)",
        tips: &["request_policy:all_shards", "response_policy:agg_sum"],
        split: Split::Everywhere(Gather::Sum),
        role: Role::CountKeys,
        ..SERVER
    }
    .command(45, reads!(dbsize)),
    Spec {
        name: "flushdb",
        summary: "Removes all keys of the database.",
        complexity: "O(N), N being the number of keys in the database",
        role: Role::FlushDb,
        ..FLUSH
    }
    .command(46, flushes!(flushdb)),
    Spec {
        name: "flushall",
        summary: "Removes all keys of all databases.",
        complexity: "O(N), N being the number of keys in all databases",
        role: Role::FlushAll,
        ..FLUSH
    }
    .command(47, flushes!(flushall)),
    Spec {
        split: Split::Everywhere(Gather::AllOk),
        replaces: Some(&SWAPDB_FORMAT1),
        ..SWAPDB
    }
    .command(332, writes!(swapdb)),
];

const SWAPDB: Spec = Spec {
    name: "swapdb",
    arity: 3,
    flags: Flags::WRITE.with(Flags::FAST),
    categories: Categories::KEYSPACE.with(Categories::DANGEROUS),
    since: "4.0.0",
    summary: "Exchanges the contents of two databases.",
    complexity: "O(1), plus the number of blocked clients",
    syntax: "index1 index2",
    role: Role::SwapDb,
    is_audited: Some(|_| true),
    ..SERVER
};

/// SWAPDB in log format 1: a read that always fails. It is kept because transactions in old log entries may contain its command id.
pub static SWAPDB_FORMAT1: Command = SWAPDB.command(48, reads!(refuse_swapdb));

fn dbsize<'k>(keyspace: &'k Keyspace, _args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    Ok(keyspace.len(context.db).into())
}

/// Runs a flush with `take`, which removes the data and returns it. `ASYNC` and `SYNC` are accepted but ignored: the data is returned in
/// `Applied::discarded`, and the caller chooses the thread that frees it.
fn flush(args: &[&[u8]], take: impl FnOnce() -> Discarded) -> Applied {
    match args {
        [_] => {}
        [_, mode] if is(mode, "ASYNC") || is(mode, "SYNC") => {}
        _ => {
            return SYNTAX.into();
        }
    }
    Applied {
        reply: Reply::Ok,
        discarded: Some(Box::new(take())),
    }
}

fn flushdb(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Applied {
    flush(args, || keyspace.flush_db(context.db))
}

fn flushall(keyspace: &mut Keyspace, args: &[&[u8]], _context: WriteContext) -> Applied {
    flush(args, || keyspace.flush_all())
}

fn swapdb(keyspace: &mut Keyspace, args: &[&[u8]], _context: WriteContext) -> Outcome<'static> {
    small_integer(args[1]).map_err(|_| Reply::refusal("ERR invalid first DB index"))?;
    small_integer(args[2]).map_err(|_| Reply::refusal("ERR invalid second DB index"))?;
    keyspace.swap_dbs(database(keyspace, args[1])?, database(keyspace, args[2])?);
    Ok(Reply::Ok)
}

fn refuse_swapdb<'k>(
    _keyspace: &'k Keyspace,
    _args: &[&[u8]],
    _context: ReadContext,
) -> Outcome<'k> {
    Err(Reply::refusal(
        "ERR SWAPDB is not supported: it would rewrite every key of both databases. SELECT the other database, or \
         use MOVE or COPY",
    ))
}
