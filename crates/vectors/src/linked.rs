//! Vectors whose graph is content: each is linked when it is added, and the whole state can be written and read.
//!
//! The owner of a live vector is its own id.

use crate::hnsw::{Adoption, Hnsw, Link, Usage};
use crate::store::Store;
use crate::{Graph, LINKS_MAX, Probe, Quantization};

/// Bounds the walks of repairs. Each insertion has its own number of candidates.
const EF_REPAIR: usize = 200;
/// The most distances that [`Linked::repair`] aims at.
const REPAIR_DISTANCES_MAX: usize = 1 << 16;

/// The parameters that all vectors of a [`Linked`] share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// At least 1.
    pub dimensions: usize,
    /// How they are stored.
    pub quantization: Quantization,
    /// As [`Graph::links`]. The graph clamps it.
    pub links: usize,
}

impl Shape {
    /// The links of a node on an upper level.
    pub fn degree(self) -> usize {
        self.links.clamp(2, LINKS_MAX)
    }

    /// The size of a stored vector.
    pub fn row_bytes(self) -> usize {
        self.quantization.words(self.dimensions) * size_of::<f32>()
    }

    /// The least memory of so many ids, with so many upper levels in all.
    pub fn data_bytes(self, ids: usize, levels: usize) -> usize {
        let links_bytes = self.degree() * size_of::<u32>();
        ids.saturating_mul(self.row_bytes() + 2 * links_bytes + 36) + levels * (links_bytes + 44)
    }

    /// The distances that [`Linked::repair`] aims at: about what the sweep costs per removed vector.
    pub fn repair_distances(self) -> usize {
        (16 * self.degree().pow(2)).min(REPAIR_DISTANCES_MAX)
    }
}

/// Unit vectors under the cosine distance, in a graph. A clone takes constant time.
#[derive(Clone)]
pub struct Linked {
    shape: Shape,
    store: Store,
    graph: Hnsw,
}

base::defrag_fields!(Linked: store, graph);

impl Linked {
    /// An empty one. Its levels follow from a fixed seed, so the same calls build the same graph anywhere.
    pub fn new(shape: Shape) -> Linked {
        let parameters = Graph {
            links: shape.links,
            ef_construction: EF_REPAIR,
        };
        Linked {
            shape,
            store: Store::quantized(shape.dimensions, shape.quantization),
            graph: Hnsw::new(parameters, 0),
        }
    }

    /// Its parameters.
    pub fn shape(&self) -> Shape {
        self.shape
    }

    /// The ids are below this. Some are free, or hold removed vectors.
    pub fn ids(&self) -> usize {
        self.store.len()
    }

    /// What an id holds.
    pub fn usage(&self, id: u32) -> Usage {
        self.graph.usage(&self.store, id)
    }

    /// Adds and links a vector, considering `ef` candidates. Returns its id, and the distances computed.
    pub fn insert(&mut self, vector: &Probe, ef: usize) -> (u32, usize) {
        let id = self.add(vector);
        (id, self.graph.insert_with(&self.store, id, ef))
    }

    /// Adds a vector with given links to present ones, and computes no distance. Links that do not fit are left out.
    pub fn adopt(&mut self, vector: &Probe, level: u8, links: &[Link]) -> u32 {
        let id = self.add(vector);
        self.graph.adopt(&self.store, id, level, links);
        id
    }

    fn add(&mut self, vector: &Probe) -> u32 {
        let id = self.store.insert_prepared(0, &vector.0);
        self.store.set_owner(id, Some(id));
        id
    }

    /// Removes a live vector. It still routes walks until [`Linked::repair`] has swept it.
    pub fn remove(&mut self, id: u32) {
        self.store.set_owner(id, None);
        self.graph.remove(&mut self.store, id);
    }

    /// Continues a sweep, if one is due. It finishes the node that it has begun. Returns the distances computed.
    pub fn repair(&mut self) -> usize {
        let mut spent = 0;
        while spent < self.shape.repair_distances() && self.graph.backlog() > 0 {
            spent += self.graph.sweep(&mut self.store);
        }
        spent
    }

    /// The removed vectors that it still holds.
    pub fn removed(&self) -> usize {
        self.graph.removed()
    }

    /// Sweeps for about so many distances, even if no sweep is due. Returns whether one has ended.
    pub fn sweep(&mut self, distances: usize) -> bool {
        let mut spent = 0;
        while spent < distances && self.removed() > 0 {
            spent += self.graph.sweep(&mut self.store);
            if !self.graph.is_sweeping() {
                return true;
            }
        }
        false
    }

    /// Whether most ids are free and no sweep is due, so that a copy by [`Linked::adoptions`] would be as good and far smaller.
    pub fn is_sparse(&self) -> bool {
        self.store.free_ids() > 32 + self.ids() / 2 && self.graph.backlog() == 0
    }

    /// The stored form of a vector. That of a free id is arbitrary.
    pub fn vector(&self, id: u32) -> Probe {
        Probe(self.store.vector(id).to_vec())
    }

    /// Whether an id holds exactly this vector.
    pub fn holds(&self, id: u32, vector: &Probe) -> bool {
        self.store.holds(id, &vector.0)
    }

    /// It is between 0 and 2, and has the same bits on every processor.
    #[inline]
    pub fn distance(&self, vector: &Probe, id: u32) -> f32 {
        self.store.distance(&vector.0, id)
    }

    /// The ids and distances of all accepted vectors, in the order of the ids.
    pub fn scan(&self, vector: &Probe, accepted: &dyn Fn(u32) -> bool) -> Vec<(u32, f32)> {
        let ids =
            (0..self.ids() as u32).filter(|&id| self.store.owner(id).is_some() && accepted(id));
        self.store.distances(&vector.0, ids).collect()
    }

    /// The ids and distances of the `ef` best accepted vectors that a walk finds, and the distances computed.
    /// On the lowest level, it follows the links of at most `expansions` nodes.
    pub fn nearest(
        &self,
        vector: &Probe,
        ef: usize,
        expansions: usize,
        accepted: &dyn Fn(u32) -> bool,
    ) -> (Vec<(u32, f32)>, usize) {
        let limits = (usize::MAX, expansions);
        self.graph
            .nearest(&self.store, &vector.0, ef, limits, accepted)
    }

    /// The vectors that are equal to another one. A walk may examine all of them.
    pub fn duplicates(&self) -> usize {
        self.graph.twin_count()
    }

    /// The highest level of the graph.
    pub fn top_level(&self) -> u8 {
        self.graph.top_level()
    }

    /// The live vectors that a live one links to, on each of its levels from the lowest.
    pub fn neighbours(&self, id: u32) -> Vec<Vec<u32>> {
        self.graph.neighbours(&self.store, id)
    }

    /// The calls of [`Linked::adopt`] that copy the live vectors and their links to an empty one.
    pub fn adoptions(&self) -> Vec<Adoption> {
        self.graph.adoptions(&self.store)
    }

    /// A connected graph of the live vectors in which each link has its reverse: the targets by id and level.
    pub fn reciprocal_links(&self) -> Vec<Vec<Vec<u32>>> {
        self.graph.reciprocal_links(&self.store)
    }

    /// Appends the state that belongs to no id.
    pub fn write_header(&self, out: &mut Vec<u8>) {
        self.graph.write_header(out);
    }

    /// Appends the state of an id, without its vector.
    pub fn write_id(&self, id: u32, out: &mut Vec<u8>) {
        self.graph.write_id(&self.store, id, out);
    }

    /// Begins to read untrusted state. Only [`Linked::read_id`] and [`Linked::finish_reading`] may follow, until that has succeeded.
    pub fn read_header(shape: Shape, bytes: &mut &[u8]) -> Option<Linked> {
        let mut linked = Linked::new(shape);
        linked.graph.read_header(bytes)?;
        Some(linked)
    }

    /// Reads the next id. `vector` supplies its vector, and may take that from the following bytes.
    pub fn read_id<'b>(
        &mut self,
        bytes: &mut &'b [u8],
        vector: impl FnOnce(Usage, &mut &'b [u8]) -> Option<Probe>,
    ) -> Option<()> {
        self.graph.read_id(&mut self.store, bytes, vector)
    }

    /// Checks the invariants of the graph that was read.
    pub fn finish_reading(&mut self) -> Option<()> {
        self.graph.finish_reading(&self.store)
    }

    /// The least memory that its content takes.
    pub fn data_bytes(&self) -> usize {
        self.shape.data_bytes(self.ids(), self.graph.upper_levels())
    }

    /// The memory that it takes, in constant time.
    pub fn memory_bytes(&self) -> usize {
        self.store.memory_bytes() + self.graph.memory_bytes()
    }
}
