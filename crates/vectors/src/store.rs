//! The vectors and their owners, by id.
//!
//! An id is free, or holds a vector. A removed vector has no owner, and stays until it is released.

use std::borrow::Cow;

use crate::rows::Rows;
use crate::sketch::{self, Sketches};
use crate::tree::Set;
use crate::{Metric, Quantization, Usage, doubles, kernel};

/// A scan prefetches the sketch that is so many ahead. Comparing one takes a fraction of the time of a cache miss.
const SKETCHES_AHEAD: usize = 4;

/// What the rows hold.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Singles,
    /// The same with a [`sketch`]. The graph uses the estimates that are clear.
    Sketched,
    /// The same rows, but the graph uses exact distances.
    Unestimated,
    /// See [`doubles`].
    Doubles,
    /// The caller prepares such rows. Their form also defines their distance.
    Quantized(Quantization),
}

#[derive(Clone)]
pub(crate) struct Store {
    metric: Metric,
    form: Form,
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
        let (form, words) = match sketch::DIMENSIONS.contains(&dimensions) {
            true => (Form::Sketched, Sketches { metric, dimensions }.words()),
            false => (Form::Singles, dimensions),
        };
        Store {
            metric,
            form,
            dimensions,
            elements: Rows::new(words),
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
            form: Form::Doubles,
            elements: Rows::new(2 * dimensions),
            ..Store::new(dimensions, metric)
        }
    }

    pub(crate) fn quantized(dimensions: usize, quantization: Quantization) -> Store {
        Store {
            form: Form::Quantized(quantization),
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
        self.form == Form::Doubles
    }

    #[inline]
    pub(crate) fn sketches(&self) -> Option<Sketches> {
        matches!(self.form, Form::Sketched | Form::Unestimated).then_some(Sketches {
            metric: self.metric,
            dimensions: self.dimensions,
        })
    }

    /// The row of a vector.
    pub(crate) fn prepare(&self, vector: &[impl Copy + Into<f64>]) -> Vec<f32> {
        let mut row = self.prepare_query(vector);
        row.truncate(self.sketches().map_or(row.len(), Sketches::words));
        row
    }

    /// The same, but the elements follow a row with a sketch.
    pub(crate) fn prepare_query(&self, vector: &[impl Copy + Into<f64>]) -> Vec<f32> {
        if self.has_doubles() {
            return doubles::prepare(self.metric, vector, self.dimensions);
        }
        let singles = Vec::from_iter(vector.iter().map(|&x| x.into() as f32));
        let singles = self.metric.prepare(&singles, self.dimensions);
        match self.sketches() {
            Some(sketches) => [sketches.encode(&singles), singles].concat(),
            None => singles,
        }
    }

    /// The row of an id as it would be without a sketch.
    pub(crate) fn plain(&self, id: u32) -> Cow<'_, [f32]> {
        match self.sketches() {
            Some(sketches) => sketches.decode(self.vector(id)),
            None => self.vector(id).into(),
        }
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
        self.dimensions * if self.has_doubles() { 8 } else { 4 }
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

    /// The distance between two prepared vectors, as the graph sees it: it is [approximate](Sketches::approximate) for sketches, and
    /// rounded for doubles. It may prefetch the vector that the caller compares `next`, which may be empty.
    #[inline]
    pub(crate) fn between(&self, a: &[f32], b: &[f32], next: &[f32]) -> f32 {
        let (metric, dimensions) = (self.metric, self.dimensions);
        match self.form {
            Form::Singles => metric.distance(a, b, next),
            Form::Sketched => Sketches { metric, dimensions }.approximate(a, b, next),
            Form::Unestimated => Sketches { metric, dimensions }.exact(a, b, next),
            Form::Doubles => doubles::distance(metric, a, b, next) as f32,
            Form::Quantized(form) => form.distance(dimensions, a, b, next),
        }
    }

    /// The same without approximation or rounding.
    #[inline]
    pub(crate) fn exact(&self, a: &[f32], b: &[f32], next: &[f32]) -> f64 {
        match self.sketches() {
            Some(sketches) => sketches.exact(a, b, next).into(),
            None if self.has_doubles() => doubles::distance(self.metric, a, b, next),
            None => self.between(a, b, next).into(),
        }
    }

    /// Begins to load a vector that the caller compares soon, among others.
    #[inline]
    pub(crate) fn prefetch(&self, vector: &[f32]) {
        match self.sketches() {
            Some(sketches) => kernel::prefetch(sketches.sketch(vector)),
            None => kernel::prefetch_start(vector),
        }
    }

    /// The least and the most that the [exact](Store::exact) distance of each id can be.
    pub(crate) fn bounds(&self, prepared: &[f32], ids: impl Iterator<Item = u32>) -> Vec<[f64; 2]> {
        let vectors = Vec::from_iter(ids.map(|id| self.vector(id)));
        let vector = |at: usize| vectors.get(at).copied().unwrap_or_default();
        (0..SKETCHES_AHEAD).for_each(|at| self.prefetch(vector(at)));
        let bounds = |at: usize| {
            self.prefetch(vector(at + SKETCHES_AHEAD));
            match self.sketches() {
                Some(sketches) => sketches.bounds(prepared, vector(at), vector(at + 1)),
                None => [self.exact(prepared, vector(at), vector(at + 1)); 2],
            }
        };
        (0..vectors.len()).map(bounds).collect()
    }

    /// The same vectors with exact distances. It must have sketches.
    pub(crate) fn without_estimates(&self) -> Store {
        assert!(self.sketches().is_some(), "only sketches give estimates");
        Store {
            form: Form::Unestimated,
            ..self.clone()
        }
    }

    /// Whether the graph uses estimates, and those near the distance of an id are too coarse to order vectors that differ by `gap`.
    pub(crate) fn blurs(&self, prepared: &[f32], id: u32, gap: f32) -> bool {
        self.estimating().is_some_and(|sketches| {
            let [least, most] = sketches.bounds(prepared, self.vector(id), &[]);
            // The errors of the elements mostly cancel. This is about three standard deviations of their sum.
            f64::from(gap) < (most - least) / (2.0 * self.dimensions as f64).sqrt()
        })
    }

    /// Whether the graph uses estimates, and these cannot tell two ids apart.
    pub(crate) fn confuses(&self, a: u32, b: u32) -> bool {
        (self.estimating()).is_some_and(|it| it.confuses(self.vector(a), self.vector(b)))
    }

    fn estimating(&self) -> Option<Sketches> {
        self.sketches().filter(|_| self.form == Form::Sketched)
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
