//! The vectors and their owners, by id.
//!
//! An id is free, or holds a vector. A removed vector has no owner, and stays until it is released.

use crate::rows::Rows;
use crate::tree::Set;
use crate::{Metric, Quantization, Usage, doubles};

#[derive(Clone)]
pub(crate) struct Store {
    metric: Metric,
    /// The form of rows that the caller prepares, which also defines their distance.
    quantization: Option<Quantization>,
    /// Whether the rows hold [`doubles`].
    has_doubles: bool,
    dimensions: usize,
    elements: Rows<f32>,
    /// Without it, an id is the number of its row, which stays while the id is free.
    packing: Option<Packing>,
    owners: Rows<Option<u32>>,
    free: Set<u32>,
}

/// Keeps the rows without gaps, so that a released vector frees its memory.
#[derive(Clone)]
struct Packing {
    rows_by_id: Rows<u32>,
    ids_by_row: Rows<u32>,
}

impl Packing {
    fn place(&mut self, id: u32, row: u32) {
        self.rows_by_id.extend_to(id);
        self.rows_by_id.get_mut(id)[0] = row;
        self.ids_by_row.extend_to(row);
        self.ids_by_row.get_mut(row)[0] = id;
    }

    /// Moves the last row to the place of that id's.
    fn remove(&mut self, id: u32, elements: &mut Rows<f32>) {
        let (row, last) = (self.rows_by_id.get(id)[0], elements.len() as u32 - 1);
        let moved = elements.get(last).to_vec();
        elements.get_mut(row).copy_from_slice(&moved);
        self.place(self.ids_by_row.get(last)[0], row);
        elements.pop();
        self.ids_by_row.pop();
        if last == 0 {
            self.rows_by_id.clear();
        }
    }

    fn memory_bytes(&self) -> usize {
        self.rows_by_id.memory_bytes() + self.ids_by_row.memory_bytes()
    }
}

impl Store {
    pub(crate) fn new(dimensions: usize, metric: Metric) -> Store {
        Store {
            metric,
            quantization: None,
            has_doubles: false,
            dimensions,
            elements: Rows::new(dimensions),
            packing: Some(Packing {
                rows_by_id: Rows::new(1),
                ids_by_row: Rows::new(1),
            }),
            owners: Rows::new(1),
            free: Set::default(),
        }
    }

    pub(crate) fn of_doubles(dimensions: usize, metric: Metric) -> Store {
        Store {
            has_doubles: true,
            elements: Rows::new(2 * dimensions),
            ..Store::new(dimensions, metric)
        }
    }

    pub(crate) fn quantized(dimensions: usize, quantization: Quantization) -> Store {
        Store {
            quantization: Some(quantization),
            elements: Rows::new(quantization.words(dimensions)),
            packing: None,
            ..Store::new(dimensions, Metric::Cosine)
        }
    }

    /// The ids are below this.
    pub(crate) fn len(&self) -> usize {
        self.owners.len()
    }

    pub(crate) fn free_ids(&self) -> usize {
        self.free.len()
    }

    pub(crate) fn metric(&self) -> Metric {
        self.metric
    }

    #[inline]
    pub(crate) fn has_doubles(&self) -> bool {
        self.has_doubles
    }

    pub(crate) fn prepare(&self, vector: &[impl Copy + Into<f64>]) -> Vec<f32> {
        if self.has_doubles {
            return doubles::prepare(self.metric, vector, self.dimensions);
        }
        let singles = Vec::from_iter(vector.iter().map(|&x| x.into() as f32));
        self.metric.prepare(&singles, self.dimensions)
    }

    pub(crate) fn insert_prepared(&mut self, owner: u32, prepared: &[f32]) -> u32 {
        let id = self.free.pop_first().unwrap_or(self.len() as u32);
        self.put(id, Some(owner), prepared);
        id
    }

    /// Adds the next id. A live one owns itself.
    pub(crate) fn append(&mut self, prepared: &[f32], usage: Usage) {
        let id = self.len() as u32;
        self.put(id, (usage == Usage::Live).then_some(id), prepared);
        if usage == Usage::Free {
            self.free.insert(id);
        }
    }

    fn put(&mut self, id: u32, owner: Option<u32>, prepared: &[f32]) {
        if let Some(packing) = &mut self.packing {
            packing.place(id, self.elements.len() as u32);
        }
        let row = self.row(id);
        self.elements.extend_to(row);
        self.elements.get_mut(row).copy_from_slice(prepared);
        self.owners.extend_to(id);
        self.set_owner(id, owner);
    }

    /// Whether an id has a vector with these bits.
    pub(crate) fn holds(&self, id: u32, prepared: &[f32]) -> bool {
        let mut pairs = self.vector(id).iter().zip(prepared);
        pairs.all(|(a, b)| a.to_bits() == b.to_bits())
    }

    /// Frees the id of a removed vector, and all memory if that was the last.
    pub(crate) fn release(&mut self, id: u32) {
        assert!(self.free.insert(id), "an id is released once");
        if let Some(packing) = &mut self.packing {
            packing.remove(id, &mut self.elements);
        }
        if self.free.len() == self.owners.len() {
            self.elements.clear();
            self.owners.clear();
            self.free = Set::default();
        }
    }

    #[inline(always)]
    pub(crate) fn vector(&self, id: u32) -> &[f32] {
        self.vector_in(self.row(id))
    }

    /// The vector in a [row](Store::row).
    #[inline]
    pub(crate) fn vector_in(&self, row: u32) -> &[f32] {
        self.elements.get(row)
    }

    /// Where the vector of an id is, until the next release.
    #[inline]
    pub(crate) fn row(&self, id: u32) -> u32 {
        (self.packing.as_ref()).map_or(id, |it| it.rows_by_id.get(id)[0])
    }

    /// The size of a vector that is not quantized.
    pub(crate) fn row_bytes(&self) -> usize {
        self.dimensions * if self.has_doubles { 8 } else { 4 }
    }

    /// `None` for every id but that of a live vector.
    #[inline]
    pub(crate) fn owner(&self, id: u32) -> Option<u32> {
        if (id as usize) < self.owners.len() {
            self.owners.get(id)[0]
        } else {
            None
        }
    }

    pub(crate) fn set_owner(&mut self, id: u32, owner: Option<u32>) {
        self.owners.get_mut(id)[0] = owner;
    }

    pub(crate) fn distance(&self, prepared: &[f32], id: u32) -> f32 {
        self.between(prepared, self.vector(id), &[])
    }

    /// Each id with its distance. It is faster than a call of [`Store::distance`] for each.
    pub(crate) fn distances(
        &self,
        prepared: &[f32],
        ids: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = (u32, f32)> {
        let vectors = self.with_next(ids);
        vectors.map(|(id, vector, next)| (id, self.between(prepared, vector, next)))
    }

    /// Each id with its vector and that of the next id, which is empty for the last.
    pub(crate) fn with_next(
        &self,
        ids: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = (u32, &[f32], &[f32])> {
        let mut vectors = ids.map(|id| (id, self.vector(id))).peekable();
        std::iter::from_fn(move || {
            let (id, vector) = vectors.next()?;
            Some((id, vector, vectors.peek().map_or(&[][..], |it| it.1)))
        })
    }

    /// The distance between two prepared vectors. It prefetches the vector that the caller compares `next`, which may be empty.
    #[inline]
    pub(crate) fn between(&self, a: &[f32], b: &[f32], next: &[f32]) -> f32 {
        match self.quantization {
            Some(form) => form.distance(self.dimensions, a, b, next),
            None if self.has_doubles => doubles::distance(self.metric, a, b, next) as f32,
            None => self.metric.distance(a, b, next),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.packing.as_ref().map_or(0, Packing::memory_bytes)
            + self.elements.memory_bytes()
            + self.owners.memory_bytes()
            + self.free.memory_bytes()
    }
}

base::defrag_fields!(Packing: rows_by_id, ids_by_row);
base::defrag_fields!(Store: elements, packing, owners, free);
