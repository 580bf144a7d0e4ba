//! The tracker of calls to other nodes. A call is sent once, and ends once: by its answer, a lost connection or its deadline.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{NodeId, Timestamp};

/// The calls in flight. `C` identifies a caller.
#[derive(Debug)]
pub struct Calls<C> {
    last_id: u64,
    /// The deadline (on the monotonic clock) and the caller of each call, by its id and the node that was called.
    pending: BTreeMap<(u64, NodeId), (Duration, C)>,
}

impl<C> Calls<C> {
    /// Derives the ids from the start time of the process, so that a late answer to the node's previous process matches no call.
    pub fn new(started: Timestamp) -> Calls<C> {
        Calls {
            last_id: started.millis() << 16,
            pending: BTreeMap::new(),
        }
    }

    /// The number of calls in flight.
    pub fn count(&self) -> usize {
        self.pending.len()
    }

    /// Returns the id to send with the call.
    pub fn begin(&mut self, node: NodeId, deadline: Duration, caller: C) -> u64 {
        self.last_id += 1;
        (self.pending).insert((self.last_id, node), (deadline, caller));
        self.last_id
    }

    /// Ends a call, unless it has ended or went to another node.
    pub fn end(&mut self, node: NodeId, id: u64) -> Option<C> {
        Some(self.pending.remove(&(id, node))?.1)
    }

    /// Ends the calls to a node.
    pub fn lost(&mut self, node: NodeId) -> Vec<C> {
        let ended = self.pending.extract_if(.., |(_, to), _| *to == node);
        ended.map(|(_, (_, caller))| caller).collect()
    }

    /// Ends the calls whose deadline has passed.
    pub fn expire(&mut self, now: Duration) -> Vec<C> {
        let ended = self.pending.extract_if(.., |_, (at, _)| *at <= now);
        ended.map(|(_, (_, caller))| caller).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_to_the_previous_process_matches_no_call() {
        let [(_, old), (mut calls, _)] = [1, 2].map(|millis| {
            let mut calls = Calls::new(Timestamp::from_millis(millis));
            let id = calls.begin(NodeId(1), Duration::MAX, ());
            (calls, id)
        });
        assert_eq!(calls.end(NodeId(1), old), None);
    }

    #[test]
    fn a_call_ends_once() {
        let mut calls = Calls::new(Timestamp::ZERO);
        let [answered, ..] = [(1, 1), (1, 2), (2, 3), (1, 4)]
            .map(|(node, at)| calls.begin(NodeId(node), Duration::from_secs(at), at));
        assert_eq!(calls.end(NodeId(2), answered), None);
        assert_eq!(calls.end(NodeId(1), answered), Some(1));
        assert_eq!(calls.end(NodeId(1), answered), None);
        assert_eq!(calls.lost(NodeId(2)), [3]);
        assert_eq!(calls.expire(Duration::from_secs(3)), [2]);
        assert_eq!(calls.count(), 1);
    }
}
