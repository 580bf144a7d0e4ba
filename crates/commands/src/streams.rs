//! Streams: XADD, XRANGE and their kin on entries that are named. What reads several streams is in `reading`, consumer
//! groups are in `groups`, what they wait for in `pending`, XINFO is in `info`.

pub(crate) mod blocking;
pub(crate) mod groups;
mod ids;
pub(crate) mod info;
pub(crate) mod pending;
pub(crate) mod reading;
mod trimming;

use keyspace::{Absent, Class, Keyspace, StreamEntry, StreamId};

use crate::argument::{NO_SUCH_KEY, Outcome, SYNTAX, integer, is};
use crate::spec::{Categories, Flags, KeyFlags, KeySpec, Spec};
use crate::table::{reads, writes};
use crate::{Command, CommandId, ReadContext, Reply, WriteContext};
use ids::NewId;
use trimming::Trimming;

const STREAM: Spec = Spec {
    categories: Categories::STREAM,
    group: "stream",
    since: "5.0.0",
    ..Spec::EMPTY
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        id: CommandId(160),
        spec: Spec {
            name: "xadd",
            arity: -5,
            flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
            keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
            summary: "Appends an entry to a stream and optionally trims the stream.",
            complexity: "O(1), and O(N) where N entries are trimmed",
            syntax: "key [NOMKSTREAM] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
            tips: &["nondeterministic_output"],
            ..STREAM
        },
        handler: writes!(xadd),
    },
    Command {
        id: CommandId(161),
        spec: Spec {
            name: "xlen",
            arity: 2,
            flags: Flags::READONLY.with(Flags::FAST),
            keys: &[KeySpec::one(1, KeyFlags::RO)],
            summary: "Counts the entries of a stream.",
            complexity: "O(1)",
            syntax: "key",
            ..STREAM
        },
        handler: reads!(xlen),
    },
    Command {
        id: CommandId(162),
        spec: Spec {
            name: "xrange",
            summary: "Returns the stream entries in an ID range.",
            syntax: "key start-id end-id [COUNT count]",
            ..RANGE
        },
        handler: reads!(xrange),
    },
    Command {
        id: CommandId(163),
        spec: Spec {
            name: "xrevrange",
            summary: "Returns the stream entries in an ID range, newest first.",
            syntax: "key end-id start-id [COUNT count]",
            ..RANGE
        },
        handler: reads!(xrevrange),
    },
    Command {
        id: CommandId(164),
        spec: Spec {
            name: "xdel",
            arity: -3,
            flags: Flags::WRITE.with(Flags::FAST),
            keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
            summary: "Deletes entries of a stream.",
            complexity: "O(log N) for each id, N being the number of entries",
            syntax: "key id [id ...]",
            ..STREAM
        },
        handler: writes!(xdel),
    },
    Command {
        id: CommandId(165),
        spec: Spec {
            name: "xtrim",
            arity: -4,
            flags: Flags::WRITE,
            keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
            summary: "Trims a stream to a maximum length or a minimum ID.",
            complexity: "O(N), N being the number of entries deleted; whole stream nodes are freed at once",
            syntax: "key <<MAXLEN | MINID> [= | ~] threshold [LIMIT count]>",
            tips: &["nondeterministic_output"],
            ..STREAM
        },
        handler: writes!(xtrim),
    },
    Command {
        id: CommandId(174),
        spec: Spec {
            name: "xsetid",
            arity: -3,
            flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
            keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
            summary: "Sets the last ID of a stream; used by tools that copy streams.",
            complexity: "O(1)",
            syntax: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
            ..STREAM
        },
        handler: writes!(xsetid),
    },
];

/// What XRANGE and XREVRANGE have in common.
const RANGE: Spec = Spec {
    arity: -4,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.with(KeyFlags::ACCESS))],
    complexity: "O(N), N being the number of entries returned",
    ..STREAM
};

/// An entry as it is answered: its id, and its fields and values in turn.
fn entry_reply(entry: StreamEntry<'_>) -> Reply<'_> {
    let mut fields = Vec::with_capacity(2 * entry.fields.len());
    for (name, value) in entry.fields {
        fields.extend([name.into(), value.into()]);
    }
    Reply::Array(vec![ids::reply(entry.id), Reply::Array(fields)])
}

/// A number of which Redis has a signed one.
fn number(number: u64) -> Reply<'static> {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

fn xadd(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let WriteContext { db, stamp, .. } = context;
    let key = args[1];
    let (mut trimming, mut absent) = (Trimming::default(), Absent::Make);
    let mut new_id = NewId::Next;
    let mut rest = &args[2..];
    while let [arg, fields @ ..] = rest {
        if **arg == *b"*" {
            rest = fields;
            break;
        }
        if trimming.take(&mut rest)? {
            continue;
        }
        rest = fields;
        if !is(arg, "NOMKSTREAM") {
            new_id = NewId::parse(arg)?;
            break;
        }
        absent = Absent::Leave;
    }
    let trimming = trimming.finish(keyspace.limits(), false)?;
    if rest.is_empty() || rest.len() % 2 == 1 {
        return Err(Reply::refusal(
            "ERR wrong number of arguments for 'xadd' command",
        ));
    }
    if new_id == NewId::Given(StreamId::MIN) {
        return Err(Reply::refusal(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let last_id = match keyspace.stream(db, key, stamp)? {
        Some(stream) => stream.last_id(),
        None if absent == Absent::Leave => return Ok(Reply::Null),
        None => StreamId::MIN,
    };
    if last_id == StreamId::MAX {
        return Err(Reply::refusal(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let id = new_id.after(last_id, stamp).ok_or(Reply::refusal(
        "ERR The ID specified in XADD is equal or smaller than the target stream top item",
    ))?;
    let trimmed = keyspace.change_stream(db, key, absent, |stream| {
        stream.append(id, rest);
        trimming.map_or(0, |(to, work)| stream.trim(to, work))
    })?;
    keyspace.notice(Class::Stream, "xadd", db, key);
    if trimmed > Some(0) {
        keyspace.notice(Class::Stream, "xtrim", db, key);
    }
    Ok(ids::reply(id))
}

fn xlen<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let stream = keyspace.stream(context.db, args[1], context.now)?;
    Ok(stream.map_or(0, |stream| stream.len()).into())
}

fn xrange<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    range(keyspace, args, context, false)
}

fn xrevrange<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    range(keyspace, args, context, true)
}

fn range<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
    reversed: bool,
) -> Outcome<'k> {
    let (start, end) = if reversed {
        (args[3], args[2])
    } else {
        (args[2], args[3])
    };
    let (start, end) = (ids::start(start)?, ids::end(end)?);
    let mut count = usize::MAX;
    let mut rest = &args[4..];
    while let [option, tail @ ..] = rest {
        let [most, tail @ ..] = tail else {
            return Err(SYNTAX);
        };
        if !is(option, "COUNT") {
            return Err(SYNTAX);
        }
        count = usize::try_from(integer(most)?).unwrap_or(0);
        rest = tail;
    }
    let Some(stream) = keyspace.stream(context.db, args[1], context.now)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    if count == 0 {
        return Ok(Reply::NullArray);
    }
    Ok(Reply::Array(if reversed {
        let entries = stream.range_reversed(start, end).take(count);
        entries.map(entry_reply).collect()
    } else {
        let entries = stream.range(start, end).take(count);
        entries.map(entry_reply).collect()
    }))
}

fn xdel(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let Some(stream) = keyspace.stream(context.db, args[1], context.stamp)? else {
        return Ok(Reply::ZERO);
    };
    let ids = ids::parse_all(&args[2..])?;
    if ids.iter().all(|id| stream.get(*id).is_none()) {
        return Ok(Reply::ZERO);
    }
    let deleted = keyspace.change_stream(context.db, args[1], Absent::Leave, |stream| {
        ids.iter().filter(|id| stream.delete(**id)).count()
    })?;
    keyspace.notice(Class::Stream, "xdel", context.db, args[1]);
    Ok(deleted.unwrap_or(0).into())
}

fn xtrim(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let mut trimming = Trimming::default();
    let mut rest = &args[2..];
    while !rest.is_empty() {
        if !trimming.take(&mut rest)? {
            return Err(SYNTAX);
        }
    }
    let Some((to, work)) = trimming.finish(keyspace.limits(), true)? else {
        return Ok(Reply::ZERO);
    };
    let stream = keyspace.stream(context.db, args[1], context.stamp)?;
    if !stream.is_some_and(|stream| stream.would_trim(to, work)) {
        return Ok(Reply::ZERO);
    }
    let trimmed = keyspace.change_stream(context.db, args[1], Absent::Leave, |stream| {
        stream.trim(to, work)
    })?;
    keyspace.notice(Class::Stream, "xtrim", context.db, args[1]);
    Ok(trimmed.unwrap_or(0).into())
}

fn xsetid(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let last_id = ids::parse(args[2])?;
    let (mut entries_added, mut max_deleted_id) = (None, None);
    let mut rest = &args[3..];
    while let [option, tail @ ..] = rest {
        rest = match tail {
            [number, tail @ ..] if is(option, "ENTRIESADDED") => {
                let number = u64::try_from(integer(number)?);
                entries_added =
                    Some(number.map_err(|_| Reply::refusal("ERR entries_added must be positive"))?);
                tail
            }
            [id, tail @ ..] if is(option, "MAXDELETEDID") => {
                let id = ids::parse(id)?;
                if last_id < id {
                    return Err(Reply::refusal(
                        "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                    ));
                }
                max_deleted_id = Some(id).filter(|id| *id != StreamId::MIN);
                tail
            }
            _ => return Err(SYNTAX),
        };
    }
    let stream = keyspace.stream(context.db, args[1], context.stamp)?;
    let stream = stream.ok_or(NO_SUCH_KEY)?;
    if Some(last_id) < stream.last_entry() {
        return Err(Reply::refusal(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if !stream.is_empty() && entries_added.is_some_and(|added| added < stream.len() as u64) {
        return Err(Reply::refusal(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    keyspace.change_stream(context.db, args[1], Absent::Leave, |stream| {
        stream.set_last_id(last_id, entries_added, max_deleted_id);
    })?;
    keyspace.notice(Class::Stream, "xsetid", context.db, args[1]);
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests;
