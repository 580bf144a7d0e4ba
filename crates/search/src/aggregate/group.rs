//! `GROUPBY`: the reducers of each distinct key, in the order of the keys.

use std::collections::BTreeMap;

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
    /// The key of the group that a row joins. Its allocation is reused.
    key: Vec<Ordered>,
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
            key: Vec::new(),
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
        let grouping = self.grouping;
        let choices = grouping.keys.iter().map(|cell| match row.or_null(*cell) {
            Value::List(items) if items.is_empty() => &[Value::Null],
            Value::List(items) => items.as_slice(),
            value => std::slice::from_ref(value),
        });
        let count =
            (choices.clone()).fold(1, |count: usize, items| count.saturating_mul(items.len()));
        for mut combination in 0..count {
            let key = choices.clone().map(|items| {
                let item = &items[combination % items.len()];
                combination /= items.len();
                Ordered(item.clone())
            });
            self.key.clear();
            self.key.extend(key);
            self.add_to_key(row, memory, work)?;
        }
        Ok(())
    }

    fn add_to_key(&mut self, row: &Row, memory: &mut Memory, work: &mut Work) -> Result<(), Error> {
        let key_bytes: usize = self.key.iter().map(|part| part.0.memory_bytes()).sum();
        work.spend(key_bytes as u64 / 16 + search_steps(self.groups.len(), key_bytes))?;
        let group = match self.groups.get_mut(&self.key) {
            Some(group) => group,
            None => {
                let reducers = self.grouping.reducers.clone();
                let bytes = 4 * ITEM_BYTES + key_bytes + size_of_val(reducers.as_slice());
                memory.hold(bytes)?;
                let entry = self.groups.entry(Vec::from_iter(self.key.drain(..)));
                entry.or_insert(Group { reducers, bytes })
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
