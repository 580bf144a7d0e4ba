//! The time that a read takes, by its record's [`Reach`]. The memory of the data that it may visit is a cheap upper bound.

use base::Db;
use keyspace::ShardState;

use crate::argument::is;
use crate::spec::{Categories, Flags, Reach, Spec};

/// A read that visits at most this many bytes takes a few milliseconds at most.
pub const SHORT_BYTES: usize = 4 << 20;

/// Keys up to this total size count as no effort.
const SMALL_BYTES: usize = 4 << 10;

/// Reading up to this many elements of a collection counts as a short read.
pub const SHORT_COUNT: u64 = 10_000;

/// An upper bound on the bytes that a read visits, or 0 if the read is certainly short. `args[0]` is the name.
#[inline]
pub fn effort(spec: &Spec, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    match spec.flags.contains(Flags::FAST) {
        true => 0,
        false => visited_bytes(spec, args, state, db),
    }
}

fn visited_bytes(spec: &Spec, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    // A script's running time cannot be predicted from its keys.
    if spec.categories.contains(Categories::SCRIPTING) {
        return usize::MAX;
    }
    if let Reach::Of(estimate) = spec.reach {
        return estimate(args, state, db);
    }
    let last_key = spec.key_positions(args).last().unwrap_or(0);
    // The arguments bound most reads, which saves the key lookups.
    if is_bounded(spec.reach, args, last_key) {
        return 0;
    }
    let keys = spec.key_positions(args);
    let entries = keys.filter_map(|key| state.entry(db, args[key]));
    let sizes = entries.map(|entry| entry.memory_bytes());
    let bytes = match spec.reach {
        _ if last_key == 0 => state.memory_used(),
        Reach::Product => sizes.fold(1, usize::saturating_mul),
        _ => sizes.fold(0, usize::saturating_add),
    };
    let is_short = || {
        let members = (spec.members)(args, state, db);
        members.is_some_and(|members| members as u64 <= SHORT_COUNT)
    };
    if bytes <= SMALL_BYTES || is_short() {
        0
    } else {
        bytes
    }
}

/// Whether the arguments alone show that the read visits only a small part of its keys.
pub fn is_bounded(reach: Reach, args: &[&[u8]], last_key: usize) -> bool {
    match reach {
        Reach::Limited | Reach::Product => is_limited(args, last_key).unwrap_or(false),
        Reach::All | Reach::Of(_) => false,
        Reach::Small => true,
        Reach::Sample => args.len() == 2 || is_small(args, 2),
        Reach::Page => value_of(args, last_key, "count").is_none_or(|at| is_small(args, at)),
        Reach::Span => is_limited(args, last_key).unwrap_or_else(|| is_short_span(args)),
        Reach::SmallIf(holds) => holds(args),
    }
}

fn number(args: &[&[u8]], at: usize) -> Option<i64> {
    std::str::from_utf8(args.get(at)?).ok()?.parse().ok()
}

/// Whether the argument at `at` is an integer whose magnitude is at most [`SHORT_COUNT`].
pub fn is_small(args: &[&[u8]], at: usize) -> bool {
    number(args, at).is_some_and(|number| number.unsigned_abs() <= SHORT_COUNT)
}

/// Like [`is_small`], for a count in which 0 means unlimited.
pub fn is_few(args: &[&[u8]], at: usize) -> bool {
    number(args, at) != Some(0) && is_small(args, at)
}

/// The index of the value of the last occurrence of `option` after the keys.
pub fn value_of(args: &[&[u8]], last_key: usize, option: &str) -> Option<usize> {
    let mut options = args.iter().skip(last_key + 1);
    Some(last_key + 2 + options.rposition(|arg| is(arg, option))?)
}

/// Whether the call's `LIMIT offset count` is small, if it has one.
pub fn is_limited(args: &[&[u8]], last_key: usize) -> Option<bool> {
    value_of(args, last_key, "limit").map(|at| is_small(args, at) && is_small(args, at + 1))
}

/// Whether the index range after the key is short, regardless of the value's length.
pub fn is_short_span(args: &[&[u8]]) -> bool {
    match (number(args, 2), number(args, 3)) {
        (Some(first), Some(last)) if (first < 0) == (last < 0) => {
            first > last || first.abs_diff(last) < SHORT_COUNT
        }
        _ => false,
    }
}
