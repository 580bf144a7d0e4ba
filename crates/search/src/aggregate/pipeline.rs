//! Runs the steps of a plan.
//!
//! A row passes through the steps until one drops or keeps it. Sorts and groups keep their rows, and after the last hit pass them
//! on one at a time.

use std::mem;
use std::ops::Range;

use super::Rows;
use super::group::Groups;
use super::plan::{Plan, Source, Step, Target};
use super::row::{Drained, Memory, Row, fields_bytes};
use super::sort::Sorter;
use crate::content::Fields;
use crate::expression::{Expression, ROW_STEPS_MAX, is_true};
use crate::index::{Hit, PackedRow};
use crate::text::lower_case;
use crate::{Error, Value, Work};

/// The steps after which [`Pipeline::finish`] returns.
pub(super) const PAUSE_STEPS: u64 = 100_000;

/// A running aggregation. Its caller can pause between any two calls, and each takes little time. It is unusable after an error.
pub struct Pipeline<'a> {
    plan: &'a Plan,
    stages: Vec<Stage<'a>>,
    /// The number of rows that have reached each stage, and lastly the result.
    reached: Vec<usize>,
    /// The stages before this one have passed on all their rows.
    draining: usize,
    matches: Option<u64>,
    memory: Memory,
    rows: Vec<Fields>,
}

/// A [`Step`] with its state.
enum Stage<'a> {
    Apply(&'a Expression, &'a [usize], usize),
    Filter(&'a Expression, &'a [usize]),
    FirstMatch(usize, usize),
    Limit(&'a Range<usize>),
    Sort(Sorter<'a>),
    Group(Groups<'a>),
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(plan: &'a Plan, limit_bytes: usize) -> Pipeline<'a> {
        let stages = plan.steps.iter().map(|step| match step {
            Step::Apply(expression, inputs, cell) => Stage::Apply(expression, inputs, *cell),
            Step::Filter(expression, inputs) => Stage::Filter(expression, inputs),
            Step::FirstMatch(from, to) => Stage::FirstMatch(*from, *to),
            Step::Limit(wanted) => Stage::Limit(wanted),
            Step::Sort(keys, wanted) => Stage::Sort(Sorter::new(keys, wanted.clone())),
            Step::Group(grouping) => Stage::Group(Groups::new(grouping)),
        });
        Pipeline {
            plan,
            stages: stages.collect(),
            reached: vec![0; plan.steps.len() + 1],
            draining: 0,
            matches: None,
            memory: Memory::within(limit_bytes),
            rows: Vec::new(),
        }
    }

    /// States the number of all matches, of which only the [wanted](super::Aggregation::hits_wanted) ones are pushed.
    /// It has no effect if all are wanted.
    pub fn set_matches(&mut self, matches: u64) {
        self.matches = Some(matches);
    }

    /// Takes the next hit. They come in the order of their keys, or for KNN in that of their distances.
    ///
    /// # Errors
    /// An expression has failed, or a limit is reached.
    pub fn push(&mut self, hit: Hit, work: &mut Work) -> Result<(), Error> {
        let mut row = Row::default();
        for (cell, source) in &self.plan.sources {
            let value = match source {
                Source::Key => Some(Value::Text(hit.key.clone())),
                Source::Score => Some(Value::Number(hit.score)),
                Source::Terms if hit.terms.is_empty() => Some(Value::Null),
                Source::Terms => Some(Value::List(
                    hit.terms.iter().cloned().map(Value::Text).collect(),
                )),
                Source::Distance(at) => hit.distance(*at, &self.plan.double_distances),
            };
            row.set(*cell, value);
        }
        work.spend(fields_bytes(&hit.fields) as u64 / 16)?;
        for (name, value) in hit.fields {
            match self.plan.fields.get(&name) {
                Some(target) => store(&mut row, *target, value),
                None => row.rest.push((name, value)),
            }
        }
        self.feed(0, row, work)
    }

    /// Like [`Pipeline::push`], if the aggregation [takes rows](super::Aggregation::takes_rows).
    ///
    /// # Errors
    /// The same, or the row is invalid.
    pub fn push_row(&mut self, packed: PackedRow<'_>, work: &mut Work) -> Result<(), Error> {
        let mut row = Row::default();
        for (cell, _) in &self.plan.sources {
            row.set(*cell, Some(Value::Text(packed.key.to_vec())));
        }
        for cell in packed.cells() {
            let found =
                (cell.ok()).and_then(|(at, it)| Some((self.plan.named.get(usize::from(at))?, it)));
            let Some((target, value)) = found else {
                return Err(Error::Invalid("A shard has returned an invalid row".into()));
            };
            work.spend(2 + value.memory_bytes() as u64 / 16)?;
            store(&mut row, *target, value);
        }
        self.feed(0, row, work)
    }

    /// After the last hit: does about a millisecond of the remaining work, and returns the result once there is none.
    ///
    /// # Errors
    /// As [`Pipeline::push`].
    pub fn finish(&mut self, work: &mut Work) -> Result<Option<Rows>, Error> {
        let start = work.left();
        while start - work.left() < PAUSE_STEPS {
            let drained = match self.stages.get_mut(self.draining) {
                Some(Stage::Sort(sorter)) => sorter.drain(&mut self.memory, work)?,
                Some(Stage::Group(groups)) => groups.drain(&mut self.memory, work)?,
                Some(_) => Drained::Done,
                None => {
                    return Ok(Some(Rows {
                        total: self.total(),
                        rows: mem::take(&mut self.rows),
                    }));
                }
            };
            match drained {
                Drained::Row(row) => self.feed(self.draining + 1, row, work)?,
                Drained::Pending => {}
                Drained::Done => self.draining += 1,
            }
        }
        Ok(None)
    }

    /// About the memory of the rows that it holds.
    pub fn memory_bytes(&self) -> usize {
        self.memory.used_bytes
    }

    fn total(&self) -> u64 {
        let counted = self.plan.counted_step();
        let counts_hits = (self.plan.leading_limit()).is_some_and(|(at, _)| at == counted);
        (self.matches.filter(|_| counts_hits)).unwrap_or(self.reached[counted] as u64)
    }

    /// Passes a row to that stage, within [`ROW_STEPS_MAX`].
    fn feed(&mut self, from: usize, row: Row, work: &mut Work) -> Result<(), Error> {
        let allowed = work.left().min(ROW_STEPS_MAX);
        let mut row_work = Work::within(allowed);
        let result = self.pass(from, row, &mut row_work);
        work.spend(allowed - row_work.left())?;
        match result {
            Err(Error::OutOfWork) if work.left() > 0 => Err(Error::Invalid(format!(
                "A row of an aggregation may take at most {ROW_STEPS_MAX} steps: use simpler expressions or shorter values"
            ))),
            result => result,
        }
    }

    fn pass(&mut self, from: usize, mut row: Row, work: &mut Work) -> Result<(), Error> {
        work.spend(20 + 4 * (row.cells.len() + row.rest.len()) as u64)?;
        for (stage, reached) in self.stages[from..]
            .iter_mut()
            .zip(&mut self.reached[from..])
        {
            *reached += 1;
            match stage {
                Stage::Apply(expression, inputs, cell) => {
                    let value = expression.evaluate(&|at| row.get(inputs[at]), work)?;
                    row.set(*cell, Some(value));
                }
                Stage::Filter(expression, inputs) => {
                    if !is_true(&expression.evaluate(&|at| row.get(inputs[at]), work)?) {
                        return Ok(());
                    }
                }
                Stage::FirstMatch(from, to) => {
                    let array = row.get(*from);
                    work.spend(array.map_or(0, Value::memory_bytes) as u64)?;
                    row.set(*to, array.and_then(first_match));
                }
                Stage::Limit(wanted) if wanted.contains(&(*reached - 1)) => {}
                Stage::Limit(_) => return Ok(()),
                Stage::Sort(sorter) => return sorter.add(row, &mut self.memory, work),
                Stage::Group(groups) => return groups.add(&row, &mut self.memory, work),
            }
        }
        self.reached[self.stages.len()] += 1;
        work.spend(8 * self.plan.shown.len() as u64)?;
        let mut fields = Fields::with_capacity(self.plan.shown.len() + row.rest.len());
        for (name, cell) in &self.plan.shown {
            let value = row.cells.get_mut(*cell).and_then(Option::take);
            fields.extend(value.map(|value| (name.clone(), value)));
        }
        fields.append(&mut row.rest);
        for (_, value) in &mut fields {
            value.replace_numerals(|_, text| Value::Text(text.to_vec()));
        }
        // Missing properties leave unused capacity, which the limit does not count.
        fields.shrink_to_fit();
        self.memory.hold(fields_bytes(self.rows.push_mut(fields)))
    }
}

fn store(row: &mut Row, target: Target, value: Value) {
    match (target, value) {
        (Target::LowerCase(cell), Value::Text(mut text)) => {
            match text.is_ascii() {
                true => text.make_ascii_lowercase(),
                false => text = lower_case(&text),
            }
            row.set(cell, Some(Value::Text(text)));
        }
        (Target::Cell(cell) | Target::LowerCase(cell), value) => row.set(cell, Some(value)),
        (Target::Hidden, _) => {}
    }
}

fn first_match(array: &Value) -> Option<Value> {
    let Value::Text(text) = array else {
        return Some(array.clone());
    };
    let parsed = json::codec::text::read(str::from_utf8(text).ok()?, None, usize::MAX).ok()?;
    let first = parsed.node.view().children().next()?.value;
    Some(match first.kind() {
        json::Kind::Boolean => Value::Text(first.to_text().into_owned().into_bytes()),
        _ => crate::source::value(first),
    })
}
