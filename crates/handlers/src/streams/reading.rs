//! XREAD and XREADGROUP: read new entries from several streams.
//!
//! The handlers here never block. They validate `BLOCK`, and return null if there are no entries, as in a transaction. A blocked call is
//! retried with each `$` replaced by the stream's last id at the time of the original call.

use std::collections::BTreeSet;
use std::time::Duration;

use base::{Feature, Format};
use command_spec::argument::{Outcome, SYNTAX, integer, is, owned, parse_integer};
use command_spec::estimate::reach;
use command_spec::estimate::transient::{self, Elements};
use command_spec::reply::NO_MEMORY;
use command_spec::spec::lossy;
use command_spec::{
    Begin, Command, Cost, Find, Flags, KeyFlags, KeySpec, Loads, Meter, Reach, ReadContext, Reply,
    Role, Spec, Traits, WriteContext, reads, writes,
};
use keyspace::{Class, Group, Keyspace, Pending, Stream, StreamEntry, StreamId};

use super::pending::idle;
use super::{STREAM, assign, cold, delivered_again, entry_reply, ids, number};

/// The key specification: the first half of the arguments after STREAMS.
const fn keys(from: i16) -> KeySpec {
    KeySpec {
        flags: KeyFlags::READ,
        begin: Begin::Keyword("STREAMS", from),
        find: Find::Range {
            last: -1,
            step: 1,
            limit: 2,
        },
    }
}

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "xread",
        arity: -4,
        flags: Flags::READONLY.with(Flags::BLOCKING),
        keys: &[keys(1)],
        summary: "Returns the entries of several streams that come after the given ids.",
        complexity: "O(N) for each stream, N being the number of entries returned",
        syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        reach: Reach::SmallIf(|args| {
            let keys = args.iter().position(|arg| is(arg, "streams")).unwrap_or(0);
            let count = args[..keys].iter().position(|arg| is(arg, "count"));
            count.is_some_and(|at| reach::is_few(args, at + 1))
        }),
        role: Role::ReadStreams,
        waits: |args| super::blocking::wait(args, false),
        loads: Loads::Parts(|args, state, db| cold::read(args, state, db, false)),
        ..STREAM
    }
    .command(166, reads!(xread)),
    Spec {
        name: "xreadgroup",
        arity: -7,
        flags: Flags::WRITE.with(Flags::BLOCKING),
        keys: &[keys(4)],
        summary: "Reads new or pending stream entries as a consumer of a group.",
        complexity: "O(N) for each stream, N being the number of entries returned",
        syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM milliseconds] [NOACK] STREAMS key [key ...] id [id ...]",
        cost: Cost::CountedOrAll,
        traits: Traits::TRUNCATES,
        role: Role::ReadStreams,
        waits: |args| super::blocking::wait(args, true),
        loads: Loads::Parts(|args, state, db| cold::read(args, state, db, true)),
        ..STREAM
    }
    .command(167, writes!(xreadgroup)),
];

/// The parsed arguments of XREAD or XREADGROUP.
pub(super) struct Reading<'a> {
    /// The maximum number of entries per stream.
    pub(super) count: usize,
    /// The timeout of `BLOCK`; zero blocks indefinitely.
    pub(super) block: Option<Duration>,
    /// `CLAIM`: pending entries that have been idle for this many ms are delivered first.
    pub(super) min_idle: Option<u64>,
    /// Group and consumer.
    pub(super) reader: Option<(&'a [u8], &'a [u8])>,
    /// `NOACK`: delivered entries do not become pending.
    is_acknowledged: bool,
    pub(super) keys: &'a [&'a [u8]],
    /// One id for each key.
    pub(super) ids: &'a [&'a [u8]],
}

impl<'a> Reading<'a> {
    /// Parses the arguments after the command's name.
    pub(super) fn parse(
        args: &'a [&'a [u8]],
        in_group: bool,
        format: Format,
    ) -> Result<Reading<'a>, Reply<'static>> {
        let mut reading = Reading {
            count: usize::MAX,
            block: None,
            min_idle: None,
            reader: None,
            is_acknowledged: false,
            keys: &[],
            ids: &[],
        };
        let mut rest = args;
        loop {
            rest = match rest {
                [option, timeout, rest @ ..] if is(option, "BLOCK") => {
                    reading.block = Some(block(timeout, format)?);
                    rest
                }
                [option, millis, rest @ ..]
                    if is(option, "CLAIM") && format.has(Feature::CommandOptions) =>
                {
                    if !in_group {
                        return Err(Reply::refusal(
                            "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
                        ));
                    }
                    reading.min_idle = Some(min_idle(millis)?);
                    rest
                }
                [option, count, rest @ ..] if is(option, "COUNT") => {
                    reading.count = match integer(count)? {
                        ..=0 => usize::MAX,
                        count => usize::try_from(count).unwrap_or(usize::MAX),
                    };
                    rest
                }
                [option, streams @ ..] if is(option, "STREAMS") && !streams.is_empty() => {
                    if streams.len() % 2 == 1 {
                        return Err(unbalanced(in_group, format));
                    }
                    (reading.keys, reading.ids) = streams.split_at(streams.len() / 2);
                    break;
                }
                [option, group, consumer, rest @ ..] if is(option, "GROUP") => {
                    if !in_group {
                        return Err(Reply::refusal(
                            "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                        ));
                    }
                    reading.reader = Some((group, consumer));
                    rest
                }
                [option, rest @ ..] if is(option, "NOACK") => {
                    if !in_group {
                        return Err(Reply::refusal(
                            "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                        ));
                    }
                    reading.is_acknowledged = true;
                    rest
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(reading)
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.keys.iter().copied().zip(self.ids.iter().copied())
    }
}

fn unbalanced(in_group: bool, format: Format) -> Reply<'static> {
    Reply::refusal(match (format.has(Feature::CorrectedStreams), in_group) {
        (false, _) => {
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
        }
        (_, true) => {
            "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified."
        }
        (_, false) => {
            "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified."
        }
    })
}

fn min_idle(arg: &[u8]) -> Result<u64, Reply<'static>> {
    let millis = parse_integer(arg).ok_or(Reply::refusal(
        "ERR min-idle-time is not an integer or out of range",
    ))?;
    u64::try_from(millis)
        .map_err(|_| Reply::refusal("ERR min-idle-time must be a positive integer"))
}

/// Redis refuses a timeout whose deadline overflows. This bound does the same without a clock.
const BLOCK_MS_MAX: i64 = i64::MAX - (1 << 41);

fn block(arg: &[u8], format: Format) -> Result<Duration, Reply<'static>> {
    let refusal = match parse_integer(arg) {
        Some(BLOCK_MS_MAX..) if format.has(Feature::CorrectedStreams) => {
            "ERR timeout is out of range"
        }
        Some(millis @ 0..) => return Ok(Duration::from_millis(millis.unsigned_abs())),
        Some(_) => "ERR timeout is negative",
        None => "ERR timeout is not an integer or out of range",
    };
    Err(Reply::refusal(refusal))
}

/// The entries after an id.
fn after<'k>(stream: Stream<'k>, id: StreamId) -> impl Iterator<Item = StreamEntry<'k>> {
    stream.note_consumer(id);
    let next = id.next().into_iter();
    next.flat_map(move |from| stream.range(from, StreamId::MAX))
}

/// The pending entries that are still in the stream, in the order in which `CLAIM` takes them.
pub(super) fn claimable<'k>(
    stream: Stream<'k>,
    group: &'k Group,
    meter: &Meter,
) -> impl Iterator<Item = (&'k Pending, StreamEntry<'k>)> {
    let first_id = match stream.is_empty() {
        true => StreamId::MAX,
        false => stream.counters().first_id,
    };
    meter.add(group.pending_before(first_id), 1);
    group
        .pending_by_age_from(first_id)
        .filter_map(move |pending| {
            meter.add(1, Meter::VISIT);
            Some((pending, stream.get(pending.id)?))
        })
}

/// An entry in the reply to `CLAIM`, with its idle time and its earlier deliveries.
fn claimed_reply(entry: StreamEntry<'_>, idle: u64, deliveries: u64) -> Reply<'static> {
    let mut reply = entry_reply(entry).into_owned();
    if let Reply::Array(parts) = &mut reply {
        parts.extend([number(idle), number(deliveries)]);
    }
    reply
}

fn found<'k>(streams: Vec<(Reply<'k>, Reply<'k>)>) -> Reply<'k> {
    if streams.is_empty() {
        Reply::NullArray
    } else {
        Reply::ByKey(streams)
    }
}

fn xread<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let reading = Reading::parse(&args[1..], false, keyspace.format())?;
    let mut loaded_bytes = 0;
    let (mut streams, mut seen, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for (key, id) in reading.streams() {
        // A call may name a stream any number of times. `bytes` counts only the replies for such repeats, so this limit never stops the
        // first read of a stream.
        let is_again = !seen.insert(key);
        if is_again && bytes > transient::reply_limit(keyspace) / 4 {
            match keyspace.format().has(Feature::MemoryCharges) {
                true => return Err(NO_MEMORY),
                false => continue,
            }
        }
        let stream = keyspace.stream(context.db, key, context.now)?;
        let last_seen = match id {
            b"$" => stream.map_or(StreamId::MIN, |stream| stream.last_id()),
            b"+" if keyspace.format().has(Feature::CommandOptions) => {
                let last = stream.and_then(|stream| stream.last_entry());
                last.and_then(StreamId::previous).unwrap_or(StreamId::MIN)
            }
            b">" => {
                return Err(Reply::refusal(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
                     <consumer> option.",
                ));
            }
            _ => ids::parse(id)?,
        };
        if let (Some(stream), Some(from), false) = (stream, last_seen.next(), is_again) {
            let range = [from, StreamId::MAX];
            cold::admit(
                (keyspace, context.meter),
                stream,
                range,
                false,
                reading.count,
                &mut loaded_bytes,
            )?;
        }
        let entries = stream
            .into_iter()
            .flat_map(|stream| after(stream, last_seen));
        let entries = Elements::collect(
            keyspace,
            context.meter,
            entries.take(reading.count).map(entry_reply),
        )?;
        if !entries.is_empty() {
            let entries = Reply::Array(entries);
            if is_again {
                bytes += entries.size_bytes();
            }
            streams.push((owned(key), entries));
        }
    }
    Ok(found(streams))
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> Reply<'static> {
    Reply::error(format_args!(
        "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
        lossy(key, usize::MAX),
        lossy(group, usize::MAX),
    ))
}

/// The entries that a consumer requests from one stream.
enum Wanted {
    /// `>`: entries that have not been delivered to any consumer.
    New,
    /// The consumer's own pending entries after this id.
    PendingAfter(StreamId),
}

fn xreadgroup(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let format = keyspace.format();
    let mut reading = Reading::parse(&args[1..], true, format)?;
    let (group, consumer) = reading
        .reader
        .ok_or(Reply::refusal("ERR Missing GROUP option for XREADGROUP"))?;
    // Validate all streams and ids before delivering anything.
    let mut wanted = Vec::with_capacity(reading.keys.len());
    for (key, id) in reading.streams() {
        let stream = keyspace.stream(context.db, key, context.stamp)?;
        if stream.and_then(|stream| stream.group(group)).is_none() {
            return Err(no_group(key, group));
        }
        wanted.push(match id {
            b">" => Wanted::New,
            b"$" => {
                return Err(Reply::refusal(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of \
                     this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would \
                     just return an empty result set.",
                ));
            }
            b"+" if format.has(Feature::CommandOptions) => {
                return Err(Reply::refusal(
                    "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of \
                     this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would \
                     just return an empty result set.",
                ));
            }
            _ => Wanted::PendingAfter(ids::parse(id)?),
        });
    }
    let (mut streams, mut seen, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for (&key, wanted) in reading.keys.iter().zip(wanted) {
        // A call may request the same pending entries any number of times, so limit the reply.
        if bytes > Reply::OWNED_BYTES_MAX {
            break;
        }
        let is_again = reading.keys.len() > 1 && !seen.insert(key);
        if is_again && bytes > transient::limit(keyspace) {
            continue;
        }
        if matches!(wanted, Wanted::PendingAfter(_)) {
            // As in Redis, once a stream is read with an id instead of `>`, `CLAIM` is ignored for it and for all later streams of the
            // call.
            reading.min_idle = None;
        }
        let reader = Reader {
            format,
            group,
            consumer,
            reading: &reading,
            context,
        };
        let entries = match wanted {
            Wanted::New => reader.deliver(keyspace, key)?,
            Wanted::PendingAfter(id) => Some(reader.pending(keyspace, key, id)?),
        };
        if let Some(entries) = entries {
            let entries = Reply::Array(entries);
            bytes += entries.size_bytes();
            streams.push((owned(key), entries));
        }
    }
    Ok(found(streams))
}

/// The consumer of one XREADGROUP call, with its group and the options of the call.
struct Reader<'a> {
    format: Format,
    group: &'a [u8],
    consumer: &'a [u8],
    reading: &'a Reading<'a>,
    context: WriteContext<'a>,
}

impl Reader<'_> {
    /// Delivers the claimable and the new entries of a stream; `None` if there are none.
    fn deliver(
        &self,
        keyspace: &mut Keyspace,
        key: &[u8],
    ) -> Result<Option<Vec<Reply<'static>>>, Reply<'static>> {
        let WriteContext { db, stamp, .. } = self.context;
        let Some(stream) = keyspace.stream(db, key, stamp)? else {
            return Ok(None);
        };
        let counters = stream.counters();
        let Some(group) = stream.group(self.group) else {
            return Ok(None);
        };
        let (mut claimed, mut delivered) = (Vec::new(), Vec::new());
        let mut replies = Elements::new(keyspace, self.context.meter);
        if let Some(min_idle) = self.reading.min_idle {
            let due = claimable(stream, group, self.context.meter);
            let due = due.take_while(|(pending, _)| idle(pending, stamp) >= min_idle);
            for (pending, entry) in due.take(self.reading.count) {
                if replies.is_full() {
                    break;
                }
                claimed.push((entry.id, delivered_again(pending.deliveries, self.format)));
                replies.push(claimed_reply(
                    entry,
                    idle(pending, stamp),
                    pending.deliveries,
                ));
            }
        }
        for entry in after(stream, group.last_id()).take(self.reading.count - claimed.len()) {
            if replies.is_full() {
                break;
            }
            delivered.push(entry.id);
            replies.push(match self.reading.min_idle {
                Some(_) => claimed_reply(entry, 0, 0),
                None => entry_reply(entry).into_owned(),
            });
        }
        let replies = replies.into_taken();
        if replies.is_empty() && self.format.lacks(Feature::CorrectedStreams) {
            return Ok(None);
        }
        self.change_group(keyspace, key, |group| {
            let mut is_active = self.format.lacks(Feature::CorrectedStreams) || !claimed.is_empty();
            for (id, deliveries) in claimed {
                assign(group, self.format, id, self.consumer, stamp, deliveries);
            }
            for id in delivered {
                group.read(id, counters, self.format);
                if !self.reading.is_acknowledged {
                    assign(group, self.format, id, self.consumer, stamp, 1);
                    is_active = true;
                }
            }
            if is_active {
                group.set_active(self.consumer, Some(stamp));
            }
        })?;
        Ok(Some(replies).filter(|replies| !replies.is_empty()))
    }

    /// Redelivers the consumer's pending entries after `id`. Entries that were deleted since are returned without fields.
    fn pending(
        &self,
        keyspace: &mut Keyspace,
        key: &[u8],
        id: StreamId,
    ) -> Result<Vec<Reply<'static>>, Reply<'static>> {
        let WriteContext { db, stamp, .. } = self.context;
        let (mut delivered, mut replies) =
            (Vec::new(), Elements::new(keyspace, self.context.meter));
        if let Some(stream) = keyspace.stream(db, key, stamp)?
            && let Some(group) = stream.group(self.group)
            && let Some(consumer) = group.consumer(self.consumer)
            && let Some(from) = id.next()
        {
            for id in consumer.pending_from(from).take(self.reading.count) {
                if replies.is_full() {
                    break;
                }
                let entry = stream.get(id);
                if entry.is_some() {
                    let before = group.pending(id).map_or(0, |pending| pending.deliveries);
                    delivered.push((id, delivered_again(before, self.format)));
                }
                replies.push(entry.map_or_else(
                    || Reply::Array(vec![ids::reply(id), Reply::NullArray]),
                    |entry| entry_reply(entry).into_owned(),
                ));
            }
        }
        self.change_group(keyspace, key, |group| {
            for (id, deliveries) in delivered {
                assign(group, self.format, id, self.consumer, stamp, deliveries);
            }
        })?;
        Ok(replies.into_taken())
    }

    /// Changes the group, after creating its consumer if necessary.
    fn change_group(
        &self,
        keyspace: &mut Keyspace,
        key: &[u8],
        change: impl FnOnce(&mut Group),
    ) -> Result<(), Reply<'static>> {
        let WriteContext { db, stamp, .. } = self.context;
        let made = keyspace.change_stream_metadata(db, key, |stream| {
            stream.change_group(self.group, |group| {
                let made = group.see_consumer(self.consumer, stamp);
                change(group);
                made
            })
        })?;
        if made.flatten() == Some(true) {
            keyspace.notify(Class::Stream, "xgroup-createconsumer", db, key);
        }
        Ok(())
    }
}
