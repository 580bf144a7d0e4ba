//! The words or tags that one clause of a query asks for.
//!
//! Patterns are expanded only if that is cheaper than trying them on the terms of each candidate, and never in part.

use std::cell::OnceCell;

use super::document::{Document, Occurrences};
use super::lexicon::{Dictionary, Lexicon, TermId};
use super::postings::Postings;
use super::store::SEEK_STEPS;
use super::term_text::INLINE_BYTES;
use crate::query::Word;
use crate::schema::FieldId;
use crate::{Error, Work};

/// The steps to reach a field of a document, which is seldom in a cache.
pub(super) const CHECK_STEPS: u64 = 8;
/// The steps to reach the text of a term, which misses the cache.
const TERM_STEPS: u64 = 18;
/// The steps to reach the next term of a dictionary, if its text is inline.
const SCAN_STEPS: u64 = 4;
/// A walk of a dictionary passes over so many terms that cannot match, before it seeks the end of them.
const PASSED_MAX: u32 = 6;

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
    /// All matching terms in the order of their texts, with their inverse document frequencies, once a score has needed them.
    pub(super) rarities: OnceCell<Vec<(TermId, f64)>>,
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
            rarities: OnceCell::new(),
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
    fn may_match(&self, text: &[u8]) -> bool {
        self.dictionary != Dictionary::Words || !text.is_empty()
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
            let (prefix, mut bound, mut passed) = (pattern.prefix(), Vec::new(), 0);
            let mut terms = self.lexicon.scan(self.dictionary, prefix);
            let has_prefix = |it: &(&[u8], TermId)| prefix.is_empty() || it.0.starts_with(prefix);
            while let Some((text, id)) = terms.next().filter(has_prefix) {
                if start - work.left() > budget {
                    return Ok(None);
                }
                work.spend(match text.len() {
                    ..=INLINE_BYTES => SCAN_STEPS,
                    _ => TERM_STEPS,
                })?;
                if bound.is_empty() || *text >= *bound {
                    work.spend(pattern.steps(text))?;
                    let is_match =
                        self.may_match(text) && pattern.matches_or_skips(text, &mut bound);
                    found.extend(is_match.then_some(id));
                    passed = 0;
                } else if passed < PASSED_MAX {
                    passed += 1;
                } else {
                    work.spend(SEEK_STEPS)?;
                    terms = self.lexicon.scan(self.dictionary, &bound);
                }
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
            let term = self.lexicon.term(*id);
            work.spend(CHECK_STEPS + term.lists.len() as u64)?;
            found.extend(term.lists_in(&self.fields).map(|(_, list)| list));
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
            if self.may_match(&term.text) && pattern.matches(&term.text, &[]) {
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
