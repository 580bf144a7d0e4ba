//! The cold parts that list commands read; see [`Loads::Parts`](command::Loads::Parts). A malformed call reads none.

use base::{Db, Feature};
use command::argument::{length, parse_integer};
use command::estimate::cost;
use keyspace::{End, Keyspace, List, ShardState, View};

use super::moving::{end, ends};
use super::{REMOVED_BY_INDEX_MAX, place, range, removal};
use crate::blocking::MultiPop;

/// A list with cold parts. This is no use of its key.
fn list<'k>(keyspace: &'k Keyspace, db: Db, key: &[u8]) -> Option<List<'k>> {
    match keyspace.view(keyspace.entry(db, key).filter(|it| it.has_cold_parts())?) {
        View::List(list) => Some(list),
        _ => None,
    }
}

pub(super) fn push(args: &[&[u8]], state: &ShardState, db: Db, end: End) -> bool {
    list(state, db, args[1]).is_none_or(|list| list.warm_push(end, state.limits()))
}

/// Up to the first key that cannot expire or be evicted before the command.
fn pop_any(keys: &[&[u8]], state: &ShardState, db: Db, end: End, count: usize) -> bool {
    let stays = |key: &&[u8]| {
        state
            .entry(db, key)
            .is_some_and(|it| it.expires_at().is_none())
            && state.eviction().limit_bytes == 0
    };
    let keys = keys.iter().position(stays).map_or(keys, |at| &keys[..=at]);
    (keys.iter().filter_map(|key| list(state, db, key))).all(|list| list.warm_pop(end, count))
}

pub(super) fn pop(args: &[&[u8]], state: &ShardState, db: Db, end: End) -> bool {
    let count = args.get(2).map_or(1, |it| length(it).unwrap_or(0));
    list(state, db, args[1]).is_none_or(|list| list.warm_pop(end, count))
}

pub(super) fn pop_first(args: &[&[u8]], state: &ShardState, db: Db, end: End) -> bool {
    pop_any(&args[1..args.len() - 1], state, db, end, 1)
}

/// `args` begin with the number of keys.
pub(super) fn multi_pop(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    (MultiPop::parse(args, end).ok()).is_none_or(|it| pop_any(it.keys, state, db, it.end, it.count))
}

pub(super) fn lmove(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    let Ok((from, to)) = ends(args) else {
        return true;
    };
    // The push may meet the part that the pop has uncovered.
    let count = 1 + usize::from((args[1], from) == (args[2], to));
    pop_any(&args[1..2], state, db, from, count) && push(&args[1..], state, db, to)
}

/// LINDEX, or with an element LSET.
pub(super) fn index(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    let found = list(state, db, args[1]).zip(parse_integer(args[2]));
    found.is_none_or(|(list, index)| match place(index, list.len()) {
        Some(at) if args.len() > 3 => list.warm_set(at),
        at => at.is_none_or(|at| list.warm(at..at + 1)),
    })
}

/// LRANGE, or LTRIM, which reads only the parts that it cuts.
pub(super) fn span(args: &[&[u8]], state: &ShardState, db: Db, trims: bool) -> bool {
    let (Some(list), Some(start), Some(stop)) = (
        list(state, db, args[1]),
        parse_integer(args[2]),
        parse_integer(args[3]),
    ) else {
        return true;
    };
    match range(start, stop, list.len()) {
        kept if trims && !kept.is_empty() => {
            (kept.start == 0 || list.warm(kept.start..kept.start + 1))
                && (kept.end == list.len() || list.warm(kept.end - 1..kept.end))
        }
        read => list.warm(read),
    }
}

/// LPOS, on a short list.
pub(super) fn all(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    list(state, db, args[1]).is_none_or(|list| list.warm_all())
}

pub(super) fn linsert(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    list(state, db, args[1]).is_none_or(|list| list.warm_search(args[3], End::Head, 1))
}

/// The end and the count of an LREM that changes only the parts around its matches.
fn local_removal(args: &[&[u8]], keyspace: &Keyspace) -> Option<(End, usize)> {
    let (from, most) = removal(parse_integer(args[2])?);
    (most <= REMOVED_BY_INDEX_MAX && keyspace.format().has(Feature::CorrectedResults))
        .then_some((from, most))
}

pub(super) fn lrem(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    list(state, db, args[1]).is_none_or(|list| match local_removal(args, state) {
        Some((from, most)) => list.warm_search(args[3], from, most),
        None => list.warm_all(),
    })
}

/// An LREM scans its list, but one near the end of a backlog is quick.
pub(super) fn lrem_cost(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    const NEAR_BYTES: usize = 128 << 10;
    let is_near = || {
        let (from, most) = local_removal(args, state)?;
        Some(list(state, db, args[1])?.is_warm_for(args[3], from, most))
    };
    let scanned = state
        .entry(db, args[1])
        .map_or(0, |entry| match entry.memory_bytes() {
            NEAR_BYTES.. if is_near() == Some(true) => NEAR_BYTES,
            bytes => bytes,
        });
    scanned / cost::FREE
}
