//! ARGREP.

use std::borrow::Cow;

use base::Db;
use command::argument::{Outcome, SYNTAX, is};
use command::estimate::transient::Elements;
use command::meter::TOO_MUCH_WORK;
use command::{Meter, ReadContext, Reply, glob};
use keyspace::{Keyspace, ShardState};
use memchr::memmem::Finder;
use values::array::Array;

use super::indexes::{
    ELEMENT_EFFORT, SEEK, array, between, effort, index, index_reply, limit, pair_reply, peek,
};
use super::regex::{self, Regex};

/// As in Redis.
const PREDICATES_MAX: usize = 250;
/// Before format 5, a search may take so many steps, and so many more for each byte that it visits.
const FORMAT4_STEPS: (u64, u64) = (1 << 28, 256);
/// The steps of a request in one of a [simulation](Regex::simulate).
const SIMULATION_WEIGHT: u64 = 4;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Exact,
    Substring,
    Glob,
    Regex,
}

const KINDS: [(&str, Kind); 4] = [
    ("exact", Kind::Exact),
    ("match", Kind::Substring),
    ("glob", Kind::Glob),
    ("re", Kind::Regex),
];

#[derive(Default)]
struct Query<'a> {
    /// `None` is the last element.
    bounds: [Option<u64>; 2],
    patterns: Vec<(Kind, &'a [u8])>,
    needs_all: bool,
    ignores_case: bool,
    with_values: bool,
    limit: Option<usize>,
}

impl<'a> Query<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Query<'a>, Reply<'static>> {
        let bound = |arg: &[u8]| match arg {
            b"-" => Ok(Some(0)),
            b"+" => Ok(None),
            _ => index(arg).map(Some),
        };
        let mut query = Query {
            bounds: [bound(args[2])?, bound(args[3])?],
            ..Query::default()
        };
        let mut rest = args[4..].iter();
        while let Some(word) = rest.next() {
            match KINDS.iter().find(|(name, _)| is(word, name)) {
                Some((_, kind)) => query.add(*kind, rest.next().ok_or(SYNTAX)?)?,
                None if is(word, "and") || is(word, "or") => query.needs_all = is(word, "and"),
                None if is(word, "nocase") => query.ignores_case = true,
                None if is(word, "withvalues") => query.with_values = true,
                None if is(word, "limit") => query.limit = Some(limit(rest.next().ok_or(SYNTAX)?)?),
                None => return Err(SYNTAX),
            }
        }
        if query.patterns.is_empty() {
            Err(SYNTAX)
        } else {
            Ok(query)
        }
    }

    fn add(&mut self, kind: Kind, pattern: &'a [u8]) -> Result<(), Reply<'static>> {
        if self.patterns.len() == PREDICATES_MAX {
            return Err(Reply::error(format_args!(
                "ERR too many predicates, maximum is {PREDICATES_MAX}"
            )));
        }
        if kind == Kind::Regex && pattern.len() > regex::BYTES_MAX {
            return Err(Reply::error(format_args!(
                "ERR regular expression is too long, maximum is {} bytes",
                regex::BYTES_MAX
            )));
        }
        self.patterns.push((kind, pattern));
        Ok(())
    }

    fn bounds(&self, array: &Array) -> (u64, u64) {
        self.bounds
            .map(|bound| bound.unwrap_or(array.end().saturating_sub(1)))
            .into()
    }

    /// The most effort for data that takes `scan` to read.
    fn effort(&self, scan: usize) -> usize {
        let efforts = self.patterns.iter().map(|(kind, pattern)| match kind {
            Kind::Exact | Kind::Substring => scan + pattern.len(),
            Kind::Glob => scan.saturating_mul(1 + pattern.len()),
            Kind::Regex => regex::effort(pattern, scan),
        });
        efforts.fold(0, usize::saturating_add)
    }

    /// The text in lower case, if case is ignored.
    fn fold<'t>(&self, text: &'t [u8]) -> Cow<'t, [u8]> {
        match self.ignores_case && text.iter().any(u8::is_ascii_uppercase) {
            true => text.to_ascii_lowercase().into(),
            false => text.into(),
        }
    }

    fn compile(&self, meter: &Meter) -> Result<Vec<Predicate<'a>>, Reply<'static>> {
        let mut size_left = regex::SIZE_MAX;
        let compile = |&(kind, pattern): &(Kind, &'a [u8])| {
            Ok(match kind {
                Kind::Exact => Predicate::Exact(self.fold(pattern)),
                Kind::Substring => {
                    Predicate::Substring(Box::new(Finder::new(&self.fold(pattern)).into_owned()))
                }
                Kind::Glob => Predicate::Glob(self.fold(pattern)),
                Kind::Regex => Predicate::Regex(Regex::compile(
                    pattern,
                    self.ignores_case,
                    &mut size_left,
                    meter,
                )?),
            })
        };
        self.patterns.iter().map(compile).collect()
    }
}

enum Predicate<'a> {
    Exact(Cow<'a, [u8]>),
    Substring(Box<Finder<'a>>),
    Glob(Cow<'a, [u8]>),
    Regex(Regex),
}

impl Predicate<'_> {
    /// The most steps that a value of this length takes. A glob also counts its own.
    fn steps(&self, len: usize) -> u64 {
        Meter::VISIT
            + match self {
                Predicate::Regex(regex) => (len as u64 + 1) * regex.size,
                Predicate::Glob(pattern) => (len + pattern.len()) as u64 / 8,
                _ => len as u64 / 8,
            }
    }

    /// Spends the steps of all passes over the value but the first one of the call.
    fn matches(
        &mut self,
        (value, folded): (&[u8], &[u8]),
        is_first: bool,
        keyspace: &Keyspace,
        meter: &Meter,
    ) -> Result<bool, Reply<'static>> {
        let (steps, pass) = (self.steps(value.len()), Meter::VISIT + value.len() as u64);
        meter.spend(keyspace, steps.min(pass) * u64::from(!is_first))?;
        Ok(match self {
            Predicate::Exact(wanted) => **wanted == *folded,
            Predicate::Substring(finder) => finder.find(folded).is_some(),
            Predicate::Glob(pattern) => {
                glob::matches_metered(pattern, folded, keyspace, meter).ok_or(TOO_MUCH_WORK)?
            }
            Predicate::Regex(regex) => {
                let found = regex.match_in_one_pass(value);
                // Replicas must spend the same, whichever version of the library they have.
                if found.is_none() || meter.is_logged(keyspace) {
                    meter.spend(keyspace, steps * SIMULATION_WEIGHT)?;
                }
                found.unwrap_or_else(|| regex.simulate(value))
            }
        })
    }
}

pub(super) fn argrep<'k>(
    keyspace: &'k Keyspace,
    args: &[&[u8]],
    context: ReadContext,
) -> Outcome<'k> {
    let query = Query::parse(args)?;
    let (mut predicates, array) = (
        query.compile(context.meter)?,
        array(keyspace, args, context)?,
    );
    let ((from, to), mut found) = (query.bounds(array), Elements::new(keyspace, context.meter));
    let is_format4 = context.meter.left(keyspace).is_none();
    let mut budget = context.meter.steps() + FORMAT4_STEPS.0;
    context.meter.add(2, SEEK);
    for (index, value) in array.scan(from, to) {
        budget += FORMAT4_STEPS.1 * (value.len() + ELEMENT_EFFORT) as u64;
        let (folded, mut is_match) = (query.fold(value), false);
        for (at, predicate) in predicates.iter_mut().enumerate() {
            let steps = predicate.steps(value.len());
            if is_format4 && context.meter.steps() + steps > budget {
                return Err(TOO_MUCH_WORK);
            }
            context.meter.add(1, steps);
            is_match = predicate.matches((value, &folded), at == 0, keyspace, context.meter)?;
            if is_match != query.needs_all {
                break;
            }
        }
        if is_match {
            found.push(if query.with_values {
                pair_reply((index, value))
            } else {
                index_reply(index)
            });
            if found.is_full() || Some(found.len()) == query.limit {
                break;
            }
        }
    }
    found.finish().map(Reply::Array)
}

pub(super) fn reach(args: &[&[u8]], state: &ShardState, db: Db) -> usize {
    let (Ok(query), array) = (Query::parse(args), peek(state, args, db)) else {
        return 0;
    };
    query.effort(effort(array.measure(between(query.bounds(array)))))
}

/// Each byte of the array, or of the commands that may add to it, counts as an element.
pub(super) fn most_steps(args: &[&[u8]], state: &ShardState, db: Db, len: usize) -> u64 {
    let bytes = len + state.entry(db, args[1]).map_or(0, |it| it.data_bytes());
    let effort = Query::parse(args).map_or(0, |it| it.effort(bytes * (1 + ELEMENT_EFFORT)));
    (effort as u64).saturating_mul(1 + SIMULATION_WEIGHT)
}
