//! Finds one term in many documents, and reads only a few cache lines of each.
//!
//! The terms of a field ascend, so a term stands at about the same share of them in every document. Each pass over a group of documents
//! prefetches what the next one reads, and so the processor waits for all of them at once.

use super::document::{Document, Occurrences};
use super::lexicon::TermId;
use crate::schema::FieldId;

/// The most documents of a group. Their lines must stay in the cache from one pass to the next.
pub(super) const GROUP_DOCUMENTS: usize = 32;
/// The fractional bits of a share.
const SHARE_BITS: u32 = 16;

pub(super) struct Finder {
    pub(super) field: FieldId,
    term: TermId,
    /// The share of a document's terms that were before this one in the last group. It affects only the speed.
    share: Option<usize>,
}

impl Finder {
    pub(super) fn new(term: TermId, field: FieldId) -> Finder {
        Finder {
            field,
            term,
            share: None,
        }
    }

    /// Replaces `found` by the [occurrences of the term](Occurrences::narrow) in each document of a group.
    pub(super) fn find<'d>(&mut self, group: &[&'d Document], found: &mut Vec<Occurrences<'d>>) {
        found.clear();
        let (field, term, Some(first)) = (self.field, self.term, group.first()) else {
            return;
        };
        group.iter().for_each(|it| it.prefetch_offsets());
        (group.iter()).for_each(|it| base::prefetch(it.cells(field).as_ptr()));
        let share = self.share.unwrap_or_else(|| {
            let terms = first.terms(field).terms;
            share_of(terms.partition_point(|other| *other < term), terms.len())
        });
        let guess = |it: &Occurrences<'_>| (it.terms.len() * share) >> SHARE_BITS;
        found.extend(group.iter().map(|document| {
            let occurrences = document.terms(field);
            occurrences.prefetch_near(guess(&occurrences));
            occurrences
        }));
        let (mut before, mut all) = (0, 0);
        for occurrences in found {
            all += occurrences.terms.len();
            before += occurrences.narrow(term, guess(occurrences));
        }
        self.share = Some(share_of(before, all));
    }
}

fn share_of(part: usize, all: usize) -> usize {
    (part << SHARE_BITS) / all.max(1)
}
