//! The arguments of the hash commands that take a `FIELDS` list.

use base::Timestamp;
use command_spec::Reply;
use command_spec::argument::{SYNTAX, integer, is, parse_integer, wrong_arity};
use command_spec::spec::lossy;
use keyspace::{Expiry, FIELD_EXPIRY_MAX};

use crate::keys::ttl::{Unit, absolute, invalid_expire_time};

type Parsed<T> = Result<T, Reply<'static>>;
type Args<'a> = &'a [&'a [u8]];

const FIELDS_MISSING: Reply<'static> = Reply::refusal("ERR missing FIELDS argument");
const FIELDS_REPEATED: Reply<'static> =
    Reply::refusal("ERR FIELDS keyword specified multiple times");

/// `FIELDS numfields field [field ...]`, and nothing else.
pub(super) fn only_fields(args: Args<'_>) -> Parsed<Args<'_>> {
    let (keyword, count, fields) = (args[0], args[1], &args[2..]);
    if !is(keyword, "FIELDS") {
        return Err(Reply::refusal(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    match parse_integer(count) {
        Some(count) if count == fields.len() as i64 => Ok(fields),
        Some(1..) => Err(Reply::refusal(
            "ERR The `numfields` parameter must match the number of arguments",
        )),
        _ => Err(Reply::refusal(
            "ERR Number of fields must be a positive integer",
        )),
    }
}

/// Takes `count` fields of `width` arguments each from the front of `rest`.
fn take_fields<'a>(
    rest: &mut Args<'a>,
    count: &[u8],
    width: usize,
    bad_count: &'static str,
) -> Parsed<Args<'a>> {
    let count = parse_integer(count).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let count = count.ok_or(Reply::refusal(bad_count))? as usize;
    rest.split_off(..count * width)
        .ok_or(Reply::refusal("ERR wrong number of arguments"))
}

fn unknown(arg: &[u8]) -> Reply<'static> {
    let arg = lossy(arg, usize::MAX);
    Reply::error(format_args!("ERR unknown argument: {arg}"))
}

/// Parses the time argument of a field expiry into an absolute time. Unlike the expiry options of SET, it accepts 0.
pub(super) fn time(unit: Unit, arg: &[u8], stamp: Timestamp, command: &str) -> Parsed<Timestamp> {
    let time = integer(arg)?;
    if time < 0 {
        return Err(Reply::refusal("ERR invalid expire time, must be >= 0"));
    }
    absolute(unit, time, stamp)
        .map(|millis| Timestamp::from_millis(millis.unsigned_abs()))
        .filter(|&at| at <= FIELD_EXPIRY_MAX)
        .ok_or_else(|| invalid_expire_time(command))
}

/// The condition on a field's current expiry under which a new one is set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    /// `NX`: the field has no expiry.
    Unset,
    /// `XX`: the field has an expiry.
    Set,
    /// `GT`: the current expiry is earlier than the new one.
    Earlier,
    /// `LT`: the current expiry is later than the new one.
    Later,
}

impl Condition {
    /// Whether `new` may replace `present`. A missing expiry counts as infinitely late.
    pub(super) fn holds(self, present: Option<Timestamp>, new: Timestamp) -> bool {
        match self {
            Condition::Unset => present.is_none(),
            Condition::Set => present.is_some(),
            Condition::Earlier => present.is_some_and(|present| present < new),
            Condition::Later => present.is_none_or(|present| present > new),
        }
    }
}

/// Parses the arguments after the time of HEXPIRE and its variants: a condition and the fields, in any order.
pub(super) fn condition_and_fields(mut rest: Args<'_>) -> Parsed<(Option<Condition>, Args<'_>)> {
    const CONDITIONS: [(&str, Condition); 4] = [
        ("NX", Condition::Unset),
        ("XX", Condition::Set),
        ("GT", Condition::Earlier),
        ("LT", Condition::Later),
    ];
    let (mut condition, mut conflicts, mut fields) = (None, false, None);
    while let Some(arg) = rest.split_off_first() {
        if !is(arg, "FIELDS") {
            let named = CONDITIONS.iter().find(|(word, _)| is(arg, word));
            let &(_, new) = named.ok_or_else(|| unknown(arg))?;
            conflicts |= condition.replace(new).is_some_and(|old| old != new);
        } else if fields.is_some() {
            return Err(FIELDS_REPEATED);
        } else if let [count, _, ..] = rest {
            rest = &rest[1..];
            let bad_count = "ERR Parameter `numFields` should be greater than 0";
            fields = Some(take_fields(&mut rest, count, 1, bad_count)?);
        } else {
            return Err(Reply::refusal(
                "ERR FIELDS requires at least numfields and one field argument",
            ));
        }
    }
    let fields = fields.ok_or(FIELDS_MISSING)?;
    if conflicts {
        return Err(Reply::refusal("ERR Multiple condition flags specified"));
    }
    Ok((condition, fields))
}

/// The command whose [`Options`] are read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    Set,
}

/// The arguments after the key of HGETEX or HSETEX, which may come in any order.
#[derive(Default)]
pub(super) struct Options<'a> {
    /// The fields; for HSETEX, alternating fields and values.
    pub(super) fields: Args<'a>,
    /// `PERSIST` is [`Expiry::Clear`].
    pub(super) expiry: Option<Expiry>,
    /// `FXX` or `FNX`: whether all fields must exist, or none.
    pub(super) fields_exist: Option<bool>,
    /// `XX` or `NX`, which only Valkey has: whether the key must exist.
    pub(super) key_exists: Option<bool>,
}

impl<'a> Options<'a> {
    pub(super) fn parse(verb: Verb, mut rest: Args<'a>, stamp: Timestamp) -> Parsed<Options<'a>> {
        let (command, width, own_word) = match verb {
            Verb::Get => ("hgetex", 1, "PERSIST"),
            Verb::Set => ("hsetex", 2, "KEEPTTL"),
        };
        let is_set = verb == Verb::Set;
        let mut options = Options::default();
        while let Some(arg) = rest.split_off_first() {
            let unit = Unit::of_option(arg);
            if is(arg, "FIELDS") {
                if !options.fields.is_empty() {
                    return Err(FIELDS_REPEATED);
                }
                let count = rest.split_off_first().ok_or_else(|| wrong_arity(command))?;
                let bad_count = "ERR invalid number of fields";
                options.fields = take_fields(&mut rest, count, width, bad_count)?;
            } else if unit.is_some() || is(arg, own_word) {
                if options.expiry.is_some() {
                    return Err(Reply::error(format_args!(
                        "ERR Only one of EX, PX, EXAT, PXAT or {own_word} arguments can be specified"
                    )));
                }
                options.expiry = Some(match unit {
                    Some(unit) => {
                        let arg = rest.split_off_first();
                        let arg = arg.ok_or(Reply::refusal("ERR missing expire time"))?;
                        Expiry::At(time(unit, arg, stamp, command)?)
                    }
                    None if is_set => Expiry::Keep,
                    None => Expiry::Clear,
                });
            } else if is_set && (is(arg, "FXX") || is(arg, "FNX")) {
                if options.fields_exist.replace(is(arg, "FXX")).is_some() {
                    return Err(Reply::refusal(
                        "ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
            } else if is_set && (is(arg, "XX") || is(arg, "NX")) {
                let exists = is(arg, "XX");
                if options.key_exists.replace(exists) == Some(!exists) {
                    return Err(SYNTAX);
                }
            } else {
                return Err(unknown(arg));
            }
        }
        if options.fields.is_empty() {
            return Err(FIELDS_MISSING);
        }
        Ok(options)
    }
}
