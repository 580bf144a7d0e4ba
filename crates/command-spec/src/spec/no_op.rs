//! The conditions under which a write changes nothing, so that it needs no log entry.

use crate::argument::{integer, is, length};
use crate::reply::Reply;

/// A longer TTL may overflow, which only the handler knows how to report.
const TTL_MAX: i64 = 1 << 40;

/// Builds the reply. It is a function so that a [`NoOp`] has no destructor, because every write creates one.
type Answer = fn() -> Reply<'static>;

/// The condition under which a call changes nothing, and its reply in that case.
pub enum NoOp {
    /// The key in the first argument is absent.
    IfAbsent(Answer),
    /// The key in the first argument exists, with any type.
    IfPresent(Answer),
    /// The call is a transaction that only reads.
    Reads,
}

impl NoOp {
    /// The condition for a pop of the form `key [count]`. `one` and `several` are the replies without and with a count.
    pub fn of_pop(args: &[&[u8]], one: Answer, several: Answer) -> Option<NoOp> {
        match args[2..] {
            [] => Some(NoOp::IfAbsent(one)),
            [count] => length(count).ok().map(|_| NoOp::IfAbsent(several)),
            _ => None,
        }
    }

    /// The condition for `SET` with `NX` and no other option except a TTL.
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
