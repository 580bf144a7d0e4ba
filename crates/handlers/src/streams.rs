//! Streams: XADD, XRANGE and other commands on the entries of one stream. XREAD and XREADGROUP are in `reading`, consumer groups in
//! `groups`, pending entries in `pending`, and XINFO in `info`.
//!
//! From log format 2 on, these commands behave as in Redis 8.8. Commands logged in format 1 are replayed mostly as Redis 7.0 ran them.

pub mod blocking;
mod cold;
pub(crate) mod deleting;
pub(crate) mod groups;
pub(crate) mod idmp;
mod ids;
pub(crate) mod info;
pub(crate) mod pending;
pub(crate) mod reading;
pub(crate) mod releasing;
pub mod replay;
pub(crate) mod trimming;

use std::sync::LazyLock;

use base::{Feature, Format, Timestamp};
use command_spec::argument::{NO_SUCH_KEY, Outcome, SYNTAX, integer, is, wrong_arity};
use command_spec::estimate::{reach, transient};
use command_spec::help::Pages;
use command_spec::{
    Categories, Command, Cost, Flags, KeyFlags, KeySpec, Loads, Reach, ReadContext, Reply, Spec,
    Traits, WriteContext, reads, writes,
};
use idmp::IdmpOption;
use ids::NewId;
use keyspace::{Absent, Class, Group, Keyspace, StreamEntry, StreamId};
use trimming::Trimming;

const STREAM: Spec = Spec {
    categories: Categories::STREAM,
    group: "stream",
    since: "5.0.0",
    ..Spec::EMPTY
};

static HELP: LazyLock<Pages> = LazyLock::new(|| Pages::new(&[groups::COMMANDS, info::COMMANDS]));

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "xadd",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Appends an entry to a stream and optionally trims the stream.",
        complexity: "O(1), and O(N) where N entries are trimmed",
        syntax: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO pid | IDMP pid iid] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> field value [field value ...]",
        tips: &["nondeterministic_output"],
        cost: Cost::Of(|args, state, db| trimming::cost(args, state, db)),
        traits: Traits::ADDS_ONE,
        loads: Loads::Parts(|args, state, db| cold::trim(args, state, db, true)),
        ..STREAM
    }
    .command(160, writes!(add, Sender::Client)),
    Spec {
        name: "xlen",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        summary: "Counts the entries of a stream.",
        complexity: "O(1)",
        syntax: "key",
        loads: cold::NO_NODES,
        ..STREAM
    }
    .command(161, reads!(xlen)),
    Spec {
        name: "xrange",
        summary: "Returns the stream entries in an ID range.",
        syntax: "key start-id end-id [COUNT count]",
        loads: Loads::Parts(|args, state, db| cold::range(args, state, db, false)),
        ..RANGE
    }
    .command(162, reads!(range, false)),
    Spec {
        name: "xrevrange",
        summary: "Returns the stream entries in an ID range, newest first.",
        syntax: "key end-id start-id [COUNT count]",
        loads: Loads::Parts(|args, state, db| cold::range(args, state, db, true)),
        ..RANGE
    }
    .command(163, reads!(range, true)),
    Spec {
        name: "xdel",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        summary: "Deletes entries of a stream.",
        complexity: "O(log N) for each id, N being the number of entries",
        syntax: "key id [id ...]",
        loads: cold::NAMED,
        ..STREAM
    }
    .command(164, writes!(xdel)),
    Spec {
        name: "xtrim",
        arity: -4,
        flags: Flags::WRITE,
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        summary: "Trims a stream to a maximum length or a minimum ID.",
        complexity: "O(N), N being the number of entries deleted; whole stream nodes are freed at once",
        syntax: "key <<MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]>",
        tips: &["nondeterministic_output"],
        cost: Cost::Of(|args, state, db| trimming::cost(args, state, db)),
        loads: Loads::Parts(|args, state, db| cold::trim(args, state, db, false)),
        ..STREAM
    }
    .command(165, writes!(trim, Sender::Client)),
    Spec {
        name: "xsetid",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Sets the last ID of a stream; used by tools that copy streams.",
        complexity: "O(1)",
        syntax: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        loads: cold::NO_NODES,
        ..STREAM
    }
    .command(174, writes!(set_id, Sender::Client)),
];

/// The base record of XRANGE and XREVRANGE.
const RANGE: Spec = Spec {
    arity: -4,
    flags: Flags::READONLY,
    keys: &[KeySpec::one(1, KeyFlags::READ)],
    complexity: "O(N), N being the number of entries returned",
    reach: Reach::SmallIf(|args| match reach::value_of(args, 1, "count") {
        Some(at) => reach::is_small(args, at),
        // Equal bounds are treated as a single id, which is at most one entry.
        None => args[2] == args[3],
    }),
    ..STREAM
};

/// The reply for an entry: its id, then alternating fields and values.
fn entry_reply(entry: StreamEntry<'_>) -> Reply<'_> {
    let mut fields = Vec::with_capacity(2 * entry.fields.len());
    for (name, value) in entry.fields {
        fields.extend([name.into(), value.into()]);
    }
    Reply::Array(vec![ids::reply(entry.id), Reply::Array(fields)])
}

/// An unsigned number as an integer reply, saturating at `i64::MAX` because Redis's type is signed.
fn number(number: u64) -> Reply<'static> {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Delivery counts saturate at this value, from format 2 on.
const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// The delivery count after one more delivery.
fn delivered_again(deliveries: u64, format: Format) -> u64 {
    match format.lacks(Feature::CorrectedStreams) {
        true => deliveries.saturating_add(1),
        false => deliveries.min(DELIVERIES_MAX - 1) + 1,
    }
}

/// Adds an entry to a consumer's pending entries.
fn assign(
    group: &mut Group,
    format: Format,
    id: StreamId,
    to: &[u8],
    at: Timestamp,
    deliveries: u64,
) {
    match format.lacks(Feature::CorrectedStreams) {
        true => group.assign(id, to, at, deliveries),
        false => group.assign_last(id, to, at, deliveries),
    }
}

/// Where a command comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Client,
    /// The replication stream of a Redis or Valkey primary whose data is being imported; see [`replay`].
    Primary,
}

fn add(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    sender: Sender,
) -> Outcome<'static> {
    let WriteContext { db, stamp, .. } = context;
    let (key, format) = (args[1], keyspace.format());
    let (mut trimming, mut absent) = (Trimming::default(), Absent::Create);
    let (mut new_id, mut idmp) = (NewId::Next, None);
    let mut rest = &args[2..];
    while let [arg, fields @ ..] = rest {
        if **arg == *b"*" {
            rest = fields;
            break;
        }
        if trimming.take(&mut rest, format)?
            || format.has(Feature::CommandOptions) && IdmpOption::take(&mut idmp, &mut rest)?
        {
            continue;
        }
        rest = fields;
        if !is(arg, "NOMKSTREAM") {
            new_id = NewId::parse(arg)?;
            if idmp.is_some() && sender == Sender::Client {
                return Err(Reply::refusal(
                    "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                ));
            }
            break;
        }
        absent = Absent::Skip;
    }
    let trimming = trimming.finish(keyspace.limits(), false, sender)?;
    if rest.is_empty() || rest.len() % 2 == 1 {
        return Err(wrong_arity("xadd"));
    }
    if new_id == NewId::Given(StreamId::MIN) {
        return Err(Reply::refusal(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let stream = keyspace.stream(db, key, stamp)?;
    let identity = idmp.map(|option| option.identity(rest, context.meter));
    if let Some(identity) = identity.as_ref().filter(|_| new_id == NewId::Next) {
        let first =
            stream.and_then(|stream| stream.find_idmp(identity.producer, &identity.iid, stamp));
        if first.is_some() || sender == Sender::Primary {
            keyspace.change_stream_metadata(db, key, idmp::count_duplicate)?;
            return Ok(first.map_or(Reply::Null, ids::reply));
        }
    }
    let last_id = match stream {
        Some(stream) => stream.last_id(),
        None if absent == Absent::Skip => return Ok(Reply::Null),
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
    if let Some(rule) = trimming {
        rule.charge(keyspace, stream, context.meter)?;
    }
    let trimmed = keyspace.change_stream(db, key, absent, |stream| {
        stream.append(id, rest);
        match identity {
            Some(identity) => identity.record(stream, id, stamp, context.meter),
            None => stream.expire_idmp(None, stamp),
        }
        let removal = trimming.and_then(|rule| rule.plan(stream, context.meter));
        removal.map_or(0, |removal| removal.apply(stream, context.meter))
    })?;
    keyspace.notify(Class::Stream, "xadd", db, key);
    if trimmed > Some(0) {
        keyspace.notify(Class::Stream, "xtrim", db, key);
    }
    Ok(ids::reply(id))
}

fn xlen<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let stream = keyspace.stream(context.db, args[1], context.now)?;
    Ok(stream.map_or(0, |stream| stream.len()).into())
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
    cold::admit(
        (keyspace, context.meter),
        stream,
        [start, end],
        reversed,
        count,
        &mut 0,
    )?;
    Ok(Reply::Array(if reversed {
        let entries = stream.range_reversed(start, end).take(count);
        transient::Elements::collect(keyspace, context.meter, entries.map(entry_reply))?
    } else {
        // An exclusive start with a `COUNT` suggests that the client is paging through the stream, so let the following entries be
        // prefetched from disk.
        if args[2].starts_with(b"(") && count != usize::MAX {
            stream.note_consumer(start);
        }
        let entries = stream.range(start, end).take(count);
        transient::Elements::collect(keyspace, context.meter, entries.map(entry_reply))?
    }))
}

fn xdel(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let Some(stream) = keyspace.stream(context.db, args[1], context.stamp)? else {
        return Ok(Reply::ZERO);
    };
    let ids = ids::parse_all(&args[2..])?;
    if ids.iter().all(|id| !stream.contains(*id)) {
        return Ok(Reply::ZERO);
    }
    let deleted = keyspace.change_stream(context.db, args[1], Absent::Skip, |stream| {
        ids.iter().filter(|id| stream.delete(**id)).count()
    })?;
    keyspace.notify(Class::Stream, "xdel", context.db, args[1]);
    Ok(deleted.unwrap_or(0).into())
}

fn trim(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    sender: Sender,
) -> Outcome<'static> {
    let mut trimming = Trimming::default();
    let mut rest = &args[2..];
    while !rest.is_empty() {
        if !trimming.take(&mut rest, keyspace.format())? {
            return Err(SYNTAX);
        }
    }
    let Some(rule) = trimming.finish(keyspace.limits(), true, sender)? else {
        return Ok(Reply::ZERO);
    };
    let stream = keyspace.stream(context.db, args[1], context.stamp)?;
    rule.charge(keyspace, stream, context.meter)?;
    let Some(removal) = stream.and_then(|stream| rule.plan(stream, context.meter)) else {
        return Ok(Reply::ZERO);
    };
    let trimmed = keyspace.change_stream(context.db, args[1], Absent::Skip, |stream| {
        stream.expire_idmp(None, context.stamp);
        removal.apply(stream, context.meter)
    })?;
    keyspace.notify(Class::Stream, "xtrim", context.db, args[1]);
    Ok(trimmed.unwrap_or(0).into())
}

fn set_id(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    sender: Sender,
) -> Outcome<'static> {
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
    let is_strict = keyspace.format().has(Feature::CorrectedStreams) && sender == Sender::Client;
    if is_strict && last_id < stream.counters().max_deleted_id {
        return Err(Reply::refusal(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if stream.has_entry_after(last_id) {
        return Err(Reply::refusal(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if !stream.is_empty() && entries_added.is_some_and(|added| added < stream.len() as u64) {
        return Err(Reply::refusal(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    keyspace.change_stream_metadata(context.db, args[1], |stream| {
        stream.set_last_id(last_id, entries_added, max_deleted_id);
    })?;
    keyspace.notify(Class::Stream, "xsetid", context.db, args[1]);
    Ok(Reply::Ok)
}

#[cfg(test)]
mod tests;
