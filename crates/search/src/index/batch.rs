//! Documents that are scored together, and the frequencies of a term in them, as its postings have them.

use std::mem;
use std::ops::Range;

use roaring::RoaringBitmap;

use super::DocumentId;
use super::document::{Document, Occurrences};
use super::finder::{Finder, GROUP_DOCUMENTS};
use super::lexicon::TermId;
use super::postings::{LongList, Postings};
use super::store::{SEEK_STEPS, Store};
use super::terms::CHECK_STEPS;
use crate::schema::FieldId;
use crate::{Error, Work};

/// The numbers of a batch differ by less, so that its documents and its tables stay in a cache.
const SPAN_MAX: u32 = 4096;
/// The entries of a long list that are read in one step.
pub(super) const STEP_ENTRIES: u64 = 2;
/// A binary search in a batch takes as long as filling so many entries of a table.
const SEARCH_ENTRIES: usize = 128;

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
            let documents = own.iter().map(|id| &store.documents[*id]);
            Some(Batch {
                documents: documents.inspect(|it| it.prefetch()).collect(),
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

/// Finds documents in a batch that has a [span](Batch::span).
struct Locator<'b> {
    ids: &'b [DocumentId],
    /// For each number of the span, its position in the batch, or the batch's length. It is empty until a long list needs it.
    table: Vec<u16>,
    located: Vec<u16>,
}

impl Locator<'_> {
    /// For each of these ascending numbers within the span, its position in the batch, or the batch's length.
    fn locate(&mut self, ids: &[DocumentId]) -> &[u16] {
        let (first, count) = (self.ids[0], self.ids.len() as u16);
        let span = (self.ids[self.ids.len() - 1] - first) as usize + 1;
        self.located.clear();
        if ids == self.ids {
            self.located.extend(0..count);
        } else if self.table.is_empty() && ids.len() * SEARCH_ENTRIES < span {
            let position = |id| self.ids.binary_search(id).map_or(count, |at| at as u16);
            self.located.extend(ids.iter().map(position));
        } else {
            if self.table.is_empty() {
                self.table = vec![count; span];
                for (id, at) in self.ids.iter().zip(0..) {
                    self.table[(id - first) as usize] = at;
                }
            }
            (self.located).extend(ids.iter().map(|id| self.table[(id - first) as usize]));
        }
        &self.located
    }
}

/// Sums the weighted frequencies of one term after another in a batch that has a [span](Batch::span).
pub(super) struct Tally<'b> {
    batch: &'b Batch<'b>,
    locator: Locator<'b>,
    /// For each position, in the current list.
    repeats: Vec<u32>,
    /// For each position, of the current term.
    frequencies: Vec<f64>,
    /// The positions that have the current term, once for each list.
    found: Vec<u16>,
    /// Space for the numbers of the span that a bitmap has.
    buffer: Vec<DocumentId>,
    /// Space for the occurrences in a group of documents.
    occurrences: Vec<Occurrences<'b>>,
}

impl<'b> Tally<'b> {
    pub(super) fn new(batch: &'b Batch<'b>) -> Tally<'b> {
        Tally {
            batch,
            locator: Locator {
                ids: &batch.ids,
                table: Vec::new(),
                located: Vec::new(),
            },
            repeats: Vec::new(),
            frequencies: vec![0.0; batch.len()],
            found: Vec::new(),
            buffer: Vec::new(),
            occurrences: Vec::new(),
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
        let (batch, ids) = (self.batch, &self.batch.ids);
        let range = ids[0]..ids[ids.len() - 1] + 1;
        let short = match list {
            Postings::One(id) => std::slice::from_ref(id),
            Postings::Few(ids) => ids,
            Postings::Many(list) => return self.add_long(list, range, weight, work),
        };
        let short = &short[short.partition_point(|id| *id < range.start)..];
        let short = &short[..short.partition_point(|id| *id < range.end)];
        let before = self.found.len();
        let located = self.locator.locate(short).iter();
        (self.found).extend(located.filter(|at| usize::from(**at) < batch.len()));
        let found = &self.found[before..];
        work.spend(short.len() as u64 + 2 * CHECK_STEPS * found.len() as u64)?;
        // A short list does not have its frequencies.
        let mut finder = Finder::new(term, field);
        for positions in found.chunks(GROUP_DOCUMENTS) {
            let mut group = [batch.documents[0]; GROUP_DOCUMENTS];
            for (document, at) in group.iter_mut().zip(positions) {
                *document = batch.documents[usize::from(*at)];
            }
            finder.find(&group[..positions.len()], &mut self.occurrences);
            for (at, own) in positions.iter().zip(&self.occurrences) {
                self.frequencies[usize::from(*at)] += weight * own.terms.len() as f64;
            }
        }
        Ok(())
    }

    fn add_long(
        &mut self,
        list: &LongList,
        range: Range<DocumentId>,
        weight: f64,
        work: &mut Work,
    ) -> Result<(), Error> {
        let most = range.len().min(list.ids.len() as usize);
        self.buffer.resize(self.buffer.len().max(most), 0);
        self.repeats.resize(self.batch.len() + 1, 0);
        let (repeats, frequencies) = (&mut self.repeats[..], &mut self.frequencies[..]);
        for (bit, ids) in list.repeat_bits.iter().enumerate() {
            let ids = ids.range(range.clone()).next_many(&mut self.buffer);
            work.spend(SEEK_STEPS + ids.len() as u64 / STEP_ENTRIES)?;
            for at in self.locator.locate(ids) {
                repeats[usize::from(*at)] |= 1 << bit;
            }
        }
        let ids = list.ids.range(range).next_many(&mut self.buffer);
        work.spend(SEEK_STEPS + ids.len() as u64 / STEP_ENTRIES)?;
        // The positions outside the batch are dropped without a branch.
        let (before, outside) = (self.found.len(), self.batch.len() as u16);
        self.found.resize(before + ids.len(), 0);
        let mut end = before;
        for at in self.locator.locate(ids) {
            self.found[end] = *at;
            end += usize::from(*at != outside);
        }
        self.found.truncate(end);
        for at in self.found[before..].iter().map(|at| usize::from(*at)) {
            frequencies[at] += weight * (1.0 + f64::from(mem::take(&mut repeats[at])));
        }
        Ok(())
    }

    /// Ends the current term. Visits each position at which its frequency is not 0.
    pub(super) fn finish(&mut self, mut visit: impl FnMut(usize, f64)) {
        for at in self.found.drain(..).map(usize::from) {
            let frequency = mem::take(&mut self.frequencies[at]);
            if frequency != 0.0 {
                visit(at, frequency);
            }
        }
    }
}
