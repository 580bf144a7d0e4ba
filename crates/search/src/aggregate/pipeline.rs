//! Runs the steps of a plan.
//!
//! A row passes through the steps until one drops or keeps it. Sorts and groups keep their rows, and after the last hit pass them
//! on one at a time.

use std::mem;
use std::ops::Range;

use base::field::DecodeError;

use super::group::Groups;
use super::plan::{Plan, Source, Step};
use super::row::{
    Drained, Memory, Row, fields_bytes, invalid_part, property_bytes, within_row_steps,
};
use super::sort::Sorter;
use super::{EncodedRows, Rows};
use crate::content::Fields;
use crate::index::{Hit, PackedRow, Piece};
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
    /// Empty. The next hit reuses its memory.
    spare: Row,
    rows: EncodedRows,
}

/// A [`Step`] with its state.
enum Stage<'a> {
    Stateless(&'a Step),
    Limit(&'a Range<usize>),
    Sort(Sorter<'a>),
    Group(Groups<'a>),
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(plan: &'a Plan, limit_bytes: usize) -> Pipeline<'a> {
        let stages = plan.steps.iter().map(|step| match step {
            Step::Apply(..) | Step::Filter(..) | Step::FirstMatch(..) => Stage::Stateless(step),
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
            spare: Row::default(),
            rows: EncodedRows::default(),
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
        let mut row = mem::take(&mut self.spare);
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
                Some(target) => target.store(&mut row, value),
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
        let mut row = mem::take(&mut self.spare);
        for (cell, _) in &self.plan.sources {
            row.set(*cell, Some(Value::Text(packed.key.to_vec())));
        }
        for cell in packed.cells() {
            let (at, value) = cell.map_err(invalid_part)?;
            let target = self.plan.named.get(usize::from(at));
            let target = target.ok_or_else(|| invalid_part(DecodeError::Value("cell")))?;
            work.spend(2 + value.memory_bytes() as u64 / 16)?;
            target.store(&mut row, value);
        }
        self.feed(0, row, work)
    }

    /// Takes a piece of what a shard's [`Combiner`](super::Combiner) has returned beside its rows. Pieces may come in any order.
    ///
    /// # Errors
    /// A limit is reached, or the piece is invalid.
    pub fn push_piece(&mut self, piece: Piece<'_>, work: &mut Work) -> Result<(), Error> {
        let at = self.plan.stateless_steps();
        match (piece, self.stages.get_mut(at)) {
            (Piece::Group(record), Some(Stage::Group(groups))) => {
                groups.merge(record, &mut self.memory, work)
            }
            (Piece::Outranked(count), Some(Stage::Sort(_))) => {
                self.reached[at] = self.reached[at].saturating_add(count as usize);
                Ok(())
            }
            _ => Err(invalid_part(DecodeError::Value("piece"))),
        }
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

    /// Passes a row to that stage.
    fn feed(&mut self, from: usize, mut row: Row, work: &mut Work) -> Result<(), Error> {
        within_row_steps(work, |work| self.pass(from, &mut row, work))?;
        row.clear();
        self.spare = row;
        Ok(())
    }

    fn pass(&mut self, from: usize, row: &mut Row, work: &mut Work) -> Result<(), Error> {
        work.spend(20 + 4 * (row.cells.len() + row.rest.len()) as u64)?;
        for (stage, reached) in self.stages[from..]
            .iter_mut()
            .zip(&mut self.reached[from..])
        {
            *reached += 1;
            match stage {
                Stage::Stateless(step) => {
                    if !step.apply(row, work)? {
                        return Ok(());
                    }
                }
                Stage::Limit(wanted) if wanted.contains(&(*reached - 1)) => {}
                Stage::Limit(_) => return Ok(()),
                Stage::Sort(sorter) => return sorter.add(row, &mut self.memory, work),
                Stage::Group(groups) => return groups.add(row, &mut self.memory, work),
            }
        }
        self.reached[self.stages.len()] += 1;
        work.spend(8 * self.plan.shown.len() as u64)?;
        let values =
            (row.cells.iter_mut().flatten()).chain(row.rest.iter_mut().map(|it| &mut it.1));
        values.for_each(|it| it.replace_numerals(|_, text| Value::Text(text.to_vec())));
        let named =
            (self.plan.shown.iter()).filter_map(|(name, cell)| Some((&name[..], row.get(*cell)?)));
        let properties = named.chain(row.rest.iter().map(|it| (&it.0[..], &it.1)));
        // The limit is on the rows as a reply has them.
        let each = (properties.clone()).map(|(name, value)| property_bytes(name, value));
        self.memory
            .hold(size_of::<Fields>() + each.sum::<usize>())?;
        self.rows.push(properties);
        Ok(())
    }
}
