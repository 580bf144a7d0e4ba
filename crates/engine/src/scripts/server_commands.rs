//! Commands about the server that Redis and Valkey allow in scripts, from format 2 on.
//!
//! Every replica runs a script, so each answer here is a function of the replicated state. It is part of the format.
//! A command without such an answer returns an error that gives the reason.

use std::fmt::Write;

use command_spec::argument::{Outcome, integer, is};
use command_spec::{Command, Flags, Handler, ReadContext, Reply, Spec, getkeys, reads};
use handlers::keys::memory;
use keyspace::{Keyspace, ShardState};
use script::redis_version;

use super::INDEX;
use super::running::NOT_ALLOWED;

/// These commands are never in the log by themselves, so they share one id that nothing looks up.
const fn command(name: &'static str, arity: i16, handler: Handler) -> Command {
    Spec {
        name,
        arity,
        flags: Flags::FAST,
        ..Spec::EMPTY
    }
    .command(381, handler)
}

/// Subcommands are listed before their container, which handles all other subcommands.
static COMMANDS: &[Command] = &[
    command("asking", 1, NO_CLUSTER),
    command(
        "cluster|reset",
        -2,
        Handler::Read(|_, _, _| Reply::refusal(NOT_ALLOWED)),
    ),
    command("cluster", -2, NO_CLUSTER),
    command("clusterscan", -2, NO_CLUSTER),
    command("command|getkeys", -3, reads!(keys)),
    command("command|getkeysandflags", -3, reads!(keys)),
    command("command", -1, OF_ONE_NODE),
    command("commandlog", -2, OF_ONE_NODE),
    command("info", -1, reads!(info)),
    command("lastsave", 1, OF_ONE_NODE),
    command("lolwut", -1, OF_ONE_NODE),
    Command {
        spec: Spec {
            flags: Flags::FAST,
            ..memory::USAGE.spec
        },
        ..command("", 0, memory::ESTIMATE)
    },
    command("memory", -2, OF_ONE_NODE),
    command("pubsub", -2, OF_ONE_NODE),
    command("readonly", 1, NO_CLUSTER),
    command("readwrite", 1, NO_CLUSTER),
    command("slowlog", -2, OF_ONE_NODE),
    command("trimslots", -5, NO_CLUSTER),
    command("wait", 3, reads!(wait)),
    command("waitaof", 4, reads!(wait)),
];

const NO_CLUSTER: Handler =
    Handler::Read(|_, _, _| Reply::refusal("ERR This instance has cluster support disabled"));

const OF_ONE_NODE: Handler = Handler::Read(|_, args, _| of_one_node(args));

fn of_one_node(call: &[&[u8]]) -> Reply<'static> {
    let words = call
        .iter()
        .take(2)
        .map(|word| command_spec::spec::lossy(word, 32));
    Reply::error(format_args!(
        "ERR {} is not allowed from scripts: its reply differs between nodes, and every replica runs the script; \
         call it from the client",
        words.collect::<Vec<_>>().join(" ").to_uppercase()
    ))
}

/// The command that a call names.
pub(super) fn find(args: &[&[u8]]) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| {
        let mut words = command.spec.name.split('|').enumerate();
        words.all(|(at, word)| args.get(at).is_some_and(|arg| is(arg, word)))
    })
}

/// WAIT and WAITAOF return zeros: a script cannot block, and its writes are acknowledged only after it has ended.
fn wait<'k>(_: &'k Keyspace, args: &[&[u8]], _: ReadContext) -> Outcome<'k> {
    let (timeout, counts) = args[1..].split_last().expect("the arity was checked");
    for count in counts {
        integer(count)?;
    }
    if integer(timeout)? < 0 {
        return Err(Reply::refusal("ERR timeout is negative"));
    }
    Ok(match counts {
        [_] => Reply::Integer(0),
        _ => Reply::Array(vec![Reply::Integer(0); 2]),
    })
}

/// COMMAND GETKEYS, for data commands only: the other commands can differ between the nodes' versions.
fn keys<'k>(keyspace: &'k Keyspace, args: &[&[u8]], _: ReadContext) -> Outcome<'k> {
    let command = INDEX.by_name_in(keyspace.format(), args[2]);
    let with_flags = is(args[1], "getkeysandflags");
    Ok(getkeys::keys(
        command.map(|command| &command.spec),
        &args[2..],
        with_flags,
    ))
}

/// The sections of INFO that describe one node.
const NODE_SECTIONS: [&str; 10] = [
    "clients",
    "commandstats",
    "cpu",
    "errorstats",
    "keysizes",
    "latencystats",
    "memory",
    "persistence",
    "piccolo",
    "stats",
];

/// The fields of INFO that all replicas share.
fn info<'k>(state: &'k ShardState, args: &[&[u8]], _: ReadContext) -> Outcome<'k> {
    let is_named = |section: &str| args[1..].iter().any(|arg| is(arg, section));
    if let Some(section) = NODE_SECTIONS.into_iter().find(|section| is_named(section)) {
        return Err(of_one_node(&[args[0], section.as_bytes()]));
    }
    let version = redis_version(state.format());
    let mut sections = vec![
        (
            "Server",
            format!("redis_version:{version}\r\nserver_name:piccolo\r\nredis_mode:standalone\r\n"),
        ),
        (
            "Replication",
            "role:master\r\nconnected_slaves:0\r\n".to_owned(),
        ),
        ("Modules", String::new()),
        ("Cluster", "cluster_enabled:0\r\n".to_owned()),
    ];
    if state.slots.is_whole() {
        sections.push(("Keyspace", databases(state)));
    } else if is_named("keyspace") {
        return Err(Reply::refusal(
            "ERR a script cannot access the whole keyspace in a cluster with several shards",
        ));
    }
    if args.len() > 1 && !["default", "all", "everything"].into_iter().any(is_named) {
        sections.retain(|(title, _)| is_named(title));
    }
    let sections = sections
        .iter()
        .map(|(title, fields)| format!("# {title}\r\n{fields}"));
    Ok(Reply::Verbatim {
        format: *b"txt",
        text: sections.collect::<Vec<_>>().join("\r\n"),
    })
}

fn databases(keyspace: &Keyspace) -> String {
    let mut fields = String::new();
    for db in keyspace.dbs().filter(|db| keyspace.len(*db) > 0) {
        let (number, keys, expires) = (db.number(), keyspace.len(db), keyspace.expiring_len(db));
        write!(fields, "db{number}:keys={keys},expires={expires}\r\n")
            .expect("a String takes any text");
    }
    fields
}
