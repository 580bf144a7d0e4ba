//! Reads of elements and ranges.

use base::Db;
use command_spec::argument::{Outcome, SYNTAX, is, parse_integer, wrong_arity};
use command_spec::estimate::transient::{self, Elements};
use command_spec::{Meter, ReadContext, Reply};
use extension_types::array::{Array, INDEX_MAX};
use keyspace::{Keyspace, ShardState};

use super::indexes::{
    ELEMENT_EFFORT, SEEK, array, between, bounds, effort, index, index_reply, limit, pair_reply,
    peek, range_size,
};

/// The most indexes in a range of ARGETRANGE, as in Redis.
const RANGE_INDEXES_MAX: u64 = 1_000_000;

pub(super) fn arcount<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    Ok(array(keyspace, args, context)?.size().count.into())
}

pub(super) fn arlen<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    Ok(index_reply(array(keyspace, args, context)?.end()))
}

pub(super) fn arnext<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    Ok(match array(keyspace, args, context)?.cursor {
        cursor @ ..=INDEX_MAX => index_reply(cursor),
        _ => Reply::Null,
    })
}

fn get<'k>(array: &'k Array, arg: &[u8], meter: &Meter) -> Outcome<'k> {
    meter.add(1, SEEK);
    Ok(array.get(index(arg)?).map_or(Reply::Null, Reply::bulk))
}

pub(super) fn arget<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    get(array(keyspace, args, context)?, args[2], context.meter)
}

pub(super) fn armget<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let array = array(keyspace, args, context)?;
    let values = args[2..].iter().map(|arg| get(array, arg, context.meter));
    values.collect::<Result<_, _>>().map(Reply::Array)
}

/// A value or a null for each index of these ranges, which may descend.
fn values<'k>(
    keyspace: &Keyspace,
    array: &'k Array,
    ranges: &[(u64, u64)],
    meter: &Meter,
) -> Result<Vec<Reply<'k>>, Reply<'static>> {
    let len = |&(from, to): &(u64, u64)| from.abs_diff(to) as usize + 1;
    let count = ranges.iter().map(len).sum();
    meter.add(2 * ranges.len(), SEEK);
    transient::charge(keyspace, meter, count, 0)?;
    let (mut values, mut start) = (vec![Reply::Null; count], 0);
    for range @ &(from, to) in ranges {
        for (index, value) in array.scan(from, to) {
            values[start + index.abs_diff(from) as usize] = Reply::bulk(value);
        }
        start += len(range);
    }
    Ok(values)
}

pub(super) fn argetrange<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let ((from, to), array) = (bounds(args)?, array(keyspace, args, context)?);
    if from.abs_diff(to) >= RANGE_INDEXES_MAX {
        return Err(Reply::error(format_args!(
            "ERR range exceeds maximum of {RANGE_INDEXES_MAX} items"
        )));
    }
    values(keyspace, array, &[(from, to)], context.meter).map(Reply::Array)
}

pub(super) fn range_padding(args: &[&[u8]]) -> usize {
    match bounds(args).map(|(from, to)| from.abs_diff(to)) {
        Ok(distance @ ..RANGE_INDEXES_MAX) => distance as usize + 1,
        _ => 0,
    }
}

pub(super) fn range_reach(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    range_padding(args) * ELEMENT_EFFORT + range_size(state, args, db).bytes
}

pub(super) fn arscan<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let (from, to) = bounds(args)?;
    let limit = match args[4..] {
        [] => usize::MAX,
        [option, count] if is(option, "limit") => limit(count)?,
        [_, _] => return Err(SYNTAX),
        _ => return Err(wrong_arity("arscan")),
    };
    context.meter.add(2, SEEK);
    let elements = array(keyspace, args, context)?.scan(from, to).take(limit);
    let pairs = elements
        .map(pair_reply)
        .inspect(|_| context.meter.add(1, Meter::VISIT));
    Elements::collect(keyspace, context.meter, pairs).map(Reply::Array)
}

pub(super) fn scan_reach(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let size = range_size(state, args, db);
    let limit = args.get(5).and_then(|arg| limit(arg).ok());
    size.count.min(limit.unwrap_or(usize::MAX))
        * (3 * ELEMENT_EFFORT + size.bytes / size.count.max(1))
}

/// The up to `count` indexes before the array's insertion cursor, as descending ranges. If they reach index 0, a second range continues
/// down from the last element, as in a ring buffer.
fn last_ranges(array: &Array, count: i64) -> Vec<(u64, u64)> {
    let count = count.clamp(0, array.size().count as i64) as u64;
    let before_wrap = count.min(array.cursor);
    let runs = [
        (array.cursor, before_wrap),
        (array.end(), count - before_wrap),
    ];
    let runs = runs.into_iter().filter(|(_, len)| *len > 0);
    runs.map(|(end, len)| (end - 1, end - len)).collect()
}

pub(super) fn arlastitems<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let count = parse_integer(args[2]).ok_or(Reply::refusal("ERR invalid COUNT"))?;
    let is_newest_first = match args[3..] {
        _ if count <= 0 => return Ok(Reply::Array(Vec::new())),
        [] => false,
        [option] if is(option, "rev") => true,
        [_] => return Err(SYNTAX),
        _ => return Err(wrong_arity("arlastitems")),
    };
    let array = array(keyspace, args, context)?;
    let mut values = values(keyspace, array, &last_ranges(array, count), context.meter)?;
    if !is_newest_first {
        values.reverse();
    }
    Ok(Reply::Array(values))
}

pub(super) fn last_items_reach(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let array = peek(state, args, db);
    let ranges = last_ranges(array, parse_integer(args[2]).unwrap_or(0));
    let of_range = |(from, to)| {
        effort(array.measure(between((from, to)))).max((from - to) as usize * ELEMENT_EFFORT)
    };
    ranges.into_iter().map(of_range).sum()
}
