//! How XREAD and XREADGROUP wait for entries.

use std::ops::Range;
use std::time::Duration;

use base::{Db, Feature, Format, Timestamp};
use command_spec::argument::{Outcome, SYNTAX, is, owned};
use command_spec::{Awaited, Flags, Meter, ReadContext, Reply, Role, Spec};
use keyspace::{Keyspace, Kind, StreamId};

use super::ids;
use super::pending::idle;
use super::reading::{Reading, claimable, no_group};

/// The precision of a consumer's `seen_at` time. A blocking XREADGROUP that finds no entries is written to the Raft log to update that time
/// only if the time is at least this many ms old.
const SEEN_PRECISION_MS: u64 = 100;

/// What a call of XREAD, or with `in_group` of XREADGROUP, waits for: streams at these key positions, until its timeout. `None` if the
/// call is malformed or cannot block. This implements [`Spec::waits`].
pub fn wait(args: &[&[u8]], in_group: bool) -> Option<Awaited> {
    let (keys, timeout) = check(args, in_group, Format::LATEST).ok()?;
    Some((Kind::Stream, keys, timeout))
}

/// Validates a blocking read, and returns the positions of its keys and its timeout. Fails if the call reads pending entries or has no
/// `BLOCK`.
pub(crate) fn check(
    args: &[&[u8]],
    in_group: bool,
    format: Format,
) -> Result<(Range<usize>, Option<Duration>), Reply<'static>> {
    let reading = Reading::parse(&args[1..], in_group, format)?;
    let timeout = reading.block.ok_or(SYNTAX)?;
    if in_group && reading.reader.is_none() {
        return Err(SYNTAX);
    }
    for id in reading.ids {
        let is_new = match in_group {
            true => *id == b">",
            false => {
                *id == b"$"
                    || *id == b"+" && format.has(Feature::CommandOptions)
                    || ids::parse(id).is_ok()
            }
        };
        if !is_new {
            return Err(SYNTAX);
        }
    }
    let ids = args.len() - reading.ids.len();
    let timeout = Some(timeout).filter(|timeout| !timeout.is_zero());
    Ok((ids - reading.keys.len()..ids, timeout))
}

/// Whether a blocked call would now get a reply from the stream at `key`: new entries or an error. The call is retried for as long as this
/// returns true, so it must be true only if the retry returns something. New entries that have been deleted therefore do not count.
pub fn has_reply(keyspace: &Keyspace, db: Db, args: &[&[u8]], key: &[u8]) -> bool {
    let in_group = super::reading::COMMANDS
        .iter()
        .any(|it| it.handler.is_write() && is(args[0], it.spec.name));
    let Ok(reading) = Reading::parse(&args[1..], in_group, keyspace.format()) else {
        return true;
    };
    let Ok(stream) = keyspace.stream(db, key, keyspace.stamp()) else {
        return true;
    };
    let last_entry = stream.and_then(|stream| stream.last_entry());
    if let Some((group, _)) = reading.reader {
        let group = stream.and_then(|stream| stream.group(group));
        return group.is_none_or(|group| Some(group.last_id()) < last_entry);
    }
    let mut ids = reading.keys.iter().zip(reading.ids);
    let is_behind = |id: &[u8]| match id {
        b"+" => last_entry.is_some() || keyspace.format().lacks(Feature::CommandOptions),
        _ => ids::parse(id).is_ok_and(|seen| Some(seen) < last_entry),
    };
    ids.any(|(named, id)| *named == key && is_behind(id))
}

/// Whether this is a blocking XREAD or XREADGROUP in log format 1, which forbids those in scripts. From format 2 on, a script may use
/// `BLOCK`, and the call returns at once.
pub fn is_refused_in_script(spec: &Spec, args: &[&[u8]], format: Format) -> bool {
    format.lacks(Feature::CorrectedStreams)
        && spec.role == Role::ReadStreams
        && check(args, spec.flags.contains(Flags::WRITE), format).is_ok()
}

/// Whether an XREADGROUP must run once before it blocks: to claim idle entries, to create its consumer or update the consumer's `seen_at`,
/// or to get an error, as for an option that the current log format lacks. False if a stream has new entries: the call then runs anyway,
/// when its turn comes among the blocked clients.
pub fn runs_first(keyspace: &Keyspace, db: Db, args: &[&[u8]], now: Timestamp) -> bool {
    let Ok(reading) = Reading::parse(&args[1..], true, keyspace.format()) else {
        return true;
    };
    let Some((name, consumer)) = reading
        .reader
        .filter(|_| keyspace.format().has(Feature::CorrectedStreams))
    else {
        return false;
    };
    let (mut has_work, meter) = (false, &Meter::default());
    for key in reading.keys {
        let stream = keyspace.stream(db, key, keyspace.stamp()).ok().flatten();
        let Some((stream, group)) = stream.and_then(|stream| Some((stream, stream.group(name)?)))
        else {
            return true;
        };
        if stream.has_entry_after(group.last_id()) {
            return false;
        }
        let seen_at = group.consumer(consumer).map(|consumer| consumer.seen_at);
        has_work |=
            seen_at.is_none_or(|at| at.millis().saturating_add(SEEN_PRECISION_MS) <= now.millis());
        has_work |= reading.min_idle.is_some_and(|min_idle| {
            let oldest = claimable(stream, group, meter).next();
            oldest.is_some_and(|(pending, _)| idle(pending, now) >= min_idle)
        });
    }
    has_work
}

/// The idle times in ms of the group's first `most` pending entries that the `CLAIM` option of XREADGROUP would consider, longest first.
pub fn idle_times(
    keyspace: &Keyspace,
    db: Db,
    key: &[u8],
    group: &[u8],
    now: Timestamp,
    most: usize,
) -> Option<Vec<u64>> {
    let stream = keyspace.stream(db, key, keyspace.stamp()).ok().flatten()?;
    let meter = &Meter::default();
    let oldest = claimable(stream, stream.group(group)?, meter).take(most);
    Some(oldest.map(|(pending, _)| idle(pending, now)).collect())
}

/// The value of an XREADGROUP's `CLAIM` option: the idle time in ms from which the call takes over a pending entry.
pub fn min_idle(args: &[&[u8]]) -> Option<u64> {
    Reading::parse(&args[1..], true, Format::LATEST)
        .ok()?
        .min_idle
}

/// The number of entries that a group has yet to deliver, capped at `most`. `None` if the stream or the group is gone or the key has
/// another type, in which case all of the group's blocked readers get an error.
pub fn undelivered(
    keyspace: &Keyspace,
    db: Db,
    key: &[u8],
    group: &[u8],
    most: usize,
) -> Option<usize> {
    let stream = keyspace.stream(db, key, keyspace.stamp()).ok().flatten()?;
    let last = stream.group(group)?.last_id();
    let later = stream.range(last, StreamId::MAX);
    let later = later.filter(|entry| entry.id > last);
    Some(later.take(most).count())
}

/// The group in which a call reads.
pub fn group<'a>(args: &'a [&'a [u8]]) -> Option<&'a [u8]> {
    let reading = Reading::parse(&args[1..], true, Format::LATEST).ok()?;
    reading.reader.map(|(group, _)| group)
}

/// The error for a blocked group reader whose stream or group was deleted.
pub fn gone(keyspace: &Keyspace, db: Db, args: &[&[u8]], key: &[u8]) -> Option<Reply<'static>> {
    let reading = Reading::parse(&args[1..], true, keyspace.format()).ok()?;
    let (group, _) = reading.reader?;
    match keyspace.stream(db, key, keyspace.stamp()) {
        Ok(Some(stream)) if stream.group(group).is_some() => None,
        Ok(_) if keyspace.format().has(Feature::CorrectedStreams) => Some(no_group(key, group)),
        Err(wrong_kind) if keyspace.format().has(Feature::CorrectedStreams) => {
            Some(wrong_kind.into())
        }
        Ok(Some(_)) => Some(Reply::refusal(
            "NOGROUP the consumer group this client was blocked on no longer exists",
        )),
        _ => Some(Reply::refusal("UNBLOCKED the stream key no longer exists")),
    }
}

/// The handler of the internal command `ends`, which returns the last id of the stream at each key, or `0-0` for an absent key. The
/// coordinator replaces each `$` of a blocking XREAD with that id before the call blocks.
pub fn ends<'k>(keyspace: &'k Keyspace, args: &[&[u8]], context: ReadContext) -> Outcome<'k> {
    let mut ends = Vec::with_capacity(args.len() - 1);
    for key in &args[1..] {
        let stream = keyspace.stream(context.db, key, context.now)?;
        let id = stream.map_or(StreamId::MIN, |stream| stream.last_id());
        ends.push(owned(id.to_string()));
    }
    Ok(Reply::Array(ends))
}
