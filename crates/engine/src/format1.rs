//! Behaviour of format 1 that later formats changed. Logs written by Piccolo at commit `da5d37e` are replayed with this code: never change
//! it.
//!
//! - Scripts have fixed budgets, and pay for a command in advance, by an estimate from the sizes of its keys.
//! - Scripts see scores with 17 significant digits, and coordinates with 17 decimals.
//! - Scripts see the original wording of errors and HELP lines.
//! - A SCAN ends with its shard.
//!
//! The remaining differences are single branches on the format elsewhere: `LREM` repacks the whole list, the results of lexicographic
//! ranges depend on the shape of the sorted set's tree, and `ZSCAN` always prints 17 digits. See also the uses of `is_format1` in the crate
//! `script`.

use base::Format;
use command_spec::argument::is;
use command_spec::estimate::reach::{SHORT_COUNT, is_bounded};
use command_spec::{Flags, Spec, WriteContext};
use handlers::numbers::score;
use keyspace::{Entry, Keyspace, Kind, ShardState};
use script::Limits;

/// The budgets of every script.
pub(crate) const SCRIPT_LIMITS: Limits = Limits {
    steps: 50_000_000,
    memory_bytes: 128 << 20,
    format: Format::V1,
};

/// Whether scripts may not call a command that later formats allow them.
pub(crate) fn is_refused_in_scripts(spec: &Spec) -> bool {
    matches!(
        spec.name,
        "blpop" | "brpop" | "blmove" | "brpoplpush" | "bzpopmin" | "bzpopmax"
    )
}

/// A coordinate as a script sees it.
pub(crate) fn coordinate(number: f64) -> String {
    match score::without_zeros(&format!("{number:.17}")) {
        "-0" => "0".to_owned(),
        digits => digits.to_owned(),
    }
}

/// Errors and HELP lines that a script can store: the current text, then the text of format 1.
const TEXTS: &[(&str, &str)] = &[
    ("ERR timeout is out of range", "ERR timeout is negative"),
    (
        "ERR SWAPDB is not supported: it would rewrite every key of both databases. SELECT the other database, or \
         use MOVE or COPY",
        "ERR SWAPDB is not supported: the number of its database is part of every key, so a swap would rewrite \
         both databases. Let clients SELECT the other one, or use MOVE and COPY",
    ),
    (
        "ERR key access statistics differ between replicas, so only a read-only script can use OBJECT IDLETIME or \
         OBJECT FREQ",
        "ERR each node has its own last use of a key, and a script that may write runs on all of them; ask for it \
         in a read-only script",
    ),
    (
        "ERR a script cannot access the whole keyspace in a cluster with several shards",
        "ERR a script cannot look at all keys where there are several shards",
    ),
    (
        "ERR Script attempted to access a non local key in a cluster node: it is in a different shard than the \
         declared keys; give related keys the same {tag}, or bootstrap the cluster with cluster.shards = 1",
        "ERR Script attempted to access a non local key in a cluster node: it is in another shard than the keys \
         that the call names; give keys that belong together one {tag}, or found the cluster with cluster.shards \
         = 1",
    ),
    (
        "    Serializes all libraries for FUNCTION RESTORE.",
        "    Gives all libraries in a form that FUNCTION RESTORE takes.",
    ),
    (
        "    Has no effect: functions are limited by `script-max-steps`.",
        "    Has nothing to end: no function runs for long.",
    ),
    (
        "    Lists the libraries and their functions.",
        "    Tells the libraries with their functions.",
    ),
    ("    Loads a library.", "    Keeps a library."),
    (
        "    Loads libraries from a FUNCTION DUMP payload of Piccolo or Redis.",
        "    Keeps the libraries that FUNCTION DUMP gave, here or on a Redis.",
    ),
    (
        "    Returns the number of libraries and functions.",
        "    Tells how many libraries and functions there are.",
    ),
    (
        "    Not supported: scripts run on every replica.",
        "    Is refused: scripts run on every replica at once.",
    ),
    (
        "    Checks which digests are in the script cache.",
        "    Tells which scripts can be called by their digest.",
    ),
    ("    Empties the script cache.", "    Forgets all scripts."),
    (
        "    Has no effect: scripts are limited by `script-max-steps`.",
        "    Has nothing to end: no script runs for long.",
    ),
    (
        "    Caches a script and returns its digest.",
        "    Keeps a script, to be called by its digest.",
    ),
    (
        "    Creates a consumer group that starts reading after an ID.",
        "    Makes a consumer group that reads on from an id.",
    ),
    (
        "    Adds a consumer to a group.",
        "    Makes a consumer of a group.",
    ),
    (
        "    Removes a consumer and its pending entries from a group.",
        "    Removes a consumer of a group, with what is pending at it.",
    ),
    (
        "    Returns a stream's metadata, and with FULL its contents.",
        "    Tells what a stream counts, and with FULL what is in it.",
    ),
];

/// An error or a status as a script sees it.
pub(crate) fn text(current: &str) -> &str {
    let row = TEXTS.iter().find(|(new, _)| *new == current);
    row.map_or(current, |(_, old)| old)
}

/// The steps to visit or store one element.
const ELEMENT_STEPS: u64 = 8;

/// Writes that visit their whole values. Other writes touch a few elements, or remove elements whose cost was charged to the calls that
/// added them.
const THOROUGH_WRITES: [&str; 13] = [
    "bitop",
    "copy",
    "linsert",
    "lrem",
    "move",
    "pfmerge",
    "sdiffstore",
    "sinterstore",
    "sort",
    "sunionstore",
    "zdiffstore",
    "zinterstore",
    "zunionstore",
];

/// The steps charged for a command. They follow from element counts, which are the same on every replica.
pub(crate) fn looked_at(
    spec: &Spec,
    args: &[&[u8]],
    state: &ShardState,
    context: WriteContext,
) -> u64 {
    let bytes: usize = args.iter().map(|arg| arg.len()).sum();
    let steps = bytes as u64 / 16 + hidden(spec.name, args, state, context);
    if spec.flags.contains(Flags::FAST) && !THOROUGH_WRITES.contains(&spec.name) {
        return steps;
    }
    if let Some(members) = (spec.members)(args, state, context.db) {
        return steps + members as u64 * ELEMENT_STEPS;
    }
    if spec.flags.contains(Flags::WRITE) && !THOROUGH_WRITES.contains(&spec.name) {
        return steps;
    }
    let mut last_key = 0;
    let sizes = spec.key_positions(args).filter_map(|key| {
        last_key = key;
        let entry = state.get(context.db, args[key], context.stamp)?;
        let price = if entry.kind() == Kind::String {
            1
        } else {
            ELEMENT_STEPS
        };
        Some((size(&entry, state, context) as u64, price))
    });
    if spec.name == "lcs" {
        // LCS compares each byte of one string with each byte of the other. Sizes are in units of 16 bytes.
        return steps + sizes.fold(64_u64, |pairs, (size, _)| pairs.saturating_mul(size + 1));
    }
    let mut all = sizes.fold(0, |all: u64, (size, price)| {
        all.saturating_add(size.saturating_mul(price))
    });
    if last_key == 0 {
        all = state.len(context.db) as u64 * ELEMENT_STEPS;
    }
    // The records of commands have changed since, but their prices must not.
    if spec.name != "pfcount" && is_bounded(spec.reach, args, last_key) {
        all = all.min(asked_for(spec.name, args));
    }
    steps + all
}

/// Extra steps for calls whose work follows from neither their arguments nor the sizes of their keys.
pub(crate) fn hidden(
    name: &str,
    args: &[&[u8]],
    keyspace: &Keyspace,
    context: WriteContext,
) -> u64 {
    /// The steps to compute and format a number with thousands of digits.
    const LARGE_NUMBER: u64 = 50_000;
    const DIGIT: u64 = 16;
    /// Numbers with up to this many digits are cheap.
    const SHORT: usize = 40;
    /// XAUTOCLAIM scans this many pending entries for each one that it claims.
    const LOOKED_AT: u64 = 10;
    let group = || {
        let stream = keyspace.stream(context.db, args.get(1)?, context.stamp);
        stream.ok().flatten()?.group(args.get(2)?)
    };
    match name {
        "incrbyfloat" | "hincrbyfloat" => {
            let amount = args.last().copied().unwrap_or_default();
            let exponent = amount.iter().rposition(|byte| matches!(byte, b'e' | b'E'));
            let digits = exponent.map_or(0, |at| {
                amount[at..]
                    .iter()
                    .filter(|byte| byte.is_ascii_digit())
                    .count()
            });
            if amount.len() > SHORT || digits > 2 {
                return LARGE_NUMBER;
            }
            match number_len(name, args, keyspace, context) {
                Some(len) if len > SHORT => len as u64 * DIGIT,
                _ => 0,
            }
        }
        "xautoclaim" => {
            let count = args.iter().rposition(|arg| is(arg, "count"));
            let count =
                count.and_then(|at| std::str::from_utf8(args.get(at + 1)?).ok()?.parse().ok());
            let most = count.unwrap_or(100_u64).saturating_mul(LOOKED_AT);
            let pending = group().map_or(0, |group| group.pending_len() as u64);
            pending.min(most) * ELEMENT_STEPS
        }
        "xpending" if args.len() == 3 => {
            group().map_or(0, |group| group.consumers_len() as u64) * ELEMENT_STEPS
        }
        _ => 0,
    }
}

/// The length of the stored number that the call increments.
fn number_len(
    name: &str,
    args: &[&[u8]],
    keyspace: &Keyspace,
    context: WriteContext,
) -> Option<usize> {
    let key = args.get(1)?;
    if name == "incrbyfloat" {
        let entry = keyspace.get(context.db, key, context.stamp)?;
        return entry.string_len();
    }
    let hash = keyspace.hash(context.db, key, context.stamp).ok()??;
    hash.get(args.get(2)?).map(|value| value.len())
}

/// The steps of a call whose arguments restrict it to a small part of a value, regardless of the value's size.
fn asked_for(name: &str, args: &[&[u8]]) -> u64 {
    const USUAL: u64 = 10;
    /// Seeking to a list index skips this many elements per step.
    const PASSED_OVER: u64 = 64;
    let number = |at: usize| -> Option<u64> {
        let number: i64 = std::str::from_utf8(args.get(at)?).ok()?.parse().ok()?;
        Some(number.unsigned_abs())
    };
    let after = |word: &str| {
        let place = args.iter().rposition(|arg| is(arg, word))?;
        number(place + 1)
    };
    // A range that ends before it starts is empty, however far apart its ends are, hence the cap.
    let span = || {
        let (first, last) = (number(2).unwrap_or(0), number(3).unwrap_or(0));
        first.abs_diff(last).min(SHORT_COUNT) + 1
    };
    // The release that wrote format 1 wrapped on overflow here, so a replay must too.
    let steps = |count: u64| count.wrapping_mul(ELEMENT_STEPS);
    match name {
        "lindex" => ELEMENT_STEPS + number(2).unwrap_or(0) / PASSED_OVER,
        "lrange" => span() * ELEMENT_STEPS + number(2).unwrap_or(0) / PASSED_OVER,
        "getrange" | "substr" | "bitcount" => span() / 16,
        "zrange" | "zrevrange" if after("limit").is_none() => span() * ELEMENT_STEPS,
        "hrandfield" | "srandmember" | "zrandmember" => steps(number(2).unwrap_or(1)),
        _ => {
            let limit = args.iter().rposition(|arg| is(arg, "limit"));
            let limit = limit.and_then(|at| Some(number(at + 1)?.wrapping_add(number(at + 2)?)));
            let asked = limit.or_else(|| after("count")).or_else(|| after("maxlen"));
            steps(asked.unwrap_or(USUAL))
        }
    }
}

/// The number of elements of a collection, or the length of a string in units of 16 bytes.
pub(crate) fn size(entry: &Entry<'_>, keyspace: &Keyspace, context: WriteContext) -> usize {
    let (db, key, now) = (context.db, entry.key(), context.stamp);
    let size = match entry.kind() {
        Kind::String => entry.string_len().map(|len| len / 16),
        Kind::Hash => keyspace
            .hash(db, key, now)
            .ok()
            .flatten()
            .map(|hash| hash.len()),
        Kind::Set => keyspace
            .members(db, key, now)
            .ok()
            .flatten()
            .map(|set| set.len()),
        Kind::SortedSet => keyspace
            .sorted_set(db, key, now)
            .ok()
            .flatten()
            .map(|set| set.len()),
        Kind::List => keyspace
            .list(db, key, now)
            .ok()
            .flatten()
            .map(|list| list.len()),
        Kind::Stream => keyspace
            .stream(db, key, now)
            .ok()
            .flatten()
            .map(|stream| stream.len()),
        Kind::Extension => entry.extension().map(|value| value.count()),
    };
    size.unwrap_or(0)
}
