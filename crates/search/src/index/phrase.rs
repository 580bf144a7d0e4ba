//! The check of a phrase or a slop in many live documents, if its clauses have only a few terms.

use std::hint::black_box;

use roaring::RoaringBitmap;

use super::DocumentId;
use super::finder::{Finder, GROUP_DOCUMENTS};
use super::plan::Plan;
use super::proximity::Places;
use super::store::Store;
use super::terms::CHECK_STEPS;
use crate::query::Proximity;
use crate::{Error, Work};

/// The most terms of all clauses, each counted for every field that has it. With more, it is cheaper to read whole documents.
const FINDERS_MAX: usize = 32;

pub(super) struct Phrase {
    /// In the order of the clauses.
    finders: Vec<Finder>,
    /// Where those of each clause end.
    ends: Vec<usize>,
}

impl Phrase {
    /// `None` unless each clause is a word or a union of words, and their terms are known and few.
    pub(super) fn new(
        store: &Store,
        clauses: &[Plan<'_>],
        work: &mut Work,
    ) -> Result<Option<Phrase>, Error> {
        let (mut finders, mut ends) = (Vec::new(), Vec::new());
        for clause in clauses {
            let words = match clause {
                Plan::Or(words) => words,
                word => std::slice::from_ref(word),
            };
            for word in words {
                work.spend(1)?;
                let Plan::Words(terms) = word else {
                    return Ok(None);
                };
                let Some(ids) = terms.known() else {
                    return Ok(None);
                };
                for id in ids {
                    let term = store.lexicon.term(*id);
                    work.spend(1 + term.lists.len() as u64)?;
                    finders.extend((term.lists_in(&terms.fields)).map(|it| Finder::new(*id, it.0)));
                    if finders.len() > FINDERS_MAX {
                        return Ok(None);
                    }
                }
            }
            ends.push(finders.len());
        }
        Ok(Some(Phrase { finders, ends }))
    }

    /// Those of the candidates whose words are close enough. All clauses must match them.
    pub(super) fn filter(
        mut self,
        store: &Store,
        candidates: &RoaringBitmap,
        proximity: Proximity,
        work: &mut Work,
    ) -> Result<Vec<DocumentId>, Error> {
        // This is paid first, so that a request that is too short for it fails before it has done the work.
        work.spend(candidates.len() * CHECK_STEPS * self.finders.len() as u64)?;
        let (mut candidates, mut buffer) = (candidates.iter(), [0; GROUP_DOCUMENTS]);
        let (mut group, mut found) = (Vec::new(), vec![Vec::new(); self.finders.len()]);
        let (mut places, mut kept) = (Places::default(), Vec::new());
        let is_in_one_field = (self.finders.windows(2)).all(|it| it[0].field == it[1].field);
        while let ids @ [_, ..] = &*candidates.next_many(&mut buffer) {
            group.clear();
            group.extend(ids.iter().map(|id| &store.documents[*id]));
            group.iter().for_each(|it| it.prefetch());
            for (finder, found) in self.finders.iter_mut().zip(&mut found) {
                finder.find(&group, found);
                if is_in_one_field {
                    found.iter_mut().for_each(|it| it.ignore_earlier_fields());
                }
                // These are loads, because a processor may drop prefetches that come in such a burst.
                black_box(found.iter().fold(0, |bits, it| bits ^ it.read_ahead()));
            }
            for (at, id) in ids.iter().enumerate() {
                places.clear();
                let mut start = 0;
                for &end in &self.ends {
                    places.add_clause(found[start..end].iter().map(|it| &it[at]), work)?;
                    start = end;
                }
                if places.are_within(proximity, work)? {
                    kept.push(*id);
                }
            }
        }
        Ok(kept)
    }
}
