//! Vector sets: named vectors with optional attributes, and a graph to find the nearest. The graph is content (ADR 58).

mod chunks;
pub mod filter;
mod redis;
mod storage;
#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;

pub use vectors::{EF_CONSTRUCTION_MAX, Probe, Quantization, Shape};
use vectors::{Linked, Map, Rows};

use self::storage::Missing;
pub use self::storage::TYPE;

/// The most elements of a vector.
pub const DIMENSIONS_MAX: usize = 1 << 16;
/// The range of [`Shape::links`].
pub const LINKS: std::ops::RangeInclusive<usize> = 4..=4096;
/// The most weights of a projection: its input dimensions times its output dimensions.
pub const WEIGHTS_MAX: usize = 1 << 22;
/// The most elements, with the removed ones that are still in the graph.
pub const ELEMENTS_MAX: usize = 1 << 31;

/// The allowance for a set.
const OVERHEAD_BYTES: usize = 480;
/// The allowance for a name or an attribute, beside its bytes.
const TEXT_BYTES: usize = 32;
/// The size of an [`Element`].
const ELEMENT_BYTES: usize = 40;

/// What a set holds beside the vector of an id. It is empty unless the id is live.
#[derive(Clone, Default)]
struct Element {
    name: Option<Arc<[u8]>>,
    /// Never empty.
    attribute: Option<Arc<[u8]>>,
    /// The length of the vector before it was normalized.
    norm: f32,
}

/// A vector as a set stores it.
pub struct Embedding {
    /// Normalized and quantized.
    pub vector: Probe,
    /// Its length before that.
    pub norm: f32,
}

/// A vector set. Clones share what neither has changed.
#[derive(Clone)]
pub struct VectorSet {
    linked: Linked,
    /// One row of weights for each stored dimension. It is empty if inputs are stored with all their dimensions.
    projection: Arc<[f32]>,
    /// By id.
    elements: Rows<Element>,
    ids: Map<Arc<[u8]>, u32>,
    attributes: usize,
    /// The size of names and attributes, with their allowances.
    text_bytes: usize,
    /// The vectors that were ever added or replaced.
    insertions: u64,
    missing: Missing,
}

base::defrag_fields!(Element: attribute);
base::defrag_fields!(VectorSet: linked, projection, elements, ids);

/// How [`VectorSet::nearest`] searches.
#[derive(Clone, Copy)]
pub struct Search {
    /// The most results.
    pub count: usize,
    /// The candidates that a walk keeps, at least `count`. `None` scans all vectors instead.
    pub ef: Option<usize>,
    /// The most nodes whose links a walk follows.
    pub expansions: usize,
}

impl VectorSet {
    /// An empty set. If `inputs` is not 0, it projects vectors of so many dimensions onto Walsh functions, as Redis does.
    pub fn new(shape: Shape, inputs: usize) -> VectorSet {
        let scale = (1.0 / (inputs as f64).sqrt()) as f32;
        let weight = |at: usize| match ((at / inputs) & (at % inputs)).count_ones() % 2 {
            0 => scale,
            _ => -scale,
        };
        let projection = (0..shape.dimensions * inputs).map(weight).collect();
        VectorSet::of(Linked::new(shape), projection)
    }

    fn of(linked: Linked, projection: Arc<[f32]>) -> VectorSet {
        VectorSet {
            linked,
            projection,
            elements: Rows::new(1),
            ids: Map::default(),
            attributes: 0,
            text_bytes: 0,
            insertions: 0,
            missing: Missing::default(),
        }
    }

    /// The most [`Value::data_bytes`](crate::Value::data_bytes) that a new element adds beside its name and attribute, with so many upper levels.
    pub fn element_bytes(shape: Shape, levels: usize) -> usize {
        shape.data_bytes(1, levels) + ELEMENT_BYTES + 2 * TEXT_BYTES
    }

    /// The data bytes of a set without elements.
    pub fn empty_bytes(weights: usize) -> usize {
        OVERHEAD_BYTES + weights * size_of::<f32>()
    }

    /// Its vectors and their graph.
    pub fn linked(&self) -> &Linked {
        &self.linked
    }

    /// Its parameters.
    pub fn shape(&self) -> Shape {
        self.linked.shape()
    }

    /// The dimensions that it projects from, or 0.
    pub fn inputs(&self) -> usize {
        self.projection.len() / self.shape().dimensions
    }

    /// The number of elements.
    pub fn size(&self) -> usize {
        self.ids.len()
    }

    /// The number of elements with an attribute.
    pub fn attributes(&self) -> usize {
        self.attributes
    }

    /// About the size of all names and attributes.
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// The vectors that were ever added or replaced.
    pub fn insertions(&self) -> u64 {
        self.insertions
    }

    /// The id of an element. It holds until the set changes.
    pub fn id(&self, name: &[u8]) -> Option<u32> {
        self.ids.get(name).copied()
    }

    fn element(&self, id: u32) -> &Element {
        &self.elements.get(id)[0]
    }

    /// The name of a live id.
    pub fn name(&self, id: u32) -> &[u8] {
        self.element(id).name.as_deref().unwrap_or_default()
    }

    /// Its attribute.
    pub fn attribute(&self, id: u32) -> Option<&[u8]> {
        self.element(id).attribute.as_deref()
    }

    /// Its vector.
    pub fn embedding(&self, id: u32) -> Embedding {
        Embedding {
            vector: self.linked.vector(id),
            norm: self.element(id).norm,
        }
    }

    /// Approximates the vector that it was given, after the projection.
    pub fn decode(&self, id: u32) -> Vec<f32> {
        let (shape, Embedding { vector, norm }) = (self.shape(), self.embedding(id));
        shape.quantization.decode(&vector, shape.dimensions, norm)
    }

    /// Projects a vector of [`VectorSet::inputs`] dimensions.
    pub fn project(&self, input: &[f32]) -> Vec<f32> {
        let dot = |row: &[f32]| row.iter().zip(input).fold(0.0, |sum, (a, b)| sum + a * b);
        self.projection.chunks(input.len()).map(dot).collect()
    }

    /// The stored form of a vector of the stored dimensions. `None` if its length is not finite.
    pub fn encode(&self, vector: &[f32]) -> Option<Embedding> {
        let (vector, norm) = self.shape().quantization.encode(vector)?;
        Some(Embedding { vector, norm })
    }

    /// The number of names before a bound, or up to it if that is included.
    pub fn rank(&self, end: Bound<&[u8]>) -> usize {
        match end {
            Bound::Excluded(name) => self.ids.rank(name),
            Bound::Included(name) => self.ids.rank(name) + usize::from(self.id(name).is_some()),
            Bound::Unbounded => self.size(),
        }
    }

    /// The names in ascending order, from a rank on.
    pub fn names_from(&self, rank: usize) -> impl Iterator<Item = &[u8]> {
        self.ids.iter_from(rank).map(|(name, _)| &**name)
    }

    /// Adds an element or replaces its vector, considering `ef` candidates for its links. Returns its id, and the distances computed.
    pub fn put(&mut self, name: &[u8], embedding: &Embedding, ef: usize) -> (u32, usize) {
        self.insertions = self.insertions.saturating_add(1);
        let old = self.id(name);
        if let Some(id) = old.filter(|&id| self.linked.holds(id, &embedding.vector)) {
            self.elements.get_mut(id)[0].norm = embedding.norm;
            return (id, 0);
        }
        let (id, spent) = self.linked.insert(&embedding.vector, ef);
        let attribute = old.and_then(|old| self.take(name, old));
        self.register(id, name, embedding.norm);
        self.replace_attribute(id, attribute);
        (id, spent + self.linked.repair())
    }

    /// Gives a live id its name. Returns whether that is new.
    fn register(&mut self, id: u32, name: &[u8], norm: f32) -> bool {
        let name = Arc::<[u8]>::from(name);
        self.text_bytes += TEXT_BYTES + name.len();
        self.elements.extend_to(id);
        self.elements.get_mut(id)[0] = Element {
            name: Some(name.clone()),
            attribute: None,
            norm,
        };
        self.ids.insert(name, id)
    }

    /// Removes an element, and returns its attribute.
    fn take(&mut self, name: &[u8], id: u32) -> Option<Arc<[u8]>> {
        let attribute = self.replace_attribute(id, None);
        self.text_bytes -= TEXT_BYTES + name.len();
        self.elements.get_mut(id)[0] = Element::default();
        self.ids.remove(name);
        self.linked.remove(id);
        attribute
    }

    /// Removes an element, if it is there. It [may compact](VectorSet::compacts) the set first. Returns the distances computed.
    pub fn remove(&mut self, name: &[u8], spare_bytes: usize) -> usize {
        if self.compacts(spare_bytes) {
            self.compact();
        }
        if let Some(id) = self.id(name) {
            self.take(name, id);
        }
        match self.size() {
            0 => 0,
            _ => self.linked.repair(),
        }
    }

    /// See [`Linked::sweep`].
    pub fn sweep(&mut self, distances: usize) -> bool {
        self.linked.sweep(distances)
    }

    /// Whether it is [sparse](Linked::is_sparse), and the copy of a compaction fits in that memory.
    pub fn compacts(&self, spare_bytes: usize) -> bool {
        self.linked.is_sparse() && crate::Value::data_bytes(self) / 2 <= spare_bytes
    }

    /// Renumbers the elements, which frees the memory of unused ids.
    fn compact(&mut self) {
        let mut copy = self.blank();
        for it in self.linked.adoptions() {
            let Embedding { vector, norm } = self.embedding(it.id);
            let id = copy.linked.adopt(&vector, it.level, &it.links);
            copy.register(id, self.name(it.id), norm);
            copy.replace_attribute(id, self.element(it.id).attribute.clone());
        }
        copy.insertions = self.insertions;
        *self = copy;
    }

    /// An empty set with the same parameters.
    fn blank(&self) -> VectorSet {
        VectorSet::of(Linked::new(self.shape()), self.projection.clone())
    }

    /// Sets the attribute of a live id. An empty one removes it.
    pub fn set_attribute(&mut self, id: u32, attribute: &[u8]) {
        self.replace_attribute(id, (!attribute.is_empty()).then(|| attribute.into()));
    }

    fn replace_attribute(&mut self, id: u32, new: Option<Arc<[u8]>>) -> Option<Arc<[u8]>> {
        let bytes = |it: &Option<Arc<[u8]>>| it.as_ref().map_or(0, |it| TEXT_BYTES + it.len());
        self.attributes += usize::from(new.is_some());
        self.text_bytes += bytes(&new);
        let old = std::mem::replace(&mut self.elements.get_mut(id)[0].attribute, new);
        self.attributes -= usize::from(old.is_some());
        self.text_bytes -= bytes(&old);
        old
    }

    /// The ids and distances of the nearest accepted elements, in the order of distances and then names, and the distances computed.
    pub fn nearest(
        &self,
        vector: &Probe,
        search: Search,
        accepted: &dyn Fn(u32) -> bool,
    ) -> (Vec<(u32, f32)>, usize) {
        let (mut found, spent) = match search.ef {
            Some(ef) if ef < self.size() || search.expansions < self.linked.ids() => {
                self.linked.nearest(vector, ef, search.expansions, accepted)
            }
            _ => (self.linked.scan(vector, accepted), self.linked.ids()),
        };
        let order = |a: &(u32, f32), b: &(u32, f32)| {
            (a.1.total_cmp(&b.1)).then_with(|| self.name(a.0).cmp(self.name(b.0)))
        };
        if found.len() > search.count {
            found.select_nth_unstable_by(search.count, order);
            found.truncate(search.count);
        }
        found.sort_unstable_by(order);
        (found, spent)
    }
}
