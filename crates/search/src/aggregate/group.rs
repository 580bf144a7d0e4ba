//! `GROUPBY`: the reducers of each distinct key, in the order of the keys.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use base::field::Fields;

use super::reducer::{Reducer, Resized};
use super::row::{Drained, ITEM_BYTES, Memory, Ordered, Row, invalid_part, search_steps};
use crate::{Error, Value, Work};

/// Its rows have the keys, and then the results of the reducers.
#[derive(Clone, Debug, Default)]
pub(super) struct Grouping {
    pub(super) keys: Vec<usize>,
    /// Each group starts with a copy.
    pub(super) reducers: Vec<Reducer>,
}

impl Grouping {
    /// The keys of the groups that a row joins: one for each combination of the items of its lists. An empty list counts as null.
    pub(super) fn keys_of<'r>(
        &'r self,
        row: &'r Row,
    ) -> impl Iterator<Item = impl Iterator<Item = &'r Value>> {
        let choices = self.keys.iter().map(|cell| match row.or_null(*cell) {
            Value::List(items) if items.is_empty() => &[Value::Null],
            Value::List(items) => items.as_slice(),
            value => std::slice::from_ref(value),
        });
        let count =
            (choices.clone()).fold(1, |count: usize, items| count.saturating_mul(items.len()));
        (0..count).map(move |mut combination| {
            choices.clone().map(move |items| {
                if let [only] = items {
                    return only;
                }
                let item = &items[combination % items.len()];
                combination /= items.len();
                item
            })
        })
    }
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

fn key_bytes(key: &[Ordered]) -> usize {
    key.iter().map(|part| part.0.memory_bytes()).sum()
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

    pub(super) fn add(
        &mut self,
        row: &Row,
        memory: &mut Memory,
        work: &mut Work,
    ) -> Result<(), Error> {
        for key in self.grouping.keys_of(row) {
            self.key.clear();
            self.key.extend(key.cloned().map(Ordered));
            self.update(memory, work, |reducer, work| reducer.add(row, work))?;
        }
        Ok(())
    }

    /// Adds a [partial group](super::partial).
    pub(super) fn merge(
        &mut self,
        record: &[u8],
        memory: &mut Memory,
        work: &mut Work,
    ) -> Result<(), Error> {
        let mut fields = Fields(record);
        self.key.clear();
        for _ in &self.grouping.keys {
            (self.key).push(Ordered(fields.read("key").map_err(invalid_part)?));
        }
        work.spend(20)?;
        self.update(memory, work, |reducer, work| {
            reducer.merge(&mut fields, work)
        })
    }

    /// Changes each reducer of the group of [`Groups::key`].
    fn update(
        &mut self,
        memory: &mut Memory,
        work: &mut Work,
        mut change: impl FnMut(&mut Reducer, &mut Work) -> Result<Resized, Error>,
    ) -> Result<(), Error> {
        let key_bytes = key_bytes(&self.key);
        work.spend(key_bytes as u64 / 16 + search_steps(self.groups.len(), key_bytes))?;
        self.respell(memory)?;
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
            let (added, freed) = change(reducer, work)?;
            group.bytes = group.bytes + added - freed;
            memory.release(freed);
            memory.hold(added)?;
        }
        Ok(())
    }

    /// Makes [`Groups::key`] the key of its group, if its [spelling](Value::compare_spelling) comes first.
    fn respell(&mut self, memory: &mut Memory) -> Result<(), Error> {
        let has_one_spelling = |part: &Ordered| matches!(part.0, Value::Text(_) | Value::Null);
        let precedes = |(old, _): (&Vec<Ordered>, _)| {
            let each = (self.key.iter().zip(old)).map(|(new, old)| new.0.compare_spelling(&old.0));
            each.fold(Ordering::Equal, Ordering::then).is_lt()
        };
        if !self.key.iter().all(has_one_spelling)
            && (self.groups.get_key_value(&self.key)).is_some_and(precedes)
            && let Some((old, mut group)) = self.groups.remove_entry(&self.key)
        {
            let (added, freed) = (key_bytes(&self.key), key_bytes(&old));
            group.bytes = group.bytes + added - freed;
            self.groups.insert(self.key.clone(), group);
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
