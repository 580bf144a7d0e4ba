//! Calls to other nodes that await their answers.
//!
//! A call is sent once. It completes when each node has answered or its connection is lost; timeouts are the caller's.

use std::collections::{BTreeMap, BTreeSet};

use base::{NodeId, Timestamp};

/// `W` is the driver's way to wake a caller.
pub struct Calls<W> {
    next: u64,
    connected: BTreeSet<NodeId>,
    pending: BTreeMap<u64, (BTreeSet<NodeId>, Answers<W>)>,
}

/// A caller and its answers, in the order of arrival.
type Answers<W> = (W, Vec<Vec<u8>>);

impl<W> Calls<W> {
    /// The ids follow from the start of the process, so that a late answer to the node's previous process matches no call.
    pub fn new(started: Timestamp) -> Calls<W> {
        Calls {
            next: started.millis() << 16,
            connected: BTreeSet::new(),
            pending: BTreeMap::new(),
        }
    }

    /// The nodes that there is a connection to.
    pub fn connected(&self) -> &BTreeSet<NodeId> {
        &self.connected
    }

    /// Begins a call to `only` or to all connected nodes, and returns its number and recipients; `None` if it has none.
    pub fn begin(&mut self, only: Option<NodeId>, caller: W) -> Option<(u64, BTreeSet<NodeId>)> {
        let mut nodes = self.connected.clone();
        nodes.retain(|node| only.is_none_or(|only| only == *node));
        nodes.first()?;
        self.next += 1;
        self.pending
            .insert(self.next, (nodes.clone(), (caller, Vec::new())));
        Some((self.next, nodes))
    }

    /// Drops the calls whose callers are gone.
    pub fn abandon(&mut self, is_gone: impl Fn(&W) -> bool) {
        self.pending.retain(|_, (_, (caller, _))| !is_gone(caller));
    }

    /// A node has answered, or never will. Returns the call if that completes it.
    pub fn answered(
        &mut self,
        number: u64,
        from: NodeId,
        answer: Option<Vec<u8>>,
    ) -> Option<Answers<W>> {
        let (nodes, (_, answers)) = self.pending.get_mut(&number)?;
        nodes.take(&from)?;
        answers.extend(answer);
        if !nodes.is_empty() {
            return None;
        }
        Some(self.pending.remove(&number)?.1)
    }

    /// There is a connection to a node.
    pub fn greeted(&mut self, node: NodeId) {
        self.connected.insert(node);
    }

    /// The connection to a node is lost. Returns the calls that this completes.
    pub fn lost(&mut self, node: NodeId) -> Vec<Answers<W>> {
        self.connected.remove(&node);
        let numbers: Vec<u64> = self.pending.keys().copied().collect();
        let complete = |number| self.answered(number, node, None);
        numbers.into_iter().filter_map(complete).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_to_the_previous_process_matches_no_call() {
        let [(_, old), (mut calls, _)] = [1, 2].map(|millis| {
            let mut calls = Calls::new(Timestamp::from_millis(millis));
            calls.greeted(NodeId(1));
            let (id, _) = calls.begin(None, ()).unwrap();
            (calls, id)
        });
        assert_eq!(calls.answered(old, NodeId(1), Some(Vec::new())), None);
    }

    #[test]
    fn an_answer_counts_once_and_a_lost_node_is_not_awaited() {
        let mut calls = Calls::new(Timestamp::ZERO);
        assert_eq!(calls.begin(None, "alone"), None);
        calls.greeted(NodeId(1));
        calls.greeted(NodeId(2));
        let (call, _) = calls.begin(None, "waits").unwrap();
        calls.begin(Some(NodeId(2)), "gone").unwrap();
        calls.abandon(|caller| *caller == "gone");
        for (call, from, byte) in [(call, 3, 0), (call, 1, 1), (call, 1, 2), (99, 2, 3)] {
            assert_eq!(calls.answered(call, NodeId(from), Some(vec![byte])), None);
        }
        assert_eq!(calls.lost(NodeId(2)), [("waits", vec![vec![1]])]);
        assert!(calls.pending.is_empty());
    }
}
