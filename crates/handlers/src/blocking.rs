//! The arguments that the pops of lists and sorted sets share: timeouts, and several keys.

use std::time::Duration;

use command_spec::argument::{SYNTAX, is, positive};
use command_spec::{Awaited, Reply};
use keyspace::Kind;

use crate::numbers::score;

/// Parses a timeout in seconds. 0 means no timeout.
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

/// For a call such as `BLPOP key [key ...] timeout`, returns what it blocks on: the type of value, the positions of its keys, and its
/// timeout. `None` if the timeout is invalid.
pub(crate) fn before_timeout(args: &[&[u8]], kind: Kind) -> Option<Awaited> {
    let last = args.len() - 1;
    Some((kind, 1..last, timeout(args[last]).ok()?))
}

/// The arguments of LMPOP, ZMPOP and their blocking variants. `E` is an end of the collection.
pub(crate) struct MultiPop<'a, E> {
    pub(crate) keys: &'a [&'a [u8]],
    pub(crate) end: E,
    pub(crate) count: usize,
}

impl<'a, E> MultiPop<'a, E> {
    /// Parses the arguments, starting at the number of keys.
    pub(crate) fn parse(
        args: &'a [&'a [u8]],
        parse_end: fn(&[u8]) -> Result<E, Reply<'static>>,
    ) -> Result<Self, Reply<'static>> {
        let count = positive(args[0], "ERR numkeys should be greater than 0")?;
        let Some((keys, [end, options @ ..])) = args[1..].split_at_checked(count) else {
            return Err(SYNTAX);
        };
        let end = parse_end(end)?;
        let count = match options {
            [] => 1,
            [option, count, rest @ ..] if is(option, "COUNT") => {
                let count = positive(count, "ERR count should be greater than 0")?;
                rest.is_empty().then_some(count).ok_or(SYNTAX)?
            }
            _ => return Err(SYNTAX),
        };
        Ok(MultiPop { keys, end, count })
    }

    /// Like `before_timeout`, for BLMPOP and BZMPOP. `call` holds all arguments: `name timeout numkeys key ...`.
    pub(crate) fn awaited(&self, call: &[&[u8]], kind: Kind) -> Option<Awaited> {
        Some((kind, 3..3 + self.keys.len(), timeout(call[1]).ok()?))
    }
}
