//! The documents, and the structures that find the live ones by their values.
//!
//! A document is live, then retired, then purged. A retired one is in none of those structures, except in postings until a
//! [sweep](super::sweep). It keeps its number, its terms and
//! its vectors, so that a query can still be checked against it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::Rng;
use roaring::RoaringBitmap;
use vectors::{Element, VectorId, Vectors};

use super::amend::Repeats;
use super::document::{self, Document, Draft, Drafts};
use super::lexicon::{Lexicon, Term};
use super::slab::Slab;
use super::sweep::Garbage;
use super::{Counts, DocumentId, geo, tree_bytes};
use crate::schema::{Field, FieldId, FieldKind, Schema};
use crate::source::{Extracted, Values};

/// The steps of a search in a tree.
pub(super) const SEEK_STEPS: u64 = 30;
/// The steps to update the counts of a term.
const TERM_STEPS: u64 = 4;
/// The most memory that the tokens of a byte of text take before they are interned.
const DRAFT_BYTES: usize = 6;

/// One field of all live documents.
#[derive(Default)]
pub(super) struct Column {
    /// With `INDEXMISSING`, the documents that lack it.
    pub(super) missing: RoaringBitmap,
    /// The tokens of a `TEXT` field.
    pub(super) tokens: u64,
    /// The numbers, or the codes of the points.
    pub(super) ordered: BTreeSet<(u64, DocumentId)>,
    /// It has the vectors of retired documents too.
    pub(super) vectors: Option<Vectors>,
}

pub(super) struct Store {
    pub(super) schema: Arc<Schema>,
    pub(super) documents: Slab<Document>,
    pub(super) keys: BTreeMap<Arc<[u8]>, DocumentId>,
    pub(super) live: RoaringBitmap,
    pub(super) lexicon: Lexicon,
    pub(super) columns: Vec<Column>,
    /// The live documents whose score is not the schema's default.
    pub(super) own_scores: u64,
    /// Of some `TAG` fields that were [amended](Store::amend).
    pub(super) repeats: BTreeMap<(DocumentId, FieldId), Repeats>,
    pub(super) garbage: Garbage,
    pub(super) document_bytes: usize,
}

/// The document of a key before and after a put. They are the same one if no indexed value has changed, or if
/// it was [amended](Store::amend).
#[derive(Clone, Copy)]
pub(super) struct Change {
    pub(super) old: Option<DocumentId>,
    pub(super) new: Option<DocumentId>,
}

impl Change {
    fn retired(self) -> Option<DocumentId> {
        self.old.filter(|_| self.old != self.new)
    }
}

impl Store {
    pub(super) fn new(schema: Arc<Schema>, seed: u64) -> Store {
        let mut rng = Rng::new(seed);
        let column = |field: &Field| Column {
            vectors: match field.kind {
                FieldKind::Vector(it) if it.element == Element::Float64 => Some(
                    Vectors::of_doubles(it.dimensions, it.metric, it.graph, rng.draw()),
                ),
                FieldKind::Vector(it) => {
                    Some(Vectors::new(it.dimensions, it.metric, it.graph, rng.draw()))
                }
                _ => None,
            },
            ..Column::default()
        };
        Store {
            documents: Slab::default(),
            keys: BTreeMap::new(),
            live: RoaringBitmap::new(),
            lexicon: Lexicon::new(schema.fields.len()),
            columns: schema.fields.iter().map(column).collect(),
            own_scores: 0,
            repeats: BTreeMap::new(),
            garbage: Garbage::default(),
            document_bytes: 0,
            schema,
        }
    }

    pub(super) fn field(&self, field: FieldId) -> Option<&Field> {
        self.schema.fields.get(usize::from(field))
    }

    pub(super) fn column(&self, field: FieldId) -> &Column {
        &self.columns[usize::from(field)]
    }

    /// Adds the steps that it has taken to `steps`. If a new document may take more than `free_bytes`, it changes nothing and returns that size.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        new: Option<Extracted>,
        free_bytes: usize,
        steps: &mut u64,
    ) -> Result<Change, usize> {
        *steps += 2 * SEEK_STEPS;
        let old = self.keys.get(key).copied();
        if let Some(old) = old {
            self.forget_repeats(old);
        }
        let new = new.map(|extracted| {
            let texts = extracted.fields.iter().flat_map(|it| match it {
                Values::Texts(texts) => &texts[..],
                _ => &[],
            });
            let draft_bytes = DRAFT_BYTES * texts.map(Vec::len).sum::<usize>();
            if draft_bytes > free_bytes {
                return Err(draft_bytes);
            }
            let mut values = extracted.fields.into_iter();
            let draft = |field| {
                Draft::new(
                    &self.schema,
                    field,
                    values.next().unwrap_or(Values::Missing),
                    extracted.language,
                )
            };
            let mut drafts = Drafts {
                fields: self.schema.fields.iter().map(draft).collect(),
                language: extracted.language,
                score: extracted.score,
                payload: extracted.payload,
            };
            *steps += drafts.fields.iter().map(Draft::steps).sum::<u64>();
            *steps += drafts.payload.len() as u64 / 16;
            if let Some(old) = old.filter(|old| self.is_same(&drafts, *old)) {
                return Ok(old);
            }
            match drafts.sort() {
                bytes if bytes > free_bytes => Err(bytes),
                _ => Ok(self.build(key, &drafts, old)),
            }
        });
        let new = new.transpose()?;
        if new != old {
            if let Some(old) = old {
                let records = self.lexicon.records;
                *steps += self.set_live(old, false);
                *steps += self.leave_stale(old, records - self.lexicon.records);
            }
            *steps += new.map_or(0, |new| 3 * self.set_live(new, true));
            match new {
                Some(new) => self.keys.insert(self.documents[new].key.clone(), new),
                None => self.keys.remove(key),
            };
        }
        Ok(Change { old, new })
    }

    fn is_same(&self, drafts: &Drafts, old: DocumentId) -> bool {
        drafts.equals(&self.documents[old], &self.lexicon, |field, id, vector| {
            (self.column(field).vectors.as_ref()).is_some_and(|all| all.equals(id, vector))
        })
    }

    /// The new document shares the key and the unchanged vectors of the old one.
    fn build(&mut self, key: &[u8], drafts: &Drafts, old: Option<DocumentId>) -> DocumentId {
        let id = self.documents.insert(Document::default());
        let old = old.map(|old| &self.documents[old]);
        let store_vector = |field: FieldId, at: usize, vector: &[f64]| {
            let Some(vectors) = &mut self.columns[usize::from(field)].vectors else {
                unreachable!("only a VECTOR field has a draft with vectors");
            };
            match old.and_then(|old| old.vectors(field).get(at)) {
                Some(&kept) if vectors.equals(VectorId(kept), vector) => {
                    vectors.set_owner(VectorId(kept), id);
                    kept
                }
                _ => vectors.insert(id, vector).0,
            }
        };
        let key = old.map_or_else(|| key.into(), |old| old.key.clone());
        let document = drafts.build(key, &self.schema, &mut self.lexicon, store_vector);
        self.document_bytes += document.memory_bytes();
        self.documents[id] = document;
        id
    }

    /// Enters a new document, or retires a live one. Returns the steps taken.
    fn set_live(&mut self, id: DocumentId, is_live: bool) -> u64 {
        let count = |sum: &mut u64, part: u64| match is_live {
            true => *sum += part,
            false => *sum -= part,
        };
        let mark = |ids: &mut RoaringBitmap| match is_live {
            true => ids.insert(id),
            false => ids.remove(id),
        };
        let document = &self.documents[id];
        mark(&mut self.live);
        let has_own_score = document.score != self.schema.default_score;
        count(&mut self.own_scores, has_own_score.into());
        let (mut entries, mut records) = (1, 0);
        let fields = self.schema.fields.iter().zip(&mut self.columns);
        for ((definition, column), field) in fields.zip(0..=FieldId::MAX) {
            if definition.indexes_missing && document.lacks(field) {
                mark(&mut column.missing);
            }
            let order = |code| {
                entries += 1;
                match is_live {
                    true => column.ordered.insert((code, id)),
                    false => column.ordered.remove(&(code, id)),
                };
            };
            match definition.kind {
                FieldKind::Numeric => document.numbers(field).for_each(order),
                FieldKind::Geo => document.points(field).map(geo::code).for_each(order),
                FieldKind::Text { .. } | FieldKind::Tag { .. } => {
                    let terms = document.terms(field);
                    count(&mut column.tokens, terms.tokens().into());
                    for (term, positions) in terms.distinct() {
                        records += 1;
                        let repeats = |other| match other == id {
                            true => document::repeats(positions),
                            false if !self.live.contains(other) => 0,
                            false => self.documents[other].terms(field).repeats(term),
                        };
                        match is_live {
                            true => self.lexicon.add((term, field), id, repeats),
                            false => self.lexicon.retire((term, field), id),
                        }
                    }
                }
                FieldKind::Vector(_) => {}
            }
        }
        entries * SEEK_STEPS + records * if is_live { SEEK_STEPS } else { TERM_STEPS }
    }

    /// About the memory that [`Store::purge`] will free for the latest change.
    pub(super) fn retired_bytes(&self, change: Change) -> usize {
        let Some(old) = change.retired() else {
            return 0;
        };
        let bytes = |(field, id): (&Field, FieldId)| match field.kind {
            FieldKind::Vector(_) => {
                let each = self
                    .column(id)
                    .vectors
                    .as_ref()
                    .map_or(0, Vectors::vector_bytes);
                dropped(&self.documents, change, id).count() * each
            }
            FieldKind::Text { .. } | FieldKind::Tag { .. } => (self.documents[old].terms(id))
                .distinct()
                .map(|(term, _)| self.lexicon.term(term))
                .filter(|term| term.documents == 0)
                .map(|term| size_of::<Term>() + term.text_bytes() + size_of_val(&*term.lists))
                .sum(),
            FieldKind::Numeric | FieldKind::Geo => 0,
        };
        let fields = self.schema.fields.iter().zip(0..=FieldId::MAX);
        self.documents[old].memory_bytes() + fields.map(bytes).sum::<usize>()
    }

    /// Frees the document that a change has retired. Changes must be purged in their order. Returns the steps taken.
    pub(super) fn purge(&mut self, change: Change) -> u64 {
        let Some(old) = change.retired() else {
            return 1;
        };
        let mut entries = 1;
        let fields = self.schema.fields.iter().zip(&mut self.columns);
        for ((definition, column), field) in fields.zip(0..=FieldId::MAX) {
            if let Some(vectors) = &mut column.vectors {
                for id in dropped(&self.documents, change, field) {
                    entries += 1;
                    vectors.remove(id);
                }
            } else if let FieldKind::Text { .. } | FieldKind::Tag { .. } = definition.kind {
                for (term, _) in self.documents[old].terms(field).distinct() {
                    entries += 1;
                    self.lexicon.release(term);
                }
            }
        }
        self.free(old);
        entries * SEEK_STEPS / 2
    }

    pub(super) fn counts(&self) -> Counts {
        let vectors = || self.columns.iter().flat_map(|column| &column.vectors);
        let vector_bytes: usize = vectors().map(Vectors::memory_bytes).sum();
        let bitmap_bytes = self.documents.end() as usize / 8;
        let column_bytes = |column: &Column| {
            size_of::<Column>()
                + tree_bytes::<(u64, DocumentId)>(column.ordered.len())
                + usize::from(!column.missing.is_empty()) * bitmap_bytes
        };
        let memory_bytes = vector_bytes
            + bitmap_bytes
            + self.document_bytes
            + self.documents.memory_bytes()
            + self.lexicon.memory_bytes()
            + self.columns.iter().map(column_bytes).sum::<usize>();
        Counts {
            documents: self.keys.len() as u64,
            terms: self.lexicon.words,
            records: self.lexicon.records,
            unlinked: vectors().map(Vectors::backlog).sum::<usize>() as u64,
            vector_bytes: vector_bytes as u64,
            memory_bytes: memory_bytes as u64,
        }
    }
}

/// The vectors in a field of the old document that the new one has not taken over.
fn dropped(
    documents: &Slab<Document>,
    change: Change,
    field: FieldId,
) -> impl Iterator<Item = VectorId> {
    let [old, new] =
        [change.old, change.new].map(|id| id.map_or(&[][..], |id| documents[id].vectors(field)));
    (old.iter().enumerate())
        .filter(move |(at, id)| new.get(*at) != Some(id))
        .map(|(_, id)| VectorId(*id))
}
