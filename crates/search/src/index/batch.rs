//! Documents that are scored together, and the frequencies of a term in them, as its postings have them.

use std::mem;

use roaring::RoaringBitmap;

use super::DocumentId;
use super::document::Document;
use super::lexicon::TermId;
use super::postings::Postings;
use super::store::{SEEK_STEPS, Store};
use super::terms::CHECK_STEPS;
use crate::schema::FieldId;
use crate::{Error, Work};

/// The numbers of a batch differ by less, so that its documents and its tables stay in a cache.
const SPAN_MAX: u32 = 4096;
/// The entries of a long list that are read in one step.
pub(super) const STEP_ENTRIES: u64 = 2;

pub(super) struct Batch<'a> {
    pub(super) documents: Vec<&'a Document>,
    /// Their numbers in ascending order. It is empty if they may be retired, and so be in no postings.
    pub(super) ids: Vec<DocumentId>,
}

impl<'a> Batch<'a> {
    /// A document that may be retired.
    pub(super) fn single(document: &'a Document) -> Batch<'a> {
        Batch {
            documents: vec![document],
            ids: Vec::new(),
        }
    }

    /// Divides live documents.
    pub(super) fn all(store: &'a Store, ids: &RoaringBitmap) -> impl Iterator<Item = Batch<'a>> {
        let (mut next, mut buffer) = (ids.min(), vec![0; ids.len().min(SPAN_MAX.into()) as usize]);
        std::iter::from_fn(move || {
            let range = next?..next?.saturating_add(SPAN_MAX);
            next = ids.range(range.end..).next();
            let own = ids.range(range).next_many(&mut buffer).to_vec();
            Some(Batch {
                documents: own.iter().map(|id| &store.documents[*id]).collect(),
                ids: own,
            })
        })
    }

    pub(super) fn len(&self) -> usize {
        self.documents.len()
    }

    /// The documents at these ascending positions.
    pub(super) fn part(&self, positions: &[usize]) -> Batch<'a> {
        let ids = positions.iter().filter_map(|at| self.ids.get(*at));
        Batch {
            documents: positions.iter().map(|at| self.documents[*at]).collect(),
            ids: ids.copied().collect(),
        }
    }

    /// The count of the numbers from its first to its last, if it has them.
    pub(super) fn span(&self) -> Option<usize> {
        Some((self.ids.last()? - self.ids.first()?) as usize + 1)
    }
}

/// Sums the weighted frequencies of one term after another in a batch that has a [span](Batch::span).
pub(super) struct Tally<'b> {
    batch: &'b Batch<'b>,
    /// For each number of the span, its position in the batch, or the batch's length.
    positions: Vec<u16>,
    /// For each position, in the current list.
    repeats: Vec<u32>,
    /// For each position, of the current term.
    frequencies: Vec<f64>,
    /// The positions that have the current term, once for each list.
    found: Vec<u16>,
    /// Space for the numbers of the span that a bitmap has.
    buffer: Vec<DocumentId>,
}

impl<'b> Tally<'b> {
    pub(super) fn new(batch: &'b Batch<'b>) -> Tally<'b> {
        let mut positions = vec![batch.len() as u16; batch.span().unwrap_or(0)];
        for (id, at) in batch.ids.iter().zip(0..) {
            positions[(id - batch.ids[0]) as usize] = at;
        }
        Tally {
            batch,
            buffer: vec![0; positions.len()],
            positions,
            repeats: vec![0; batch.len() + 1],
            frequencies: vec![0.0; batch.len() + 1],
            found: Vec::new(),
        }
    }

    /// Adds the occurrences of the current term in a field.
    pub(super) fn add(
        &mut self,
        (term, field): (TermId, FieldId),
        list: &Postings,
        weight: f64,
        work: &mut Work,
    ) -> Result<(), Error> {
        let (first, positions) = (self.batch.ids[0], &self.positions[..]);
        let range = first..first + positions.len() as u32;
        let position = |id: DocumentId| usize::from(positions[(id - first) as usize]);
        let (repeats, frequencies) = (&mut self.repeats[..], &mut self.frequencies[..]);
        let short = match list {
            Postings::One(id) => std::slice::from_ref(id),
            Postings::Few(ids) => ids,
            Postings::Many(list) => {
                for (bit, ids) in list.repeat_bits.iter().enumerate() {
                    let ids = ids.range(range.clone()).next_many(&mut self.buffer);
                    work.spend(SEEK_STEPS + ids.len() as u64 / STEP_ENTRIES)?;
                    (ids.iter()).for_each(|id| repeats[position(*id)] |= 1 << bit);
                }
                let ids = list.ids.range(range).next_many(&mut self.buffer);
                work.spend(SEEK_STEPS + ids.len() as u64 / STEP_ENTRIES)?;
                self.found.extend(ids.iter().map(|id| {
                    let at = position(*id);
                    frequencies[at] += weight * (1.0 + f64::from(mem::take(&mut repeats[at])));
                    at as u16
                }));
                return Ok(());
            }
        };
        let short = &short[short.partition_point(|id| *id < first)..];
        for id in short.iter().take_while(|id| **id < range.end) {
            work.spend(1)?;
            let at = position(*id);
            if let Some(document) = self.batch.documents.get(at) {
                work.spend(2 * CHECK_STEPS)?;
                frequencies[at] += weight * (1.0 + f64::from(document.terms(field).repeats(term)));
                self.found.push(at as u16);
            }
        }
        Ok(())
    }

    /// Ends the current term. Visits each position at which its frequency is not 0.
    pub(super) fn finish(&mut self, mut visit: impl FnMut(usize, f64)) {
        for at in self.found.drain(..).map(usize::from) {
            let frequency = mem::take(&mut self.frequencies[at]);
            if frequency != 0.0 && at < self.batch.len() {
                visit(at, frequency);
            }
        }
    }
}
