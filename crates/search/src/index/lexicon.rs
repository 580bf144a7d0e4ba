//! Words, stems, sounds and tags, each with the live documents that have it.
//!
//! Invariant: a term keeps its number and stays in its dictionary while any document has it, also a retired one.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::slab::Slab;
use super::{DocumentId, allocation_bytes, tree_bytes};
use crate::schema::FieldId;

pub(super) type TermId = u32;

/// The most documents in [`Postings::Few`]. A bitmap takes an allocation for each 65,536 numbers, which only longer lists repay.
const FEW_MAX: usize = 128;
/// About the memory of an entry in a list, with spare capacity.
const RECORD_BYTES: usize = 4;

/// A set of terms in which each text occurs once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Dictionary {
    /// The tokens of all `TEXT` fields.
    #[default]
    Words,
    /// Their stems. A token that is its own stem has none here.
    Stems,
    /// The phonetic codes of those in `PHONETIC` fields.
    Sounds,
    /// The tags of a field.
    Tags(FieldId),
}

impl Dictionary {
    pub(super) fn position(self) -> usize {
        match self {
            Dictionary::Words => 0,
            Dictionary::Stems => 1,
            Dictionary::Sounds => 2,
            Dictionary::Tags(field) => 3 + usize::from(field),
        }
    }
}

/// The live documents that have a term in one field, in ascending order.
pub(super) enum Postings {
    One(DocumentId),
    Few(Vec<DocumentId>),
    Many(Box<RoaringBitmap>),
}

impl Postings {
    pub(super) fn len(&self) -> u64 {
        match self {
            Postings::One(_) => 1,
            Postings::Few(ids) => ids.len() as u64,
            Postings::Many(ids) => ids.len(),
        }
    }

    fn contains(&self, id: DocumentId) -> bool {
        match self {
            Postings::One(only) => *only == id,
            Postings::Few(ids) => ids.binary_search(&id).is_ok(),
            Postings::Many(ids) => ids.contains(id),
        }
    }

    fn insert(&mut self, id: DocumentId) {
        match self {
            Postings::One(only) => *self = Postings::Few(vec![id.min(*only), id.max(*only)]),
            Postings::Few(ids) if ids.len() < FEW_MAX => {
                ids.insert(ids.partition_point(|other| *other < id), id);
            }
            Postings::Few(ids) => {
                *self = Postings::Many(Box::new(ids.iter().chain([&id]).collect()));
            }
            Postings::Many(ids) => {
                ids.insert(id);
            }
        }
    }

    /// Returns whether it was the last one.
    fn remove(&mut self, id: DocumentId) -> bool {
        match self {
            Postings::One(_) => true,
            Postings::Few(ids) => {
                ids.retain(|other| *other != id);
                if let [only] = ids[..] {
                    *self = Postings::One(only);
                }
                false
            }
            Postings::Many(ids) => {
                ids.remove(id);
                if ids.len() <= FEW_MAX as u64 / 2 {
                    *self = Postings::Few(ids.iter().collect());
                }
                false
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Term {
    pub(super) text: Arc<[u8]>,
    pub(super) dictionary: Dictionary,
    /// The live documents that have it in any field.
    pub(super) documents: u32,
    /// The fields that have it, in live and retired documents.
    references: u32,
    pub(super) lists: Vec<(FieldId, Postings)>,
}

impl Term {
    fn is_in(&self, document: DocumentId) -> bool {
        self.lists.iter().any(|(_, list)| list.contains(document))
    }
}

pub(super) struct Lexicon {
    terms: Slab<Term>,
    dictionaries: Vec<BTreeMap<Arc<[u8]>, TermId>>,
    /// The distinct words of live documents.
    pub(super) words: u64,
    /// The entries of all postings.
    pub(super) records: u64,
    lists: usize,
    text_bytes: usize,
}

impl Lexicon {
    pub(super) fn new(fields: usize) -> Lexicon {
        Lexicon {
            terms: Slab::default(),
            dictionaries: vec![BTreeMap::new(); 3 + fields],
            words: 0,
            records: 0,
            lists: 0,
            text_bytes: 0,
        }
    }

    pub(super) fn term(&self, id: TermId) -> &Term {
        &self.terms[id]
    }

    pub(super) fn find(&self, dictionary: Dictionary, text: &[u8]) -> Option<TermId> {
        let terms = self.dictionaries.get(dictionary.position())?;
        terms.get(text).copied()
    }

    /// The terms with a prefix, in ascending order.
    pub(super) fn scan(
        &self,
        dictionary: Dictionary,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&[u8], TermId)> {
        (self.dictionaries.get(dictionary.position()).into_iter())
            .flat_map(move |all| all.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded)))
            .map(|(text, id)| (&**text, *id))
            .take_while(move |(text, _)| text.starts_with(prefix))
    }

    /// Finds or creates a term. The caller must then [add](Lexicon::add) a document to it.
    pub(super) fn intern(&mut self, dictionary: Dictionary, text: &[u8]) -> TermId {
        self.find(dictionary, text).unwrap_or_else(|| {
            let text: Arc<[u8]> = text.into();
            self.text_bytes += entry_bytes(&text);
            let id = self.terms.insert(Term {
                text: text.clone(),
                dictionary,
                ..Term::default()
            });
            self.dictionaries[dictionary.position()].insert(text, id);
            id
        })
    }

    /// Enters a new document, once for each field that has the term.
    pub(super) fn add(&mut self, id: TermId, field: FieldId, document: DocumentId) {
        let term = &mut self.terms[id];
        if !term.is_in(document) {
            self.words += u64::from(term.documents == 0 && term.dictionary == Dictionary::Words);
            term.documents += 1;
        }
        if let Some((_, list)) = term.lists.iter_mut().find(|(other, _)| *other == field) {
            list.insert(document);
        } else {
            term.lists.reserve_exact(1);
            term.lists.push((field, Postings::One(document)));
            self.lists += 1;
        }
        term.references += 1;
        self.records += 1;
    }

    /// Undoes [`Lexicon::add`], but keeps the term until [`Lexicon::release`].
    pub(super) fn retire(&mut self, id: TermId, field: FieldId, document: DocumentId) {
        let term = &mut self.terms[id];
        let before = term.lists.len();
        (term.lists).retain_mut(|(other, list)| *other != field || !list.remove(document));
        self.lists -= before - term.lists.len();
        if !term.is_in(document) {
            term.documents -= 1;
            self.words -= u64::from(term.documents == 0 && term.dictionary == Dictionary::Words);
        }
        self.records -= 1;
    }

    pub(super) fn release(&mut self, id: TermId) {
        self.terms[id].references -= 1;
        if self.terms[id].references == 0 {
            let term = self.terms.remove(id);
            self.text_bytes -= entry_bytes(&term.text);
            self.dictionaries[term.dictionary.position()].remove(&term.text);
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.terms.memory_bytes()
            + self.text_bytes
            + self.lists * size_of::<(FieldId, Postings)>()
            + self.records as usize * RECORD_BYTES
    }
}

/// The memory of a shared text, with its entry in a tree.
pub(super) fn entry_bytes(text: &[u8]) -> usize {
    allocation_bytes(2 * size_of::<usize>() + text.len()) + tree_bytes::<(Arc<[u8]>, u32)>(1)
}
