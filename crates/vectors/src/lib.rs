//! Distances between vectors, and the nearest neighbours of one. This crate knows neither keys nor commands.

/// How the distance between two vectors is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

/// The type of the elements in a blob. They are little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    Uint8,
}

impl Element {
    /// The size of one.
    pub fn size_bytes(self) -> usize {
        todo!()
    }

    /// The elements of a blob; `None` unless it has exactly `dimensions`, and all are finite as `f32`.
    pub fn decode(self, blob: &[u8], dimensions: usize) -> Option<Vec<f32>> {
        todo!()
    }
}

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
pub struct Probe;

/// Vectors of one size, each with the number of its owner. With a [`Graph`], they are linked in the background.
pub struct Vectors;

impl Vectors {
    /// The seed decides the levels of the graph's nodes.
    pub fn new(dimensions: usize, metric: Metric, graph: Option<Graph>, seed: u64) -> Vectors {
        todo!()
    }

    /// Adds a vector in constant time. It is unlinked, but found at once. An owner may have several.
    pub fn insert(&mut self, owner: u32, vector: &[f32]) -> VectorId {
        todo!()
    }

    /// Removes one in constant time. [`Vectors::link`] repairs the graph.
    pub fn remove(&mut self, id: VectorId) {
        todo!()
    }

    /// Whether a stored vector is what `insert` would store for this one.
    pub fn equals(&self, id: VectorId, vector: &[f32]) -> bool {
        todo!()
    }

    /// Gives a vector to another owner, and keeps its links.
    pub fn set_owner(&mut self, id: VectorId, owner: u32) {
        todo!()
    }

    /// Links and repairs until it has computed about that many distances. Returns how many it has.
    pub fn link(&mut self, distances: usize) -> usize {
        todo!()
    }

    /// The vectors that [`Vectors::link`] has yet to link or to remove.
    pub fn backlog(&self) -> usize {
        todo!()
    }

    /// Prepares a query.
    pub fn probe(&self, vector: &[f32]) -> Probe {
        todo!()
    }

    /// It is never NaN, and has the same bits on every processor.
    pub fn distance(&self, probe: &Probe, id: VectorId) -> f32 {
        todo!()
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
        todo!()
    }

    /// The memory that it takes, in constant time.
    pub fn memory_bytes(&self) -> usize {
        todo!()
    }
}
