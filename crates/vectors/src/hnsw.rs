//! The graph (Malkov, Yashunin: Efficient and Robust Approximate Nearest Neighbor Search Using
//! Hierarchical Navigable Small World Graphs, 2016), with three additions.
//!
//! - The *ring* is a cycle through all nodes, which walks of the lowest level follow like a link. Pruning
//!   can take the last link to a node, but every node stays reachable from every other.
//! - A vector that equals a node becomes its *twin*, and has no links. Equal nodes would link only to
//!   each other, and trap walks. The node has the highest level that they would have had, so it is as easy to find.
//! - A node with neither an owner nor twins is *vacant*. It is a node like any other until a
//!   [sweep] *condemns* it. From then on it only routes: it gains no links, and is neither in the ring
//!   nor the entry.

mod adoption;
mod linking;
mod links;
mod saved;
mod seen;
mod state;
mod sweep;
#[cfg(test)]
mod tests;
mod walk;

use base::Rng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::rows::Rows;
use crate::store::Store;
use crate::tree::{Map, Set};
use crate::{EF_CONSTRUCTION_MAX, Graph, LINKS_MAX};
pub use adoption::{Adoption, Link};
use links::Links;
pub(crate) use saved::Reload;
pub use saved::SavedGraph;
pub use state::Usage;
use sweep::Sweep;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Outside,
    Node,
    Condemned,
    TwinOf(u32),
}

/// What the graph knows of an id. Only nodes use more than the role.
#[derive(Clone, Copy, Default)]
struct Slot {
    role: Role,
    /// The highest on which it has links.
    level: u8,
    twins: u32,
    /// Its neighbours in the ring.
    next: u32,
    previous: u32,
}

#[derive(Clone)]
pub(crate) struct Hnsw {
    parameters: Graph,
    seed: u64,
    rng: Rng,
    slots: Rows<Slot>,
    links: Links,
    /// Where walks begin: a node of the highest level.
    entry: Option<u32>,
    /// The size of the ring.
    nodes: usize,
    /// The nodes by the hash of their vectors. One that collides is missing, and gets no twins.
    by_content: Map<u64, u32>,
    /// Pairs of a node and its twin.
    twins: Set<(u32, u32)>,
    vacant: Set<u32>,
    condemned: Set<u32>,
    sweep: Option<Sweep>,
    /// Whether the last new node needed exact distances. The next one then begins with those.
    was_tight: bool,
}

base::defrag_fields!(Slot);
base::defrag_fields!(Hnsw: slots, links, by_content, twins, vacant, condemned);

impl Hnsw {
    pub(crate) fn new(parameters: Graph, seed: u64) -> Hnsw {
        let links = parameters.links.clamp(2, LINKS_MAX);
        let ef_construction = parameters.ef_construction.clamp(links, EF_CONSTRUCTION_MAX);
        Hnsw {
            parameters: Graph {
                links,
                ef_construction,
            },
            seed,
            rng: Rng::new(seed),
            slots: Rows::new(1),
            links: Links::new(links),
            entry: None,
            nodes: 0,
            by_content: Map::default(),
            twins: Set::default(),
            vacant: Set::default(),
            condemned: Set::default(),
            sweep: None,
            was_tight: false,
        }
    }

    /// Adds a live vector as a node or a twin. Returns the distances computed, and at least 1.
    pub(crate) fn insert(&mut self, store: &Store, id: u32) -> usize {
        match self.join_equal(store, id) {
            // It takes the place of a removed vector.
            Some(node) if self.slot(node).twins == 1 && store.owner(node).is_none() => 1,
            Some(node) => 1 + self.raise(store, node),
            None => 1 + self.insert_node(store, id),
        }
    }

    /// The same with another number of candidates.
    pub(crate) fn insert_with(&mut self, store: &Store, id: u32, ef: usize) -> usize {
        let usual = self.parameters;
        self.parameters.ef_construction = ef.clamp(usual.links, EF_CONSTRUCTION_MAX);
        let spent = self.insert(store, id);
        self.parameters = usual;
        spent
    }

    /// Makes a new vector the twin of an equal node, and returns that. If there is none, the caller must make it a node.
    fn join_equal(&mut self, store: &Store, id: u32) -> Option<u32> {
        self.slots.extend_to(id);
        let hash = self.hash(store, id);
        self.by_content.insert(hash, id);
        let node = self.by_content.get(&hash).map_or(id, |&node| node);
        if node == id || !store.holds(node, store.vector(id)) {
            return None;
        }
        self.slot_mut(id).role = Role::TwinOf(node);
        self.slot_mut(node).twins += 1;
        self.twins.insert((node, id));
        self.vacant.remove(&node);
        Some(node)
    }

    /// Removes an inserted vector that has lost its owner. A twin is released at once, a node by a sweep.
    pub(crate) fn remove(&mut self, store: &mut Store, id: u32) {
        let mut node = id;
        if let Role::TwinOf(original) = self.slot(id).role {
            node = original;
            self.twins.remove(&(node, id));
            self.slot_mut(node).twins -= 1;
            *self.slot_mut(id) = Slot::default();
            store.release(id);
        }
        if self.slot(node).twins == 0 && store.owner(node).is_none() {
            self.vacant.insert(node);
        }
    }

    pub(crate) fn top_level(&self) -> u8 {
        self.entry.map_or(0, |entry| self.slot(entry).level)
    }

    pub(crate) fn twin_count(&self) -> usize {
        self.twins.len()
    }

    /// The sum of the levels of all nodes.
    pub(crate) fn upper_levels(&self) -> usize {
        self.links.upper_rows()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.slots.memory_bytes()
            + self.links.memory_bytes()
            + self.by_content.memory_bytes()
            + self.twins.memory_bytes()
            + self.vacant.memory_bytes()
            + self.condemned.memory_bytes()
    }

    /// What it will take beyond [`Hnsw::memory_bytes`] for the lowest level, once so many ids are linked.
    pub(crate) fn growth_bytes(&self, ids: usize) -> usize {
        let each = size_of::<Slot>() + links::row_words(self.links.capacity(0)) * size_of::<u32>();
        ids.saturating_sub(self.slots.len()) * each
    }

    /// The nodes whose vectors a sweep will release.
    pub(crate) fn removed(&self) -> usize {
        self.vacant.len() + self.condemned.len()
    }

    /// The owners of a node and of its twins. The first is `None` if the node itself was removed.
    #[inline]
    fn owners(&self, store: &Store, node: u32) -> impl Iterator<Item = Option<u32>> {
        // Most graphs have no twins, and the slot would be a cache miss.
        let count = match self.twins.is_empty() {
            true => 0,
            false => self.slot(node).twins as usize,
        };
        let twins = (count > 0).then(|| self.twins.iter_from((node, 0)).take(count));
        let twins = twins.into_iter().flatten().map(|&(_, twin)| twin);
        std::iter::once(node).chain(twins).map(|id| store.owner(id))
    }

    fn hash(&self, store: &Store, id: u32) -> u64 {
        Hnsw::hash_with(self.seed, store, id)
    }

    fn hash_with(seed: u64, store: &Store, id: u32) -> u64 {
        let bytes: Vec<_> = store.plain(id).iter().map(|x| x.to_le_bytes()).collect();
        xxh3_64_with_seed(bytes.as_flattened(), seed)
    }

    #[inline]
    fn is_node(&self, id: u32) -> bool {
        self.slot(id).role == Role::Node
    }

    #[inline]
    fn slot(&self, id: u32) -> &Slot {
        &self.slots.get(id)[0]
    }

    fn slot_mut(&mut self, id: u32) -> &mut Slot {
        &mut self.slots.get_mut(id)[0]
    }

    fn enter_ring(&mut self, node: u32, after: u32) {
        self.join_ring(node, self.slot(after).next);
        self.join_ring(after, node);
    }

    fn join_ring(&mut self, previous: u32, next: u32) {
        self.slot_mut(previous).next = next;
        self.slot_mut(next).previous = previous;
    }
}
