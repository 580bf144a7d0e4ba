//! Which reads may take long.
//!
//! Nothing is written to a keyspace while it is read, and whatever the thread that reads does besides has to
//! wait. So a driver has reads that may take long run elsewhere. What one takes is not known before it has run:
//! what it looks at, by the memory that this takes, is a bound that costs nothing to know.

use base::Db;
use keyspace::ShardState;

use crate::argument::is;
use crate::{Categories, Flags, Reach, Spec};

/// What looks at no more than this is read within a few milliseconds.
pub const SHORT_BYTES: usize = 4 << 20;

/// So little does not count.
const SMALL_BYTES: usize = 4 << 10;

/// A part of a collection with so many elements is short.
pub(crate) const SHORT_COUNT: u64 = 10_000;

/// How many bytes of the data a read may look at, 0 if they are few at any rate. `args[0]` is the name.
#[inline]
pub fn effort(spec: &Spec, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    match spec.flags.contains(Flags::FAST) {
        true => 0,
        false => looked_at(spec, args, state, db),
    }
}

fn looked_at(spec: &Spec, args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    // How long a script takes is not to be seen from its keys.
    if spec.categories.contains(Categories::SCRIPTING) {
        return usize::MAX;
    }
    if let Reach::Of(estimate) = spec.reach {
        return estimate(args, state, db);
    }
    let last_key = spec.key_positions(args).last().unwrap_or(0);
    // Most say so, and then no key is looked up for it.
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

/// Whether the arguments say that it looks at a small part only.
pub(crate) fn is_bounded(reach: Reach, args: &[&[u8]], last_key: usize) -> bool {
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

/// Whether that argument is a small number.
pub(crate) fn is_small(args: &[&[u8]], at: usize) -> bool {
    number(args, at).is_some_and(|number| number.unsigned_abs() <= SHORT_COUNT)
}

/// The same for a count in which 0 stands for all.
pub(crate) fn is_few(args: &[&[u8]], at: usize) -> bool {
    number(args, at) != Some(0) && is_small(args, at)
}

/// The position after the last such option that follows the keys.
pub(crate) fn value_of(args: &[&[u8]], last_key: usize, option: &str) -> Option<usize> {
    let mut options = args.iter().skip(last_key + 1);
    Some(last_key + 2 + options.rposition(|arg| is(arg, option))?)
}

/// Whether the call's `LIMIT offset count` is small, if it has one.
pub(crate) fn is_limited(args: &[&[u8]], last_key: usize) -> Option<bool> {
    value_of(args, last_key, "limit").map(|at| is_small(args, at) && is_small(args, at + 1))
}

/// Whether the range after the key is short whatever the length of what it is taken from.
pub(crate) fn is_short_span(args: &[&[u8]]) -> bool {
    match (number(args, 2), number(args, 3)) {
        (Some(first), Some(last)) if (first < 0) == (last < 0) => {
            first > last || first.abs_diff(last) < SHORT_COUNT
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{WriteContext, apply, by_name};

    const LIMIT: usize = 64 << 10;

    fn is_long(keyspace: &ShardState, call: &str, limit: usize) -> bool {
        let args: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        let command = by_name(args[0]).expect("the command is known");
        effort(&command.spec, &args, keyspace, Db::default()) > limit
    }

    fn filled() -> ShardState {
        let mut keyspace = ShardState::new(1);
        let mut run = |args: &[&[u8]]| {
            let context = WriteContext {
                db: Db::default(),
                stamp: keyspace.stamp(),
                seed: 0,
            };
            let command = by_name(args[0]).expect("the command is known");
            apply(&mut keyspace, command, args, context);
        };
        for member in 0..10_100 {
            let member = format!("member:{member}");
            run(&[b"zadd", b"zset", b"1", member.as_bytes()]);
            run(&[b"hset", b"hash", member.as_bytes(), b"1"]);
        }
        for place in 0..10_100 {
            let member = format!("member:{place}");
            let longitude = format!("13.{place}");
            run(&[
                b"geoadd",
                b"places",
                longitude.as_bytes(),
                b"52",
                member.as_bytes(),
            ]);
        }
        run(&[b"xgroup", b"create", b"stream", b"g", b"0", b"mkstream"]);
        for _ in 0..10_000 {
            run(&[b"xadd", b"stream", b"*", b"field", b"a value of a stream"]);
        }
        run(&[b"sadd", b"small", b"a", b"b"]);
        for _ in 0..10_000 {
            run(&[b"rpush", b"limit", b"an element of a list"]);
        }
        run(&[b"set", b"string", &[b'x'; 4_000]]);
        keyspace
    }

    #[test]
    fn what_looks_at_much_is_long() {
        let keyspace = filled();
        let long = |call: &str, limit: usize| is_long(&keyspace, call, limit);
        for call in [
            "keys *",
            "hgetall hash",
            "scan 0 count 1000000",
            "zrange zset 0 -1",
            "zrange zset (0 5 byscore",
            "zrangebyscore zset 0 +inf withscores",
            "zrangebyscore zset -inf +inf limit 0 -20000",
            "hrandfield hash -100000",
            "zunion 2 small zset",
            "sort_ro zset alpha limit 0 1",
            "zintercard 2 small zset limit 1",
            "geosearch places fromlonlat 13 52 byradius 1000 km",
            "lcs string string",
            // Keys that are called as options are.
            "sintercard 2 zset limit 5",
            "lrange limit 0 -1",
            "xrange stream - +",
            "lpos limit a",
            "lpos limit a maxlen 0",
            "xread streams stream 0",
            "xread streams count stream 5 0",
            "xread count 0 streams stream 0",
            "xpending stream g idle 5 - + 10",
            "xinfo stream stream full count 0",
        ] {
            assert!(long(call, LIMIT), "{call}");
            assert!(!long(call, 64 << 20), "{call}");
        }
        for call in [
            "hget hash a",
            "dbsize",
            "scan 0",
            "hscan hash 0 count 100",
            "randomkey",
            "zrange zset 0 99 withscores",
            "zrevrange zset -10 -1",
            "zrangebyscore zset -inf +inf limit 0 10",
            "zrange zset (1 5 byscore",
            "zrangebyscore zset 2 +inf withscores",
            "xrange stream 5-1 5-1",
            "lpos limit a maxlen 10",
            "hrandfield hash",
            "srandmember small -3",
            "smembers small",
            "geopos places member:1",
            "geosearch places frommember member:1 byradius 1 m",
            "object encoding hash",
            "lcs absent absent",
            "xlen stream",
            "xrange stream - + count 10",
            "xread count 10 streams stream 0",
            "xpending stream g",
            "xpending stream g - + 10",
            "xinfo stream stream full",
        ] {
            assert!(!long(call, 0), "{call}");
        }
    }
}
