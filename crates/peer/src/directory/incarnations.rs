//! The highest incarnation of each node that was seen or heard of. It outlives what else is known of the node: a
//! folder that was brought back from a copy is as dangerous after its node was forgotten.

use std::collections::BTreeMap;

use base::{Incarnation, Lineage, NodeId};
use tracing::warn;

/// How many are remembered, a quarter of them of nodes that only ever greeted: strangers cannot push out those of the
/// cluster.
pub const INCARNATIONS_LIMIT: usize = 16 * 1024;

#[derive(Debug, Default)]
pub(super) struct Incarnations(BTreeMap<NodeId, Known>);

#[derive(Clone, Copy, Debug)]
struct Known {
    highest: Incarnation,
    /// Of whom that was.
    lineage: Option<Lineage>,
    /// The last mark that the cluster has noted, and with which incarnation.
    noted: Option<(u64, Incarnation)>,
}

impl Incarnations {
    /// Takes in that a node has greeted.
    pub(super) fn seen(&mut self, node_id: NodeId, incarnation: Incarnation, lineage: Lineage) {
        let limit = INCARNATIONS_LIMIT / 4;
        self.raise(node_id, incarnation, Some(lineage), limit);
    }

    /// Takes in what the cluster has noted.
    pub(super) fn told(&mut self, node_id: NodeId, incarnation: Incarnation, mark: u64) {
        if !self.raise(node_id, incarnation, None, INCARNATIONS_LIMIT) {
            warn!(node = %node_id, "not tracking the peer's incarnation: limit of {INCARNATIONS_LIMIT} reached");
            return;
        }
        if let Some(known) = self.0.get_mut(&node_id)
            && known.noted.is_none_or(|(_, before)| before <= incarnation)
        {
            known.noted = Some((mark, incarnation));
            // An old copy came before that was known here: its starts do not count.
            if known
                .lineage
                .is_some_and(|seen| !seen.includes(mark, incarnation))
            {
                (known.highest, known.lineage) = (incarnation, None);
            }
        }
    }

    /// Whether what the cluster has noted of a node, if anything, is of that lineage.
    pub(super) fn are_of(&self, node_id: NodeId, lineage: &Lineage) -> bool {
        let noted = self.0.get(&node_id).and_then(|known| known.noted);
        noted.is_none_or(|(mark, incarnation)| lineage.includes(mark, incarnation))
    }

    /// Whether there was room.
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
