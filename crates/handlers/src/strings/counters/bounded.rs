//! INCREX: an increment with bounds and an expiry, as rate limiters need it.

use std::cmp::Ordering;

use command_spec::argument::{Outcome, SYNTAX, integer, is, parse_integer, string_of};
use command_spec::{Command, Meter, Reply, Spec, WriteContext, writes};
use keyspace::{Class, Expiry, Keyspace};

use super::COUNTER;
use crate::keys::ttl::{Unit, positive_expiry};
use crate::keys::{delete, expiry};
use crate::numbers::float80::Extended;
use crate::strings::options::Lifetime;

pub(crate) const COMMANDS: &[Command] = &[Spec {
        name: "increx",
        arity: -2,
        since: "8.8.0",
        summary: "Adds to the number at a key within bounds, updates its TTL, and returns the number and the change.",
        syntax: "key [BYFLOAT increment | BYINT increment] [SATURATE] [LBOUND bound] [UBOUND bound] \
                 [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST] [ENX]",
        ..COUNTER
    }.command(354, writes!(increx))];

/// The arithmetic of `BYINT` or `BYFLOAT`.
trait Number: Copy {
    const ZERO: Self;
    /// The default bounds.
    const RANGE: (Self, Self);
    const EVENT: &'static str;
    /// The error for a change that the type cannot hold.
    const OVERFLOW: &'static str;

    /// Parses the argument called `name`.
    fn argument(name: &str, text: &[u8], meter: &Meter) -> Result<Self, Reply<'static>>;
    /// Parses the value of a key.
    fn stored(text: &[u8], meter: &Meter) -> Result<Self, Reply<'static>>;
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn compare(self, other: Self) -> Ordering;
    fn text(self, meter: &Meter) -> String;
    fn reply(self, meter: &Meter) -> Reply<'static>;
}

impl Number for i64 {
    const ZERO: i64 = 0;
    const RANGE: (i64, i64) = (i64::MIN, i64::MAX);
    const EVENT: &'static str = "incrby";
    const OVERFLOW: &'static str = "ERR applied increment would overflow";

    fn argument(name: &str, text: &[u8], _: &Meter) -> Result<i64, Reply<'static>> {
        parse_integer(text).ok_or_else(|| {
            Reply::error(format_args!("ERR {name} is not an integer or out of range"))
        })
    }

    fn stored(text: &[u8], _: &Meter) -> Result<i64, Reply<'static>> {
        integer(text)
    }

    fn plus(self, other: i64) -> Option<i64> {
        self.checked_add(other)
    }

    fn minus(self, other: i64) -> Option<i64> {
        self.checked_sub(other)
    }

    fn compare(self, other: i64) -> Ordering {
        self.cmp(&other)
    }

    fn text(self, _: &Meter) -> String {
        self.to_string()
    }

    fn reply(self, _: &Meter) -> Reply<'static> {
        Reply::Integer(self)
    }
}

impl Number for Extended {
    const ZERO: Extended = Extended::ZERO;
    const RANGE: (Extended, Extended) = (Extended::MAX.negated(), Extended::MAX);
    const EVENT: &'static str = "incrbyfloat";
    const OVERFLOW: &'static str = "ERR applied increment would be Infinity";

    fn argument(name: &str, text: &[u8], meter: &Meter) -> Result<Extended, Reply<'static>> {
        let number = Extended::parse(text);
        meter.add(1, number.map_or(text.len() as u64 * 16, Extended::steps));
        number.ok_or_else(|| Reply::error(format_args!("ERR {name} is not a valid float")))
    }

    fn stored(text: &[u8], meter: &Meter) -> Result<Extended, Reply<'static>> {
        match Extended::argument("value", text, meter)? {
            Extended::Infinite { .. } => Err(Reply::refusal("ERR value cannot be Infinity")),
            number => Ok(number),
        }
    }

    fn plus(self, other: Extended) -> Option<Extended> {
        self.add(other)
    }

    fn minus(self, other: Extended) -> Option<Extended> {
        self.add(other.negated())
    }

    fn compare(self, other: Extended) -> Ordering {
        Extended::compare(self, other)
    }

    fn text(self, meter: &Meter) -> String {
        meter.add(1, self.steps());
        self.to_string()
    }

    fn reply(self, meter: &Meter) -> Reply<'static> {
        Reply::LongDouble(self.text(meter))
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(Extended),
}

/// The options of INCREX. Each may be given once.
#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    saturates: bool,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    lifetime: Option<Lifetime<'a>>,
    /// `ENX`: an existing TTL stays.
    keeps_ttl: bool,
}

impl<'a> Options<'a> {
    fn parse(mut args: &[&'a [u8]], meter: &Meter) -> Result<Options<'a>, Reply<'static>> {
        let mut options = Options::default();
        while let [option, rest @ ..] = args {
            args = rest;
            let mut value = || args.split_off_first().copied().ok_or(SYNTAX);
            let persists = matches!(options.lifetime, Some(Lifetime::Persist));
            if is(option, "BYINT") && options.increment.is_none() {
                options.increment = Some(Increment::Integer(i64::argument(
                    "Increment",
                    value()?,
                    meter,
                )?));
            } else if is(option, "BYFLOAT") && options.increment.is_none() {
                options.increment = match Extended::argument("Increment", value()?, meter)? {
                    Extended::Infinite { .. } => {
                        return Err(Reply::refusal("ERR BYFLOAT increment cannot be Infinity"));
                    }
                    increment => Some(Increment::Float(increment)),
                };
            } else if is(option, "SATURATE") && !options.saturates {
                options.saturates = true;
            } else if is(option, "LBOUND") && options.lower.is_none() {
                options.lower = Some(value()?);
            } else if is(option, "UBOUND") && options.upper.is_none() {
                options.upper = Some(value()?);
            } else if is(option, "ENX") && !options.keeps_ttl && !persists {
                options.keeps_ttl = true;
            } else if is(option, "PERSIST") && options.lifetime.is_none() && !options.keeps_ttl {
                options.lifetime = Some(Lifetime::Persist);
            } else if let (Some(unit), None) = (Unit::of_option(option), options.lifetime) {
                options.lifetime = Some(Lifetime::Until(unit, value()?));
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }
}

fn increx(keyspace: &mut Keyspace, args: &[&[u8]], context: WriteContext) -> Outcome<'static> {
    let options = Options::parse(&args[2..], context.meter)?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(increment) => add(keyspace, args[1], increment, &options, context),
        Increment::Float(increment) => add(keyspace, args[1], increment, &options, context),
    }
}

fn add<N: Number>(
    keyspace: &mut Keyspace,
    key: &[u8],
    increment: N,
    options: &Options<'_>,
    context: WriteContext,
) -> Outcome<'static> {
    let meter = context.meter;
    let bound = |name, text: Option<&[u8]>, default| {
        text.map_or(Ok(default), |text| N::argument(name, text, meter))
    };
    let lower = bound("LBOUND", options.lower, N::RANGE.0)?;
    let upper = bound("UBOUND", options.upper, N::RANGE.1)?;
    if lower.compare(upper).is_gt() {
        return Err(Reply::refusal("ERR LBOUND can't be greater than UBOUND"));
    }
    let expires_at = match options.lifetime {
        Some(Lifetime::Until(unit, time)) => {
            Some(positive_expiry(unit, time, context.stamp, "increx")?)
        }
        _ if options.keeps_ttl => {
            return Err(Reply::refusal("ERR ENX flag requires an expiration"));
        }
        _ => None,
    };
    let (before, had_ttl) = match keyspace.entry(context.db, key) {
        Some(entry) => {
            entry.touch(context.stamp);
            (
                N::stored(string_of(&entry)?, meter)?,
                entry.expires_at().is_some(),
            )
        }
        None => (N::ZERO, false),
    };
    // A sum outside the bounds is replaced by the bound that it passes.
    let sum = match before.plus(increment) {
        Some(sum) if sum.compare(upper).is_gt() => Err(upper),
        Some(sum) if sum.compare(lower).is_lt() => Err(lower),
        Some(sum) => Ok(sum),
        None if increment.compare(N::ZERO).is_gt() => Err(upper),
        None => Err(lower),
    };
    if sum.is_err() && !options.saturates {
        return Ok(Reply::Array(vec![
            before.reply(meter),
            N::ZERO.reply(meter),
        ]));
    }
    let after = sum.unwrap_or_else(|bound| bound);
    let change = after.minus(before).ok_or(Reply::refusal(N::OVERFLOW))?;
    let expires_at = expires_at.filter(|_| !(options.keeps_ttl && had_ttl));
    if expires_at.is_some_and(|at| at <= context.stamp) {
        delete(keyspace, context.db, key);
    } else {
        keyspace.set(context.db, key, after.text(meter).as_bytes(), Expiry::Keep);
        keyspace.notify(Class::String, N::EVENT, context.db, key);
        if expires_at.is_some() {
            expiry::change(keyspace, key, expires_at, context);
        } else if matches!(options.lifetime, Some(Lifetime::Persist)) {
            expiry::clear(keyspace, key, context);
        }
    }
    Ok(Reply::Array(vec![after.reply(meter), change.reply(meter)]))
}
