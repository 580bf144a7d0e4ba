//! Reading ahead. Documents are seldom in a cache, and the check of one is a chain of reads that wait for each other.
//! A first pass over a group of documents does nothing but read, so the processor waits for many of them at once.

use std::hint::black_box;

use super::DocumentId;
use super::document::Document;
use super::store::Store;
use crate::schema::FieldId;

const GROUP_DOCUMENTS: usize = 32;
const LINE_CELLS: usize = 64 / size_of::<u32>();
/// Of a longer field, only a few lines are needed, and it is not known which.
const FIELD_CELLS_MAX: usize = 16 * LINE_CELLS;
const FIELDS_MAX: usize = 4;

/// What will be read of each document.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'f> {
    pub(super) fields: &'f [FieldId],
    pub(super) has_key: bool,
}

impl<'f> Wanted<'f> {
    pub(super) fn fields(fields: &'f [FieldId]) -> Wanted<'f> {
        Wanted {
            fields,
            has_key: false,
        }
    }

    fn read<'d>(self, documents: impl Iterator<Item = &'d Document> + Clone) {
        let (fields, mut bits) = (&self.fields[..self.fields.len().min(FIELDS_MAX)], 0);
        for document in documents.clone() {
            if let Some(field) = fields.first() {
                bits ^= u32::from(document.lacks(*field));
            }
            if let Some(byte) = document.key.first().filter(|_| self.has_key) {
                bits ^= u32::from(*byte);
            }
        }
        for document in documents {
            for field in fields {
                let cells = document.cells(*field);
                let cells = cells.get(..FIELD_CELLS_MAX).map_or(cells, |it| &it[..1]);
                // The cells seldom start a line, so the last may lie in one more.
                let (lines, rest) = cells.as_chunks::<LINE_CELLS>();
                for cell in lines.iter().map(|it| &it[0]) {
                    bits ^= cell;
                }
                bits ^= rest.first().unwrap_or(&0) ^ cells.last().unwrap_or(&0);
            }
        }
        black_box(bits);
    }

    /// The same items. That much of their documents is read ahead.
    pub(super) fn ahead<'d, T>(
        self,
        mut items: impl Iterator<Item = T>,
        document: impl Fn(&T) -> &'d Document,
    ) -> impl Iterator<Item = T> {
        let groups = std::iter::from_fn(move || {
            let (first, mut group) = (items.next()?, Vec::with_capacity(GROUP_DOCUMENTS));
            group.push(first);
            group.extend(items.by_ref().take(GROUP_DOCUMENTS - 1));
            if group.len() > 1 {
                self.read(group.iter().map(&document));
            }
            Some(group)
        });
        groups.flatten()
    }
}

impl Store {
    /// The documents with these numbers, which are read ahead.
    pub(super) fn read_ahead(
        &self,
        ids: impl IntoIterator<Item = DocumentId>,
        wanted: Wanted<'_>,
    ) -> impl Iterator<Item = (DocumentId, &Document)> {
        let documents = ids.into_iter().map(|id| (id, &self.documents[id]));
        wanted.ahead(documents, |it| it.1)
    }
}
