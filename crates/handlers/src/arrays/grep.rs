//! ARGREP: searches the values of an array.
//!
//! *Steps* are the units of work that a `Meter` counts while a command runs. *Effort* is an estimate made before it runs, in units of one
//! byte read, which decides whether the command moves to a worker thread.

use std::borrow::Cow;

use base::Db;
use command_spec::argument::{Outcome, SYNTAX, is};
use command_spec::estimate::transient::Elements;
use command_spec::meter::TOO_MUCH_WORK;
use command_spec::{Meter, ReadContext, Reply, glob};
use extension_types::array::Array;
use keyspace::{Keyspace, ShardState};
use memchr::memmem::Finder;

use super::indexes::{
    ELEMENT_EFFORT, SEEK, array, between, effort, index, index_reply, limit, pair_reply, peek,
};
use super::regex::{self, Regex};

/// The maximum number of predicates, as in Redis.
const PREDICATES_MAX: usize = 250;
/// The step limit of one ARGREP in log formats before 5: a fixed amount, and an amount per byte visited.
const FORMAT4_STEPS: (u64, u64) = (1 << 28, 256);
/// The number of `Meter` steps charged for one step of the slower [NFA simulation](Regex::simulate) of a regular expression.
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
    /// The two indexes that bound the search. `None` stands for `+`, the index of the last element.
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

    /// An upper bound on the effort of the search. `scan` is the effort of only reading the same elements.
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
    /// An upper bound on the steps to test a value of length `len`. A glob also meters its own steps.
    fn steps(&self, len: usize) -> u64 {
        Meter::VISIT
            + match self {
                Predicate::Regex(regex) => (len as u64 + 1) * regex.size,
                Predicate::Glob(pattern) => (len + pattern.len()) as u64 / 8,
                _ => len as u64 / 8,
            }
    }

    /// Tests a value, and spends the steps from the request's limit. If `is_first`, this is the first predicate tried on the value, and one
    /// pass over the value is free.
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
                // Whether the DFA gives up depends on the version of the regex library. So if all replicas run this command (`is_logged`),
                // always spend the steps of the simulation, to make them agree.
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
    for predicate in predicates {
        if let Predicate::Regex(regex) = predicate {
            regex.keep();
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

/// An upper bound on the steps of ARGREP. `len` is the encoded length of all commands in the same batch, which may add to the array first.
/// The bound assumes the worst case, in which every byte of the array and of those commands is an element of its own.
pub(super) fn most_steps(args: &[&[u8]], state: &ShardState, db: Db, len: usize) -> u64 {
    let bytes = len + state.entry(db, args[1]).map_or(0, |it| it.data_bytes());
    let effort = Query::parse(args).map_or(0, |it| it.effort(bytes * (1 + ELEMENT_EFFORT)));
    (effort as u64).saturating_mul(1 + SIMULATION_WEIGHT)
}
