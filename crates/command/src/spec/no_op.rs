//! The conditions under which a write changes nothing, so that it needs no log entry.

use crate::argument::{integer, is, length};
use crate::reply::Reply;

/// A longer TTL may overflow, which only the handler knows how to report.
const TTL_MAX: i64 = 1 << 40;

/// A function, so that a [`NoOp`] needs no drop: every write asks for one.
type Answer = fn() -> Reply<'static>;

/// When a call changes nothing, and its reply then.
pub enum NoOp {
    /// The key in the first argument is absent.
    IfAbsent(Answer),
    /// That key is present, with any type.
    IfPresent(Answer),
    /// It is a transaction that only reads.
    Reads,
}

impl NoOp {
    /// For `key [count]`: the replies without and with a count.
    pub fn of_pop(args: &[&[u8]], one: Answer, several: Answer) -> Option<NoOp> {
        match args[2..] {
            [] => Some(NoOp::IfAbsent(one)),
            [count] => length(count).ok().map(|_| NoOp::IfAbsent(several)),
            _ => None,
        }
    }

    /// For `SET` with `NX`, and at most a TTL.
    #[inline]
    pub fn of_set(args: &[&[u8]]) -> Option<NoOp> {
        let is_ttl = |unit: &[u8], ttl: &[u8]| {
            (is(unit, "EX") || is(unit, "PX"))
                && integer(ttl).is_ok_and(|it| (1..TTL_MAX).contains(&it))
        };
        let is_plain = match args[3..] {
            [nx] => is(nx, "NX"),
            [a, b, c] => is(a, "NX") && is_ttl(b, c) || is(c, "NX") && is_ttl(a, b),
            _ => false,
        };
        is_plain.then_some(NoOp::IfPresent(|| Reply::Null))
    }
}
