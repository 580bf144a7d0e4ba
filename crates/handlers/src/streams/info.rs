//! XINFO: describes a stream, its groups and their consumers.

use base::{Feature, Format, Timestamp};
use command_spec::argument::{NO_SUCH_KEY, Outcome, integer, is};
use command_spec::estimate::{reach, transient};
use command_spec::{
    Categories, Command, Flags, KeyFlags, KeySpec, Loads, Meter, Reach, ReadContext, Reply, Spec,
    Traits, help, reads,
};
use keyspace::{Consumer, Group, Keyspace, Stream, StreamId};

use super::groups::{no_group_of, wrong_subcommand};
use super::{STREAM, cold, entry_reply, ids, number};

const SUBCOMMAND: Spec = Spec {
    flags: Flags::READONLY,
    keys: &[KeySpec::one(2, KeyFlags::READ)],
    complexity: "O(1)",
    ..STREAM
};

pub(crate) const COMMANDS: &[Command] = &[Spec {
    name: "xinfo",
    arity: -2,
    summary: "Inspects streams, consumer groups and consumers.",
    complexity: "Depends on the subcommand",
    categories: Categories::NONE,
    subcommands: &[
        Spec {
            name: "xinfo|consumers",
            arity: 4,
            summary: "Lists the consumers of a group.",
            syntax: "key groupname",
            tips: &["nondeterministic_output"],
            ..SUBCOMMAND
        },
        Spec {
            name: "xinfo|groups",
            arity: 3,
            summary: "Lists the consumer groups of a stream.",
            syntax: "key",
            ..SUBCOMMAND
        },
        help::record("xinfo|help", "5.0.0", &SUBCOMMAND),
        Spec {
            name: "xinfo|stream",
            arity: -3,
            summary: "Returns a stream's metadata, and with FULL its contents.",
            syntax: "key [FULL [COUNT count]]",
            ..SUBCOMMAND
        },
    ],
    reach: Reach::SmallIf(|args| args.len() < 6 || reach::is_few(args, 5)),
    traits: Traits::SHOWS_TIME,
    loads: Loads::Parts(|args, _, _| !is(args[1], "STREAM")),
    ..STREAM
}
.command(173, reads!(xinfo))];

/// The number of entries of each kind that `FULL` shows without `COUNT`.
const FEW: usize = 10;

fn xinfo<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let [_, subcommand, key, rest @ ..] = args else {
        return Ok(super::HELP.reply(args[0]));
    };
    let stream = keyspace
        .stream(context.db, key, context.now)?
        .ok_or(NO_SUCH_KEY)?;
    let (format, now) = (keyspace.format(), context.now);
    if is(subcommand, "GROUPS") {
        let groups = stream
            .groups()
            .map(|group| group_reply(stream, group, format));
        return Ok(Reply::Array(groups.collect()));
    }
    if is(subcommand, "CONSUMERS") {
        let name = rest[0];
        let group = stream.group(name).ok_or_else(|| no_group_of(key, name))?;
        let consumers = group.consumers();
        let consumers = consumers.map(|consumer| consumer_reply(consumer, context.now));
        return Ok(Reply::Array(consumers.collect()));
    }
    match rest {
        [] => Ok(stream_reply(stream, format, now, context.meter)),
        [full] if is(full, "FULL") => Ok(full_reply(stream, format, now, FEW, context.meter)),
        [full, option, count] if is(full, "FULL") && is(option, "COUNT") => {
            let count = match integer(count)? {
                ..0 => FEW,
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(usize::MAX),
            };
            // Charge the reply's memory. Each pending entry is listed twice, for its group and for its consumer, and each listed entry
            // counts as five reply elements.
            let pending = stream
                .groups()
                .map(|group| 2 * count.min(group.pending_len()));
            transient::charge(
                keyspace,
                context.meter,
                5 * (count.min(stream.len()) + pending.sum::<usize>()),
                0,
            )?;
            let all = [StreamId::MIN, StreamId::MAX];
            cold::admit((keyspace, context.meter), stream, all, false, count, &mut 0)?;
            Ok(full_reply(stream, format, now, count, context.meter))
        }
        _ => Err(wrong_subcommand(args)),
    }
}

type Fields<'k> = Vec<(Reply<'k>, Reply<'k>)>;

fn field<'k>(name: &'static str, value: impl Into<Reply<'k>>) -> (Reply<'k>, Reply<'k>) {
    (Reply::bulk(name.as_bytes()), value.into())
}

/// A number that may be unknown.
fn known(number: Option<i128>) -> Reply<'static> {
    let number = number.map(|number| number.clamp(i64::MIN.into(), i64::MAX.into()) as i64);
    number.map_or(Reply::Null, Reply::Integer)
}

/// The milliseconds from `at` to `now`.
fn since(at: Timestamp, now: Timestamp) -> Reply<'static> {
    number(now.millis().saturating_sub(at.millis()))
}

/// The XINFO fields for a stream's counters.
fn counters<'k>(stream: Stream<'k>, format: Format, now: Timestamp, meter: &Meter) -> Fields<'k> {
    let counters = stream.counters();
    let mut fields = vec![
        field("length", stream.len()),
        field("radix-tree-keys", stream.nodes_len()),
        // Redis's radix tree has more nodes than keys, so report one more.
        field("radix-tree-nodes", stream.nodes_len() + 1),
        field("last-generated-id", ids::reply(counters.last_id)),
        field("max-deleted-entry-id", ids::reply(counters.max_deleted_id)),
        field("entries-added", number(counters.entries_added)),
        field("recorded-first-entry-id", ids::reply(counters.first_id)),
    ];
    if format.has(Feature::CommandOptions) {
        let (idmp, tracked) = (stream.idmp(), stream.idmp_tracked(now));
        meter.add(tracked.expired, Meter::VISIT);
        fields.extend([
            field("idmp-duration", number(idmp.duration_secs.into())),
            field("idmp-maxsize", number(idmp.max_size.into())),
            field("pids-tracked", tracked.producers),
            field("iids-tracked", tracked.records),
            field("iids-added", number(idmp.added)),
            field("iids-duplicates", number(idmp.duplicates)),
        ]);
    }
    fields
}

fn stream_reply<'k>(
    stream: Stream<'k>,
    format: Format,
    now: Timestamp,
    meter: &Meter,
) -> Reply<'k> {
    let (from, to) = (StreamId::MIN, StreamId::MAX);
    let (first, last) = (
        stream.range(from, to).next(),
        stream.range_reversed(from, to).next(),
    );
    let mut fields = counters(stream, format, now, meter);
    fields.extend([
        field("groups", stream.groups_len()),
        field("first-entry", first.map_or(Reply::Null, entry_reply)),
        field("last-entry", last.map_or(Reply::Null, entry_reply)),
    ]);
    Reply::Map(fields)
}

fn full_reply<'k>(
    stream: Stream<'k>,
    format: Format,
    now: Timestamp,
    count: usize,
    meter: &Meter,
) -> Reply<'k> {
    let entries = stream.range(StreamId::MIN, StreamId::MAX).take(count);
    let groups = stream.groups().map(|group| {
        let pending = group.pending_from(StreamId::MIN).take(count);
        let pending = pending.map(|pending| {
            Reply::Array(vec![
                ids::reply(pending.id),
                Reply::bulk(pending.consumer()),
                number(pending.delivered_at.millis()),
                number(pending.deliveries),
            ])
        });
        let consumers = group.consumers();
        let consumers = consumers.map(|consumer| full_consumer_reply(group, consumer, count));
        let mut fields = vec![field("name", Reply::bulk(group.name()))];
        fields.extend(progress(stream, group, format));
        fields.push(field("pel-count", group.pending_len()));
        if format.has(Feature::CommandOptions) {
            fields.push(field("nacked-count", group.released_len()));
        }
        fields.extend([
            field("pending", Reply::Array(pending.collect())),
            field("consumers", Reply::Array(consumers.collect())),
        ]);
        Reply::Map(fields)
    });
    let mut fields = counters(stream, format, now, meter);
    fields.extend([
        field("entries", Reply::Array(entries.map(entry_reply).collect())),
        field("groups", Reply::Array(groups.collect())),
    ]);
    Reply::Map(fields)
}

fn full_consumer_reply<'k>(group: &'k Group, consumer: &'k Consumer, count: usize) -> Reply<'k> {
    let pending = consumer.pending_from(StreamId::MIN).take(count);
    let pending = pending.filter_map(|id| {
        let pending = group.pending(id)?;
        Some(Reply::Array(vec![
            ids::reply(id),
            number(pending.delivered_at.millis()),
            number(pending.deliveries),
        ]))
    });
    let active_at = consumer.active_at.map(|at| i128::from(at.millis()));
    Reply::Map(vec![
        field("name", Reply::bulk(consumer.name())),
        field("seen-time", number(consumer.seen_at.millis())),
        field("active-time", known(Some(active_at.unwrap_or(-1)))),
        field("pel-count", consumer.pending_len()),
        field("pending", Reply::Array(pending.collect())),
    ])
}

/// How far a group has read.
fn progress<'k>(
    stream: Stream<'k>,
    group: &'k Group,
    format: Format,
) -> [(Reply<'k>, Reply<'k>); 3] {
    [
        field("last-delivered-id", ids::reply(group.last_id())),
        field("entries-read", known(group.entries_read().map(i128::from))),
        field("lag", known(group.lag(stream.counters(), format))),
    ]
}

fn group_reply<'k>(stream: Stream<'k>, group: &'k Group, format: Format) -> Reply<'k> {
    let mut fields = vec![
        field("name", Reply::bulk(group.name())),
        field("consumers", group.consumers_len()),
        field("pending", group.pending_len()),
    ];
    fields.extend(progress(stream, group, format));
    Reply::Map(fields)
}

fn consumer_reply(consumer: &Consumer, now: Timestamp) -> Reply<'_> {
    let inactive = consumer
        .active_at
        .map_or(Reply::Integer(-1), |at| since(at, now));
    Reply::Map(vec![
        field("name", Reply::bulk(consumer.name())),
        field("pending", consumer.pending_len()),
        field("idle", since(consumer.seen_at, now)),
        field("inactive", inactive),
    ])
}
