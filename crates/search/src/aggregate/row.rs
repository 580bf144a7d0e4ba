//! A row between two steps, the order of its values, and the memory of the rows that steps keep.

use std::cmp::Ordering;

use base::field::DecodeError;

use crate::content::Fields;
use crate::expression::ROW_STEPS_MAX;
use crate::{Error, Value, Work};

/// About what the allocator and a collection add to each item.
pub(super) const ITEM_BYTES: usize = 32;

#[derive(Clone, Default)]
pub(super) struct Row {
    /// A missing property is `None`, or beyond the end.
    pub(super) cells: Vec<Option<Value>>,
    /// The other fields of `LOAD *`.
    pub(super) rest: Fields,
}

impl Row {
    pub(super) fn get(&self, cell: usize) -> Option<&Value> {
        self.cells.get(cell)?.as_ref()
    }

    pub(super) fn or_null(&self, cell: usize) -> &Value {
        self.get(cell).unwrap_or(&Value::Null)
    }

    #[inline]
    pub(super) fn cell_mut(&mut self, cell: usize) -> &mut Option<Value> {
        if cell >= self.cells.len() {
            self.widen(cell + 1);
        }
        &mut self.cells[cell]
    }

    #[inline(never)]
    fn widen(&mut self, width: usize) {
        self.cells.resize_with(width, || None);
    }

    /// Drops its values, and keeps its memory.
    pub(super) fn clear(&mut self) {
        self.cells.clear();
        self.rest.clear();
    }

    #[inline]
    pub(super) fn set(&mut self, cell: usize, value: Option<Value>) {
        *self.cell_mut(cell) = value;
    }

    pub(super) fn compare(&self, other: &Row, keys: &[SortKey]) -> Ordering {
        (keys.iter())
            .map(|key| key.compare(self.or_null(key.cell), other.or_null(key.cell)))
            .find(|order| order.is_ne())
            .unwrap_or(Ordering::Equal)
    }

    /// The steps to find its place among so many rows.
    pub(super) fn sort_steps(&self, keys: &[SortKey], count: usize) -> u64 {
        let each = keys.iter().map(|key| self.or_null(key.cell));
        each.map(|value| search_steps(count, value.memory_bytes()))
            .sum()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let cells = (0..self.cells.capacity()).map(|cell| self.or_null(cell).memory_bytes());
        ITEM_BYTES + cells.sum::<usize>() + fields_bytes(&self.rest)
    }
}

/// Does the work for one row, within [`ROW_STEPS_MAX`].
#[inline]
pub(super) fn within_row_steps(
    work: &mut Work,
    run: impl FnOnce(&mut Work) -> Result<(), Error>,
) -> Result<(), Error> {
    let allowed = work.left().min(ROW_STEPS_MAX);
    let mut row_work = Work::within(allowed);
    let result = run(&mut row_work);
    work.spend(allowed - row_work.left())?;
    match result {
        Err(Error::OutOfWork) if work.left() > 0 => Err(Error::Invalid(format!(
            "A row of an aggregation may take at most {ROW_STEPS_MAX} steps: use simpler expressions or shorter values"
        ))),
        result => result,
    }
}

/// The error for bytes that do not fit the plan.
pub(super) fn invalid_part(_: DecodeError) -> Error {
    Error::Invalid("A shard has returned an invalid row".into())
}

/// The memory of a decoded property.
pub(super) fn property_bytes(name: &[u8], value: &Value) -> usize {
    ITEM_BYTES + name.len() + value.memory_bytes()
}

pub(super) fn fields_bytes(fields: &Fields) -> usize {
    let each = fields.iter().map(|it| property_bytes(&it.0, &it.1));
    size_of::<Fields>() + each.sum::<usize>()
}

/// The progress of a step that kept its rows and now passes them on.
pub(super) enum Drained {
    Row(Row),
    /// It did a little work, and has no row yet.
    Pending,
    Done,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct SortKey {
    pub(super) cell: usize,
    pub(super) is_descending: bool,
}

impl SortKey {
    /// Null is last in both directions.
    pub(super) fn compare(self, one: &Value, other: &Value) -> Ordering {
        match self.is_descending && !matches!((one, other), (Value::Null, _) | (_, Value::Null)) {
            true => other.compare(one),
            false => one.compare(other),
        }
    }
}

/// A value as the key of a B-tree, which unlike a hash table never pauses to grow.
#[derive(Clone, Debug)]
pub(super) struct Ordered(pub(super) Value);

/// Derives the other comparisons of a type from its [`Ord`].
macro_rules! ordered {
    ($type:ty) => {
        impl PartialOrd for $type {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $type {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl Eq for $type {}
    };
}
pub(super) use ordered;

impl Ord for Ordered {
    #[inline]
    fn cmp(&self, other: &Ordered) -> Ordering {
        match (&self.0, &other.0) {
            (Value::Text(one), Value::Text(other)) => one.cmp(other),
            (one, other) => one.compare(other),
        }
    }
}

ordered!(Ordered);

/// The steps to find the place of a key of that size among so many. Most levels miss the cache.
pub(super) fn search_steps(count: usize, key_bytes: usize) -> u64 {
    u64::from((count + 2).ilog2()) * (6 + key_bytes as u64 / 256)
}

pub(super) struct Memory {
    pub(super) used_bytes: usize,
    limit_bytes: usize,
}

impl Memory {
    pub(super) fn within(limit_bytes: usize) -> Memory {
        Memory {
            used_bytes: 0,
            limit_bytes,
        }
    }

    pub(super) fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        self.used_bytes += bytes;
        match self.used_bytes <= self.limit_bytes {
            true => Ok(()),
            false => Err(Error::Invalid(format!(
                "The aggregation needs more than {} bytes of memory: make the query more selective, load fewer fields, or lower its LIMIT",
                self.limit_bytes
            ))),
        }
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.used_bytes -= bytes;
    }
}
