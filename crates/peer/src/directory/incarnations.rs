//! The highest known incarnation of each node. It outlives the node's other data, because a data directory that was restored from a copy
//! is just as dangerous after its node was forgotten.

use std::collections::BTreeMap;

use base::{Incarnation, Lineage, NodeId};
use tracing::warn;

/// The most nodes that are remembered. Nodes known only from a handshake get a quarter of this, so they cannot displace members.
pub const INCARNATIONS_LIMIT: usize = 16 * 1024;

#[derive(Debug, Default)]
pub(super) struct Incarnations(BTreeMap<NodeId, Known>);

#[derive(Clone, Copy, Debug)]
struct Known {
    highest: Incarnation,
    /// The lineage of the process with that incarnation.
    lineage: Option<Lineage>,
    /// The last lineage mark in the cluster map, with its incarnation.
    noted: Option<(u64, Incarnation)>,
}

impl Incarnations {
    /// Records the incarnation in a node's handshake.
    pub(super) fn seen(&mut self, node_id: NodeId, incarnation: Incarnation, lineage: Lineage) {
        let limit = INCARNATIONS_LIMIT / 4;
        self.raise(node_id, incarnation, Some(lineage), limit);
    }

    /// Records the incarnation and mark that the cluster map has for a node.
    pub(super) fn told(&mut self, node_id: NodeId, incarnation: Incarnation, mark: u64) {
        if !self.raise(node_id, incarnation, None, INCARNATIONS_LIMIT) {
            warn!(node = %node_id, "not tracking the peer's incarnation: limit of {INCARNATIONS_LIMIT} reached");
            return;
        }
        if let Some(known) = self.0.get_mut(&node_id)
            && known.noted.is_none_or(|(_, before)| before <= incarnation)
        {
            known.noted = Some((mark, incarnation));
            // An old copy connected before this mark was known here, so its incarnation does not count.
            if known
                .lineage
                .is_some_and(|seen| !seen.includes(mark, incarnation))
            {
                (known.highest, known.lineage) = (incarnation, None);
            }
        }
    }

    /// Whether that lineage includes the mark that the cluster map has for the node, if any.
    pub(super) fn are_of(&self, node_id: NodeId, lineage: &Lineage) -> bool {
        let noted = self.0.get(&node_id).and_then(|known| known.noted);
        noted.is_none_or(|(mark, incarnation)| lineage.includes(mark, incarnation))
    }

    /// Raises a node's highest incarnation. Returns false if the node is new and the table has reached `limit`.
    fn raise(
        &mut self,
        node_id: NodeId,
        incarnation: Incarnation,
        lineage: Option<Lineage>,
        limit: usize,
    ) -> bool {
        let has_room = self.0.len() < limit;
        match self.0.get_mut(&node_id) {
            Some(known) if known.highest < incarnation => {
                (known.highest, known.lineage) = (incarnation, lineage);
            }
            Some(_) => {}
            None if has_room => {
                let known = Known {
                    highest: incarnation,
                    lineage,
                    noted: None,
                };
                self.0.insert(node_id, known);
            }
            None => return false,
        }
        true
    }

    pub(super) fn highest(&self, node_id: NodeId) -> Option<Incarnation> {
        self.0.get(&node_id).map(|known| known.highest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_stays_and_strangers_leave_room() {
        let mut incarnations = Incarnations::default();
        for node in 1..=INCARNATIONS_LIMIT as u64 {
            incarnations.seen(NodeId(node), Incarnation(5), Lineage::default());
        }
        let of = |incarnations: &Incarnations, node| incarnations.highest(NodeId(node));
        let last = INCARNATIONS_LIMIT as u64;
        assert_eq!(of(&incarnations, 1), Some(Incarnation(5)));
        assert_eq!(of(&incarnations, last), None);
        for node in 1..=last + 1 {
            incarnations.told(NodeId(node), Incarnation(4), 0);
        }
        assert_eq!(of(&incarnations, 1), Some(Incarnation(5)));
        assert_eq!(of(&incarnations, last + 1), None);
        assert_eq!(of(&incarnations, last / 2), Some(Incarnation(4)));
        incarnations.seen(NodeId(last / 2), Incarnation(6), Lineage::default());
        assert_eq!(of(&incarnations, last / 2), Some(Incarnation(6)));
    }
}
