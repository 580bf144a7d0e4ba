//! Turns clauses into steps, in which a property is the position of a cell in the row.
//!
//! Until the first `GROUPBY`, a step that reads an attribute of the schema loads it. Rows show their properties in the order of
//! their first mention, and then the fields of `LOAD *`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::arguments::{Arguments, Arrangement, Clause, Reduce, at_most, bad, number, without_at};
use super::group::Grouping;
use super::reducer::{Reducer, Spread};
use super::row::{Row, SortKey};
use super::{NAME_BYTES_MAX, SAMPLE_MAX};
use crate::content::Projection;
use crate::expression::{Expression, MATCHED_TERMS, PROPERTIES_MAX, excerpt, is_true};
use crate::index::Cells;
use crate::query::Query;
use crate::schema::{Field, FieldId, FieldKind, KeyType, Schema};
use crate::text::lower_case;
use crate::{Error, Value, Work};

/// The count of a `SORTBY` without `MAX` or `LIMIT`, as in Redis.
const SORTED_ROWS: usize = 10;

#[derive(Clone, Debug, Default)]
pub(super) struct Plan {
    /// The cells that are not from a hit's fields.
    pub(super) sources: Vec<(usize, Source)>,
    /// [`Query::double_distances`].
    pub(super) double_distances: Vec<usize>,
    /// What becomes of a hit's field of that name. Others are from `LOAD *`.
    pub(super) fields: BTreeMap<Vec<u8>, Target>,
    /// The same for each of [`Projection::named`].
    pub(super) named: Vec<Target>,
    pub(super) steps: Vec<Step>,
    /// The names and cells of the result.
    pub(super) shown: Vec<(Vec<u8>, usize)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Source {
    Key,
    Score,
    /// For `matched_terms`.
    Terms,
    /// A position in [`Query::distance_names`].
    Distance(usize),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Cell(usize),
    /// Redis reads a `SORTABLE` attribute that is not in `LOAD` from its normalized copy.
    LowerCase(usize),
    /// Another property has its name.
    Hidden,
}

impl Target {
    pub(super) fn cell(self) -> Option<usize> {
        match self {
            Target::Cell(cell) | Target::LowerCase(cell) => Some(cell),
            Target::Hidden => None,
        }
    }

    pub(super) fn store(self, row: &mut Row, value: Value) {
        if let Some(cell) = self.cell() {
            row.set(cell, Some(value));
            self.normalize(row);
        }
    }

    /// Completes [`Target::store`] for a value that is in its cell.
    #[inline]
    pub(super) fn normalize(self, row: &mut Row) {
        if let Target::LowerCase(cell) = self
            && let Some(Value::Text(text)) = row.cell_mut(cell)
            && (text.iter()).any(|it| it.is_ascii_uppercase() || !it.is_ascii())
        {
            *text = lower_case(text);
        }
    }
}

/// Takes the values of [`Plan::named`] out of a row.
pub(super) fn take_named(named: &[Target], row: &mut Row) -> Cells {
    (named.iter().zip(0..=u16::MAX))
        .filter_map(|(target, at)| Some((at, row.cell_mut(target.cell()?).take()?)))
        .collect()
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// With the cells of its properties, and that of its result.
    Apply(Expression, Vec<usize>, usize),
    Filter(Expression, Vec<usize>),
    /// Copies the first element of a JSON array to another cell. See [`Column::is_array`].
    FirstMatch(usize, usize),
    /// The positions of the rows that pass.
    Limit(Range<usize>),
    Sort(Vec<SortKey>, Range<usize>),
    Group(Grouping),
}

impl Step {
    /// Runs a step that needs no other rows. Returns whether the row passes.
    pub(super) fn apply(&self, row: &mut Row, work: &mut Work) -> Result<bool, Error> {
        match self {
            Step::Apply(expression, inputs, cell) => {
                let value = expression.evaluate(&|at| row.get(inputs[at]), work)?;
                row.set(*cell, Some(value));
            }
            Step::Filter(expression, inputs) => {
                let value = expression.evaluate(&|at| row.get(inputs[at]), work)?;
                return Ok(is_true(&value));
            }
            Step::FirstMatch(from, to) => {
                let array = row.get(*from);
                work.spend(array.map_or(0, Value::memory_bytes) as u64)?;
                row.set(*to, array.and_then(first_match));
            }
            Step::Limit(_) | Step::Sort(..) | Step::Group(_) => unreachable!("it has a state"),
        }
        Ok(true)
    }

    /// Adds the cells in which the text of a number can matter to it. A sort only compares them.
    pub(super) fn add_spelled(&self, cells: &mut BTreeSet<usize>) {
        match self {
            Step::Apply(expression, inputs, _) | Step::Filter(expression, inputs) => {
                expression.visit_spelled(&mut |at| cells.extend([inputs[at]]));
            }
            Step::FirstMatch(from, _) => cells.extend([*from]),
            Step::Group(grouping) => {
                cells.extend(&grouping.keys);
                cells.extend(grouping.reducers.iter().filter_map(Reducer::kept_cell));
            }
            Step::Limit(_) | Step::Sort(..) => {}
        }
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

impl Plan {
    pub(super) fn new(
        arguments: Arguments<'_>,
        schema: &Schema,
        query: &Query,
    ) -> Result<(Plan, Projection), Error> {
        let mut planner = Planner {
            schema,
            query,
            with_scores: arguments.with_scores,
            plan: Plan::default(),
            projection: Projection {
                has_all: arguments.loads_all,
                has_all_matches: arguments.options.dialect >= 3,
                has_numbers: true,
                ..Projection::default()
            },
            columns: BTreeMap::new(),
            width: 0,
            is_grouped: false,
        };
        let score = arguments.with_scores.then_some(&b"__score"[..]);
        for name in query.distance_names.iter().map(Vec::as_slice).chain(score) {
            planner.load(name, name)?;
        }
        for clause in arguments.clauses {
            planner.add(clause)?;
        }
        let Planner {
            mut plan,
            mut projection,
            columns,
            ..
        } = planner;
        plan.double_distances.clone_from(&query.double_distances);
        plan.named = Vec::from_iter(projection.named.iter().map(|(_, name)| plan.fields[name]));
        projection.sortable = plan.sortable(&projection, schema);
        plan.shown = (columns
            .into_iter()
            .map(|(name, column)| (name, column.cell)))
        .collect();
        plan.shown.sort_by_key(|(_, cell)| *cell);
        Ok((plan, projection))
    }

    /// See [`Projection::sortable`]. A sort key of JSON has lost the type of its value.
    fn sortable(&self, projection: &Projection, schema: &Schema) -> Option<Vec<FieldId>> {
        let field = |(wanted, name): &(Vec<u8>, Vec<u8>)| {
            let (id, field) = schema.field(wanted).filter(|it| it.1.is_sortable)?;
            let is_same = match field.kind {
                FieldKind::Numeric => true,
                FieldKind::Text { .. } | FieldKind::Tag { .. } => {
                    field.is_unnormalized
                        || matches!(self.fields.get(name), Some(Target::LowerCase(_)))
                }
                _ => false,
            };
            is_same.then_some(id)
        };
        (schema.key_type == KeyType::Hash && !projection.has_all).then_some(())?;
        projection.named.iter().map(field).collect()
    }

    pub(super) fn reads_terms(&self) -> bool {
        (self.sources.iter()).any(|(_, source)| matches!(source, Source::Terms))
    }

    /// The number of the steps before the first that needs other rows.
    pub(super) fn stateless_steps(&self) -> usize {
        let is_stateless = |it: &&Step| {
            matches!(
                it,
                Step::Apply(..) | Step::Filter(..) | Step::FirstMatch(..)
            )
        };
        self.steps.iter().take_while(is_stateless).count()
    }

    /// A limit that every hit reaches in its order, with its position among the steps.
    pub(super) fn leading_limit(&self) -> Option<(usize, &Range<usize>)> {
        let mut steps = self.steps.iter().enumerate();
        match steps.find(|(_, step)| !matches!(step, Step::Apply(..) | Step::FirstMatch(..)))? {
            (at, Step::Limit(range)) => Some((at, range)),
            _ => None,
        }
    }

    /// Whether the first grouping has a `FIRST_VALUE` that neither `BY` nor a sort gives an order.
    pub(super) fn takes_first_hits(&self) -> bool {
        let mut steps = self.steps.iter();
        let first = steps.find(|step| matches!(step, Step::Sort(..) | Step::Group(_)));
        let has_no_order = |it: &Reducer| matches!(it, Reducer::First { by: None, .. });
        matches!(first, Some(Step::Group(grouping)) if grouping.reducers.iter().any(has_no_order))
    }

    /// The position of the step whose incoming rows are the total. The result comes after the last.
    pub(super) fn counted_step(&self) -> usize {
        let last = (self.steps.iter())
            .rposition(|step| matches!(step, Step::Limit(_) | Step::Sort(..) | Step::Group(_)));
        (last.filter(|at| !matches!(self.steps[*at], Step::Group(_)))).unwrap_or(self.steps.len())
    }
}

#[derive(Clone, Copy)]
struct Column {
    cell: usize,
    /// From dialect 3 on, rows show the JSON text of all matches of a path, but computations and sorts use the first.
    is_array: bool,
}

struct Planner<'p> {
    schema: &'p Schema,
    query: &'p Query,
    with_scores: bool,
    plan: Plan,
    projection: Projection,
    /// The properties after the steps so far.
    columns: BTreeMap<Vec<u8>, Column>,
    /// Their cells, and those without a name.
    width: usize,
    is_grouped: bool,
}

impl Planner<'_> {
    fn add(&mut self, clause: Clause<'_>) -> Result<(), Error> {
        let step = match clause {
            Clause::Load(all) => {
                return (all.iter())
                    .try_for_each(|(identifier, name)| self.load(identifier, name).map(drop));
            }
            Clause::Apply(expression, name) => {
                let inputs = self.operands(&expression)?;
                Step::Apply(expression, inputs, self.define(name, false)?.cell)
            }
            Clause::Filter(expression) => {
                let inputs = self.operands(&expression)?;
                Step::Filter(expression, inputs)
            }
            Clause::Arrange(arrangement) => self.arrange(&arrangement)?,
            Clause::Group(keys, reducers) => self.group(&keys, &reducers)?,
        };
        self.plan.steps.push(step);
        Ok(())
    }

    fn new_cell(&mut self) -> Result<usize, Error> {
        self.width += 1;
        at_most(self.width, PROPERTIES_MAX, "properties").map(|()| self.width - 1)
    }

    /// A property that exists keeps its cell.
    fn define(&mut self, name: &[u8], is_array: bool) -> Result<Column, Error> {
        at_most(
            name.len(),
            NAME_BYTES_MAX,
            "bytes in the name of a property",
        )?;
        let cell = match self.columns.get(name) {
            Some(column) => column.cell,
            None => self.new_cell()?,
        };
        if !self.is_grouped {
            (self.plan.fields.entry(name.to_vec())).or_insert(Target::Hidden);
        }
        let column = Column { cell, is_array };
        self.columns.insert(name.to_vec(), column);
        Ok(column)
    }

    /// Has no effect if the name is taken.
    fn load(&mut self, identifier: &[u8], name: &[u8]) -> Result<Column, Error> {
        if let Some(column) = self.columns.get(name) {
            return Ok(*column);
        }
        let distance = (self.query.distance_names.iter()).position(|it| it == identifier);
        let source = match identifier {
            b"__key" => Some(Source::Key),
            b"__score" if self.with_scores => Some(Source::Score),
            _ => distance.map(Source::Distance),
        };
        let is_array = source.is_none()
            && self.projection.has_all_matches
            && self.schema.key_type == KeyType::Json;
        let column = self.define(name, is_array)?;
        if let Some(source) = source {
            self.plan.sources.push((column.cell, source));
        } else {
            self.plan
                .fields
                .insert(name.to_vec(), Target::Cell(column.cell));
            self.projection
                .named
                .push((identifier.to_vec(), name.to_vec()));
        }
        Ok(column)
    }

    /// A property that a step reads.
    fn column(&mut self, name: &[u8]) -> Result<Column, Error> {
        if let Some(column) = self.columns.get(name) {
            return Ok(*column);
        }
        let (is_hash, has_all) = (
            self.schema.key_type == KeyType::Hash,
            self.projection.has_all,
        );
        let field = self.schema.field(name).map(|(_, field)| field);
        if self.is_grouped || !(field.is_some() || name == b"__key" || is_hash && has_all) {
            return Err(Error::Invalid(format!(
                "Property `{}` not loaded nor in pipeline",
                excerpt(name)
            )));
        }
        let column = self.load(name, name)?;
        if is_hash && !has_all && field.is_some_and(is_normalized) {
            (self.plan.fields).insert(name.to_vec(), Target::LowerCase(column.cell));
        }
        Ok(column)
    }

    /// The cell to compute with or sort by.
    fn operand(&mut self, name: &[u8]) -> Result<usize, Error> {
        let column = self.column(name)?;
        if !column.is_array {
            return Ok(column.cell);
        }
        let cell = self.new_cell()?;
        self.plan.steps.push(Step::FirstMatch(column.cell, cell));
        Ok(cell)
    }

    fn operands(&mut self, expression: &Expression) -> Result<Vec<usize>, Error> {
        let operand = |name: &Vec<u8>| match name == MATCHED_TERMS {
            true => self.matched_terms(),
            false => self.operand(name),
        };
        expression.properties().iter().map(operand).collect()
    }

    /// A cell without a name. As in Redis, a group has matched no terms.
    fn matched_terms(&mut self) -> Result<usize, Error> {
        let cell = self.new_cell()?;
        match self.is_grouped {
            true => {
                self.plan
                    .steps
                    .push(Step::Apply(Expression::parse(b"NULL")?, Vec::new(), cell));
            }
            false => self.plan.sources.push((cell, Source::Terms)),
        }
        Ok(cell)
    }

    fn sort_key(&mut self, name: &[u8], is_descending: bool) -> Result<SortKey, Error> {
        (self.operand(name)).map(|cell| SortKey {
            cell,
            is_descending,
        })
    }

    fn arrange(&mut self, arrangement: &Arrangement<'_>) -> Result<Step, Error> {
        let keys = (arrangement.keys.iter())
            .map(|(name, is_descending)| self.sort_key(name, *is_descending));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let count = arrangement.count.unwrap_or(SORTED_ROWS);
        let range = arrangement.offset..arrangement.offset.saturating_add(count);
        Ok(if range.is_empty() {
            Step::Limit(0..0)
        } else if keys.is_empty() {
            Step::Limit(range)
        } else {
            Step::Sort(keys, range)
        })
    }

    fn group(&mut self, keys: &[&[u8]], reducers: &[Reduce<'_>]) -> Result<Step, Error> {
        let (mut grouping, mut results) = (Grouping::default(), Vec::new());
        for name in keys {
            let column = self.column(name)?;
            grouping.keys.push(column.cell);
            results.push((name.to_vec(), column.is_array));
        }
        for reduce in reducers {
            let (reducer, is_array) = self.reducer(reduce)?;
            grouping.reducers.push(reducer);
            results.push((alias(reduce), is_array));
        }
        // No field that the steps do not name survives.
        self.projection.has_all = false;
        (self.is_grouped, self.width) = (true, 0);
        self.columns.clear();
        for (name, is_array) in results {
            if self.columns.contains_key(&name) {
                return Err(Error::Invalid(format!(
                    "Property `{}` specified more than once",
                    excerpt(&name)
                )));
            }
            self.define(&name, is_array)?;
        }
        Ok(Step::Group(grouping))
    }

    /// With [`Column::is_array`] of its result.
    fn reducer(&mut self, reduce: &Reduce<'_>) -> Result<(Reducer, bool), Error> {
        let function = reduce.function.to_ascii_uppercase();
        let args: Vec<_> = reduce.args.iter().map(|arg| without_at(arg)).collect();
        let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let reducer = match (function.as_slice(), args.as_slice()) {
            (b"COUNT", []) => Reducer::Count(0),
            (b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH" | b"TOLIST", [name]) => {
                Reducer::distinct(self.column(name)?.cell, function == b"TOLIST")
            }
            (b"QUANTILE", [name, fraction, resolution @ ..]) if resolution.len() <= 1 => {
                let fraction = number(fraction, "QUANTILE")?;
                if !(0.0..=1.0).contains(&fraction) {
                    return Err(bad("QUANTILE", "Percentage must be between 0.0 and 1.0"));
                }
                Reducer::quantile(self.operand(name)?, fraction)
            }
            (b"RANDOM_SAMPLE", [name, size]) => {
                let size = number(size, "RANDOM_SAMPLE")?;
                at_most(size, SAMPLE_MAX, "values in a RANDOM_SAMPLE")?;
                Reducer::sample(self.column(name)?.cell, size)
            }
            (b"FIRST_VALUE", [name, order @ ..]) => {
                let column = self.column(name)?;
                let by = match order {
                    [] => None,
                    [by, key] if is(by, "BY") => Some(self.sort_key(key, false)?),
                    [by, key, way] if is(by, "BY") && (is(way, "ASC") || is(way, "DESC")) => {
                        Some(self.sort_key(key, is(way, "DESC"))?)
                    }
                    _ => {
                        return Err(bad(
                            "FIRST_VALUE",
                            "Expected BY, a property, and ASC or DESC",
                        ));
                    }
                };
                return Ok((Reducer::first(column.cell, by), column.is_array));
            }
            (b"MIN" | b"MAX", [name]) => {
                Reducer::Extreme(self.sort_key(name, function == b"MAX")?, None)
            }
            (b"COLLECT", _) => return Err(Error::Invalid("COLLECT is not supported".into())),
            (b"SUM" | b"AVG", [name]) => Reducer::sum(self.operand(name)?, function == b"AVG"),
            (b"STDDEV", [name]) => Reducer::Deviation(self.operand(name)?, Spread::default()),
            _ => {
                let (function, count) = (excerpt(reduce.function), args.len());
                return Err(Error::Invalid(format!(
                    "No such reducer: {function} with {count} arguments"
                )));
            }
        };
        Ok((reducer, false))
    }
}

fn is_normalized(field: &Field) -> bool {
    let ignores_case = matches!(
        field.kind,
        FieldKind::Text { .. }
            | FieldKind::Tag {
                is_case_sensitive: false,
                ..
            }
    );
    ignores_case && field.is_sortable && !field.is_unnormalized
}

fn alias(reduce: &Reduce<'_>) -> Vec<u8> {
    let generated = || {
        let args: Vec<_> = reduce.args.iter().map(|arg| without_at(arg)).collect();
        [b"__generated_alias", reduce.function, &args.join(&b',')]
            .concat()
            .to_ascii_lowercase()
    };
    reduce.alias.map_or_else(generated, <[u8]>::to_vec)
}
