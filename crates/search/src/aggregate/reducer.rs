//! The functions of `REDUCE`, each with its state for one group.
//!
//! Only `COUNT` and `FIRST_VALUE` take rows in which the property is missing or null. The numeric ones skip what is no number,
//! and give 0 if nothing is left.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use base::Rng;

use super::row::{ITEM_BYTES, Ordered, Row, SortKey, search_steps};
use crate::{Error, Value, Work};

/// The first node of a B-tree, which has space for 11 items.
const TREE_BYTES: usize = 448;

/// `cell` is that of the property that it reduces.
#[derive(Clone, Debug)]
pub(super) enum Reducer {
    Count(u64),
    /// The cell, the state, and its result.
    Statistic(usize, Summary, fn(&Summary) -> f64),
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

    /// Returns the bytes of memory that it has taken, and those that it has freed.
    pub(super) fn add(&mut self, row: &Row, work: &mut Work) -> Result<(usize, usize), Error> {
        work.spend(2)?;
        let mut read = |cell: usize, among: usize| {
            let value = row.or_null(cell);
            let bytes = value.memory_bytes();
            work.spend(bytes as u64 / 16 + search_steps(among, bytes))
                .map(|()| value)
        };
        let entry_bytes = |count: usize, value: &Value| {
            value.memory_bytes() + if count == 1 { TREE_BYTES } else { ITEM_BYTES }
        };
        match self {
            Reducer::Count(count) => *count += 1,
            Reducer::Statistic(cell, summary, _) => {
                if let Some(number) = read(*cell, 0)?.to_number() {
                    summary.add(number);
                }
            }
            Reducer::Extreme(by, best) => {
                let is_better = |new: &Value| {
                    new.number().is_some_and(|it| !it.is_nan())
                        && best
                            .as_ref()
                            .is_none_or(|best| by.compare(new, best).is_lt())
                };
                if let Some(new) = read(by.cell, 0)?.to_numeral().filter(is_better) {
                    return Ok((
                        new.memory_bytes(),
                        best.replace(new).map_or(0, |it| it.memory_bytes()),
                    ));
                }
            }
            Reducer::Distinct { cell, values, .. } => {
                let value = read(*cell, values.len())?;
                if *value != Value::Null && values.insert(Ordered(value.clone())) {
                    return Ok((entry_bytes(values.len(), value), 0));
                }
            }
            Reducer::Quantile {
                cell,
                counts,
                total,
                ..
            } => {
                if let Some(number) = read(*cell, counts.len())?.to_numeral() {
                    let count = counts.entry(Ordered(number.clone())).or_default();
                    (*count, *total) = (*count + 1, *total + 1);
                    if *count == 1 {
                        return Ok((entry_bytes(counts.len(), &number), 0));
                    }
                }
            }
            Reducer::First { cell, by, best } => {
                let key = by.map_or(Ok(&Value::Null), |by| read(by.cell, 0))?;
                if (best.as_ref())
                    .is_none_or(|best| by.is_some_and(|by| by.compare(key, &best.0).is_lt()))
                {
                    let bytes =
                        |pair: &(Value, Value)| pair.0.memory_bytes() + pair.1.memory_bytes();
                    let new = Box::new((key.clone(), read(*cell, 0)?.clone()));
                    return Ok((bytes(&new), best.replace(new).as_deref().map_or(0, bytes)));
                }
            }
            Reducer::Sample {
                cell,
                size,
                seen,
                values,
            } => {
                let value = read(*cell, 0)?;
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
        }
        Ok((0, 0))
    }

    /// The result, or `None` after a step towards it. A tree is taken apart item by item, because even dropping it takes long.
    pub(super) fn finish(&mut self, work: &mut Work) -> Result<Option<Value>, Error> {
        work.spend(10)?;
        Ok(Some(match self {
            Reducer::Count(count) => Value::Number(*count as f64),
            Reducer::Statistic(_, summary, result) => Value::Number(result(summary)),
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
                *passed += count;
                return Ok(None);
            }
            Reducer::First { best, .. } => best.take().map_or(Value::Null, |best| best.1),
            Reducer::Sample { values, .. } => Value::List(mem::take(values)),
        }))
    }
}

/// What `SUM`, `AVG` and `STDDEV` need to know of their numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    count: f64,
    sum: f64,
    mean: f64,
    /// The sum of the squared differences from the mean, by Welford's method.
    squares: f64,
}

impl Summary {
    /// The result of the reducer with that name in upper case. `STDDEV` is that of a sample.
    pub(super) fn by_name(name: &[u8]) -> Option<fn(&Summary) -> f64> {
        Some(match name {
            b"SUM" => |it| it.sum,
            b"AVG" => |it| it.sum / it.count.max(1.0),
            b"STDDEV" => |it| libm::sqrt(it.squares / (it.count - 1.0).max(1.0)),
            _ => return None,
        })
    }

    fn add(&mut self, number: f64) {
        self.count += 1.0;
        self.sum += number;
        let difference = number - self.mean;
        self.mean += difference / self.count;
        self.squares += difference * (number - self.mean);
    }
}
