//! The options of SET and GETEX.

use base::{Feature, Format, Timestamp};
use command_spec::Reply;
use command_spec::argument::{SYNTAX, is};
use keyspace::Expiry;

use super::conditional::Comparison;
use crate::keys::ttl::{Unit, positive_expiry};

/// When a key is to expire.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lifetime<'a> {
    /// `KEEPTTL`: the expiry stays unchanged.
    Keep,
    /// Never: `PERSIST`.
    Persist,
    /// A TTL or an expiry time, not yet parsed.
    Until(Unit, &'a [u8]),
}

/// The condition on the key's existence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Condition {
    /// `NX`: the key must not exist.
    Absent,
    /// `XX`: the key must exist.
    Present,
}

/// The options of SET.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SetOptions<'a> {
    pub(crate) condition: Option<Condition>,
    /// `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`, with its argument.
    pub(crate) comparison: Option<(Comparison, &'a [u8])>,
    pub(crate) get: bool,
    pub(crate) lifetime: Option<Lifetime<'a>>,
}

impl<'a> SetOptions<'a> {
    /// Parses the arguments after the key and the value.
    pub(crate) fn parse(
        args: &[&'a [u8]],
        format: Format,
    ) -> Result<SetOptions<'a>, Reply<'static>> {
        let mut options = SetOptions::default();
        let mut rest = args;
        while let [arg, tail @ ..] = rest {
            rest = tail;
            let condition = if is(arg, "NX") {
                Some(Condition::Absent)
            } else if is(arg, "XX") {
                Some(Condition::Present)
            } else {
                None
            };
            if condition.is_some() {
                if options
                    .condition
                    .is_some_and(|other| Some(other) != condition)
                {
                    return Err(SYNTAX);
                }
                options.condition = condition;
            } else if is(arg, "GET") {
                options.get = true;
            } else if let Some(comparison) = Comparison::of_option(arg) {
                let conflicts = options.condition.is_some()
                    || options
                        .comparison
                        .is_some_and(|(other, _)| other != comparison);
                match rest.split_off_first() {
                    Some(argument) if !conflicts && format.has(Feature::CommandOptions) => {
                        options.comparison = Some((comparison, argument));
                    }
                    _ => return Err(SYNTAX),
                }
            } else {
                Lifetime::parse(
                    &mut options.lifetime,
                    arg,
                    &mut rest,
                    "KEEPTTL",
                    Lifetime::Keep,
                )?;
            }
        }
        Ok(options)
    }

    /// The effect of the options on the key's expiry.
    pub(crate) fn expiry(&self, stamp: Timestamp, command: &str) -> Result<Expiry, Reply<'static>> {
        Ok(match self.lifetime {
            Some(Lifetime::Until(unit, time)) => {
                Expiry::At(positive_expiry(unit, time, stamp, command)?)
            }
            Some(Lifetime::Keep) => Expiry::Keep,
            Some(Lifetime::Persist) | None => Expiry::Clear,
        })
    }

    /// Whether `NX` or `XX` allows the write.
    pub(crate) fn allows(&self, is_present: impl FnOnce() -> bool) -> bool {
        self.condition
            .is_none_or(|condition| is_present() == (condition == Condition::Present))
    }
}

impl<'a> Lifetime<'a> {
    /// Parses the arguments after the key of GETEX.
    pub(crate) fn of_getex(args: &[&'a [u8]]) -> Result<Option<Lifetime<'a>>, Reply<'static>> {
        let mut lifetime = None;
        let mut rest = args;
        while let [arg, tail @ ..] = rest {
            rest = tail;
            Lifetime::parse(&mut lifetime, arg, &mut rest, "PERSIST", Lifetime::Persist)?;
        }
        Ok(lifetime)
    }

    /// Parses one option, taking its value from `rest`. An option may repeat, and the last value wins; different options conflict.
    fn parse(
        lifetime: &mut Option<Lifetime<'a>>,
        arg: &'a [u8],
        rest: &mut &[&'a [u8]],
        word: &str,
        meaning: Lifetime<'a>,
    ) -> Result<(), Reply<'static>> {
        let parsed = if is(arg, word) {
            meaning
        } else {
            let unit = Unit::of_option(arg).ok_or(SYNTAX)?;
            let (value, tail) = rest.split_first().ok_or(SYNTAX)?;
            *rest = tail;
            Lifetime::Until(unit, value)
        };
        let same_kind = match (*lifetime, parsed) {
            (None, _) | (Some(Lifetime::Keep), Lifetime::Keep) => true,
            (Some(Lifetime::Persist), Lifetime::Persist) => true,
            (Some(Lifetime::Until(before, _)), Lifetime::Until(unit, _)) => before == unit,
            _ => false,
        };
        if !same_kind {
            return Err(SYNTAX);
        }
        *lifetime = Some(parsed);
        Ok(())
    }
}
