//! Consumer groups: XGROUP and XACK. XREADGROUP is in `reading`, and the commands on unacknowledged entries are in `pending`.

use base::Feature;
use command_spec::argument::{Outcome, integer, is};
use command_spec::spec::lossy;
use command_spec::{
    Command, Cost, Flags, KeyFlags, KeySpec, Reply, Spec, WriteContext, help, writes,
};
use keyspace::{Absent, Class, Keyspace, StreamId, StreamMut};

use super::{STREAM, cold, ids};

/// The key of a subcommand.
const fn key(flags: KeyFlags) -> KeySpec {
    KeySpec::one(2, flags)
}

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "xgroup",
        arity: -2,
        summary: "Manages consumer groups.",
        complexity: "Depends on the subcommand",
        categories: command_spec::Categories::NONE,
        subcommands: &[
            Spec {
                name: "xgroup|create",
                arity: -5,
                flags: Flags::WRITE.with(Flags::DENYOOM),
                keys: &[key(KeyFlags::RW.with(KeyFlags::INSERT))],
                summary: "Creates a consumer group that starts reading after an ID.",
                complexity: "O(1)",
                syntax: "key groupname <id | $> [MKSTREAM] [ENTRIESREAD entries-read]",
                ..STREAM
            },
            Spec {
                name: "xgroup|createconsumer",
                arity: 5,
                since: "6.2.0",
                flags: Flags::WRITE.with(Flags::DENYOOM),
                keys: &[key(KeyFlags::RW.with(KeyFlags::INSERT))],
                summary: "Adds a consumer to a group.",
                complexity: "O(1)",
                syntax: "key groupname consumername",
                ..STREAM
            },
            Spec {
                name: "xgroup|delconsumer",
                arity: 5,
                flags: Flags::WRITE,
                keys: &[key(KeyFlags::RW.with(KeyFlags::DELETE))],
                summary: "Removes a consumer and its pending entries from a group.",
                complexity: "O(1)",
                syntax: "key groupname consumername",
                ..STREAM
            },
            Spec {
                name: "xgroup|destroy",
                arity: 4,
                flags: Flags::WRITE,
                keys: &[key(KeyFlags::RW.with(KeyFlags::DELETE))],
                summary: "Removes a consumer group.",
                complexity: "O(N), N being the number of entries pending in the group",
                syntax: "key groupname",
                ..STREAM
            },
            help::record("xgroup|help", "5.0.0", &STREAM),
            Spec {
                name: "xgroup|setid",
                arity: -5,
                flags: Flags::WRITE,
                keys: &[key(KeyFlags::RW.with(KeyFlags::UPDATE))],
                summary: "Sets the id up to which a group has read.",
                complexity: "O(1)",
                syntax: "key groupname <id | $> [ENTRIESREAD entries-read]",
                ..STREAM
            },
        ],
        cost: Cost::Freeing,
        loads: cold::NO_NODES,
        ..STREAM
    }
    .command(168, writes!(xgroup)),
    Spec {
        name: "xack",
        arity: -4,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Acknowledges entries that were delivered to a consumer of a group.",
        complexity: "O(log N) for each id, N being the number of entries pending",
        syntax: "key group id [id ...]",
        loads: cold::NO_NODES,
        ..STREAM
    }
    .command(169, writes!(xack)),
];

/// The error for a subcommand with invalid options.
pub(super) fn wrong_subcommand(args: &[&[u8]]) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
        lossy(args[1], 128),
        lossy(args[0], usize::MAX).to_ascii_uppercase(),
    ))
}

/// The refusal where a stream has no such group.
pub(super) fn no_group_of(key: &[u8], group: &[u8]) -> Reply<'static> {
    Reply::error(format_args!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        lossy(group, usize::MAX),
        lossy(key, usize::MAX),
    ))
}

/// The options after the id of XGROUP CREATE and SETID.
#[derive(Default)]
struct Options {
    make_stream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(args: &[&[u8]], in_create: bool) -> Result<Options, Reply<'static>> {
        let mut options = Options::default();
        let mut rest = args.get(5..).unwrap_or_default();
        while !rest.is_empty() {
            rest = match rest {
                [option, rest @ ..] if in_create && is(option, "MKSTREAM") => {
                    options.make_stream = true;
                    rest
                }
                [option, number, rest @ ..] if is(option, "ENTRIESREAD") => {
                    options.entries_read = match integer(number)? {
                        -1 => None,
                        number => Some(u64::try_from(number).map_err(|_| {
                            Reply::refusal("ERR value for ENTRIESREAD must be positive or -1")
                        })?),
                    };
                    rest
                }
                _ => return Err(wrong_subcommand(args)),
            };
        }
        Ok(options)
    }
}

fn xgroup(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let [_, subcommand, key, group, rest @ ..] = args else {
        return Ok(super::HELP.reply(args[0]));
    };
    let WriteContext { db, stamp, .. } = context;
    let in_create = is(subcommand, "CREATE");
    let mut options = if in_create || is(subcommand, "SETID") {
        Options::parse(args, in_create)?
    } else {
        Options::default()
    };
    let stream = keyspace.stream(db, key, stamp)?;
    if stream.is_none() && !options.make_stream {
        return Err(Reply::refusal(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the \
             MKSTREAM option to create an empty stream automatically.",
        ));
    }
    let last_id = stream.map_or(StreamId::MIN, |stream| stream.last_id());
    let is_there = stream.is_some_and(|stream| stream.group(group).is_some());
    let is_strict = keyspace.format().has(Feature::CorrectedStreams);
    if is_strict {
        let added = stream.map_or(0, |stream| stream.counters().entries_added);
        options.entries_read = options.entries_read.map(|read| read.min(added));
    }
    if in_create {
        if is_strict && args.len() > 8 {
            return Err(wrong_subcommand(args));
        }
        let id = match rest[0] {
            b"$" => last_id,
            id => ids::parse(id)?,
        };
        if is_there {
            return Err(Reply::refusal(
                "BUSYGROUP Consumer Group name already exists",
            ));
        }
        let make = |stream: &mut StreamMut<'_>| stream.make_group(group, id, options.entries_read);
        if stream.is_some() {
            keyspace.change_stream_metadata(db, key, make)?;
        } else {
            keyspace.change_stream(db, key, Absent::Create, make)?;
        }
        keyspace.notify(Class::Stream, "xgroup-create", db, key);
        return Ok(Reply::Ok);
    }
    if is(subcommand, "DESTROY") {
        if is_there {
            keyspace.change_stream_metadata(db, key, |stream| stream.remove_group(group))?;
            keyspace.notify(Class::Stream, "xgroup-destroy", db, key);
        }
        return Ok(is_there.into());
    }
    if !is_there {
        return Err(no_group_of(key, group));
    }
    if is(subcommand, "SETID") {
        if is_strict && args.len() > 7 {
            return Err(wrong_subcommand(args));
        }
        let id = match rest[0] {
            b"$" => last_id,
            id => ids::parse_or_edge(id)?,
        };
        keyspace.change_stream_metadata(db, key, |stream| {
            stream.change_group(group, |group| group.set_last_id(id, options.entries_read))
        })?;
        keyspace.notify(Class::Stream, "xgroup-setid", db, key);
        return Ok(Reply::Ok);
    }
    let consumer = rest[0];
    if is(subcommand, "CREATECONSUMER") {
        let made = keyspace.change_stream_metadata(db, key, |stream| {
            stream.change_group(group, |group| group.make_consumer(consumer, stamp))
        })?;
        let made = made.flatten().unwrap_or(false);
        if made {
            keyspace.notify(Class::Stream, "xgroup-createconsumer", db, key);
        }
        return Ok(made.into());
    }
    let pending = keyspace.change_stream_metadata(db, key, |stream| {
        stream.change_group(group, |group| group.remove_consumer(consumer))
    })?;
    let pending = pending.flatten().flatten();
    if pending.is_some() {
        keyspace.notify(Class::Stream, "xgroup-delconsumer", db, key);
    }
    Ok(pending.unwrap_or(0).into())
}

fn xack(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let stream = keyspace.stream(context.db, args[1], context.stamp)?;
    let Some(group) = stream.and_then(|stream| stream.group(args[2])) else {
        return Ok(Reply::ZERO);
    };
    let ids = ids::parse_all(&args[3..])?;
    if ids.iter().all(|id| group.pending(*id).is_none()) {
        return Ok(Reply::ZERO);
    }
    let acknowledged = keyspace.change_stream_metadata(context.db, args[1], |stream| {
        stream.change_group(args[2], |group| {
            let acknowledged = ids.iter().filter(|id| group.acknowledge(**id));
            acknowledged.count()
        })
    })?;
    Ok(acknowledged.flatten().unwrap_or(0).into())
}
