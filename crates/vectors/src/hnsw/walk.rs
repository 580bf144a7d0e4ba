//! The search for the nodes nearest to a vector. Its memory is proportional to the nodes that it reaches.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use super::Hnsw;
use crate::kernel;
use crate::store::Store;

/// A walk mostly waits for memory. So it prefetches this much of each vector of a batch,
const FIRST_BYTES: usize = 128;
/// and this much of the one that it compares next.
const NEXT_BYTES: usize = 2048;

/// A node and its distance from some vector. They are ordered by distance, then by node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Neighbour {
    pub(super) distance: f32,
    pub(super) node: u32,
}

impl Neighbour {
    pub(super) fn of(store: &Store, vector: &[f32], node: u32) -> Neighbour {
        Neighbour {
            distance: store.distance(vector, node),
            node,
        }
    }
}

impl Ord for Neighbour {
    fn cmp(&self, other: &Neighbour) -> Ordering {
        self.distance
            .total_cmp(&other.distance)
            .then(self.node.cmp(&other.node))
    }
}

impl PartialOrd for Neighbour {
    fn partial_cmp(&self, other: &Neighbour) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Neighbour {
    fn eq(&self, other: &Neighbour) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Neighbour {}

/// A node that a walk is about to compare.
struct Unseen<'a> {
    node: u32,
    row: u32,
    vector: &'a [f32],
}

pub(super) struct Walk<'a> {
    graph: &'a Hnsw,
    store: &'a Store,
    vector: &'a [f32],
    /// The distances computed and the twins examined. Beyond the limit, searches end early.
    pub(super) spent: usize,
    limit: usize,
    /// The most nodes whose links one search follows.
    expansions: usize,
    seen: HashTable<u32>,
    frontier: BinaryHeap<Reverse<Neighbour>>,
    batch: Vec<Unseen<'a>>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(graph: &'a Hnsw, store: &'a Store, vector: &'a [f32], limit: usize) -> Self {
        Walk {
            graph,
            store,
            vector,
            spent: 0,
            limit,
            expansions: usize::MAX,
            seen: HashTable::with_capacity(graph.nodes.min(3072)),
            frontier: BinaryHeap::with_capacity(128),
            batch: Vec::with_capacity(graph.links.capacity(0) + 1),
        }
    }

    /// Descends greedily from a node, and returns the one at which a search of that level begins.
    pub(super) fn descend(&mut self, from: u32, level: u8) -> Neighbour {
        let mut nearest = Neighbour::of(self.store, self.vector, from);
        self.spent += 1;
        for above in (level + 1..=self.graph.slot(from).level).rev() {
            nearest = self.nearest_nodes(nearest, above, 1)[0];
        }
        nearest
    }

    /// Searches for nodes that are not condemned. It finds some unless the start is condemned.
    pub(super) fn nearest_nodes(
        &mut self,
        start: Neighbour,
        level: u8,
        ef: usize,
    ) -> Vec<Neighbour> {
        let graph = self.graph;
        self.search(start, level, ef, |node, _| graph.is_node(node))
    }

    /// The `ef` nearest nodes that count, in ascending order (algorithm 2 of the paper). The others only route.
    fn search(
        &mut self,
        start: Neighbour,
        level: u8,
        ef: usize,
        counts: impl Fn(u32, &mut usize) -> bool,
    ) -> Vec<Neighbour> {
        let mut best = BinaryHeap::with_capacity(ef.min(1024) + 1);
        let is_beyond = |best: &BinaryHeap<Neighbour>, neighbour: Neighbour| {
            best.len() >= ef && best.peek().is_none_or(|&worst| neighbour > worst)
        };
        self.seen.clear();
        self.frontier.clear();
        self.see(start.node);
        self.frontier.push(Reverse(start));
        if counts(start.node, &mut self.spent) {
            best.push(start);
        }
        for _ in 0..self.expansions {
            let Some(Reverse(nearest)) = self.frontier.pop() else {
                break;
            };
            if self.spent > self.limit || is_beyond(&best, nearest) {
                break;
            }
            self.batch_unseen(nearest.node, level);
            self.spent += self.batch.len();
            for (at, &Unseen { node, vector, .. }) in self.batch.iter().enumerate() {
                if let Some(next) = self.batch.get(at + 1) {
                    kernel::prefetch(next.vector, NEXT_BYTES);
                }
                let distance = self.store.between(self.vector, vector);
                let neighbour = Neighbour { distance, node };
                if is_beyond(&best, neighbour) {
                    continue;
                }
                self.frontier.push(Reverse(neighbour));
                if counts(node, &mut self.spent) {
                    best.push(neighbour);
                    if best.len() > ef {
                        best.pop();
                    }
                }
            }
        }
        best.into_sorted_vec()
    }

    /// Collects the next nodes before any is compared. Each step to their vectors is a loop of its own, so that its cache misses overlap.
    fn batch_unseen(&mut self, node: u32, level: u8) {
        let graph = self.graph;
        let ring = (level == 0).then(|| graph.slot(node).next);
        self.batch.clear();
        for node in graph.links.get(node, level).iter().copied().chain(ring) {
            if self.see(node) {
                let (row, vector) = (0, &[]);
                self.batch.push(Unseen { node, row, vector });
            }
        }
        for it in &mut self.batch {
            it.row = self.store.row(it.node);
        }
        for it in &mut self.batch {
            it.vector = self.store.vector_in(it.row);
        }
        for it in &self.batch {
            kernel::prefetch(it.vector, FIRST_BYTES);
        }
    }

    /// Returns whether the node is new to this search.
    fn see(&mut self, node: u32) -> bool {
        let hash = |&node: &u32| u64::from(node).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        match self.seen.entry(hash(&node), |&other| other == node, hash) {
            Entry::Occupied(_) => false,
            Entry::Vacant(entry) => {
                entry.insert(node);
                true
            }
        }
    }
}

impl Hnsw {
    /// The owners and distances of the `ef` best accepted vectors that a walk finds, and the distances
    /// computed. The result is incomplete if those exceed the limit, or if it needs more expansions on the lowest level.
    pub(crate) fn nearest(
        &self,
        store: &Store,
        vector: &[f32],
        ef: usize,
        (limit, expansions): (usize, usize),
        accepted: &dyn Fn(u32) -> bool,
    ) -> (Vec<(u32, f32)>, usize) {
        let Some(entry) = self
            .entry
            .filter(|_| ef > 0 && self.vacant.len() < self.nodes)
        else {
            return (Vec::new(), 0);
        };
        let mut walk = Walk::new(self, store, vector, limit);
        let start = walk.descend(entry, 0);
        walk.expansions = expansions;
        // A node counts once, however many twins it has, so that they do not narrow the search.
        let nodes = walk.search(start, 0, ef, |node, spent| {
            self.accepted_owners(store, node, limit, accepted, spent)
                .next()
                .is_some()
        });
        let mut found = Vec::with_capacity(nodes.len());
        for Neighbour { node, distance } in nodes {
            let owners = self.accepted_owners(store, node, limit, accepted, &mut walk.spent);
            found.extend(owners.take(ef - found.len()).map(|owner| (owner, distance)));
        }
        (found, walk.spent)
    }

    /// Each twin is charged as a distance, because a node may have any number of rejected ones.
    fn accepted_owners(
        &self,
        store: &Store,
        node: u32,
        limit: usize,
        accepted: &dyn Fn(u32) -> bool,
        spent: &mut usize,
    ) -> impl Iterator<Item = u32> {
        let charged = self
            .owners(store, node)
            .enumerate()
            .map_while(move |(index, owner)| {
                *spent += usize::from(index > 0);
                (*spent <= limit).then_some(owner)
            });
        charged.flatten().filter(move |&owner| accepted(owner))
    }
}
