//! Parses TTLs and expiry times.

use base::Timestamp;
use command_spec::Reply;
use command_spec::argument::{integer, is};

/// How a time is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Seconds from now: `EX`.
    Seconds,
    /// Milliseconds from now: `PX`.
    Millis,
    /// Seconds since 1970: `EXAT`.
    UnixSeconds,
    /// Milliseconds since 1970: `PXAT`.
    UnixMillis,
}

impl Unit {
    pub(crate) const fn in_seconds(self) -> bool {
        matches!(self, Unit::Seconds | Unit::UnixSeconds)
    }

    pub(crate) const fn is_relative(self) -> bool {
        matches!(self, Unit::Seconds | Unit::Millis)
    }

    pub(crate) fn of_option(arg: &[u8]) -> Option<Unit> {
        let units = [
            Unit::Seconds,
            Unit::Millis,
            Unit::UnixSeconds,
            Unit::UnixMillis,
        ];
        ["EX", "PX", "EXAT", "PXAT"]
            .iter()
            .zip(units)
            .find(|(word, _)| is(arg, word))
            .map(|(_, unit)| unit)
    }
}

/// Parses the TTL or expiry time of SET and its variants into an absolute time. The argument must be positive.
pub(crate) fn positive_expiry(
    unit: Unit,
    arg: &[u8],
    stamp: Timestamp,
    command: &str,
) -> Result<Timestamp, Reply<'static>> {
    let time = integer(arg)?;
    let refusal = || invalid_expire_time(command);
    if time <= 0 {
        return Err(refusal());
    }
    let at = absolute(unit, time, stamp).ok_or_else(refusal)?;
    Ok(Timestamp::from_millis(at.unsigned_abs()))
}

/// Converts `time` to milliseconds since 1970, which may be negative; `None` on overflow. A relative time counts from `stamp`.
pub(crate) fn absolute(unit: Unit, time: i64, stamp: Timestamp) -> Option<i64> {
    let millis = if unit.in_seconds() {
        time.checked_mul(1000)?
    } else {
        time
    };
    if unit.is_relative() {
        millis.checked_add(i64::try_from(stamp.millis()).ok()?)
    } else {
        Some(millis)
    }
}

/// The refusal of an expiry that is not positive or does not fit.
pub(crate) fn invalid_expire_time(command: &str) -> Reply<'static> {
    Reply::error(format_args!(
        "ERR invalid expire time in '{command}' command"
    ))
}
