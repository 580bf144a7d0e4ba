//! The words or tags that one clause of a query asks for.
//!
//! Patterns are expanded only if that is cheaper than trying them on the terms of each candidate, and never in part.

use std::cell::OnceCell;

use super::document::{Document, Occurrences};
use super::lexicon::{Dictionary, Lexicon, Postings, TermId};
use super::store::SEEK_STEPS;
use crate::query::Word;
use crate::schema::FieldId;
use crate::{Error, Work};

/// The steps to reach a field of a document, which is seldom in a cache.
pub(super) const CHECK_STEPS: u64 = 8;
/// The steps to reach the text of a term, which misses the cache.
const TERM_STEPS: u64 = 18;

pub(super) struct Terms<'a> {
    lexicon: &'a Lexicon,
    pub(super) dictionary: Dictionary,
    /// In ascending order.
    pub(super) fields: Vec<FieldId>,
    /// The terms that are named exactly and exist, in ascending order.
    exact: Vec<TermId>,
    patterns: Vec<&'a Word>,
    /// All matching terms, in ascending order.
    expansion: OnceCell<Vec<TermId>>,
    /// Its inverse document frequency if it has no pattern, once a score has needed it.
    pub(super) rarity: OnceCell<f64>,
}

impl<'a> Terms<'a> {
    pub(super) fn new(
        lexicon: &'a Lexicon,
        dictionary: Dictionary,
        fields: Vec<FieldId>,
        (texts, patterns): (&[&[u8]], Vec<&'a Word>),
        work: &mut Work,
    ) -> Result<Terms<'a>, Error> {
        work.spend(texts.len() as u64 * SEEK_STEPS + (fields.len() + patterns.len()) as u64)?;
        let find = |text: &&[u8]| lexicon.find(dictionary, text);
        let mut exact: Vec<TermId> = texts.iter().filter_map(find).collect();
        exact.sort_unstable();
        exact.dedup();
        Ok(Terms {
            lexicon,
            dictionary,
            fields,
            exact,
            patterns,
            expansion: OnceCell::new(),
            rarity: OnceCell::new(),
        })
    }

    pub(super) fn patterns(&self) -> usize {
        self.patterns.len()
    }

    /// All matching terms in ascending order, if they are known.
    pub(super) fn known(&self) -> Option<&[TermId]> {
        match self.patterns.is_empty() {
            true => Some(&self.exact),
            false => self.expansion.get().map(Vec::as_slice),
        }
    }

    /// The empty token of `INDEXEMPTY` is no word.
    fn is_match(&self, pattern: &Word, text: &[u8]) -> bool {
        (self.dictionary != Dictionary::Words || !text.is_empty()) && pattern.matches(text, &[])
    }

    /// All matching terms, unless finding them takes more than `budget` steps.
    pub(super) fn expand(&self, budget: u64, work: &mut Work) -> Result<Option<&[TermId]>, Error> {
        if let Some(known) = self.known() {
            return Ok(Some(known));
        }
        let start = work.left();
        let mut found = Vec::new();
        for pattern in &self.patterns {
            work.spend(SEEK_STEPS)?;
            for (text, id) in self.lexicon.scan(self.dictionary, pattern.prefix()) {
                if start - work.left() > budget {
                    return Ok(None);
                }
                work.spend(TERM_STEPS + pattern.steps(text))?;
                found.extend(self.is_match(pattern, text).then_some(id));
            }
        }
        work.spend(2 * (found.len() + self.exact.len()) as u64)?;
        found.extend(&self.exact);
        found.sort_unstable();
        found.dedup();
        Ok(Some(self.expansion.get_or_init(|| found)))
    }

    /// The postings of all matching terms in its fields, unless finding them takes more than about `budget` steps.
    pub(super) fn postings(
        &self,
        budget: u64,
        work: &mut Work,
    ) -> Result<Option<Vec<&'a Postings>>, Error> {
        let Some(ids) = self.expand(budget, work)? else {
            return Ok(None);
        };
        let mut found = Vec::new();
        for id in ids {
            let lists = &self.lexicon.term(*id).lists;
            work.spend(CHECK_STEPS + lists.len() as u64)?;
            let wanted =
                (lists.iter()).filter(|(field, _)| self.fields.binary_search(field).is_ok());
            found.extend(wanted.map(|(_, list)| list));
        }
        Ok(Some(found))
    }

    /// Visits the matching terms in one field of a document with their positions, in no certain order.
    pub(super) fn visit<'d>(
        &self,
        field: Occurrences<'d>,
        work: &mut Work,
        mut visit: impl FnMut(TermId, &'d [u32]),
    ) -> Result<(), Error> {
        let size = field.terms.len() as u64;
        match self.known() {
            Some(known) if known.len() as u64 <= 1 + size / 4 => {
                work.spend(CHECK_STEPS + 2 * known.len() as u64)?;
                for id in known {
                    if let Some(positions) = field.find(*id) {
                        visit(*id, positions);
                    }
                }
            }
            Some(known) => {
                work.spend(CHECK_STEPS + 2 * size)?;
                (field
                    .distinct()
                    .filter(|(id, _)| known.binary_search(id).is_ok()))
                .for_each(|(id, positions)| visit(id, positions));
            }
            None => {
                work.spend(CHECK_STEPS + size * TERM_STEPS)?;
                for (id, positions) in field.distinct() {
                    if self.has(id, work)? {
                        visit(id, positions);
                    }
                }
            }
        }
        Ok(())
    }

    fn has(&self, id: TermId, work: &mut Work) -> Result<bool, Error> {
        let term = self.lexicon.term(id);
        for pattern in (self.patterns.iter()).filter(|_| term.dictionary == self.dictionary) {
            work.spend(pattern.steps(&term.text))?;
            if self.is_match(pattern, &term.text) {
                return Ok(true);
            }
        }
        Ok(self.exact.binary_search(&id).is_ok())
    }

    pub(super) fn are_in(&self, document: &Document, work: &mut Work) -> Result<bool, Error> {
        let mut is_found = false;
        for field in &self.fields {
            self.visit(document.terms(*field), work, |_, _| is_found = true)?;
            if is_found {
                break;
            }
        }
        Ok(is_found)
    }
}
