//! A row between two steps, the order of its values, and the memory of the rows that steps keep.

use std::cmp::Ordering;

use crate::content::Fields;
use crate::{Error, Value};

/// About what the allocator and a collection add to each item.
pub(super) const ITEM_BYTES: usize = 32;

#[derive(Default)]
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

    pub(super) fn set(&mut self, cell: usize, value: Option<Value>) {
        if let Some(old) = self.cells.get_mut(cell) {
            *old = value;
        } else {
            self.cells.reserve(cell + 1 - self.cells.len());
            self.cells.resize_with(cell, || None);
            self.cells.push(value);
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let cells = (0..self.cells.capacity()).map(|cell| self.or_null(cell).memory_bytes());
        ITEM_BYTES + cells.sum::<usize>() + fields_bytes(&self.rest)
    }
}

pub(super) fn fields_bytes(fields: &Fields) -> usize {
    let each = (fields.iter()).map(|(name, value)| ITEM_BYTES + name.len() + value.memory_bytes());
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
    fn cmp(&self, other: &Ordered) -> Ordering {
        self.0.compare(&other.0)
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
