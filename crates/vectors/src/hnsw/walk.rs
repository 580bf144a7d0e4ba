//! The search for the nodes nearest to a vector. In a large graph, its memory is proportional to the nodes that it reaches.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use super::Hnsw;
use super::seen::Seen;
use crate::kernel;
use crate::store::Store;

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

    /// An integer with the same order: that of [`f32::total_cmp`], then of the nodes. Comparing it takes no branch.
    #[inline]
    fn key(self) -> i64 {
        let bits = self.distance.to_bits().cast_signed();
        i64::from(bits ^ (bits >> 31 & i32::MAX)) << 32 | i64::from(self.node)
    }
}

impl Ord for Neighbour {
    #[inline]
    fn cmp(&self, other: &Neighbour) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for Neighbour {
    #[inline]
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

/// Whether a search has ended in a group that is too tight for the estimates of its distances. Those then show no way through the group.
pub(super) fn is_blurred(store: &Store, vector: &[f32], found: &[Neighbour]) -> bool {
    match &found[found.len() / 2..] {
        [middle, _, _, .., last] => store.blurs(vector, last.node, last.distance - middle.distance),
        _ => false,
    }
}

/// A node that a walk is about to compare.
struct Unseen<'a> {
    node: u32,
    row: u32,
    vector: &'a [f32],
    distance: f32,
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
    seen: Seen,
    frontier: BinaryHeap<Reverse<Neighbour>>,
    /// The nodes of the batch.
    nodes: Vec<u32>,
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
            seen: Seen::new(graph.slots.len()),
            frontier: BinaryHeap::with_capacity(128),
            nodes: Vec::with_capacity(graph.links.capacity(0) + 1),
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
        let are_all_nodes = graph.condemned.is_empty();
        self.search(start, level, ef, |node, _| {
            are_all_nodes || graph.is_node(node)
        })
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
        self.nodes.clear();
        self.nodes.push(start.node);
        self.seen.retain_new(&mut self.nodes);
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
            // No branch between two distances depends on the first, so the processor overlaps them.
            for at in 0..self.batch.len() {
                let next = self.batch.get(at + 1).map_or(&[][..], |it| it.vector);
                let it = &mut self.batch[at];
                it.distance = self.store.between(self.vector, it.vector, next);
            }
            for &Unseen { node, distance, .. } in &self.batch {
                let neighbour = Neighbour { distance, node };
                if is_beyond(&best, neighbour) {
                    continue;
                }
                self.frontier.push(Reverse(neighbour));
                self.graph.links.prefetch(node);
                kernel::prefetch(self.graph.slots.get(node));
                if !counts(node, &mut self.spent) {
                    continue;
                }
                if best.len() < ef {
                    best.push(neighbour);
                } else if let Some(mut worst) = best.peek_mut() {
                    *worst = neighbour;
                }
            }
        }
        let mut best = best.into_vec();
        best.sort_unstable();
        best
    }

    /// Collects the next nodes before any is compared. Each step to their vectors is a loop of its own, so that its cache misses overlap.
    fn batch_unseen(&mut self, node: u32, level: u8) {
        let graph = self.graph;
        let ring = (level == 0).then(|| graph.slot(node).next);
        self.nodes.clear();
        self.nodes.extend_from_slice(graph.links.get(node, level));
        self.nodes.extend(ring);
        self.seen.retain_new(&mut self.nodes);
        self.batch.clear();
        self.batch.extend(self.nodes.iter().map(|&node| Unseen {
            node,
            row: self.store.row(node),
            vector: &[],
            distance: 0.0,
        }));
        for it in &mut self.batch {
            it.vector = self.store.vector_in(it.row);
        }
        for it in &self.batch {
            self.store.prefetch(it.vector);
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
        if walk.spent <= limit && is_blurred(store, vector, &nodes) {
            let (exact, limits) = (store.without_estimates(), (limit - walk.spent, expansions));
            let (found, spent) = self.nearest(&exact, vector, ef, limits, accepted);
            return (found, walk.spent + spent);
        }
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
