//! The vectors and their owners, by id.
//!
//! An id is free, or holds a vector. A removed vector has no owner, and stays until it is released.

use crate::rows::Rows;
use crate::tree::Set;
use crate::{Metric, Quantization, Usage};

#[derive(Clone)]
pub(crate) struct Store {
    metric: Metric,
    /// The form of rows that the caller prepares, which also defines their distance.
    quantization: Option<Quantization>,
    dimensions: usize,
    elements: Rows<f32>,
    owners: Rows<Option<u32>>,
    free: Set<u32>,
}

impl Store {
    pub(crate) fn new(dimensions: usize, metric: Metric) -> Store {
        Store {
            metric,
            quantization: None,
            dimensions,
            elements: Rows::new(dimensions),
            owners: Rows::new(1),
            free: Set::default(),
        }
    }

    pub(crate) fn quantized(dimensions: usize, quantization: Quantization) -> Store {
        Store {
            quantization: Some(quantization),
            elements: Rows::new(quantization.words(dimensions)),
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

    pub(crate) fn prepare(&self, vector: &[f32]) -> Vec<f32> {
        self.metric.prepare(vector, self.dimensions)
    }

    pub(crate) fn insert(&mut self, owner: u32, vector: &[f32]) -> u32 {
        self.insert_prepared(owner, &self.prepare(vector))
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
        self.elements.extend_to(id);
        self.elements.get_mut(id).copy_from_slice(prepared);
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
        if self.free.len() == self.owners.len() {
            self.elements.clear();
            self.owners.clear();
            self.free = Set::default();
        }
    }

    pub(crate) fn vector(&self, id: u32) -> &[f32] {
        self.elements.get(id)
    }

    /// `None` for every id but that of a live vector.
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
        match self.quantization {
            Some(form) => form.distance(self.dimensions, prepared, self.vector(id)),
            None => self.metric.distance(prepared, self.vector(id)),
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.elements.memory_bytes() + self.owners.memory_bytes() + self.free.memory_bytes()
    }
}

base::defrag_fields!(Store: elements, owners, free);
