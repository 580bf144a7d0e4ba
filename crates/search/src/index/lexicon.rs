//! Words, stems, sounds and tags, each with the documents that have it.
//!
//! Invariant: a term keeps its number and stays in its dictionary while any document has it, also a retired one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem;

use roaring::RoaringBitmap;

use super::postings::Postings;
use super::slab::Slab;
use super::term_text::TermText;
use super::{DocumentId, tree_bytes};
use crate::schema::FieldId;

pub(super) type TermId = u32;

/// About the memory of an entry in a list, with spare capacity.
pub(super) const RECORD_BYTES: usize = 4;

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

#[derive(Default)]
pub(super) struct Term {
    pub(super) text: TermText,
    pub(super) dictionary: Dictionary,
    /// The live documents that have it in any field.
    pub(super) documents: u32,
    /// The fields that have it, in live and retired documents.
    references: u32,
    /// In the order of their fields.
    pub(super) lists: Box<[(FieldId, Postings)]>,
}

impl Term {
    /// Whether a live document has it in another field than this one.
    fn is_elsewhere(&self, field: FieldId, document: DocumentId) -> bool {
        (self.lists.iter()).any(|(other, list)| *other != field && list.contains(document))
    }

    /// Its postings in these fields, which are in ascending order.
    pub(super) fn lists_in(
        &self,
        fields: &[FieldId],
    ) -> impl Iterator<Item = &(FieldId, Postings)> {
        (self.lists.iter()).filter(|(field, _)| fields.binary_search(field).is_ok())
    }

    /// The memory of its text, with its entry in a dictionary.
    pub(super) fn text_bytes(&self) -> usize {
        self.text.allocated_bytes() + tree_bytes::<(TermText, TermId)>(1)
    }
}

pub(super) struct Lexicon {
    terms: Slab<Term>,
    dictionaries: Vec<BTreeMap<TermText, TermId>>,
    /// The distinct words of live documents.
    pub(super) words: u64,
    /// The entries of live documents in all postings.
    pub(super) records: u64,
    /// The other entries.
    pub(super) stale_records: u64,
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
            stale_records: 0,
            lists: 0,
            text_bytes: 0,
        }
    }

    pub(super) fn term(&self, id: TermId) -> &Term {
        &self.terms[id]
    }

    /// The numbers of all terms are less.
    pub(super) fn end(&self) -> TermId {
        self.terms.end()
    }

    pub(super) fn find(&self, dictionary: Dictionary, text: &[u8]) -> Option<TermId> {
        let terms = self.dictionaries.get(dictionary.position())?;
        match TermText::inline(text) {
            Some(text) => terms.get(&text).copied(),
            None => terms.get(text).copied(),
        }
    }

    /// The terms from a text on, in ascending order.
    pub(super) fn scan(
        &self,
        dictionary: Dictionary,
        first: &[u8],
    ) -> impl Iterator<Item = (&[u8], TermId)> + use<'_> {
        let all = self.dictionaries.get(dictionary.position());
        let terms = all.map(|all| all.range(TermText::new(first)..));
        (terms.unwrap_or_default()).map(|(text, id)| (&**text, *id))
    }

    /// Finds or creates a term. The caller must then [add](Lexicon::add) a document to it.
    pub(super) fn intern(&mut self, dictionary: Dictionary, text: &[u8]) -> TermId {
        let entry = match self.dictionaries[dictionary.position()].entry(TermText::new(text)) {
            Entry::Occupied(entry) => return *entry.get(),
            Entry::Vacant(entry) => entry,
        };
        let term = Term {
            text: entry.key().clone(),
            dictionary,
            ..Term::default()
        };
        self.text_bytes += term.text_bytes();
        *entry.insert(self.terms.insert(term))
    }

    /// Enters a new document, once for each field that has the term. See [`Postings::insert`] for `repeats`.
    pub(super) fn add(
        &mut self,
        (id, field): (TermId, FieldId),
        document: DocumentId,
        repeats: impl Fn(DocumentId) -> u32,
    ) {
        let term = &mut self.terms[id];
        if !term.is_elsewhere(field, document) {
            self.words += u64::from(term.documents == 0 && term.dictionary == Dictionary::Words);
            term.documents += 1;
        }
        match term.lists.binary_search_by_key(&field, |it| it.0) {
            Ok(at) => term.lists[at].1.insert(document, repeats),
            Err(at) => {
                let mut lists = mem::take(&mut term.lists).into_vec();
                lists.reserve_exact(1);
                lists.insert(at, (field, Postings::One(document)));
                term.lists = lists.into();
                self.lists += 1;
            }
        }
        term.references += 1;
        self.records += 1;
    }

    /// Stops counting a document, which must be retired from all its fields. It stays in the list until [`Lexicon::sweep`], and keeps the
    /// term until [`Lexicon::release`].
    pub(super) fn retire(&mut self, (id, field): (TermId, FieldId), document: DocumentId) {
        let term = &mut self.terms[id];
        // The first field that has the term counts. The only list is not read, which saves a cache miss.
        let mut earlier = term.lists.iter().take_while(|it| it.0 < field);
        if term.lists.len() == 1 || !earlier.any(|it| it.1.contains(document)) {
            term.documents -= 1;
            self.words -= u64::from(term.documents == 0 && term.dictionary == Dictionary::Words);
        }
        self.records -= 1;
        self.stale_records += 1;
    }

    /// [Sweeps](Postings::sweep) the lists of a term, if that number has one. Returns the entries that they had.
    pub(super) fn sweep(
        &mut self,
        id: TermId,
        is_swept: impl Fn(DocumentId) -> bool,
        live: &RoaringBitmap,
    ) -> u64 {
        let Some(term) = self.terms.get_mut(id) else {
            return 0;
        };
        let (mut lists, mut entries) = (mem::take(&mut term.lists).into_vec(), 0);
        lists.retain_mut(|(_, list)| {
            let (before, is_empty) = (list.len(), list.sweep(&is_swept, live));
            entries += before;
            self.stale_records -= before - if is_empty { 0 } else { list.len() };
            self.lists -= usize::from(is_empty);
            !is_empty
        });
        term.lists = lists.into();
        entries
    }

    /// Undoes [`Lexicon::add`] for a document that stays live, but keeps the term until [`Lexicon::release`].
    pub(super) fn remove(&mut self, (id, field): (TermId, FieldId), document: DocumentId) {
        let term = &mut self.terms[id];
        if let Ok(at) = term.lists.binary_search_by_key(&field, |it| it.0)
            && term.lists[at].1.remove(document)
        {
            let mut lists = mem::take(&mut term.lists).into_vec();
            lists.remove(at);
            term.lists = lists.into();
            self.lists -= 1;
        }
        if !term.is_elsewhere(field, document) {
            term.documents -= 1;
            self.words -= u64::from(term.documents == 0 && term.dictionary == Dictionary::Words);
        }
        self.records -= 1;
    }

    pub(super) fn release(&mut self, id: TermId) {
        self.terms[id].references -= 1;
        if self.terms[id].references == 0 {
            let term = self.terms.remove(id);
            self.text_bytes -= term.text_bytes();
            self.lists -= term.lists.len();
            self.stale_records -= term.lists.iter().map(|it| it.1.len()).sum::<u64>();
            self.dictionaries[term.dictionary.position()].remove(&term.text);
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.terms.memory_bytes()
            + self.text_bytes
            + self.lists * size_of::<(FieldId, Postings)>()
            + (self.records + self.stale_records) as usize * RECORD_BYTES
    }
}
