//! The functions of expressions. As in Redis, an argument of the wrong type is an error for some, and gives null or NaN for others.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use chrono::{Datelike, Timelike};

use super::time::{self, Time};
use super::{MATCHED_TERMS_MAX, RESULT_BYTES_MAX, excerpt, number, truth};
use crate::{Error, Value, Work};

/// Redis's, in meters.
const EARTH_RADIUS: f64 = 6_372_797.560856;

pub(super) type Args<'a> = [Cow<'a, Value>];

#[derive(Clone, Copy, Debug)]
pub(super) enum Function {
    Exists,
    Case,
    Numeric(fn(f64) -> f64),
    /// A part of a Unix time.
    Calendar(fn(Time) -> i64),
    Other(fn(&Args<'_>, &mut Work) -> Result<Value, Error>),
}

impl Function {
    /// By its name in any case, with the numbers of arguments that it takes.
    pub(super) fn by_name(called: &[u8]) -> Option<(Function, RangeInclusive<usize>)> {
        use Function::{Calendar, Numeric, Other};
        let unary = |function| (function, 1..=1);
        Some(match called.to_ascii_lowercase().as_slice() {
            b"exists" => unary(Function::Exists),
            b"case" => (Function::Case, 3..=3),
            b"abs" => unary(Numeric(libm::fabs)),
            b"ceil" => unary(Numeric(libm::ceil)),
            b"floor" => unary(Numeric(libm::floor)),
            b"exp" => unary(Numeric(libm::exp)),
            b"log" => unary(Numeric(libm::log)),
            b"log2" => unary(Numeric(libm::log2)),
            b"sqrt" => unary(Numeric(libm::sqrt)),
            b"upper" => unary(Other(|args, work| {
                recase(&args[0], str::to_uppercase, work)
            })),
            b"lower" => unary(Other(|args, work| {
                recase(&args[0], str::to_lowercase, work)
            })),
            b"strlen" => unary(Other(|args, _| {
                Ok(Value::Number(text(&args[0])?.len() as f64))
            })),
            b"startswith" => (Other(starts_with), 2..=2),
            b"contains" => (Other(contains), 2..=2),
            b"substr" => (Other(substring), 3..=3),
            b"format" => (Other(format), 1..=usize::MAX),
            b"split" => (Other(split), 1..=3),
            // The parser adds the terms as a first argument.
            b"matched_terms" => (Other(first_terms), 1..=2),
            b"to_number" => unary(Other(|args, _| number(&args[0]).map(Value::Number))),
            b"to_str" => unary(Other(|args, _| {
                Ok(Value::Text(args[0].to_text().unwrap_or_default().into()))
            })),
            b"timefmt" => (Other(time::print), 1..=2),
            b"parsetime" => (Other(time::parse), 2..=2),
            b"minute" => unary(Calendar(|time| time.timestamp() / 60 * 60)),
            b"hour" => unary(Calendar(|time| time.timestamp() / 3600 * 3600)),
            b"day" => unary(Calendar(start_of_day)),
            b"month" => unary(Calendar(|time| {
                start_of_day(time) - i64::from(time.day0()) * 86_400
            })),
            b"dayofweek" => unary(Calendar(|time| {
                time.weekday().num_days_from_sunday().into()
            })),
            b"dayofmonth" => unary(Calendar(|time| time.day().into())),
            b"dayofyear" => unary(Calendar(|time| time.ordinal0().into())),
            b"monthofyear" => unary(Calendar(|time| time.month0().into())),
            b"year" => unary(Calendar(|time| time.year().into())),
            b"geodistance" => (Other(distance), 2..=4),
            _ => return None,
        })
    }

    /// The number of arguments is one that it takes.
    pub(super) fn call(self, args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
        work.spend(8)?;
        let value = match self {
            Function::Exists => truth(*args[0] != Value::Null),
            Function::Case => unreachable!("it evaluates its own arguments"),
            Function::Numeric(apply) => Value::Number(args[0].to_number().map_or(f64::NAN, apply)),
            Function::Calendar(part) => (time::of(&args[0]).filter(|time| time.timestamp() >= 0))
                .map_or(Value::Null, |time| Value::Number(part(time) as f64)),
            Function::Other(apply) => apply(args, work)?,
        };
        check_size(value.memory_bytes()).map(|()| value)
    }
}

fn check_size(bytes: usize) -> Result<(), Error> {
    match bytes <= RESULT_BYTES_MAX {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "The result of a function may take at most {RESULT_BYTES_MAX} bytes"
        ))),
    }
}

pub(super) fn text(value: &Value) -> Result<&[u8], Error> {
    match value {
        Value::Text(text) => Ok(text),
        _ => Err(Error::Invalid(
            "Invalid type for an argument of a function: expected a string".into(),
        )),
    }
}

fn start_of_day(time: Time) -> i64 {
    time.timestamp() - i64::from(time.num_seconds_from_midnight())
}

/// Bytes that are not UTF-8 stay.
fn recase(value: &Value, convert: fn(&str) -> String, work: &mut Work) -> Result<Value, Error> {
    let Value::Text(text) = value else {
        return Ok(Value::Null);
    };
    work.spend(text.len() as u64 / if text.is_ascii() { 16 } else { 1 })?;
    let mut out = Vec::new();
    for chunk in text.utf8_chunks() {
        out.extend_from_slice(convert(chunk.valid()).as_bytes());
        out.extend_from_slice(chunk.invalid());
    }
    Ok(Value::Text(out))
}

/// As in Redis, an invalid count is ignored.
fn first_terms(args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
    let Value::List(terms) = &*args[0] else {
        return Ok(Value::Null);
    };
    work.spend(terms.len() as u64)?;
    let count = args
        .get(1)
        .and_then(|it| it.to_number())
        .filter(|it| *it >= 1.0);
    let count = count.map_or(MATCHED_TERMS_MAX, |it| it as usize);
    Ok(Value::List(terms.iter().take(count).cloned().collect()))
}

fn starts_with(args: &Args<'_>, _: &mut Work) -> Result<Value, Error> {
    Ok(truth(text(&args[0])?.starts_with(text(&args[1])?)))
}

/// The number of occurrences, which may overlap.
fn contains(args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
    let (whole, part) = (text(&args[0])?, text(&args[1])?);
    if part.is_empty() {
        return Ok(Value::Number(whole.len() as f64 + 1.0));
    }
    let mut count = 0.0;
    for window in whole
        .windows(part.len())
        .filter(|window| window[0] == part[0])
    {
        work.spend(1 + part.len() as u64 / 128)?;
        count += f64::from(window == part);
    }
    Ok(Value::Number(count))
}

/// In bytes. A negative offset counts from the end, and a negative length leaves that many bytes out.
fn substring(args: &Args<'_>, _: &mut Work) -> Result<Value, Error> {
    let within = |index: f64, length: usize| match index as i64 {
        ..0 => length.saturating_sub(-index as usize),
        _ => length.min(index as usize),
    };
    let whole = text(&args[0])?;
    let rest = &whole[within(number(&args[1])?, whole.len())..];
    Ok(Value::Text(
        rest[..within(number(&args[2])?, rest.len())].to_vec(),
    ))
}

fn format(args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
    let (mut pattern, mut values) = (text(&args[0])?.iter(), args[1..].iter());
    work.spend(pattern.len() as u64 / 4)?;
    let mut out = Vec::new();
    while let Some(&byte) = pattern.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        match pattern.next() {
            Some(b'%') => out.push(b'%'),
            Some(b's') => match values.next().map(Cow::as_ref) {
                Some(Value::Null) => out.extend_from_slice(b"(null)"),
                Some(value) => out.extend_from_slice(&value.to_text().unwrap_or_default()),
                None => return Err(Error::Invalid("Not enough arguments for format".into())),
            },
            _ => {
                return Err(Error::Invalid(
                    "Unknown format specifier passed: only %s and %% exist".into(),
                ));
            }
        }
        work.spend(20)?;
        check_size(out.len())?;
    }
    Ok(Value::Text(out))
}

/// Splits at any byte of the second argument, and trims those of the third. Empty parts are left out.
fn split(args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
    let set = |at: usize, default: &'static [u8]| {
        let mut has = [false; 256];
        for byte in args.get(at).map_or(Ok(default), |arg| text(arg))? {
            has[usize::from(*byte)] = true;
        }
        Ok(move |byte: &u8| has[usize::from(*byte)])
    };
    let (is_separator, is_trimmed) = (set(1, b",")?, set(2, b" ")?);
    let (mut parts, mut bytes) = (Vec::new(), 0);
    for part in text(&args[0])?.split(is_separator) {
        work.spend(3)?;
        let is_kept = |byte| !is_trimmed(byte);
        if let (Some(first), Some(last)) = (
            part.iter().position(is_kept),
            part.iter().rposition(is_kept),
        ) {
            bytes += parts
                .push_mut(Value::Text(part[first..=last].to_vec()))
                .memory_bytes();
            check_size(bytes)?;
        }
    }
    Ok(Value::List(parts))
}

/// In meters, to the centimeter. Each of the two points is a text, or a longitude and a latitude.
fn distance(args: &Args<'_>, work: &mut Work) -> Result<Value, Error> {
    work.spend(30)?;
    let (one, other) = match args {
        [one, other] => (point(one)?, point(other)?),
        [one, x, y] if one.to_number().is_none() => (point(one)?, (number(x)?, number(y)?)),
        [x, y, other] => ((number(x)?, number(y)?), point(other)?),
        _ => (
            (number(&args[0])?, number(&args[1])?),
            (number(&args[2])?, number(&args[3])?),
        ),
    };
    let haversine = |degrees: f64| libm::pow(libm::sin(degrees.to_radians() / 2.0), 2.0);
    let cosines = libm::cos(one.1.to_radians()) * libm::cos(other.1.to_radians());
    let chord = haversine(other.1 - one.1) + cosines * haversine(other.0 - one.0);
    let meters = 2.0 * EARTH_RADIUS * libm::asin(libm::sqrt(chord.clamp(0.0, 1.0)));
    Ok(Value::Number(libm::round(meters * 100.0) / 100.0))
}

fn point(value: &Value) -> Result<(f64, f64), Error> {
    let text = text(value)?;
    let parse = || {
        let (x, y) = str::from_utf8(text).ok()?.trim().split_once([',', ' '])?;
        Some((
            x.parse().ok()?,
            y.trim_start_matches([',', ' ']).parse().ok()?,
        ))
    };
    parse().ok_or_else(|| Error::Invalid(format!("Invalid geo string '{}'", excerpt(text))))
}
