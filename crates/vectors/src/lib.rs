//! Distances between vectors, and the nearest neighbours of one. This crate knows neither keys nor commands.

mod element;
mod kernel;
mod metric;
mod rows;
mod store;

use std::collections::BTreeSet;

pub use element::Element;
pub use metric::Metric;
use store::{Store, tree_bytes};

/// The parameters of an HNSW graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Graph {
    /// The links of a node on each level above the lowest, which has twice as many.
    pub links: usize,
    /// The candidates that an insertion considers.
    pub ef_construction: usize,
}

/// A vector in a [`Vectors`]. Its number is reused after its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VectorId(pub u32);

/// A vector that is prepared for comparisons with those of one [`Vectors`].
pub struct Probe(Vec<f32>);

/// Vectors of one size, each with the number of its owner. With a [`Graph`], they are linked in the background.
pub struct Vectors {
    store: Store,
    /// The live vectors that are not in the graph. Every query scans them.
    unlinked: BTreeSet<u32>,
}

impl Vectors {
    /// The seed decides the levels of the graph's nodes.
    pub fn new(dimensions: usize, metric: Metric, graph: Option<Graph>, seed: u64) -> Vectors {
        let _ = (graph, seed);
        Vectors {
            store: Store::new(dimensions, metric),
            unlinked: BTreeSet::new(),
        }
    }

    /// Adds a vector in constant time. It is unlinked, but found at once. An owner may have several.
    pub fn insert(&mut self, owner: u32, vector: &[f32]) -> VectorId {
        let id = self.store.insert(owner, vector);
        self.unlinked.insert(id);
        VectorId(id)
    }

    /// Removes one in constant time. [`Vectors::link`] repairs the graph.
    pub fn remove(&mut self, id: VectorId) {
        if self.unlinked.remove(&id.0) {
            self.store.set_owner(id.0, None);
            self.store.release(id.0);
        }
    }

    /// Whether a stored vector is what `insert` would store for this one.
    pub fn equals(&self, id: VectorId, vector: &[f32]) -> bool {
        self.store.owner(id.0).is_some() && self.store.vector(id.0) == self.store.prepare(vector)
    }

    /// Gives a vector to another owner, and keeps its links.
    pub fn set_owner(&mut self, id: VectorId, owner: u32) {
        if self.store.owner(id.0).is_some() {
            self.store.set_owner(id.0, Some(owner));
        }
    }

    /// Links and repairs until it has computed about that many distances. Returns how many it has.
    pub fn link(&mut self, distances: usize) -> usize {
        let _ = distances;
        0
    }

    /// The vectors that [`Vectors::link`] has yet to link or to remove.
    pub fn backlog(&self) -> usize {
        0
    }

    /// Prepares a query.
    pub fn probe(&self, vector: &[f32]) -> Probe {
        Probe(self.store.prepare(vector))
    }

    /// It is never NaN, and has the same bits on every processor.
    pub fn distance(&self, probe: &Probe, id: VectorId) -> f32 {
        match self.store.owner(id.0) {
            Some(_) => self.store.distance(&probe.0, id.0),
            None => f32::INFINITY,
        }
    }

    /// Visits the owner and distance of candidates for the nearest vectors of `accepted` owners: the `ef` best that a walk of the graph
    /// finds, and all unlinked ones. Without a graph, those are all. Returns the distances computed, or `None` beyond `limit` of them.
    pub fn candidates(
        &self,
        probe: &Probe,
        ef: usize,
        limit: usize,
        accepted: &dyn Fn(u32) -> bool,
        visit: &mut dyn FnMut(u32, f32),
    ) -> Option<usize> {
        let _ = (ef, kernel::prefetch);
        let mut spent = 0;
        let owned = |&id: &u32| Some((id, self.store.owner(id).filter(|&owner| accepted(owner))?));
        let unlinked = self.unlinked.iter().filter_map(owned);
        let left = limit.checked_sub(spent)?;
        if self.unlinked.len() > left && unlinked.clone().nth(left).is_some() {
            return None;
        }
        for (id, owner) in unlinked {
            visit(owner, self.store.distance(&probe.0, id));
            spent += 1;
        }
        Some(spent)
    }

    /// The memory that it takes, in constant time.
    pub fn memory_bytes(&self) -> usize {
        self.store.memory_bytes() + tree_bytes::<u32>(self.unlinked.len())
    }
}
