//! `timefmt` and `parsetime`: Unix times in seconds, in UTC, with the formats of `strftime`. A time or format that is invalid gives null.

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Utc};

use super::TIME_FORMAT_BYTES_MAX;
use super::functions::{Args, text};
use crate::{Error, Value, Work};

pub(super) type Time = DateTime<Utc>;

pub(super) fn of(value: &Value) -> Option<Time> {
    let seconds = value.to_number().filter(|seconds| seconds.is_finite())?;
    DateTime::from_timestamp(seconds as i64, 0)
}

pub(super) fn print(args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
    let (format, mut out) = (format(args, work)?, String::new());
    let printed = of(&args[0]).and_then(|time| time.format(&format).write_to(&mut out).ok());
    Ok(printed.map_or(Value::Null, |()| Value::Text(out.into_bytes())))
}

pub(super) fn parse(args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
    let seconds = seconds(
        &String::from_utf8_lossy(text(&args[0])?),
        &format(args, work)?,
    );
    Ok(seconds.map_or(Value::Null, |seconds| Value::Number(seconds as f64)))
}

/// As in Redis, text after the format and the offset of a time zone have no effect.
fn seconds(text: &str, format: &str) -> Option<i64> {
    let mut parsed = Parsed::new();
    parse_and_remainder(&mut parsed, text, StrftimeItems::new(format)).ok()?;
    if let Some(seconds) = parsed.timestamp() {
        return Some(seconds);
    }
    if parsed.to_naive_date().is_err() {
        if parsed.year().or(parsed.year_mod_100()).is_none() {
            parsed.set_year(1900).ok()?;
        }
        parsed.set_month(parsed.month().unwrap_or(1).into()).ok()?;
        parsed.set_day(parsed.day().unwrap_or(1).into()).ok()?;
    }
    let hours = parsed.hour_div_12().unwrap_or(0) * 12 + parsed.hour_mod_12().unwrap_or(0);
    let seconds = hours * 3600 + parsed.minute().unwrap_or(0) * 60 + parsed.second().unwrap_or(0);
    let midnight = parsed.to_naive_date().ok()?.and_hms_opt(0, 0, 0)?;
    Some(midnight.and_utc().timestamp() + i64::from(seconds))
}

fn format(args: &Args<'_>, work: &mut Work) -> Result<String, Error> {
    let format = args.get(1).map_or(Ok(&b"%FT%TZ"[..]), |arg| text(arg))?;
    if format.len() > TIME_FORMAT_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "A time format may have at most {TIME_FORMAT_BYTES_MAX} bytes"
        )));
    }
    work.spend(8 * format.len() as u64)?;
    Ok(String::from_utf8_lossy(format).into_owned())
}
