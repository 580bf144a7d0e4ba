//! Distances between vectors, and the nearest neighbours of one. This crate knows neither keys nor commands.
//!
//! Changes take effect at once, and leave the graph's work to [`Vectors::link`] or a [`LinkTask`]. Until then, queries
//! scan new vectors and route through removed ones. The same calls give the same results everywhere.
//!
//! Long vectors are stored so that a quarter of their bytes gives a close estimate of a distance, with bounds (`sketch`). The graph is built
//! and walked by estimates, and scans use the bounds. A distance that is returned is always exact.
//!
//! The graph of a [`Linked`] is the content of a vector set. So the distances, the choice of links, the sweep and the numbers of distances
//! that calls return are part of format 4. A test of the `extension-types` crate pins them with a digest. A change needs a feature of a later format.

mod doubles;
mod element;
mod hnsw;
mod kernel;
mod linked;
mod metric;
mod quantization;
mod rows;
mod sketch;
mod store;
mod task;
mod tree;

pub use element::Element;
pub use hnsw::{Adoption, Link, SavedGraph, Usage};
use hnsw::{Hnsw, Reload};
pub use linked::{Linked, Shape};
pub use metric::Metric;
pub use quantization::Quantization;
pub use rows::Rows;
use store::Store;
pub use task::LinkTask;
use task::Pending;
pub use tree::Map;
use tree::Set;

/// The most [`Graph::links`].
pub const LINKS_MAX: usize = 512;
/// The largest [`Graph::ef_construction`].
pub const EF_CONSTRUCTION_MAX: usize = 4096;

/// The parameters of an HNSW graph. They are clamped to their ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Graph {
    /// The links of a node on each level above the lowest, which has twice as many. From 2 to [`LINKS_MAX`].
    pub links: usize,
    /// The candidates that an insertion considers. From `links` to [`EF_CONSTRUCTION_MAX`].
    pub ef_construction: usize,
}

/// A vector in a [`Vectors`]. Its number is reused after its removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VectorId(pub u32);

/// A vector that is prepared for comparisons with those of one [`Vectors`] or [`Linked`].
pub struct Probe(Vec<f32>);

/// Vectors of one size, each with the number of its owner. With a [`Graph`], they are linked in the background.
///
/// A clone takes constant time, and a later change copies only the parts that it touches.
#[derive(Clone)]
pub struct Vectors {
    store: Store,
    /// The live vectors that are not in the graph. Every query scans them.
    unlinked: Set<u32>,
    graph: Option<Hnsw>,
    /// The distances that a sweep may compute before the next insertion: as many as the last one did.
    sweep_credit: usize,
    adoption: Option<Box<Reload>>,
    /// The task that is changing a copy of the graph.
    pending: Option<Box<Pending>>,
    /// The distances of tasks that [`Vectors::link_by_task`] has yet to return.
    unreported: usize,
}

base::defrag_fields!(Vectors: store, unlinked, graph);

impl Vectors {
    /// The seed decides the levels of the graph's nodes.
    pub fn new(dimensions: usize, metric: Metric, graph: Option<Graph>, seed: u64) -> Vectors {
        Vectors {
            store: Store::new(dimensions, metric),
            unlinked: Set::default(),
            graph: graph.map(|parameters| Hnsw::new(parameters, seed)),
            sweep_credit: 0,
            adoption: None,
            pending: None,
            unreported: 0,
        }
    }

    /// The same as [`Vectors::new`], but its elements and distances have 64 bits. The graph compares distances that are rounded to 32.
    pub fn of_doubles(
        dimensions: usize,
        metric: Metric,
        graph: Option<Graph>,
        seed: u64,
    ) -> Vectors {
        Vectors {
            store: Store::of_doubles(dimensions, metric),
            ..Vectors::new(dimensions, metric, graph, seed)
        }
    }

    /// Whether it was made by [`Vectors::of_doubles`].
    pub fn has_doubles(&self) -> bool {
        self.store.has_doubles()
    }

    /// The memory of the elements of one vector.
    pub fn vector_bytes(&self) -> usize {
        self.store.row_bytes()
    }

    /// About the memory that the graph reads of a vector to compare it.
    pub fn compared_bytes(&self) -> usize {
        self.vector_bytes() / self.store.sketches().map_or(1, |_| 4)
    }

    /// Adds a vector without computing a distance. It is unlinked, but found at once. An owner may have several.
    ///
    /// Here and in other methods, elements that are missing or not finite count as 0, and surplus ones are ignored.
    pub fn insert(&mut self, owner: u32, vector: &[impl Copy + Into<f64>]) -> VectorId {
        let id = (self.store).insert_prepared(owner, &self.store.prepare(vector));
        self.unlinked.insert(id);
        VectorId(id)
    }

    /// Removes one without computing a distance, unless it is removed already. [`Vectors::link`] repairs the graph.
    pub fn remove(&mut self, id: VectorId) {
        if self.store.owner(id.0).is_none() {
            return;
        }
        self.finish_task();
        self.store.set_owner(id.0, None);
        match &mut self.pending {
            Some(pending) => pending.removed.push(id.0),
            None => self.detach(id.0),
        }
    }

    /// Completes the removal of a vector that has lost its owner.
    fn detach(&mut self, id: u32) {
        let is_linked = !self.unlinked.remove(&id);
        match &mut self.graph {
            Some(graph) if is_linked => graph.remove(&mut self.store, id),
            _ => self.store.release(id),
        }
    }

    /// Whether a stored vector is what `insert` would store for this one.
    pub fn equals(&self, id: VectorId, vector: &[impl Copy + Into<f64>]) -> bool {
        self.store.owner(id.0).is_some() && self.store.holds(id.0, &self.store.prepare(vector))
    }

    /// Gives a vector to another owner, and keeps its links.
    pub fn set_owner(&mut self, id: VectorId, owner: u32) {
        if self.store.owner(id.0).is_some() {
            self.store.set_owner(id.0, Some(owner));
        }
    }

    /// Links and repairs until it has computed about that many distances. Returns how many it has.
    ///
    /// It finishes the node that it has begun, and counts a step without distances as one.
    ///
    /// # Panics
    ///
    /// If it [has a task](Vectors::has_task).
    pub fn link(&mut self, distances: usize) -> usize {
        assert!(!self.has_task(), "a task is changing the graph");
        let Some(graph) = &mut self.graph else {
            return 0;
        };
        let mut spent = 0;
        while spent < distances {
            if let Some(adoption) = &mut self.adoption {
                let cost = adoption.step(graph, &self.store, &mut self.unlinked);
                self.adoption.take_if(|_| cost.is_none());
                spent += cost.unwrap_or(1);
                continue;
            }
            let may_sweep = graph.backlog() > 0;
            // Insertions and a sweep take turns, so that neither starves.
            let must_sweep = may_sweep && (self.sweep_credit > 0 || graph.is_mostly_removed());
            if !must_sweep && let Some(id) = self.unlinked.pop_first() {
                let cost = graph.insert(&self.store, id);
                self.sweep_credit = cost;
                spent += cost;
            } else if may_sweep {
                let cost = graph.sweep(&mut self.store);
                self.sweep_credit = self.sweep_credit.saturating_sub(cost);
                spent += cost;
            } else {
                break;
            }
        }
        spent
    }

    /// The vectors that [`Vectors::link`] has yet to link or to remove; 0 exactly if it has nothing to do.
    /// Removed vectors wait uncounted until they are a tenth of the graph.
    pub fn backlog(&self) -> usize {
        let waiting = |graph: &Hnsw| self.unlinked.len() + graph.backlog();
        let is_busy = self.is_adopting() || self.has_task();
        (self.graph.as_ref().map_or(0, waiting)).max(is_busy.into())
    }

    /// Prepares a query.
    pub fn probe(&self, vector: &[impl Copy + Into<f64>]) -> Probe {
        Probe(self.store.prepare_query(vector))
    }

    /// It is never NaN, and has the same bits on every processor. For a removed vector it is infinite.
    pub fn distance(&self, probe: &Probe, id: VectorId) -> f64 {
        match self.store.owner(id.0) {
            Some(_) => self.store.exact(&probe.0, self.store.vector(id.0), &[]),
            None => f64::INFINITY,
        }
    }

    /// The least and the most that the [distance](Vectors::distance) of each of these vectors can be. They must not be removed. It is
    /// much faster than a call for each, and the bounds are close or equal.
    pub fn bounds(&self, probe: &Probe, ids: &[VectorId]) -> Vec<[f64; 2]> {
        self.store.bounds(&probe.0, ids.iter().map(|id| id.0))
    }

    /// Visits the owners of candidates for the nearest vectors of `accepted` owners: the `ef` best that a walk of the graph finds, and all
    /// unlinked ones. Without a graph, those are all. Returns the distances computed, with one for each unlinked candidate, or `None` beyond
    /// `limit` of them. In that case it has visited nothing. It is `None` during an [adoption](Vectors::adopt) too.
    pub fn candidates(
        &self,
        probe: &Probe,
        ef: usize,
        limit: usize,
        accepted: &dyn Fn(u32) -> bool,
        visit: &mut dyn FnMut(u32),
    ) -> Option<usize> {
        let (linked, mut spent) = match &self.graph {
            Some(_) if self.is_adopting() => return None,
            Some(graph) => graph.nearest(&self.store, &probe.0, ef, (limit, usize::MAX), accepted),
            None => (Vec::new(), 0),
        };
        let is_accepted = |&id: &u32| self.store.owner(id).is_some_and(accepted);
        let unlinked = self.unlinked.iter().copied().filter(is_accepted);
        let left = limit.checked_sub(spent)?;
        if self.unlinked.len() > left && unlinked.clone().nth(left).is_some() {
            return None;
        }
        for (owner, _) in linked {
            visit(owner);
        }
        for id in unlinked {
            visit(self.store.owner(id).expect("it was accepted"));
            spent += 1;
        }
        Some(spent)
    }

    /// The memory that it takes once its vectors are linked, in constant time.
    pub fn memory_bytes(&self) -> usize {
        let linked = |graph: &Hnsw| graph.memory_bytes() + graph.growth_bytes(self.store.len());
        self.store.memory_bytes()
            + self.unlinked.memory_bytes()
            + self.graph.as_ref().map_or(0, linked)
            + self.adoption.as_deref().map_or(0, Reload::memory_bytes)
    }

    /// The part of that which removed vectors take until [`Vectors::link`] has swept them.
    pub fn removed_bytes(&self) -> usize {
        let postponed = self.pending.as_ref().map_or(0, |it| it.removed.len());
        (self.graph.as_ref().map_or(0, Hnsw::removed) + postponed) * self.store.row_bytes()
    }

    /// Appends a chunk of a [`SavedGraph`], which ends soon after `out` has `until` bytes. Returns where the next one starts; the first
    /// does at 0. Changes between two calls cost only some links.
    pub fn save(&self, from: usize, until: usize, out: &mut Vec<u8>) -> Option<usize> {
        self.graph.as_ref()?.save(&self.store, from, until, out)
    }

    /// Has [`Vectors::link`] begin by taking the links of a saved graph, for the vectors that are inserted by then. Call it before that.
    pub fn adopt(&mut self, saved: SavedGraph) {
        if self.graph.is_some() {
            self.adoption = Some(Box::new(Reload::new(saved)));
        }
    }

    /// The graph that it has yet to finish adopting.
    pub fn adopted(&self) -> Option<&SavedGraph> {
        Some(&self.adoption.as_ref()?.saved)
    }

    fn is_adopting(&self) -> bool {
        self.adoption.is_some()
    }
}
