//! Reads the arguments of `FT.AGGREGATE` into options and clauses, whose properties are still names.

use std::str::FromStr;

use super::{CLAUSES_MAX, CURSOR_IDLE_MS_MAX, CursorOptions, GROUPINGS_MAX};
use crate::Error;
use crate::expression::{Expression, PROPERTIES_MAX, TEXT_BYTES_MAX, excerpt};
use crate::query::QueryOptions;

/// The default of a cursor's `COUNT`.
const CURSOR_ROWS: usize = 1000;

pub(super) struct Arguments<'a> {
    pub(super) query: &'a [u8],
    pub(super) options: QueryOptions<'a>,
    pub(super) with_scores: bool,
    pub(super) loads_all: bool,
    pub(super) cursor: Option<CursorOptions>,
    pub(super) clauses: Vec<Clause<'a>>,
    expression_bytes: usize,
}

pub(super) enum Clause<'a> {
    /// Identifiers with their names.
    Load(Vec<(&'a [u8], &'a [u8])>),
    Apply(Expression, &'a [u8]),
    Filter(Expression),
    Arrange(Arrangement<'a>),
    Group(Vec<&'a [u8]>, Vec<Reduce<'a>>),
}

/// As in Redis, `SORTBY` and all `LIMIT`s between two `GROUPBY`s are one step, in which the last count wins.
/// It stands at the `SORTBY`, or else at the first `LIMIT`.
#[derive(Default)]
pub(super) struct Arrangement<'a> {
    /// Each with whether it descends.
    pub(super) keys: Vec<(&'a [u8], bool)>,
    pub(super) offset: usize,
    pub(super) count: Option<usize>,
}

pub(super) struct Reduce<'a> {
    pub(super) function: &'a [u8],
    pub(super) args: &'a [&'a [u8]],
    pub(super) alias: Option<&'a [u8]>,
}

impl<'a> Arguments<'a> {
    pub(super) fn parse(args: &'a [&'a [u8]], dialect: u8) -> Result<Arguments<'a>, Error> {
        let mut rest = Rest(args);
        let mut all = Arguments {
            query: rest.next("FT.AGGREGATE")?,
            options: QueryOptions::new(dialect),
            with_scores: false,
            loads_all: false,
            cursor: None,
            clauses: Vec::new(),
            expression_bytes: 0,
        };
        while !rest.0.is_empty() {
            if !all.options.take(&mut rest.0)? {
                all.take(&mut rest)?;
            }
            at_most(all.clauses.len(), CLAUSES_MAX, "clauses")?;
        }
        let groupings = all
            .clauses
            .iter()
            .filter(|it| matches!(it, Clause::Group(..)));
        at_most(groupings.count(), GROUPINGS_MAX, "GROUPBY clauses")?;
        Ok(all)
    }

    fn take(&mut self, rest: &mut Rest<'a>) -> Result<(), Error> {
        let word = rest.next("FT.AGGREGATE")?;
        match word.to_ascii_uppercase().as_slice() {
            b"ADDSCORES" => self.with_scores = true,
            b"WITHCURSOR" => self.cursor = Some(rest.cursor()?),
            b"LOAD"
                if self
                    .clauses
                    .iter()
                    .any(|it| matches!(it, Clause::Group(..))) =>
            {
                return Err(Error::Invalid(
                    "LOAD cannot be applied after projectors or reducers".into(),
                ));
            }
            b"LOAD" if rest.take("*") => self.loads_all = true,
            b"LOAD" => self.clauses.push(rest.load()?),
            b"APPLY" => {
                let text = rest.next("APPLY")?;
                let clause = Clause::Apply(self.expression(text)?, rest.alias()?.unwrap_or(text));
                self.clauses.push(clause);
            }
            b"FILTER" => {
                let clause = Clause::Filter(self.expression(rest.next("FILTER")?)?);
                self.clauses.push(clause);
            }
            b"GROUPBY" => self.clauses.push(rest.group()?),
            b"SORTBY" => {
                let (_, mut arrangement) = self.remove_arrangement();
                if !arrangement.keys.is_empty() {
                    return Err(Error::Invalid("Multiple SORTBY steps are not allowed. Sort multiple fields in a single step".into()));
                }
                arrangement.keys = rest.sort_keys()?;
                if rest.take("MAX") {
                    arrangement.count = Some(rest.number("MAX")?)
                        .filter(|count| *count > 0)
                        .or(arrangement.count);
                }
                self.clauses.push(Clause::Arrange(arrangement));
            }
            b"LIMIT" => {
                let (at, mut arrangement) = self.remove_arrangement();
                arrangement.offset = rest.number("LIMIT")?;
                arrangement.count = Some(rest.number("LIMIT")?);
                self.clauses.insert(at, Clause::Arrange(arrangement));
            }
            _ => {
                return Err(Error::Invalid(format!(
                    "Unknown or unsupported argument `{}` for FT.AGGREGATE",
                    excerpt(word)
                )));
            }
        }
        Ok(())
    }

    /// The limit on one expression holds for all together, so that parsing stays short.
    fn expression(&mut self, text: &[u8]) -> Result<Expression, Error> {
        self.expression_bytes += text.len();
        at_most(
            self.expression_bytes,
            TEXT_BYTES_MAX,
            "bytes of expressions",
        )?;
        Expression::parse(text)
    }

    /// The one since the last `GROUPBY` with its position, or a new one for the end.
    fn remove_arrangement(&mut self) -> (usize, Arrangement<'a>) {
        let last = (self.clauses.iter())
            .rposition(|it| matches!(it, Clause::Arrange(_) | Clause::Group(..)));
        if let Some(at) = last
            && let Clause::Arrange(arrangement) = &mut self.clauses[at]
        {
            let arrangement = std::mem::take(arrangement);
            self.clauses.remove(at);
            return (at, arrangement);
        }
        (self.clauses.len(), Arrangement::default())
    }
}

/// The arguments that are not read yet.
struct Rest<'a>(&'a [&'a [u8]]);

impl<'a> Rest<'a> {
    fn next(&mut self, option: &str) -> Result<&'a [u8], Error> {
        (self.0.split_off_first().copied())
            .ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }

    fn take(&mut self, word: &str) -> bool {
        let is_next =
            (self.0.first()).is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()));
        self.0 = &self.0[usize::from(is_next)..];
        is_next
    }

    fn number<T: FromStr>(&mut self, option: &str) -> Result<T, Error> {
        number(self.next(option)?, option)
    }

    /// A count, and that many arguments.
    fn counted(&mut self, option: &str) -> Result<Rest<'a>, Error> {
        let count: usize = self.number(option)?;
        // A loaded property takes up to three.
        at_most(count.div_ceil(3), PROPERTIES_MAX, "properties")?;
        (self.0.split_off(..count).map(Rest))
            .ok_or_else(|| bad(option, "Expected an argument, but none provided"))
    }

    fn alias(&mut self) -> Result<Option<&'a [u8]>, Error> {
        self.take("AS").then(|| self.next("AS")).transpose()
    }

    fn cursor(&mut self) -> Result<CursorOptions, Error> {
        let mut cursor = CursorOptions {
            count: CURSOR_ROWS,
            idle_ms: CURSOR_IDLE_MS_MAX,
        };
        loop {
            if self.take("COUNT") {
                cursor.count = self.number("COUNT")?;
            } else if self.take("MAXIDLE") {
                // redis-py computes it from seconds, and may send a fraction.
                cursor.idle_ms = CURSOR_IDLE_MS_MAX.min(self.number::<f64>("MAXIDLE")? as u64);
            } else if cursor.count == 0 || cursor.idle_ms == 0 {
                return Err(bad("WITHCURSOR", "COUNT and MAXIDLE must be at least 1"));
            } else {
                return Ok(cursor);
            }
        }
    }

    fn load(&mut self) -> Result<Clause<'a>, Error> {
        let (mut list, mut loaded) = (self.counted("LOAD")?, Vec::new());
        while !list.0.is_empty() {
            let identifier = without_at(list.next("LOAD")?);
            loaded.push((identifier, list.alias()?.unwrap_or(identifier)));
        }
        Ok(Clause::Load(loaded))
    }

    fn sort_keys(&mut self) -> Result<Vec<(&'a [u8], bool)>, Error> {
        let (mut list, mut keys) = (self.counted("SORTBY")?, Vec::new());
        while !list.0.is_empty() {
            let name = property(list.next("SORTBY")?, "SORTBY")?;
            keys.push((name, !list.take("ASC") && list.take("DESC")));
        }
        Ok(keys)
    }

    fn group(&mut self) -> Result<Clause<'a>, Error> {
        let keys = (self.counted("GROUPBY")?.0.iter()).map(|key| property(key, "GROUPBY"));
        let (keys, mut reducers) = (keys.collect::<Result<_, _>>()?, Vec::new());
        while self.take("REDUCE") {
            reducers.push(Reduce {
                function: self.next("REDUCE")?,
                args: self.counted("REDUCE")?.0,
                alias: self.alias()?,
            });
            at_most(reducers.len(), PROPERTIES_MAX, "properties")?;
        }
        Ok(Clause::Group(keys, reducers))
    }
}

fn property<'a>(arg: &'a [u8], option: &str) -> Result<&'a [u8], Error> {
    arg.strip_prefix(b"@").ok_or_else(|| {
        let name = excerpt(arg);
        bad(
            option,
            &format!("Unknown property `{name}`. Did you mean `@{name}`?"),
        )
    })
}

pub(super) fn without_at(arg: &[u8]) -> &[u8] {
    arg.strip_prefix(b"@").unwrap_or(arg)
}

pub(super) fn number<T: FromStr>(arg: &[u8], option: &str) -> Result<T, Error> {
    let number = str::from_utf8(arg).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| bad(option, "Could not convert argument to expected type"))
}

pub(super) fn bad(option: &str, reason: &str) -> Error {
    Error::Invalid(format!("Bad arguments for {option}: {reason}"))
}

pub(super) fn at_most(count: usize, limit: usize, what: &str) -> Result<(), Error> {
    match count <= limit {
        true => Ok(()),
        false => Err(Error::Invalid(format!(
            "An aggregation may have at most {limit} {what}"
        ))),
    }
}
