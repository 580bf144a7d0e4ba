//! XREAD and XREADGROUP: what is new in several streams.
//!
//! These are the acting forms: what they do at once. `BLOCK` is read and checked, and whoever finds nothing is
//! told so, as in a transaction. Who waits tries again with ids in the place of `$`, which is the end of the stream when
//! the call came.

use std::collections::BTreeSet;
use std::time::Duration;

use keyspace::{Absent, Class, Group, Keyspace, Stream, StreamEntry, StreamId};

use super::{STREAM, entry_reply, ids};
use crate::argument::{Outcome, SYNTAX, integer, is, owned, parse_integer};
use crate::spec::{Begin, Find, Flags, KeyFlags, KeySpec, Spec, lossy};
use crate::table::{reads, writes};
use crate::{Command, CommandId, ReadContext, Reply, WriteContext};

/// Keys after the word STREAMS, in the first half of what follows.
const fn keys(from: i16) -> KeySpec {
    KeySpec {
        flags: KeyFlags::RO.with(KeyFlags::ACCESS),
        begin: Begin::Keyword("STREAMS", from),
        find: Find::Range {
            last: -1,
            step: 1,
            limit: 2,
        },
    }
}

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        id: CommandId(166),
        spec: Spec {
            name: "xread",
            arity: -4,
            flags: Flags::READONLY.with(Flags::BLOCKING),
            keys: &[keys(1)],
            summary: "Returns the entries of several streams that come after the given ids.",
            complexity: "O(N) for each stream, N being the number of entries returned",
            syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
            ..STREAM
        },
        handler: reads!(xread),
    },
    Command {
        id: CommandId(167),
        spec: Spec {
            name: "xreadgroup",
            arity: -7,
            flags: Flags::WRITE.with(Flags::BLOCKING),
            keys: &[keys(4)],
            summary: "Reads new or pending stream entries as a consumer of a group.",
            complexity: "O(N) for each stream, N being the number of entries returned",
            syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]",
            ..STREAM
        },
        handler: writes!(xreadgroup),
    },
];

/// What XREAD or XREADGROUP is asked for.
pub(super) struct Reading<'a> {
    /// At most so many entries of each stream.
    count: usize,
    /// How long it waits for some; for ever if that is zero.
    pub(super) block: Option<Duration>,
    /// Group and consumer.
    pub(super) reader: Option<(&'a [u8], &'a [u8])>,
    /// What is delivered does not wait for an acknowledgement.
    is_acknowledged: bool,
    pub(super) keys: &'a [&'a [u8]],
    /// As many as keys.
    pub(super) ids: &'a [&'a [u8]],
}

impl<'a> Reading<'a> {
    /// The arguments after the name.
    pub(super) fn parse(
        args: &'a [&'a [u8]],
        in_group: bool,
    ) -> Result<Reading<'a>, Reply<'static>> {
        let mut reading = Reading {
            count: usize::MAX,
            block: None,
            reader: None,
            is_acknowledged: false,
            keys: &[],
            ids: &[],
        };
        let mut rest = args;
        loop {
            rest = match rest {
                [option, timeout, rest @ ..] if is(option, "BLOCK") => {
                    reading.block = Some(block(timeout)?);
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
                        return Err(Reply::refusal(
                            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be \
                             specified.",
                        ));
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

    fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        self.keys.iter().copied().zip(self.ids.iter().copied())
    }
}

fn block(arg: &[u8]) -> Result<Duration, Reply<'static>> {
    let refusal = match parse_integer(arg) {
        Some(millis @ 0..) => return Ok(Duration::from_millis(millis.unsigned_abs())),
        Some(_) => "ERR timeout is negative",
        None => "ERR timeout is not an integer or out of range",
    };
    Err(Reply::refusal(refusal))
}

/// The entries after an id.
fn after<'k>(stream: Stream<'k>, id: StreamId) -> impl Iterator<Item = StreamEntry<'k>> {
    let next = id.next().into_iter();
    next.flat_map(move |from| stream.range(from, StreamId::MAX))
}

fn found<'k>(streams: Vec<(Reply<'k>, Reply<'k>)>) -> Reply<'k> {
    if streams.is_empty() {
        Reply::NullArray
    } else {
        Reply::ByKey(streams)
    }
}

fn xread<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let reading = Reading::parse(&args[1..], false)?;
    let (mut streams, mut seen, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for (key, id) in reading.streams() {
        // A stream may be named as often as somebody likes. Whoever names each once has all of them.
        let is_again = !seen.insert(key);
        if is_again && bytes > Reply::OWNED_BYTES_MAX / 4 {
            continue;
        }
        let stream = keyspace.stream(context.db, key, context.now)?;
        let last_seen = match id {
            b"$" => stream.map_or(StreamId::MIN, |stream| stream.last_id()),
            b">" => {
                return Err(Reply::refusal(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
                     <consumer> option.",
                ));
            }
            _ => ids::parse(id)?,
        };
        let entries = stream
            .into_iter()
            .flat_map(|stream| after(stream, last_seen));
        let entries: Vec<_> = entries.take(reading.count).map(entry_reply).collect();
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

/// What a consumer asks of one stream.
enum Wanted {
    /// `>`: what was delivered to nobody yet.
    New,
    /// What is pending at it after an id.
    PendingAfter(StreamId),
}

fn xreadgroup(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let reading = Reading::parse(&args[1..], true)?;
    let (group, consumer) = reading
        .reader
        .ok_or(Reply::refusal("ERR Missing GROUP option for XREADGROUP"))?;
    // All is looked at before anything is delivered.
    let mut wanted = Vec::with_capacity(reading.keys.len());
    for (key, id) in reading.streams() {
        let stream = keyspace.stream(context.db, key, context.stamp)?;
        if stream.and_then(|stream| stream.group(group)).is_none() {
            return Err(Reply::error(format_args!(
                "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
                lossy(key, usize::MAX),
                lossy(group, usize::MAX),
            )));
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
            _ => Wanted::PendingAfter(ids::parse(id)?),
        });
    }
    let (mut streams, mut bytes) = (Vec::new(), 0);
    for (&key, wanted) in reading.keys.iter().zip(wanted) {
        // What is pending may be asked for as often as somebody likes.
        if bytes > Reply::OWNED_BYTES_MAX {
            break;
        }
        let reader = Reader {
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

/// A consumer that reads.
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    reading: &'a Reading<'a>,
    context: WriteContext,
}

impl Reader<'_> {
    /// Delivers what is new in a stream; none if nothing is.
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
        let last_id = stream
            .group(self.group)
            .map_or(StreamId::MAX, Group::last_id);
        let (mut delivered, mut replies) = (Vec::new(), Vec::new());
        for entry in after(stream, last_id).take(self.reading.count) {
            delivered.push(entry.id);
            replies.push(entry_reply(entry).into_owned());
        }
        if delivered.is_empty() {
            return Ok(None);
        }
        self.change_group(keyspace, key, |group| {
            for id in delivered {
                group.read(id, counters, base::Format::V1);
                if !self.reading.is_acknowledged {
                    group.assign(id, self.consumer, stamp, 1);
                }
            }
            group.set_active(self.consumer, Some(stamp));
        })?;
        Ok(Some(replies))
    }

    /// Delivers once more what is pending at the consumer after an id. What was deleted meanwhile is told without
    /// fields.
    fn pending(
        &self,
        keyspace: &mut Keyspace,
        key: &[u8],
        id: StreamId,
    ) -> Result<Vec<Reply<'static>>, Reply<'static>> {
        let WriteContext { db, stamp, .. } = self.context;
        let (mut delivered, mut replies) = (Vec::new(), Vec::new());
        if let Some(stream) = keyspace.stream(db, key, stamp)?
            && let Some(group) = stream.group(self.group)
            && let Some(consumer) = group.consumer(self.consumer)
            && let Some(from) = id.next()
        {
            for id in consumer.pending_from(from).take(self.reading.count) {
                let entry = stream.get(id);
                if entry.is_some() {
                    let before = group.pending(id).map_or(0, |pending| pending.deliveries);
                    delivered.push((id, before.saturating_add(1)));
                }
                replies.push(entry.map_or_else(
                    || Reply::Array(vec![ids::reply(id), Reply::NullArray]),
                    |entry| entry_reply(entry).into_owned(),
                ));
            }
        }
        self.change_group(keyspace, key, |group| {
            for (id, deliveries) in delivered {
                group.assign(id, self.consumer, stamp, deliveries);
            }
        })?;
        Ok(replies)
    }

    /// Changes the group once its consumer is there.
    fn change_group(
        &self,
        keyspace: &mut Keyspace,
        key: &[u8],
        change: impl FnOnce(&mut Group),
    ) -> Result<(), Reply<'static>> {
        let WriteContext { db, stamp, .. } = self.context;
        let made = keyspace.change_stream(db, key, Absent::Leave, |stream| {
            stream.change_group(self.group, |group| {
                let made = group.see_consumer(self.consumer, stamp);
                change(group);
                made
            })
        })?;
        if made.flatten() == Some(true) {
            keyspace.notice(Class::Stream, "xgroup-createconsumer", db, key);
        }
        Ok(())
    }
}
