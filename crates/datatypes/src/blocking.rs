//! The timeout and the keys among the arguments of a blocking pop.

use std::time::Duration;

use command::{Awaited, Reply};
use keyspace::Kind;

use crate::numbers::score;

/// Reads a timeout in seconds; 0 stands for none.
pub(crate) fn timeout(arg: &[u8]) -> Result<Option<Duration>, Reply<'static>> {
    const NOT_A_FLOAT: Reply<'static> =
        Reply::refusal("ERR timeout is not a float or out of range");
    const NEGATIVE: Reply<'static> = Reply::refusal("ERR timeout is negative");
    let millis = (score::parse(arg).ok_or(NOT_A_FLOAT)? * 1000.0).ceil();
    if millis < 0.0 {
        return Err(NEGATIVE);
    }
    if millis >= i64::MAX as f64 {
        return Err(Reply::refusal("ERR timeout is out of range"));
    }
    let timeout = Duration::from_millis(millis as u64);
    Ok(Some(timeout).filter(|timeout| !timeout.is_zero()))
}

/// A wait for the keys that stand between the name and the timeout.
pub(crate) fn before_timeout(args: &[&[u8]], kind: Kind) -> Option<Awaited> {
    let last = args.len() - 1;
    Some((kind, 1..last, timeout(args[last]).ok()?))
}

/// A wait for `count` keys that follow the timeout and their number.
pub(crate) fn after_timeout(args: &[&[u8]], kind: Kind, count: usize) -> Option<Awaited> {
    Some((kind, 3..3 + count, timeout(args[1]).ok()?))
}
