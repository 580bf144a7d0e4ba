//! Loads from disk the parts of a list that a command will read, before it runs; see [`Loads::Parts`](command_spec::Loads::Parts).
//!
//! A long list is stored in blocks of elements, called *parts*. A part is *cold* if it is on disk. The functions that return `bool` return
//! false if the command needs too many parts to load in advance. A malformed call needs none.

use base::{Db, Feature};
use command_spec::argument::{length, parse_integer};
use command_spec::estimate::cost;
use keyspace::{End, Keyspace, List, ShardState, View};

use super::moving::{end, ends};
use super::{REMOVED_BY_INDEX_MAX, range, removal, resolve_index};
use crate::blocking::MultiPop;

/// The list at `key`, if it has cold parts. This lookup does not count as an access.
fn list<'k>(keyspace: &'k Keyspace, db: Db, key: &[u8]) -> Option<List<'k>> {
    match keyspace.view(keyspace.entry(db, key).filter(|it| it.has_cold_parts())?) {
        View::List(list) => Some(list),
        _ => None,
    }
}

pub(super) fn push(args: &[&[u8]], state: &ShardState, db: Db, end: End) -> bool {
    list(state, db, args[1]).is_none_or(|list| list.warm_push(end, state.limits()))
}

/// Loads the parts for a pop from the first non-empty list among `keys`. Any key might expire or be evicted before the command runs, so
/// this continues through the keys up to the first one that is certain to still exist.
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

/// Loads the parts for LMPOP or BLMPOP. `args` begin with the number of keys.
pub(super) fn multi_pop(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    (MultiPop::parse(args, end).ok()).is_none_or(|it| pop_any(it.keys, state, db, it.end, it.count))
}

pub(super) fn lmove(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    let Ok((from, to)) = ends(args) else {
        return true;
    };
    // If the call pops and pushes at the same end of one list, the pop may empty a part and the push then reads the next one. So load the
    // parts for two elements.
    let count = 1 + usize::from((args[1], from) == (args[2], to));
    pop_any(&args[1..2], state, db, from, count) && push(&args[1..], state, db, to)
}

/// Loads the part for LINDEX, or for LSET if the call has an element.
pub(super) fn index(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    let found = list(state, db, args[1]).zip(parse_integer(args[2]));
    found.is_none_or(|(list, index)| match resolve_index(index, list.len()) {
        Some(at) if args.len() > 3 => list.warm_set(at),
        at => at.is_none_or(|at| list.warm(at..at + 1)),
    })
}

/// Loads the parts for LRANGE or LTRIM. LTRIM reads only the parts that it splits.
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

/// Loads the whole list for LPOS, if the list is short.
pub(super) fn all(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    list(state, db, args[1]).is_none_or(|list| list.warm_all())
}

pub(super) fn linsert(args: &[&[u8]], state: &ShardState, db: Db) -> bool {
    list(state, db, args[1]).is_none_or(|list| list.warm_search(args[3], End::Head, 1))
}

/// If an LREM removes so few elements that it changes only the parts around its matches, returns the end that it searches from and the most
/// elements that it removes.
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

/// The estimated time of LREM, which is normally that of scanning the list's data in memory. If a long list has cold parts but the search
/// ends close to where it starts, without loading any, only `NEAR_BYTES` count.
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
