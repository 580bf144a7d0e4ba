//! The graph of which transaction must precede which.

use std::collections::VecDeque;

use super::{Anomaly, Kind, Transaction};

/// The reason why one transaction precedes another.
#[derive(Clone, Copy, Debug)]
pub(super) enum Edge {
    /// The second appended behind the first.
    WriteWrite,
    /// The second read the first's append.
    WriteRead,
    /// The first did not see the second's append.
    ReadWrite,
    /// The first returned before the second was sent.
    RealTime,
    /// Both were sent in this order on one connection.
    Pipeline,
}

/// The first nodes are the transactions. The others are the moments at which transactions returned: a chain of these
/// represents real time with a linear number of edges.
pub(super) struct Graph<'h> {
    history: &'h [Transaction],
    successors: Vec<Vec<(usize, Edge)>>,
}

impl<'h> Graph<'h> {
    /// A graph with the real-time edges.
    pub(super) fn new(history: &'h [Transaction]) -> Graph<'h> {
        let numbered = history.iter().zip(0..);
        let mut returns: Vec<(u64, usize)> = numbered
            .filter_map(|(transaction, id)| Some((transaction.returned_us()?, id)))
            .collect();
        returns.sort_unstable();
        let moment = |position: usize| history.len() + position;
        let mut graph = Graph {
            history,
            successors: vec![Vec::new(); moment(returns.len())],
        };
        for (position, (_, id)) in returns.iter().enumerate() {
            graph.add(*id, moment(position), Edge::RealTime);
            if position > 0 {
                graph.add(moment(position - 1), moment(position), Edge::RealTime);
            }
        }
        for (id, transaction) in history.iter().enumerate() {
            let before = returns.partition_point(|(at, _)| *at < transaction.called_us);
            if before > 0 {
                graph.add(moment(before - 1), id, Edge::RealTime);
            }
        }
        graph
    }

    pub(super) fn add(&mut self, from: usize, to: usize, edge: Edge) {
        if from != to {
            self.successors[from].push((to, edge));
        }
    }

    pub(super) fn check(&self) -> Result<(), Anomaly> {
        let Some(start) = self.node_on_cycle() else {
            return Ok(());
        };
        let steps = self.shortest_cycle(start).into_iter();
        let text = steps
            .filter_map(|(node, edge)| Some(format!("{} -{edge:?}-> ", self.history.get(node)?)));
        Err(Anomaly {
            kind: Kind::Cycle,
            text: text.collect::<String>() + "the first",
        })
    }

    /// A depth-first search without recursion, since paths are as long as the history.
    fn node_on_cycle(&self) -> Option<usize> {
        let mut next_edge = vec![0; self.successors.len()];
        let mut is_on_path = vec![false; self.successors.len()];
        for root in 0..self.history.len() {
            let mut path = vec![root];
            while let Some(&node) = path.last() {
                let successor = self.successors[node].get(next_edge[node]);
                is_on_path[node] = successor.is_some();
                match successor {
                    Some(&(to, _)) if is_on_path[to] => return Some(to),
                    Some(&(to, _)) => {
                        next_edge[node] += 1;
                        path.push(to);
                    }
                    None => drop(path.pop()),
                }
            }
        }
        None
    }

    /// Each node with the edge that leaves it.
    fn shortest_cycle(&self, start: usize) -> Vec<(usize, Edge)> {
        let mut reached_by = vec![None; self.successors.len()];
        let mut queue = VecDeque::from([start]);
        while let Some(node) = queue.pop_front() {
            for &(to, edge) in &self.successors[node] {
                if reached_by[to].is_none() {
                    reached_by[to] = Some((node, edge));
                    // Moments come first, so that a long wait counts as one step.
                    match to < self.history.len() {
                        true => queue.push_back(to),
                        false => queue.push_front(to),
                    }
                }
            }
        }
        let earlier = |&(node, _): &(usize, Edge)| reached_by[node].filter(|_| node != start);
        let mut cycle: Vec<_> = std::iter::successors(reached_by[start], earlier).collect();
        cycle.reverse();
        cycle
    }
}
