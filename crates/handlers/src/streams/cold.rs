//! Loads from disk the parts of a stream that a command will read, before it runs; see [`Loads::Parts`].
//!
//! A stream is stored in blocks of entries, called *nodes*. A node is *cold* if it is on disk. The functions that return `bool` return
//! false if the nodes that the command needs cannot all be loaded in advance. A malformed call needs none.

use std::collections::BTreeSet;

use base::{Db, Format};
use command_spec::estimate::{growth, reach, transient};
use command_spec::reply::LEAST_BYTES;
use command_spec::{Loads, Meter, Reply};
use keyspace::{Group, Keyspace, ShardState, Stream, StreamId, View};

use super::pending::{ATTEMPTS, DEFAULT_COUNT, is_idle};
use super::reading::Reading;
use super::{ids, trimming};

/// The most pending entries of a stream whose nodes are loaded in advance for one call.
const PENDING_MAX: usize = 10_000;
/// The number of extra pending entries to load for the `CLAIM` option of XREADGROUP, which skips those that were deleted from the stream.
const DELETED_MAX: usize = 64;

/// Loads no nodes, for a command that reads only a stream's counters and consumer groups.
pub(super) const NO_NODES: Loads = Loads::Parts(|_, _, _| true);

/// Loads the nodes of the entries whose ids are among a command's arguments.
pub(super) const NAMED: Loads = Loads::Parts(|args, state, db| {
    let ids = args[2..].iter().filter_map(|arg| ids::try_parse(arg));
    stream(state, db, args[1]).is_none_or(|stream| stream.warm_entries(ids))
});

/// The stream at `key`, if it has cold nodes. This lookup does not count as an access.
fn stream<'k>(keyspace: &'k Keyspace, db: Db, key: &[u8]) -> Option<Stream<'k>> {
    match keyspace.view(keyspace.entry(db, key).filter(|it| it.has_cold_parts())?) {
        View::Stream(stream) => Some(stream),
        _ => None,
    }
}

/// A handler must call this before it reads up to `count` entries of a range. It adds their size to `bytes`, the total of the command's
/// earlier ranges, and fails if that exceeds the command's memory limit. Otherwise it requests all their nodes from disk at once.
pub(super) fn admit(
    (keyspace, meter): (&Keyspace, &Meter),
    stream: Stream<'_>,
    range: [StreamId; 2],
    is_reversed: bool,
    count: usize,
    bytes: &mut usize,
) -> Result<(), Reply<'static>> {
    transient::charge_loaded(keyspace, meter, || {
        let bounds = (LEAST_BYTES / 64, transient::limit(keyspace));
        *bytes += stream.least_bytes(range, is_reversed, count, bounds);
        *bytes
    })?;
    stream.warm_range(range, is_reversed, count);
    Ok(())
}

/// Loads the nodes for XTRIM, or with `adds` for XADD.
pub(super) fn trim(args: &[&[u8]], state: &ShardState, db: Db, adds: bool) -> bool {
    stream(state, db, args[1]).is_none_or(|stream| {
        trimming::rule_of(args, state).is_none_or(|rule| rule.warm(stream, adds.into()))
            && (!adds || stream.warm_append(state.limits(), args[args.len() - 1].len()))
    })
}

/// The value of the last `COUNT` option after the argument at `behind`.
fn count(args: &[&[u8]], behind: usize) -> Option<usize> {
    growth::number(args.get(reach::value_of(args, behind, "count")?)?)
}

pub(super) fn range(args: &[&[u8]], state: &ShardState, db: Db, is_reversed: bool) -> bool {
    let (start, end) = if is_reversed { (3, 2) } else { (2, 3) };
    let (Some(stream), Ok(start), Ok(end)) = (
        stream(state, db, args[1]),
        ids::start(args[start]),
        ids::end(args[end]),
    ) else {
        return true;
    };
    stream.warm_range(
        [start, end],
        is_reversed,
        count(args, 3).unwrap_or(usize::MAX),
    )
}

fn warm_pending(stream: Stream<'_>, ids: impl Iterator<Item = StreamId>) -> bool {
    let ids: Vec<_> = ids.take(PENDING_MAX + 1).collect();
    ids.len() <= PENDING_MAX && stream.warm_entries(ids.into_iter())
}

pub(super) fn autoclaim(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    let found = stream(state, db, args[1]).and_then(|it| Some((it, it.group(args[2])?)));
    let (Some((stream, group)), Ok(start)) = (found, ids::start(args[5])) else {
        return true;
    };
    let (min_idle, count) = (
        growth::number(args[4]).unwrap_or(0) as u64,
        count(args, 5).unwrap_or(DEFAULT_COUNT),
    );
    let mut taken = 0;
    let pending = group
        .pending_from(start)
        .take(count.saturating_mul(ATTEMPTS));
    let pending = pending.take_while(|pending| {
        let is_reached = taken < count;
        taken += usize::from(is_idle(pending, min_idle, state.stamp()));
        is_reached
    });
    warm_pending(stream, pending.map(|it| it.id))
}

/// Loads the first `count` entries that `CLAIM` may take, regardless of their idle time.
fn warm_claimable(stream: Stream<'_>, group: &Group, count: usize) -> bool {
    let ids = || {
        group
            .pending_by_age_from(stream.counters().first_id)
            .map(|it| it.id)
    };
    [count, count.saturating_add(DELETED_MAX)]
        .into_iter()
        .any(|most| {
            warm_pending(stream, ids().take(most))
                && (ids().nth(most).is_none()
                    || ids().take(most).filter(|id| stream.contains(*id)).count() >= count)
        })
}

/// Loads the nodes for XREAD, or with `in_group` for XREADGROUP.
pub(super) fn read(args: &[&[u8]], state: &ShardState, db: Db, in_group: bool) -> bool {
    let Ok(reading) = Reading::parse(&args[1..], in_group, Format::LATEST) else {
        return true;
    };
    let (count, mut seen) = (reading.count, BTreeSet::new());
    let warm = |stream: Stream<'_>, id: &[u8]| {
        let from = |id: StreamId| Some(stream.warm_range([id, StreamId::MAX], false, count));
        let Some((group, consumer)) = reading.reader else {
            return from(if id == b"+" {
                stream.last_entry()?
            } else {
                ids::try_parse(id)?.next()?
            });
        };
        let group = stream.group(group)?;
        if id != b">" {
            let pending = group
                .consumer(consumer)?
                .pending_from(ids::try_parse(id)?.next()?);
            Some(warm_pending(stream, pending.take(count)))
        } else if reading.min_idle.is_none() || warm_claimable(stream, group, count) {
            from(group.last_id().next()?)
        } else {
            Some(false)
        }
    };
    // A stream that is named twice cannot be preloaded: its second read begins where the first has ended.
    (reading.streams()).all(|(key, id)| {
        stream(state, db, key).is_none_or(|it| seen.insert(key) && warm(it, id) != Some(false))
    })
}
