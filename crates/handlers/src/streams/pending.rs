//! Entries that were delivered but not acknowledged: XPENDING, XCLAIM, XAUTOCLAIM.

use base::{Feature, Format, Timestamp};
use command_spec::argument::{Outcome, SYNTAX, integer, is, owned, parse_integer};
use command_spec::estimate::reach;
use command_spec::estimate::transient::{self, Elements};
use command_spec::spec::lossy;
use command_spec::{
    Command, Cost, Flags, KeyFlags, KeySpec, Loads, Meter, Reach, ReadContext, Reply, Returns,
    Spec, Traits, WriteContext, reads, writes,
};
use keyspace::{Class, Group, Keyspace, Pending, StreamId, StreamMut};

use super::{STREAM, assign, cold, delivered_again, entry_reply, ids, number};

pub(crate) const COMMANDS: &[Command] = &[
    Spec {
        name: "xpending",
        arity: -3,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, KeyFlags::READ)],
        summary: "Lists the entries that were delivered to a group but not acknowledged.",
        complexity: "O(N), N being the number of entries scanned; O(M) for the summary, M being the number of consumers",
        syntax: "key group [[IDLE milliseconds] start-id end-id count [consumer]]",
        tips: &["nondeterministic_output"],
        reach: Reach::SmallIf(|args| {
            args.len() == 3 || !is(args[3], "idle") && reach::is_small(args, 5)
        }),
        traits: Traits::SHOWS_TIME,
        loads: cold::NO_NODES,
        ..STREAM
    }
    .command(170, reads!(xpending)),
    Spec {
        name: "xclaim",
        arity: -6,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::UPDATE))],
        summary: "Transfers pending entries to another consumer.",
        complexity: "O(log N) for each id, N being the number of entries pending",
        syntax: "key group consumer min-idle-time id [id ...] [IDLE milliseconds] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID last-id]",
        tips: &["nondeterministic_output"],
        returns: Returns::Data,
        traits: Traits::TRUNCATES,
        loads: cold::NAMED,
        ..STREAM
    }
    .command(171, writes!(xclaim)),
    Spec {
        name: "xautoclaim",
        arity: -6,
        since: "6.2.0",
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.with(KeyFlags::DELETE))],
        summary: "Scans for idle pending entries and transfers them to another consumer.",
        complexity: "O(1) if the count is small",
        syntax: "key group consumer min-idle-time start-id [COUNT count] [JUSTID]",
        tips: &["nondeterministic_output"],
        cost: Cost::Counted,
        returns: Returns::Data,
        traits: Traits::TRUNCATES,
        loads: Loads::Parts(cold::autoclaim),
        ..STREAM
    }
    .command(172, writes!(xautoclaim)),
];

/// How many entries XAUTOCLAIM looks at for each that it may claim.
pub(super) const ATTEMPTS: usize = 10;
/// The number of entries that XAUTOCLAIM claims without `COUNT`.
pub(super) const DEFAULT_COUNT: usize = 100;

pub(super) fn no_group(key: &[u8], group: &[u8]) -> Reply<'static> {
    Reply::error(format_args!(
        "NOGROUP No such key '{}' or consumer group '{}'",
        lossy(key, usize::MAX),
        lossy(group, usize::MAX),
    ))
}

/// The milliseconds since an entry's last delivery.
pub(super) fn idle(pending: &Pending, now: Timestamp) -> u64 {
    now.millis().saturating_sub(pending.delivered_at.millis())
}

/// Whether an entry has been idle for at least `min_idle` ms. An entry released by XNACK always has.
pub(super) fn is_idle(pending: &Pending, min_idle: u64, now: Timestamp) -> bool {
    pending.is_released() || idle(pending, now) >= min_idle
}

/// Parses the minimum idle time of a claim, in ms. A negative number counts as 0.
fn min_idle(arg: &[u8], refusal: &'static str) -> Result<u64, Reply<'static>> {
    let millis = parse_integer(arg).ok_or(Reply::refusal(refusal))?;
    Ok(u64::try_from(millis).unwrap_or(0))
}

fn xpending<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let range = match args[3..] {
        [] => None,
        [_, _, _] | [_, _, _, _] | [_, _, _, _, _] | [_, _, _, _, _, _] => {
            Some(PendingRange::parse(&args[3..])?)
        }
        _ => return Err(SYNTAX),
    };
    let stream = keyspace.stream(context.db, args[1], context.now)?;
    let group = stream
        .and_then(|stream| stream.group(args[2]))
        .ok_or_else(|| no_group(args[1], args[2]))?;
    Ok(match range {
        Some(range) => range.reply(keyspace, group, context)?,
        None => summary(group, context.meter),
    })
}

fn summary<'k>(group: &'k Group, meter: &Meter) -> Reply<'k> {
    let first = group.pending_from(StreamId::MIN).next();
    let (Some(first), Some(last)) = (first, group.last_pending()) else {
        return Reply::Array(vec![
            Reply::ZERO,
            Reply::Null,
            Reply::Null,
            Reply::NullArray,
        ]);
    };
    meter.add(group.consumers_len(), Meter::VISIT);
    let consumers = group
        .consumers()
        .filter(|consumer| consumer.pending_len() > 0);
    let consumers = consumers.map(|consumer| {
        let pending = consumer.pending_len().to_string();
        Reply::Array(vec![Reply::bulk(consumer.name()), owned(pending)])
    });
    Reply::Array(vec![
        group.pending_len().into(),
        ids::reply(first.id),
        ids::reply(last.id),
        Reply::Array(consumers.collect()),
    ])
}

/// The arguments of the extended form of XPENDING, which lists entries.
struct PendingRange<'a> {
    min_idle: u64,
    start: StreamId,
    end: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingRange<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<PendingRange<'a>, Reply<'static>> {
        let (min_idle, args) = match args {
            [option, millis, rest @ ..] if is(option, "IDLE") => (integer(millis)?, rest),
            _ => (0, args),
        };
        let [start, end, count, rest @ ..] = args else {
            return Err(SYNTAX);
        };
        let count = integer(count)?;
        Ok(PendingRange {
            min_idle: u64::try_from(min_idle).unwrap_or(0),
            start: ids::start(start)?,
            end: ids::end(end)?,
            count: usize::try_from(count).unwrap_or(0),
            consumer: rest.first().copied(),
        })
    }

    fn reply<'k>(
        &self,
        keyspace: &Keyspace,
        group: &'k Group,
        context: ReadContext,
    ) -> Outcome<'k> {
        let ReadContext { now, meter, .. } = context;
        let of_group: Box<dyn Iterator<Item = &'k Pending>> = match self.consumer {
            None => Box::new(group.pending_from(self.start)),
            Some(name) => {
                let consumer = group.consumer(name).into_iter();
                let ids = consumer.flat_map(|consumer| consumer.pending_from(self.start));
                Box::new(ids.filter_map(|id| group.pending(id)))
            }
        };
        let pending = of_group
            .take_while(|pending| pending.id <= self.end)
            .inspect(|_| meter.add(1, Meter::VISIT))
            .filter(|pending| is_idle(pending, self.min_idle, now))
            .take(self.count);
        let pending = pending.map(|pending| {
            Reply::Array(vec![
                ids::reply(pending.id),
                Reply::bulk(pending.consumer()),
                match pending.is_released() {
                    true => Reply::Integer(-1),
                    false => number(idle(pending, now)),
                },
                number(pending.deliveries),
            ])
        });
        Elements::collect(keyspace, context.meter, pending).map(Reply::Array)
    }
}

/// The parameters of an XCLAIM or XAUTOCLAIM.
struct Claim<'a> {
    format: Format,
    group: &'a [u8],
    consumer: &'a [u8],
    /// Entries that have been idle for fewer ms are not claimed.
    min_idle: u64,
    delivered_at: Timestamp,
    deliveries: Option<u64>,
    /// `FORCE`: also claims entries that are not pending.
    force: bool,
    only_ids: bool,
}

/// The result of claiming one entry.
enum Claimed {
    Yes(Reply<'static>),
    No,
    /// The entry was deleted from the stream, and is now removed from the pending list.
    Gone,
}

impl Claim<'_> {
    /// Marks the consumer as seen, and returns whether it was created. Format 1 does this only once an entry is claimed.
    fn begin(&self, stream: &mut StreamMut<'_>, now: Timestamp) -> bool {
        let see = |group: &mut Group| group.see_consumer(self.consumer, now);
        self.format.has(Feature::CorrectedStreams)
            && stream.change_group(self.group, see) == Some(true)
    }

    /// Claims an entry. Sets `made` if that creates the consumer.
    fn claim(
        &self,
        stream: &mut StreamMut<'_>,
        id: StreamId,
        now: Timestamp,
        made: &mut bool,
    ) -> Claimed {
        let pending = stream.group(self.group).and_then(|group| group.pending(id));
        let is_early = pending.is_some_and(|pending| !is_idle(pending, self.min_idle, now));
        let before = pending.map(|pending| pending.deliveries);
        let is_taken = !is_early && (before.is_some() || self.force);
        let entry = (is_taken && !self.only_ids)
            .then(|| stream.get(id))
            .flatten();
        if entry.is_none() && !stream.contains(id) {
            if before.is_none() {
                return Claimed::No;
            }
            stream.change_group(self.group, |group| group.acknowledge(id));
            return Claimed::Gone;
        }
        let reply = match entry {
            Some(entry) => entry_reply(entry).into_owned(),
            None if is_taken && self.only_ids => ids::reply(id),
            None => return Claimed::No,
        };
        // An entry that was not pending, and is claimed with `FORCE`, counts as delivered once before the claim.
        let before = before.unwrap_or(1);
        let again = match self.only_ids {
            true => before,
            false => delivered_again(before, self.format),
        };
        stream.change_group(self.group, |group| {
            *made |= group.see_consumer(self.consumer, now);
            let deliveries = self.deliveries.unwrap_or(again);
            assign(
                group,
                self.format,
                id,
                self.consumer,
                self.delivered_at,
                deliveries,
            );
            group.set_active(self.consumer, Some(now));
        });
        Claimed::Yes(reply)
    }
}

fn xclaim(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let WriteContext { db, stamp: now, .. } = context;
    let (key, group) = (args[1], args[2]);
    let stream = keyspace.stream(db, key, now)?;
    if stream.and_then(|stream| stream.group(group)).is_none() {
        return Err(no_group(key, group));
    }
    let mut claim = Claim {
        format: keyspace.format(),
        group,
        consumer: args[3],
        min_idle: min_idle(args[4], "ERR Invalid min-idle-time argument for XCLAIM")?,
        delivered_at: now,
        deliveries: None,
        force: false,
        only_ids: false,
    };
    // The options start at the first argument that is not an id.
    let ids: Vec<StreamId> = args[5..]
        .iter()
        .map_while(|arg| ids::try_parse(arg))
        .collect();
    let last_id = claim.options(&args[5 + ids.len()..], now)?;
    let limit = transient::reply_limit(keyspace);
    let mut made = false;
    let claimed = keyspace.change_stream_metadata(db, key, |stream| {
        made = claim.begin(stream, now);
        stream.change_group(group, |group| group.raise_last_id(last_id));
        let (mut claimed, mut bytes) = (Vec::new(), 0);
        for id in ids {
            // A call may name the same entry any number of times. Stop claiming once the reply would be too long.
            if bytes > limit {
                break;
            }
            if let Claimed::Yes(reply) = claim.claim(stream, id, now, &mut made) {
                bytes += reply.size_bytes();
                context.meter.hold(bytes);
                claimed.push(reply);
            }
        }
        claimed
    })?;
    if made {
        keyspace.notify(Class::Stream, "xgroup-createconsumer", db, key);
    }
    Ok(Reply::Array(claimed.unwrap_or_default()))
}

impl Claim<'_> {
    /// Parses the options of XCLAIM, and returns the value of `LASTID`.
    fn options(&mut self, args: &[&[u8]], now: Timestamp) -> Result<StreamId, Reply<'static>> {
        let value = |arg: &[u8], refusal| parse_integer(arg).ok_or(Reply::refusal(refusal));
        let mut last_id = StreamId::MIN;
        let mut rest = args;
        while let [option, tail @ ..] = rest {
            rest = match tail {
                _ if is(option, "FORCE") => {
                    self.force = true;
                    tail
                }
                _ if is(option, "JUSTID") => {
                    self.only_ids = true;
                    tail
                }
                [millis, tail @ ..] if is(option, "IDLE") => {
                    let millis = value(millis, "ERR Invalid IDLE option argument for XCLAIM")?;
                    self.deliver_at(i128::from(now.millis()) - i128::from(millis), now);
                    tail
                }
                [millis, tail @ ..] if is(option, "TIME") => {
                    let millis = value(millis, "ERR Invalid TIME option argument for XCLAIM")?;
                    self.deliver_at(millis.into(), now);
                    tail
                }
                [count, tail @ ..] if is(option, "RETRYCOUNT") => {
                    let count = value(count, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                    self.deliveries = u64::try_from(count).ok();
                    tail
                }
                [id, tail @ ..] if is(option, "LASTID") => {
                    last_id = ids::parse(id)?;
                    tail
                }
                _ => {
                    return Err(Reply::error(format_args!(
                        "ERR Unrecognized XCLAIM option '{}'",
                        lossy(option, usize::MAX)
                    )));
                }
            };
        }
        Ok(last_id)
    }

    /// Sets the delivery time. A time that is not in the past counts as now, because the client's clock may be ahead.
    fn deliver_at(&mut self, millis: i128, now: Timestamp) {
        let past = u64::try_from(millis).ok().filter(|at| *at <= now.millis());
        self.delivered_at = past.map_or(now, Timestamp::from_millis);
    }
}

fn xautoclaim(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let WriteContext { db, stamp: now, .. } = context;
    let (key, group) = (args[1], args[2]);
    let mut claim = Claim {
        format: keyspace.format(),
        group,
        consumer: args[3],
        min_idle: min_idle(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?,
        delivered_at: now,
        deliveries: None,
        force: false,
        only_ids: false,
    };
    let start = ids::start(args[5])?;
    let mut left = DEFAULT_COUNT;
    let mut rest = &args[6..];
    while let [option, tail @ ..] = rest {
        rest = match tail {
            [count, tail @ ..] if is(option, "COUNT") => {
                let count = parse_integer(count).and_then(|count| usize::try_from(count).ok());
                left = count
                    .filter(|count| (1..=usize::MAX >> 5).contains(count))
                    .ok_or(Reply::refusal("ERR COUNT must be > 0"))?;
                tail
            }
            _ if is(option, "JUSTID") => {
                claim.only_ids = true;
                tail
            }
            _ => return Err(SYNTAX),
        };
    }
    let stream = keyspace.stream(db, key, now)?;
    if stream.and_then(|stream| stream.group(group)).is_none() {
        return Err(no_group(key, group));
    }
    let (mut claimed, mut gone, mut made) =
        (Elements::new(keyspace, context.meter), Vec::new(), false);
    let next = keyspace.change_stream_metadata(db, key, |stream| {
        made = claim.begin(stream, now);
        let pending_from = |stream: &StreamMut<'_>, from| {
            let group = stream.group(group)?;
            Some(group.pending_from(from).next()?.id)
        };
        let mut next = pending_from(stream, start);
        let mut attempts = left.saturating_mul(ATTEMPTS);
        while let Some(id) = next
            && left > 0
            && attempts > 0
            && !claimed.is_full()
        {
            attempts -= 1;
            context.meter.add(1, Meter::INSERT);
            match claim.claim(stream, id, now, &mut made) {
                Claimed::Yes(reply) => claimed.push(reply),
                Claimed::Gone => gone.push(ids::reply(id)),
                Claimed::No => left += 1,
            }
            left -= 1;
            next = id.next().and_then(|from| pending_from(stream, from));
        }
        next
    })?;
    if made {
        keyspace.notify(Class::Stream, "xgroup-createconsumer", db, key);
    }
    Ok(Reply::Array(vec![
        ids::reply(next.flatten().unwrap_or(StreamId::MIN)),
        Reply::Array(claimed.into_taken()),
        Reply::Array(gone),
    ]))
}
