//! The values of `SORTABLE` numbers and tags in dense arrays, so that an aggregation need not visit each document.
//!
//! A *chunk* has one field of consecutive documents. The first scan that reads much of it fills it, so a field that is never aggregated
//! costs neither memory nor time. Without a chunk, a scan reads the documents, with the same result and the same steps.
//!
//! Invariant: a chunk has the current cell of each of its live documents.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Mutex;

use base::lock;

use super::DocumentId;
use super::lexicon::TermId;
use super::preload::Wanted;
use super::store::Store;
use crate::schema::{FieldId, FieldKind};

/// The cache may take one part in so many of the lasting memory of its index.
pub(super) const MEMORY_PARTS: usize = 12;
const CHUNK_CELLS: u32 = 1024;
const CHUNK_BYTES: usize = CHUNK_CELLS as usize * size_of::<Cell>();
/// A scan fills a chunk if it reads so many of its documents in a row.
const FILLING_MIN: usize = 64;

/// What a [`Cell`] has of a field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Cached {
    /// The document must be read.
    Unknown,
    Missing,
    /// The sort key is the text of this term.
    Tag(TermId),
    /// It is stored as its plain digits.
    Integer(i32),
    /// Only the document has its text.
    Number(f64),
}

/// A [`Cached`] as the bits of its number, or as a NaN with a kind in the high half and a value in the low one. No field has a NaN.
#[derive(Clone, Copy)]
pub(super) struct Cell(u64);

impl Cell {
    const NAN: u32 = 0xfff8_0000;
    pub(super) const UNKNOWN: Cell = Cell::boxed(0, 0);

    const fn boxed(kind: u32, value: u32) -> Cell {
        Cell(((Cell::NAN + kind) as u64) << 32 | value as u64)
    }

    fn of(store: &Store, id: DocumentId, field: FieldId) -> Cell {
        let document = &store.documents[id];
        match store.field(field).map(|it| &it.kind) {
            _ if document.lacks(field) => Cell::boxed(1, 0),
            Some(FieldKind::Tag { .. }) => {
                let sort_text = document.sort_text(field, &store.lexicon);
                match *document.terms(field).terms {
                    [term] if sort_text == Some(&store.lexicon.term(term).text[..]) => {
                        Cell::boxed(2, term)
                    }
                    _ => Cell::UNKNOWN,
                }
            }
            Some(FieldKind::Numeric) => match document.first_number(field) {
                Some((number, [])) if f64::from(number as i32) == number => {
                    Cell::boxed(3, (number as i32).cast_unsigned())
                }
                Some((number, _)) => Cell(number.to_bits()),
                None => Cell::UNKNOWN,
            },
            _ => Cell::UNKNOWN,
        }
    }

    #[inline]
    pub(super) fn get(self) -> Cached {
        match ((self.0 >> 32) as u32).wrapping_sub(Cell::NAN) {
            0 => Cached::Unknown,
            1 => Cached::Missing,
            2 => Cached::Tag(self.0 as u32),
            3 => Cached::Integer((self.0 as u32).cast_signed()),
            _ => Cached::Number(f64::from_bits(self.0)),
        }
    }
}

/// The chunks, by the number of their first document and their field. Scans share the index, so they fill them under a lock.
#[derive(Default)]
pub(super) struct ColumnCache(Mutex<Chunks>);

type Chunks = BTreeMap<(DocumentId, FieldId), Box<[Cell]>>;

fn chunk_start(id: DocumentId) -> DocumentId {
    id - id % CHUNK_CELLS
}

fn fill(store: &Store, start: DocumentId, field: FieldId) -> Box<[Cell]> {
    let mut cells = vec![Cell::UNKNOWN; CHUNK_CELLS as usize];
    let ids = store.live.range(start..=start + (CHUNK_CELLS - 1));
    for (id, _) in store.read_ahead(ids, Wanted::fields(&[field])) {
        cells[(id - start) as usize] = Cell::of(store, id, field);
    }
    cells.into()
}

impl ColumnCache {
    /// The cells of these live documents, one document after another. It fills chunks while they fit into `limit_bytes`.
    pub(super) fn gather(
        &self,
        store: &Store,
        (ids, fields): (&[DocumentId], &[FieldId]),
        limit_bytes: usize,
    ) -> Vec<Cell> {
        let (mut chunks, width) = (lock(&self.0), fields.len());
        let (mut cells, mut first) = (vec![Cell::UNKNOWN; ids.len() * width], 0);
        for run in ids.chunk_by(|one, other| chunk_start(*one) == chunk_start(*other)) {
            let start = chunk_start(run[0]);
            for (at, &field) in fields.iter().enumerate() {
                let may_fill = run.len() >= FILLING_MIN
                    && (chunks.len() + 1) * CHUNK_BYTES <= limit_bytes
                    && !matches!(store.field(field), Some(it) if matches!(it.kind, FieldKind::Text { .. }));
                let chunk = match chunks.entry((start, field)) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) if may_fill => entry.insert(fill(store, start, field)),
                    Entry::Vacant(_) => continue,
                };
                for (row, id) in (first..).zip(run) {
                    cells[row * width + at] = chunk[(id - start) as usize];
                }
            }
            first += run.len();
        }
        cells
    }

    /// Takes the values of a document that is new or has changed, and drops the chunks that exceed `limit_bytes`.
    pub(super) fn follow(&self, store: &Store, changed: Option<DocumentId>, limit_bytes: usize) {
        let mut chunks = lock(&self.0);
        while chunks.len() * CHUNK_BYTES > limit_bytes {
            chunks.pop_last();
        }
        if let Some(id) = changed {
            let start = chunk_start(id);
            for ((_, field), chunk) in chunks.range_mut((start, 0)..=(start, FieldId::MAX)) {
                chunk[(id - start) as usize] = Cell::of(store, id, *field);
            }
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        lock(&self.0).len() * CHUNK_BYTES
    }
}
