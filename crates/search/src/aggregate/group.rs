//! `GROUPBY`: the reducers of each distinct key, in the order of the keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::reducer::Reducer;
use super::row::{Drained, ITEM_BYTES, Memory, Ordered, Row, search_steps};
use crate::{Error, Value, Work};

/// Its rows have the keys, and then the results of the reducers.
#[derive(Clone, Debug, Default)]
pub(super) struct Grouping {
    pub(super) keys: Vec<usize>,
    /// Each group starts with a copy.
    pub(super) reducers: Vec<Reducer>,
}

pub(super) struct Groups<'p> {
    grouping: &'p Grouping,
    groups: BTreeMap<Vec<Ordered>, Group>,
    /// The results of the first group's reducers that have finished.
    results: Vec<Value>,
}

struct Group {
    reducers: Vec<Reducer>,
    bytes: usize,
}

impl<'p> Groups<'p> {
    pub(super) fn new(grouping: &'p Grouping) -> Groups<'p> {
        Groups {
            grouping,
            groups: BTreeMap::new(),
            results: Vec::new(),
        }
    }

    /// A row whose keys are lists joins a group for each combination of their items. An empty list counts as null.
    pub(super) fn add(
        &mut self,
        row: &Row,
        memory: &mut Memory,
        work: &mut Work,
    ) -> Result<(), Error> {
        let choices: Vec<&[Value]> = (self.grouping.keys.iter())
            .map(|cell| match row.or_null(*cell) {
                Value::List(items) if items.is_empty() => &[Value::Null],
                Value::List(items) => items.as_slice(),
                value => std::slice::from_ref(value),
            })
            .collect();
        let count =
            (choices.iter()).fold(1, |count: usize, items| count.saturating_mul(items.len()));
        for mut combination in 0..count {
            let key = choices.iter().map(|items| {
                let item = &items[combination % items.len()];
                combination /= items.len();
                Ordered(item.clone())
            });
            self.add_to(key.collect(), row, memory, work)?;
        }
        Ok(())
    }

    fn add_to(
        &mut self,
        key: Vec<Ordered>,
        row: &Row,
        memory: &mut Memory,
        work: &mut Work,
    ) -> Result<(), Error> {
        let key_bytes: usize = key.iter().map(|part| part.0.memory_bytes()).sum();
        work.spend(key_bytes as u64 / 16 + search_steps(self.groups.len(), key_bytes))?;
        let group = match self.groups.entry(key) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let reducers = self.grouping.reducers.clone();
                let bytes = 4 * ITEM_BYTES + key_bytes + size_of_val(reducers.as_slice());
                memory.hold(bytes)?;
                entry.insert(Group { reducers, bytes })
            }
        };
        for reducer in &mut group.reducers {
            let (added, freed) = reducer.add(row, work)?;
            group.bytes = group.bytes + added - freed;
            memory.release(freed);
            memory.hold(added)?;
        }
        Ok(())
    }

    pub(super) fn drain(&mut self, memory: &mut Memory, work: &mut Work) -> Result<Drained, Error> {
        let Some(mut first) = self.groups.first_entry() else {
            return Ok(Drained::Done);
        };
        if let Some(reducer) = first.get_mut().reducers.get_mut(self.results.len()) {
            self.results.extend(reducer.finish(work)?);
            return Ok(Drained::Pending);
        }
        let (key, group) = first.remove_entry();
        memory.release(group.bytes);
        let values = key
            .into_iter()
            .map(|part| part.0)
            .chain(self.results.drain(..));
        Ok(Drained::Row(Row {
            cells: values.map(Some).collect(),
            rest: Vec::new(),
        }))
    }
}
