//! The functions of `REDUCE`, each with its state for one group.
//!
//! Only `COUNT` and `FIRST_VALUE` take rows in which the property is missing or null. The numeric ones skip what is no number,
//! and give 0 if nothing is left.
//!
//! The result of one that [can merge](Reducer::can_merge) does not depend on the order of its rows: sums are exact, and of equal numbers
//! the first [spelling](Value::compare_spelling) is kept.

use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use base::Rng;
use base::field::{DecodeError, Fields};
use base::layout::{Layout, Plain};

use super::row::{ITEM_BYTES, Ordered, Row, SortKey, invalid_part, search_steps};
use super::sum::ExactSum;
use crate::{Error, Value, Work};

/// The first node of a B-tree, which has space for 11 items.
const TREE_BYTES: usize = 448;

/// The bytes of memory that a change has taken, and those that it has freed.
pub(super) type Resized = (usize, usize);

/// `cell` is that of the property that it reduces.
#[derive(Clone, Debug)]
pub(super) enum Reducer {
    Count(u64),
    /// `SUM`, or `AVG` if it `is_mean`.
    Sum {
        cell: usize,
        is_mean: bool,
        count: u64,
        sum: ExactSum,
    },
    /// `STDDEV` of a cell.
    Deviation(usize, Spread),
    /// `MIN` or `MAX`, as it is stored.
    Extreme(SortKey, Option<Value>),
    Distinct {
        cell: usize,
        values: BTreeSet<Ordered>,
        /// Finishing moves the values here: to their number, or for `TOLIST` to a list.
        result: Value,
    },
    /// The smallest number that at least that fraction of all do not exceed.
    Quantile {
        cell: usize,
        fraction: f64,
        counts: BTreeMap<Ordered, u64>,
        total: u64,
        /// So many have been removed while finishing.
        passed: u64,
        result: Value,
    },
    First {
        cell: usize,
        by: Option<SortKey>,
        /// The sort key and the value.
        best: Option<Box<(Value, Value)>>,
    },
    /// Reservoir sampling with a fixed seed.
    Sample {
        cell: usize,
        size: usize,
        seen: u64,
        values: Vec<Value>,
    },
}

impl Reducer {
    pub(super) fn sum(cell: usize, is_mean: bool) -> Reducer {
        Reducer::Sum {
            cell,
            is_mean,
            count: 0,
            sum: ExactSum::default(),
        }
    }

    pub(super) fn distinct(cell: usize, is_listed: bool) -> Reducer {
        let result = if is_listed {
            Value::List(Vec::new())
        } else {
            Value::Number(0.0)
        };
        Reducer::Distinct {
            cell,
            values: BTreeSet::new(),
            result,
        }
    }

    pub(super) fn quantile(cell: usize, fraction: f64) -> Reducer {
        Reducer::Quantile {
            cell,
            fraction,
            counts: BTreeMap::new(),
            total: 0,
            passed: 0,
            result: Value::Number(0.0),
        }
    }

    pub(super) fn first(cell: usize, by: Option<SortKey>) -> Reducer {
        Reducer::First {
            cell,
            by,
            best: None,
        }
    }

    pub(super) fn sample(cell: usize, size: usize) -> Reducer {
        Reducer::Sample {
            cell,
            size,
            seen: 0,
            values: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn add(&mut self, row: &Row, work: &mut Work) -> Result<Resized, Error> {
        work.spend(2)?;
        match self {
            Reducer::Count(count) => *count += 1,
            Reducer::Sum {
                cell, count, sum, ..
            } => {
                let value = row.or_null(*cell);
                work.spend(value.memory_bytes() as u64 / 16)?;
                if let Some(number) = value.to_number() {
                    let before = sum.memory_bytes();
                    sum.add(number);
                    *count += 1;
                    return Ok((sum.memory_bytes(), before));
                }
            }
            Reducer::Extreme(SortKey { cell, .. }, _)
            | Reducer::Distinct { cell, .. }
            | Reducer::Quantile { cell, .. } => {
                let value = row.or_null(*cell);
                return self.include(Cow::Borrowed(value), 1, work);
            }
            Reducer::Deviation(..) | Reducer::First { .. } | Reducer::Sample { .. } => {
                return self.add_in_order(row, work);
            }
        }
        Ok((0, 0))
    }

    /// Adds a value that so many rows have, to a reducer that keeps values in any order.
    fn include(
        &mut self,
        value: Cow<'_, Value>,
        times: u64,
        work: &mut Work,
    ) -> Result<Resized, Error> {
        let entry_bytes = |count: usize, value: &Value| {
            value.memory_bytes() + if count == 0 { TREE_BYTES } else { ITEM_BYTES }
        };
        match self {
            Reducer::Extreme(by, best) => {
                let is_better = |new: &Value| {
                    let order = |best| by.compare(new, best).then(new.compare_spelling(best));
                    new.number().is_some_and(|it| !it.is_nan())
                        && best.as_ref().is_none_or(|best| order(best).is_lt())
                };
                let new = match read(&value, 0, work)? {
                    text @ Value::Text(_) => text.to_numeral().filter(is_better),
                    other => is_better(other).then(|| other.clone()),
                };
                if let Some(new) = new {
                    return Ok((
                        new.memory_bytes(),
                        best.replace(new).map_or(0, |it| it.memory_bytes()),
                    ));
                }
            }
            Reducer::Distinct { values, .. } if *value != Value::Null => {
                let bytes = entry_bytes(values.len(), read(&value, values.len(), work)?);
                let new = Ordered(value.into_owned());
                // A text has one spelling.
                if let Value::Text(_) = new.0 {
                    return Ok((bytes * usize::from(values.insert(new)), 0));
                }
                let resized = match values.get(&new) {
                    None => (bytes, 0),
                    Some(old) if new.0.compare_spelling(&old.0).is_lt() => {
                        (new.0.memory_bytes(), old.0.memory_bytes())
                    }
                    Some(_) => return Ok((0, 0)),
                };
                values.replace(new);
                return Ok(resized);
            }
            Reducer::Quantile { counts, total, .. } => {
                let Some(new) = read(&value, counts.len(), work)?.to_numeral() else {
                    return Ok((0, 0));
                };
                *total = total.saturating_add(times);
                let (known, bytes) = (counts.len(), new.memory_bytes());
                match counts.entry(Ordered(new.clone())) {
                    Entry::Vacant(entry) => {
                        entry.insert(times);
                        return Ok((entry_bytes(known, &new), 0));
                    }
                    Entry::Occupied(entry) if new.compare_spelling(&entry.key().0).is_lt() => {
                        let (old, count) = entry.remove_entry();
                        counts.insert(Ordered(new), count.saturating_add(times));
                        return Ok((bytes, old.0.memory_bytes()));
                    }
                    Entry::Occupied(mut entry) => {
                        entry.insert(entry.get().saturating_add(times));
                    }
                }
            }
            _ => {}
        }
        Ok((0, 0))
    }

    /// The cell whose values it may return as they are stored.
    pub(super) fn kept_cell(&self) -> Option<usize> {
        match self {
            Reducer::Count(_) | Reducer::Sum { .. } | Reducer::Deviation(..) => None,
            Reducer::Extreme(SortKey { cell, .. }, _)
            | Reducer::Distinct { cell, .. }
            | Reducer::Quantile { cell, .. }
            | Reducer::First { cell, .. }
            | Reducer::Sample { cell, .. } => Some(*cell),
        }
    }

    /// Whether its rows can be reduced in parts, and in any order.
    pub(super) fn can_merge(&self) -> bool {
        !matches!(
            self,
            Reducer::Deviation(..) | Reducer::First { .. } | Reducer::Sample { .. }
        )
    }

    /// Encodes the state of one that can merge. That of `COUNT` is a u64, and that of a sum its count u64 and its [`ExactSum`].
    /// The others have the count u32 of their values, and each value with the number u64 of its rows.
    pub(super) fn put_state(&self, out: &mut Vec<u8>) {
        let mut put_values = |values: &mut dyn ExactSizeIterator<Item = (&Value, u64)>| {
            Plain::put(&(values.len() as u32), out);
            for (value, times) in values {
                Plain::put(value, out);
                Plain::put(&times, out);
            }
        };
        match self {
            Reducer::Count(count) => Plain::put(count, out),
            Reducer::Sum { count, sum, .. } => {
                Plain::put(count, out);
                Plain::put(sum, out);
            }
            Reducer::Extreme(_, best) => put_values(&mut best.iter().map(|it| (it, 1))),
            Reducer::Distinct { values, .. } => put_values(&mut values.iter().map(|it| (&it.0, 1))),
            Reducer::Quantile { counts, .. } => {
                put_values(&mut counts.iter().map(|(value, times)| (&value.0, *times)));
            }
            _ => unreachable!("it cannot merge"),
        }
    }

    /// Adds the rows of an [encoded state](Reducer::put_state).
    pub(super) fn merge(
        &mut self,
        state: &mut Fields<'_>,
        work: &mut Work,
    ) -> Result<Resized, Error> {
        work.spend(10)?;
        let mut add_count = |count: &mut u64| {
            *count = count.saturating_add(state.read("count").map_err(invalid_part)?);
            Ok::<_, Error>((0, 0))
        };
        match self {
            Reducer::Count(count) => add_count(count),
            Reducer::Sum { count, sum, .. } => {
                add_count(count)?;
                let before = sum.memory_bytes();
                sum.merge(&state.read("sum").map_err(invalid_part)?);
                Ok((sum.memory_bytes(), before))
            }
            _ if self.can_merge() => {
                let mut change = 0;
                for _ in 0..state.read::<u32>("values").map_err(invalid_part)? {
                    let value: Value = state.read("value").map_err(invalid_part)?;
                    let times = state.read("rows").map_err(invalid_part)?;
                    let (added, freed) = self.include(Cow::Owned(value), times, work)?;
                    change += added.cast_signed() - freed.cast_signed();
                }
                Ok((change.max(0).unsigned_abs(), change.min(0).unsigned_abs()))
            }
            _ => Err(invalid_part(DecodeError::Value("reducer"))),
        }
    }

    /// Adds a row to one that cannot merge.
    fn add_in_order(&mut self, row: &Row, work: &mut Work) -> Result<Resized, Error> {
        let mut read = |cell: usize| read(row.or_null(cell), 0, work);
        match self {
            Reducer::Deviation(cell, spread) => {
                if let Some(number) = read(*cell)?.to_number() {
                    spread.add(number);
                }
            }
            Reducer::First { cell, by, best } => {
                let key = by.map_or(Ok(&Value::Null), |by| read(by.cell))?;
                if (best.as_ref())
                    .is_none_or(|best| by.is_some_and(|by| by.compare(key, &best.0).is_lt()))
                {
                    let bytes =
                        |pair: &(Value, Value)| pair.0.memory_bytes() + pair.1.memory_bytes();
                    let new = Box::new((key.clone(), read(*cell)?.clone()));
                    return Ok((bytes(&new), best.replace(new).as_deref().map_or(0, bytes)));
                }
            }
            Reducer::Sample {
                cell,
                size,
                seen,
                values,
            } => {
                let value = read(*cell)?;
                if *value == Value::Null {
                    return Ok((0, 0));
                }
                *seen += 1;
                if values.len() < *size {
                    return Ok((values.push_mut(value.clone()).memory_bytes(), 0));
                }
                if let Some(old) = values.get_mut(Rng::of(0, *seen).below(*seen) as usize) {
                    return Ok((
                        value.memory_bytes(),
                        mem::replace(old, value.clone()).memory_bytes(),
                    ));
                }
            }
            _ => unreachable!("it can merge"),
        }
        Ok((0, 0))
    }

    /// The result, or `None` after a step towards it. A tree is taken apart item by item, because even dropping it takes long.
    pub(super) fn finish(&mut self, work: &mut Work) -> Result<Option<Value>, Error> {
        work.spend(10)?;
        Ok(Some(match self {
            Reducer::Count(count) => Value::Number(*count as f64),
            Reducer::Sum {
                is_mean: true,
                count,
                sum,
                ..
            } => Value::Number(sum.mean(*count)),
            Reducer::Sum { sum, .. } => Value::Number(sum.rounded()),
            Reducer::Deviation(_, spread) => Value::Number(spread.deviation()),
            Reducer::Extreme(_, best) => best.take().unwrap_or(Value::Number(0.0)),
            Reducer::Distinct { values, result, .. } => {
                match (values.pop_first(), result) {
                    (None, result) => return Ok(Some(mem::take(result))),
                    (Some(value), Value::List(items)) => items.push(value.0),
                    (Some(_), count) => {
                        *count = Value::Number(count.to_number().unwrap_or(0.0) + 1.0);
                    }
                }
                return Ok(None);
            }
            Reducer::Quantile {
                fraction,
                counts,
                total,
                passed,
                result,
                ..
            } => {
                let Some((Ordered(number), count)) = counts.pop_first() else {
                    return Ok(Some(mem::take(result)));
                };
                if *passed == 0 || (*passed as f64) < *fraction * *total as f64 {
                    *result = number;
                }
                *passed = passed.saturating_add(count);
                return Ok(None);
            }
            Reducer::First { best, .. } => best.take().map_or(Value::Null, |best| best.1),
            Reducer::Sample { values, .. } => Value::List(mem::take(values)),
        }))
    }
}

/// Spends the steps to read a value, and to find its place among so many.
fn read<'v>(value: &'v Value, among: usize, work: &mut Work) -> Result<&'v Value, Error> {
    let bytes = value.memory_bytes();
    work.spend(bytes as u64 / 16 + search_steps(among, bytes))
        .map(|()| value)
}

/// What `STDDEV` needs to know of its numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Spread {
    count: f64,
    mean: f64,
    /// The sum of the squared differences from the mean, by Welford's method.
    squares: f64,
}

impl Spread {
    fn add(&mut self, number: f64) {
        self.count += 1.0;
        let difference = number - self.mean;
        self.mean += difference / self.count;
        self.squares += difference * (number - self.mean);
    }

    /// That of a sample.
    fn deviation(&self) -> f64 {
        libm::sqrt(self.squares / (self.count - 1.0).max(1.0))
    }
}
