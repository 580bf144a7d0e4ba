//! Infers the order of appends from reads and reported lengths, and from that the dependencies between transactions.

use std::collections::BTreeMap;

use super::graph::{Edge, Graph};
use super::{Anomaly, Kind, Op, Outcome, Transaction, require};

/// All that the history shows of one list. Transactions are named by their positions in the history.
#[derive(Default)]
struct List<'h> {
    /// The transaction that appended each value.
    writers: BTreeMap<u64, usize>,
    /// The known elements by position, and the reverse.
    values: BTreeMap<usize, u64>,
    positions: BTreeMap<u64, usize>,
    /// The longest read; all others are its prefixes.
    longest: &'h [u64],
    /// Each reader with the length that it saw.
    readers: Vec<(usize, usize)>,
}

type Lists<'h> = BTreeMap<&'h str, List<'h>>;

pub(super) fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    let lists = observe(history)?;
    let mut graph = Graph::new(history);
    let mut has_effect: Vec<bool> = history
        .iter()
        .map(|transaction| transaction.returned_us().is_some())
        .collect();
    for (key, list) in &lists {
        for value in list.positions.keys() {
            let writer = list.writers[value];
            let is_aborted = history[writer].outcome == Outcome::Aborted;
            require(!is_aborted, Kind::AbortedRead, || {
                format!("{key} holds {value} of {}", history[writer])
            })?;
            has_effect[writer] = true;
        }
    }
    order_pipelines(history, &mut has_effect, &mut graph)?;
    for (transaction, _) in history.iter().zip(&has_effect).filter(|(_, has)| **has) {
        require(is_consistent(transaction, &lists), Kind::Internal, || {
            transaction.to_string()
        })?;
    }
    for (key, list) in &lists {
        list.check_intermediate_reads(key, history)?;
        list.add_edges(&has_effect, &mut graph);
    }
    graph.check()
}

fn observe(history: &[Transaction]) -> Result<Lists<'_>, Anomaly> {
    let mut lists = Lists::new();
    let ops = || {
        let numbered = history.iter().enumerate();
        numbered.flat_map(|(id, transaction)| transaction.ops.iter().map(move |op| (id, op)))
    };
    for (id, op) in ops() {
        if let Op::Append { key, value, .. } = op {
            let earlier = lists.entry(key).or_default().writers.insert(*value, id);
            require(earlier.is_none(), Kind::ReusedValue, || {
                history[id].to_string()
            })?;
        }
    }
    for (id, op) in ops() {
        let (key, observed) = match op {
            Op::Append {
                key,
                value,
                length: Some(length),
            } => {
                let list = lists.entry(key).or_default();
                (key, list.place(length.saturating_sub(1), *value))
            }
            Op::Read { key, values } => (key, lists.entry(key).or_default().read(id, values)),
            _ => continue,
        };
        observed.map_err(|(kind, value)| Anomaly {
            kind,
            text: format!("{value} in {key}, seen by {}", history[id]),
        })?;
    }
    Ok(lists)
}

/// A write that took effect proves that the writes before it in its pipeline did.
fn order_pipelines(
    history: &[Transaction],
    has_effect: &mut [bool],
    graph: &mut Graph<'_>,
) -> Result<(), Anomaly> {
    let (mut next, mut next_write) = (BTreeMap::new(), BTreeMap::new());
    for (id, transaction) in history.iter().enumerate().rev() {
        let Some(pipeline) = transaction.pipeline else {
            continue;
        };
        let mut ops = transaction.ops.iter();
        let writes = ops.any(|op| matches!(op, Op::Append { .. }));
        if writes && let Some(&later) = next_write.get(&pipeline) {
            let is_aborted = transaction.outcome == Outcome::Aborted;
            require(!is_aborted, Kind::PipelineHole, || {
                format!("{} took effect behind {transaction}", history[later])
            })?;
            has_effect[id] = true;
        }
        if !has_effect[id] {
            continue;
        }
        if writes {
            next_write.insert(pipeline, id);
        }
        if let Some(later) = next.insert(pipeline, id) {
            graph.add(id, later, Edge::Pipeline);
        }
    }
    Ok(())
}

/// Whether each operation finds its list as the transaction's previous one left it.
fn is_consistent(transaction: &Transaction, lists: &Lists<'_>) -> bool {
    const UNOBSERVED: usize = usize::MAX;
    let mut lengths = BTreeMap::new();
    transaction.ops.iter().all(|op| {
        let (key, before, after) = match op {
            Op::Read { key, values } => (key, values.len(), values.len()),
            Op::Append { key, value, .. } => match lists[key.as_str()].positions.get(value) {
                Some(&position) => (key, position, position + 1),
                None => (key, UNOBSERVED, UNOBSERVED),
            },
            _ => return true,
        };
        let left = lengths.insert(key, after);
        before == UNOBSERVED || left.is_none_or(|left| left == before)
    })
}

impl<'h> List<'h> {
    fn read(&mut self, reader: usize, values: &'h [u64]) -> Result<(), (Kind, u64)> {
        let pairs = values.iter().zip(self.longest);
        let known = pairs.take_while(|(new, old)| new == old).count();
        for (position, value) in values.iter().enumerate().skip(known) {
            if values[..position].contains(value) {
                return Err((Kind::Duplicate, *value));
            }
            self.place(position, *value)?;
        }
        if values.len() > self.longest.len() {
            self.longest = values;
        }
        self.readers.push((reader, values.len()));
        Ok(())
    }

    fn place(&mut self, position: usize, value: u64) -> Result<(), (Kind, u64)> {
        if !self.writers.contains_key(&value) {
            Err((Kind::Garbage, value))
        } else if *self.values.entry(position).or_insert(value) != value
            || *self.positions.entry(value).or_insert(position) != position
        {
            Err((Kind::IncompatibleOrder, value))
        } else {
            Ok(())
        }
    }

    /// The transaction that made the list that long.
    fn writer_of(&self, length: usize) -> Option<usize> {
        Some(self.writers[self.longest[..length].last()?])
    }

    fn check_intermediate_reads(&self, key: &str, history: &[Transaction]) -> Result<(), Anomaly> {
        self.readers.iter().try_for_each(|&(reader, length)| {
            let Some(writer) = self.writer_of(length).filter(|writer| *writer != reader) else {
                return Ok(());
            };
            let last = history[writer].ops.iter().rev().find_map(|op| match op {
                Op::Append { key: to, value, .. } if to == key => Some(*value),
                _ => None,
            });
            let is_last = last == Some(self.longest[length - 1]);
            require(is_last, Kind::IntermediateRead, || {
                format!("{} saw a part of {}", history[reader], history[writer])
            })
        })
    }

    fn add_edges(&self, has_effect: &[bool], graph: &mut Graph<'_>) {
        let writers = || self.values.values().map(|value| self.writers[value]);
        for (first, second) in writers().zip(writers().skip(1)) {
            graph.add(first, second, Edge::WriteWrite);
        }
        // These took effect after every read, in an unknown order.
        let unobserved: Vec<usize> = (self.writers.iter())
            .filter(|(value, writer)| has_effect[**writer] && !self.positions.contains_key(value))
            .map(|(_, writer)| *writer)
            .collect();
        if let Some(last) = self.writer_of(self.longest.len()) {
            for &writer in &unobserved {
                graph.add(last, writer, Edge::WriteWrite);
            }
        }
        for &(reader, length) in self.readers.iter().filter(|(id, _)| has_effect[*id]) {
            if let Some(writer) = self.writer_of(length) {
                graph.add(writer, reader, Edge::WriteRead);
            }
            if let Some((_, next)) = self.values.range(length..).next() {
                graph.add(reader, self.writers[next], Edge::ReadWrite);
            }
            for &writer in unobserved.iter().filter(|_| length == self.longest.len()) {
                graph.add(reader, writer, Edge::ReadWrite);
            }
        }
    }
}
