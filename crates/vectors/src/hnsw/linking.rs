//! The choice of links, for a new node and for one whose neighbours are condemned.
//!
//! The numbers of distances that these functions return include those that [diverse links](super::links) make unnecessary. So they do not
//! depend on that cache.
//!
//! The links that lead out of a tight group of vectors must be on its side that faces their targets, or walks would not find them.
//! [Estimates](crate::sketch) cannot tell the sides apart, so nodes in or near such a group choose their links by exact distances.

use super::walk::{Neighbour, Walk, is_blurred};
use super::{Hnsw, Role, Slot};
use crate::store::Store;

/// The highest level. With the fewest links, one node in 2^24 reaches it.
pub(super) const LEVEL_MAX: u8 = 24;
/// After this many distances for the neighbours of one node, the others keep their nearest links. Otherwise the cost could be cubic in the links.
const PRUNING_DISTANCES: usize = 1 << 18;

impl Hnsw {
    /// Algorithm 1 of the paper. Returns the distances computed.
    pub(super) fn insert_node(&mut self, store: &Store, node: u32) -> usize {
        let top = self.draw_level();
        self.add_node(node, top);
        let Some(entry) = self.entry else {
            self.entry = Some(node);
            return 0;
        };
        let (spent, nearest) = self.connect(store, node, entry);
        self.enter_ring(node, nearest);
        if top > self.slot(entry).level {
            self.entry = Some(node);
        }
        spent
    }

    /// Draws the level of a new twin, and raises its node to that. Returns the distances computed.
    pub(super) fn raise(&mut self, store: &Store, node: u32) -> usize {
        let (level, top) = (self.slot(node).level, self.draw_level());
        let Some(entry) = self.entry.filter(|_| top > level) else {
            return 0;
        };
        self.links.add_levels(node, level + 1..=top);
        self.slot_mut(node).level = top;
        let (spent, _) = self.connect(store, node, entry);
        if top > self.slot(entry).level {
            self.entry = Some(node);
        }
        spent
    }

    fn draw_level(&mut self) -> u8 {
        let mut top = 0;
        while top < LEVEL_MAX && self.rng.index(self.parameters.links) == 0 {
            top += 1;
        }
        top
    }

    /// Links a node with its neighbours on each level, both ways. Returns the distances computed, and the nearest node.
    pub(super) fn connect(&mut self, store: &Store, node: u32, entry: u32) -> (usize, u32) {
        let mut exact = self.was_tight.then(|| store.without_estimates());
        let (mut levels, mut spent) = self.candidates(exact.as_ref().unwrap_or(store), node, entry);
        let lowest = &levels[levels.len() - 1].1;
        self.was_tight = is_blurred(store, store.vector(node), lowest)
            || (lowest.get(2)).is_some_and(|it| store.confuses(node, it.node));
        if self.was_tight && exact.is_none() {
            let again = self.candidates(exact.insert(store.without_estimates()), node, entry);
            (levels, spent) = (again.0, spent + again.1);
        }
        let store = exact.as_ref().unwrap_or(store);
        let (nearest, mut pruned) = (levels[levels.len() - 1].1[0], 0);
        for (level, mut candidates) in levels {
            candidates.retain(|it| it.node != node);
            for target in select(
                store,
                &candidates,
                Known::default(),
                self.parameters.links,
                &mut spent,
            ) {
                spent += self.add_link(store, (node, target), level, &mut pruned);
                spent += self.add_link(store, (target, node), level, &mut pruned);
            }
        }
        (spent, nearest.node)
    }

    /// The nodes nearest to a node on each of its levels, from the highest, and the distances computed.
    fn candidates(
        &self,
        store: &Store,
        node: u32,
        entry: u32,
    ) -> (Vec<(u8, Vec<Neighbour>)>, usize) {
        let shared_top = self.slot(node).level.min(self.slot(entry).level);
        let mut walk = Walk::new(self, store, store.vector(node), self.walk_limit());
        let mut nearest = walk.descend(entry, shared_top);
        let mut levels = Vec::new();
        for level in (0..=shared_top).rev() {
            let candidates = walk.nearest_nodes(nearest, level, self.parameters.ef_construction);
            nearest = candidates[0];
            levels.push((level, candidates));
        }
        (levels, walk.spent)
    }

    /// Adds a node without links, in a ring of its own.
    pub(super) fn add_node(&mut self, node: u32, level: u8) {
        *self.slot_mut(node) = Slot {
            role: Role::Node,
            level,
            twins: 0,
            next: node,
            previous: node,
        };
        self.links.add_node(node, level);
        self.nodes += 1;
    }

    /// Replaces the links to condemned nodes on one level. Returns the distances computed.
    pub(super) fn repair(&mut self, store: &Store, node: u32, level: u8) -> usize {
        let targets = self.links.get(node, level);
        if targets.iter().all(|&target| self.is_node(target)) {
            return 0;
        }
        let is_tight = targets.iter().take(3).any(|&it| store.confuses(node, it));
        let exact = is_tight.then(|| store.without_estimates());
        let store = exact.as_ref().unwrap_or(store);
        let (kept, lost): (Vec<u32>, Vec<u32>) =
            targets.iter().partition(|&&target| self.is_node(target));
        let mut candidates = kept.clone();
        let mut spent = 0;
        if lost.len() <= kept.len() {
            let beyond = lost.iter().flat_map(|&lost| self.links.get(lost, level));
            candidates.extend(beyond.filter(|&&target| self.is_node(target)));
        } else {
            // The neighbours' neighbours are likely to be condemned too.
            let mut walk = Walk::new(self, store, store.vector(node), self.walk_limit());
            let start = Neighbour::of(store, store.vector(node), node);
            let found = walk.nearest_nodes(start, level, self.links.capacity(0));
            candidates.extend(found.iter().map(|neighbour| neighbour.node));
            spent += walk.spent;
        }
        candidates.retain(|&candidate| candidate != node);
        candidates.sort_unstable();
        candidates.dedup();
        let candidates = rank(store, node, &candidates, &mut spent);
        let known = Known {
            kept: &kept,
            diverse: &[],
        };
        let targets = select(
            store,
            &candidates,
            known,
            self.links.capacity(level),
            &mut spent,
        );
        // A new target was compared with the nearer ones only. So it is diverse if no diverse one is farther.
        let diverse = self.links.diverse(node, level);
        let last = targets.iter().rposition(|it| diverse.contains(it));
        let is_diverse = |at: usize| match Some(at) > last {
            true => !kept.contains(&targets[at]),
            false => diverse.contains(&targets[at]),
        };
        self.links.set_marked(node, level, &targets, is_diverse);
        let mut pruned = 0;
        for target in targets.into_iter().filter(|target| !kept.contains(target)) {
            spent += self.add_link(store, (target, node), level, &mut pruned);
        }
        spent
    }

    /// Adds a link, and prunes if there are too many. Returns the distances computed, and adds them to `pruned`.
    fn add_link(
        &mut self,
        store: &Store,
        (from, to): (u32, u32),
        level: u8,
        pruned: &mut usize,
    ) -> usize {
        let targets = self.links.get(from, level);
        if targets.contains(&to) {
            return 0;
        }
        let capacity = self.links.capacity(level);
        if targets.len() < capacity {
            self.links.push(from, level, to);
            return 0;
        }
        let mut spent = 0;
        let candidates = rank(store, from, &[targets, &[to]].concat(), &mut spent);
        if *pruned < PRUNING_DISTANCES {
            let known = Known {
                kept: &[],
                diverse: &self.links.diverse(from, level),
            };
            let targets = select(store, &candidates, known, capacity, &mut spent);
            self.links.set_marked(from, level, &targets, |_| true);
        } else {
            let nearest = Vec::from_iter(candidates[..capacity].iter().map(|it| it.node));
            self.links.set(from, level, &nearest);
        }
        *pruned += spent;
        spent
    }

    /// Bounds a walk among mostly condemned nodes, which could cover the graph. Others stay well below.
    fn walk_limit(&self) -> usize {
        4 * self.parameters.ef_construction.max(64) * self.links.capacity(0)
    }
}

/// The candidates in ascending order of their distance from the node.
fn rank(store: &Store, node: u32, candidates: &[u32], spent: &mut usize) -> Vec<Neighbour> {
    *spent += candidates.len();
    for &candidate in candidates {
        store.prefetch(store.vector(candidate));
    }
    let distances = store.distances(store.vector(node), candidates.iter().copied());
    let mut ranked = Vec::with_capacity(candidates.len());
    ranked.extend(distances.map(|(node, distance)| Neighbour { distance, node }));
    ranked.sort_unstable();
    ranked
}

/// The candidates of a selection that need fewer comparisons.
#[derive(Clone, Copy, Default)]
struct Known<'a> {
    /// They are selected in any case.
    kept: &'a [u32],
    /// None of them excludes another.
    diverse: &'a [u32],
}

/// Selects up to `count` of the ranked candidates: the kept ones, and those that are not closer to an
/// earlier selected one than to the node (algorithm 4 of the paper).
fn select(
    store: &Store,
    candidates: &[Neighbour],
    known: Known<'_>,
    count: usize,
    spent: &mut usize,
) -> Vec<u32> {
    let mut selected = Vec::with_capacity(count);
    // The position and vector of each selected candidate, and of those among them that are not diverse.
    let (mut all, mut unmarked) = (Vec::with_capacity(count), Vec::with_capacity(count));
    let mut free = count - known.kept.len();
    let vectors = store.with_next(candidates.iter().map(|it| it.node));
    for (&Neighbour { distance, .. }, (node, vector, mut next)) in candidates.iter().zip(vectors) {
        let is_diverse = known.diverse.contains(&node);
        if !known.kept.contains(&node) {
            if free == 0 {
                continue;
            }
            let others: &[(usize, &[f32])] = if is_diverse { &unmarked } else { &all };
            let mut others = others.iter();
            let closer =
                others.find(|it| store.between(vector, it.1, std::mem::take(&mut next)) < distance);
            *spent += closer.map_or(all.len(), |(at, _)| at + 1);
            if closer.is_some() {
                continue;
            }
            free -= 1;
        }
        if !is_diverse {
            unmarked.push((all.len(), vector));
        }
        all.push((all.len(), vector));
        selected.push(node);
        if selected.len() == count {
            break;
        }
    }
    selected
}
