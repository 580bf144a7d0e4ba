//! Indexes and ranges in arguments, replies and estimates, and the lookup of an array.

use std::any::Any;
use std::ops::RangeInclusive;

use base::Db;
use command_spec::argument::integer;
use command_spec::{Meter, ReadContext, Reply};
use extension_types::array::{Array, Element, INDEX_MAX, Size};
use keyspace::{Keyspace, WrongKind};

/// The `Meter` steps of finding an index in the tree that stores an array.
pub(super) const SEEK: u64 = 6 * Meter::VISIT;
/// The effort of reading an element, in addition to its length. *Effort* is the estimated running time of a read, in units of one byte
/// read.
pub(super) const ELEMENT_EFFORT: usize = 32;

pub(super) const INVALID: Reply<'static> = Reply::refusal("ERR invalid array index");

static EMPTY: Array = Array::EMPTY;

/// The array at the first key of a read; an empty one if the key is absent.
pub(super) fn array<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Result<&'k Array, WrongKind> {
    Ok(keyspace
        .value(context.db, args[1], context.now)?
        .unwrap_or(&EMPTY))
}

/// Like [`array()`], for a write.
pub(super) fn current<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    db: Db,
) -> Result<&'k Array, WrongKind> {
    Ok(keyspace
        .value(db, args[1], keyspace.stamp())?
        .unwrap_or(&EMPTY))
}

/// Like [`array()`], for estimating a command's time before it runs. The lookup does not count as an access, and treats a value of another
/// type as an empty array.
pub(super) fn peek<'k>(keyspace: &'k Keyspace, args: &[&[u8]], db: Db) -> &'k Array {
    let value = keyspace
        .entry(db, args[1])
        .and_then(|entry| entry.extension());
    value
        .and_then(|it| (it as &dyn Any).downcast_ref())
        .unwrap_or(&EMPTY)
}

/// An unsigned number. As in Redis, it may have a sign and leading spaces or zeros.
pub(super) fn unsigned(arg: &[u8]) -> Option<u64> {
    let number: i128 = str::from_utf8(arg.trim_ascii_start()).ok()?.parse().ok()?;
    number.try_into().ok()
}

pub(super) fn index(arg: &[u8]) -> Result<u64, Reply<'static>> {
    unsigned(arg)
        .filter(|index| *index <= INDEX_MAX)
        .ok_or(INVALID)
}

/// The two indexes after the key.
pub(super) fn bounds(args: &[&[u8]]) -> Result<(u64, u64), Reply<'static>> {
    Ok((index(args[2])?, index(args[3])?))
}

pub(super) fn between((from, to): (u64, u64)) -> RangeInclusive<u64> {
    from.min(to)..=from.max(to)
}

/// The value of a `LIMIT` option.
pub(super) fn limit(arg: &[u8]) -> Result<usize, Reply<'static>> {
    match integer(arg)? {
        limit @ 1.. => Ok(limit as usize),
        _ => Err(Reply::refusal("ERR LIMIT must be positive")),
    }
}

pub(super) fn index_reply(index: u64) -> Reply<'static> {
    i64::try_from(index).map_or_else(|_| Reply::BigNumber(index.to_string()), Reply::Integer)
}

pub(super) fn pair_reply((index, value): Element<'_>) -> Reply<'_> {
    Reply::Array(vec![index_reply(index), Reply::bulk(value)])
}

/// The effort of reading `size.count` elements with `size.bytes` in total.
pub(super) fn effort(size: Size) -> usize {
    size.count * ELEMENT_EFFORT + size.bytes
}

/// The number and total length of the elements between the two indexes that follow the key in `args`. Used for estimates.
pub(super) fn range_size(keyspace: &Keyspace, args: &[&[u8]], db: Db) -> Size {
    let size = bounds(args).map(|bounds| peek(keyspace, args, db).measure(between(bounds)));
    size.unwrap_or_default()
}
