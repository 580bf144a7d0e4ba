//! Writes by index, at the cursor and around a ring, and deletions.

use std::ops::RangeInclusive;

use base::Db;
use command_spec::argument::{Outcome, parse_integer, wrong_arity};
use command_spec::estimate::cost;
use command_spec::{Meter, Reply, WriteContext};
use extension_types::array::{Array, INDEX_MAX};
use keyspace::{Class, Keyspace, ShardState, WrongKind};

use super::indexes::{INVALID, SEEK, between, current, effort, index, index_reply, peek, unsigned};

/// The work of rewriting one leaf of the tree that stores an array. `CHANGE_COST` is the time estimated before the command runs, and
/// `CHANGE` is the number of `Meter` steps counted while it runs.
pub(super) const CHANGE_COST: usize = 512;
const CHANGE: u64 = 3 * SEEK;

/// Changes the array at a key, or a new one, and reports the event.
fn change<R>(
    keyspace: &mut Keyspace,
    (WriteContext { db, meter, .. }, key): (WriteContext, &[u8]),
    event: &'static str,
    change: impl Fn(&mut Array) -> R,
) -> Result<R, WrongKind> {
    meter.add(1, CHANGE);
    let result = keyspace.change_value(db, key, &change)?.unwrap_or_else(|| {
        let mut array = Array::EMPTY;
        let result = change(&mut array);
        keyspace.put_value(db, key, None, Box::new(array));
        result
    });
    keyspace.notify_change(Class::Array, event, db, key);
    Ok(result)
}

/// Writes values at consecutive indexes, and returns how many of those were unused.
fn set_from(array: &mut Array, first: u64, values: &[&[u8]]) -> usize {
    match values {
        [value] => array.set(&[(first, value)]),
        _ => array.set(&Vec::from_iter(
            (first..=INDEX_MAX).zip(values.iter().copied()),
        )),
    }
}

pub(super) fn arset(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (first, values) = (index(args[2])?, &args[3..]);
    if first.checked_add(values.len() as u64).is_none() {
        return Err(Reply::refusal("ERR array index overflow"));
    }
    let set = |array: &mut Array| set_from(array, first, values);
    Ok(change(keyspace, (context, args[1]), "arset", set)?.into())
}

pub(super) fn armset(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (pairs, []) = args[2..].as_chunks() else {
        return Err(wrong_arity("armset"));
    };
    let elements = pairs
        .iter()
        .map(|[at, value]| index(at).map(|at| (at, *value)));
    let elements = elements.collect::<Result<Vec<_>, _>>()?;
    context.meter.add(elements.len() - 1, CHANGE);
    let set = |array: &mut Array| array.set(&elements);
    Ok(change(keyspace, (context, args[1]), "armset", set)?.into())
}

pub(super) fn arinsert(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let (first, values) = (current(keyspace, args, context.db)?.cursor, &args[2..]);
    let Some(end) = first.checked_add(values.len() as u64) else {
        return Err(Reply::refusal("ERR insert index overflow"));
    };
    change(keyspace, (context, args[1]), "arinsert", |array| {
        set_from(array, first, values);
        array.cursor = end;
    })?;
    Ok(index_reply(end - 1))
}

pub(super) fn arseek(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let cursor = unsigned(args[2]).ok_or(INVALID)?;
    let exists = current(keyspace, args, context.db)?.end() > 0;
    if exists {
        change(keyspace, (context, args[1]), "arseek", |array| {
            array.cursor = cursor;
        })?;
    }
    Ok(exists.into())
}

/// Whether an ARRING with the ring length `len` must rearrange the array: the ring shrinks, or it grows after its cursor has wrapped
/// around.
fn is_resized(array: &Array, len: u64) -> bool {
    len < array.end() || len > array.end() && (1..array.end()).contains(&array.cursor)
}

/// Moves the newest `len` elements to the start, oldest first, and drops the rest. It collects them backwards from the cursor and stops at
/// the first unused index, so it may keep fewer.
fn resize(array: &mut Array, len: u64, meter: &Meter) {
    let last = array.end() - 1;
    let newest = array
        .cursor
        .checked_sub(1)
        .map_or(last, |at| at % array.end());
    let (mut left, mut kept) = (len.min(array.end()), Vec::new());
    for top in [newest, last] {
        let run = array.scan(top, 0).zip((0..=top).rev()).take(left as usize);
        let count = run.take_while(|((index, _), next)| index == next).count() as u64;
        kept.insert(0, top + 1 - count..=top);
        left -= count;
        if count <= top {
            break;
        }
    }
    array.renumber(kept);
    array.cursor = array.end();
    meter.add(array.size().count, Meter::INSERT);
    meter.bytes(array.size().bytes);
}

fn ring_len(arg: &[u8]) -> Result<u64, Reply<'static>> {
    match parse_integer(arg) {
        Some(len @ 1..) => Ok(len as u64),
        Some(_) => Err(Reply::refusal("ERR size must be positive")),
        None => Err(Reply::refusal("ERR invalid size")),
    }
}

pub(super) fn arring(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
) -> Outcome<'static> {
    let len = ring_len(args[2])?;
    // Skip the values that the call's later values would overwrite.
    let skipped = args[3..].len().saturating_sub(len as usize);
    let values = &args[3 + skipped..];
    let last = change(keyspace, (context, args[1]), "arring", |array| {
        if is_resized(array, len) {
            resize(array, len, context.meter);
        }
        let first = (array.cursor % len + skipped as u64) % len;
        let (before_wrap, wrapped) = values.split_at(values.len().min((len - first) as usize));
        set_from(array, first, before_wrap);
        set_from(array, 0, wrapped);
        let last = (first + values.len() as u64 - 1) % len;
        array.cursor = last + 1;
        last
    })?;
    Ok(index_reply(last))
}

pub(super) fn ring_cost(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let array = peek(state, args, db);
    match ring_len(args[2]) {
        Ok(len) if is_resized(array, len) => 2 * effort(array.size()),
        _ => 0,
    }
}

/// Parses the index ranges after the key. `width` is the number of arguments per range: 1 for ARDEL, and 2 for ARDELRANGE.
fn ranges(args: &[&[u8]], width: usize) -> Result<Vec<RangeInclusive<u64>>, Reply<'static>> {
    if !args[2..].len().is_multiple_of(width) {
        return Err(wrong_arity("ardelrange"));
    }
    let range = |ends: &[&[u8]]| Ok(between((index(ends[0])?, index(ends[width - 1])?)));
    args[2..].chunks(width).map(range).collect()
}

pub(super) fn delete(
    keyspace: &mut Keyspace,
    args: &[&[u8]],
    context: WriteContext,
    event: &'static str,
    width: usize,
) -> Outcome<'static> {
    let (mut ranges, array) = (ranges(args, width)?, current(keyspace, args, context.db)?);
    context.meter.add(ranges.len(), CHANGE);
    ranges.retain(|range| array.measure(range.clone()).count > 0);
    if ranges.is_empty() {
        return Ok(Reply::ZERO);
    }
    let removed: usize = change(keyspace, (context, args[1]), event, |array| {
        ranges.iter().map(|range| array.remove(range.clone())).sum()
    })?;
    Ok(removed.into())
}

pub(super) fn delete_cost(args: &[&[u8]], state: &ShardState, db: Db, width: usize) -> usize {
    /// Measuring more ranges would make the estimate itself slow.
    const MEASURED_MAX: usize = 1024;
    let (array, count) = (peek(state, args, db), args[2..].len() / width);
    let freed = match count {
        _ if width == 1 => 0,
        ..MEASURED_MAX => ranges(args, width)
            .into_iter()
            .flatten()
            .map(|range| effort(array.measure(range)))
            .sum(),
        _ => effort(array.size()),
    };
    count * CHANGE_COST + freed / cost::FREE
}
