//! The scan of an aggregation: the documents that match, in batches, with the values that the index has of them.

use super::column_cache::{Cached, Cell, MEMORY_PARTS};
use super::document::Document;
use super::packed::Cells;
use super::plan::Plan;
use super::preload::Wanted;
use super::run::Run;
use super::store::Store;
use super::terms::CHECK_STEPS;
use super::{DocumentId, Index, Order, Selection, Statistics, unordered};
use crate::schema::{FieldId, FieldKind};
use crate::value::INTEGERS_MAX;
use crate::{Error, Value, Work};

/// The matches that are read ahead together.
const BATCH_MATCHES: usize = 128;

/// What a scan reads of each match.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// They are `SORTABLE`.
    pub(crate) fields: Vec<FieldId>,
    /// For each of them, whether the text of a number is needed for every match.
    pub(crate) spelled: Vec<bool>,
    /// Whether the key of every match is.
    pub(crate) has_keys: bool,
    /// Whether only the wanted matches are visited, in the order of their keys. Otherwise all are, in no certain order.
    pub(crate) is_ordered: bool,
}

/// A document that matches a query.
#[derive(Clone, Copy)]
pub struct Match<'a> {
    store: &'a Store,
    id: DocumentId,
    /// For each of [`Scan::fields`].
    cells: &'a [Cell],
}

/// Whether a number can do without its text. That of a large integer decides its order.
#[inline]
fn stands_alone(number: f64, is_spelled: bool) -> bool {
    !is_spelled && number.abs() < INTEGERS_MAX
}

impl<'a> Match<'a> {
    /// Its key.
    pub fn key(self) -> &'a [u8] {
        &self.store.documents[self.id].key
    }

    /// Appends its values of the fields of the scan.
    ///
    /// # Errors
    /// [`Error::OutOfWork`].
    pub fn add_cells(self, scan: &Scan, cells: &mut Cells, work: &mut Work) -> Result<(), Error> {
        for (field, at) in scan.fields.iter().zip(0..=u16::MAX) {
            let mut value = None;
            self.read((at.into(), *field), true, &mut value, work)?;
            cells.extend(value.map(|it| (at, it)));
        }
        Ok(())
    }

    /// Replaces `value` by that of a field, which has that position in the scan. A text reuses the memory of the one before it.
    #[inline]
    pub(crate) fn read(
        self,
        (at, field): (usize, FieldId),
        is_spelled: bool,
        value: &mut Option<Value>,
        work: &mut Work,
    ) -> Result<(), Error> {
        let store = self.store;
        match self.cells[at].get() {
            Cached::Missing => *value = None,
            Cached::Tag(term) => Value::set_text(value, &store.lexicon.term(term).text),
            Cached::Integer(number) => *value = Some(Value::Number(number.into())),
            Cached::Number(number) if stands_alone(number, is_spelled) => {
                *value = Some(Value::Number(number));
            }
            _ => store.read_sortable(&store.documents[self.id], field, is_spelled, value),
        }
        work.spend(value.as_ref().map_or(0, Value::memory_bytes) as u64 / 16)
    }

    fn needs_document(self, scan: &Scan) -> bool {
        (self.cells.iter().zip(&scan.spelled)).any(|(cell, is_spelled)| match cell.get() {
            Cached::Unknown => true,
            Cached::Number(number) => !stands_alone(number, *is_spelled),
            _ => false,
        })
    }
}

impl Document {
    /// Of a `SORTABLE NUMERIC` field, with its text unless that is a plain integer.
    pub(super) fn first_number(&self, field: FieldId) -> Option<(f64, &[u8])> {
        let number = unordered(self.numbers(field).next()?);
        Some(match self.numeral(field) {
            // The index has only one zero.
            text @ [b'-', ..] => (-number.abs(), text),
            text => (number, text),
        })
    }
}

impl Store {
    /// Replaces `value` by that of a `SORTABLE` field. A number is sure to have its text only if it `is_spelled`.
    pub(super) fn read_sortable(
        &self,
        document: &Document,
        field: FieldId,
        is_spelled: bool,
        value: &mut Option<Value>,
    ) {
        match self.field(field).map(|it| &it.kind) {
            _ if document.lacks(field) => *value = None,
            Some(FieldKind::Numeric) => {
                *value = document.first_number(field).map(|(number, text)| {
                    match text.is_empty() || stands_alone(number, is_spelled) {
                        true => Value::Number(number),
                        false => Value::Numeral(number, text.into()),
                    }
                });
            }
            _ => match document.sort_text(field, &self.lexicon) {
                Some(text) => Value::set_text(value, text),
                None => *value = None,
            },
        }
    }
}

impl Index {
    /// Visits batches of matches, each with the number of those that follow it. Returns the total. The order must be [`Order::Any`],
    /// without KNN.
    ///
    /// # Errors
    /// [`Error::OutOfWork`], or that of `visit`.
    pub fn visit_matches<E: From<Error>>(
        &self,
        selection: Selection<'_>,
        scan: &Scan,
        work: &mut Work,
        mut visit: impl FnMut(&[Match<'_>], u64, &mut Work) -> Result<(), E>,
    ) -> Result<u64, E> {
        assert_eq!(selection.resolved_order(), Order::Any);
        let (store, width) = (&self.store, scan.fields.len());
        let expired = store.bitmap(self.expired(selection.time, work)?);
        let plan = Plan::new(store, &selection.query.root, work)?;
        let (total, ids) = if scan.is_ordered {
            let statistics = Statistics::default();
            Run::new(store, selection, plan, &statistics, work)?.wanted_ids(&expired, work)?
        } else {
            let matches = store.matches(&plan, selection.query, &expired, work)?;
            work.spend(matches.len())?;
            let mut ids = vec![0; matches.len() as usize];
            let count = matches.iter().next_many(&mut ids).len();
            assert_eq!(count, ids.len());
            (matches.len(), ids)
        };
        // This is paid first, so that a request that is too short for it fails before it has done the work.
        work.spend(CHECK_STEPS * (ids.len() * width) as u64)?;
        let (limit_bytes, mut left) = (self.cache_limit_bytes(), ids.len());
        for ids in ids.chunks(BATCH_MATCHES) {
            let cells = self.cache.gather(store, (ids, &scan.fields), limit_bytes);
            let batch = Vec::from_iter(ids.iter().enumerate().map(|(at, id)| Match {
                store,
                id: *id,
                cells: &cells[at * width..][..width],
            }));
            let unread = (batch.iter()).filter(|it| scan.has_keys || it.needs_document(scan));
            let wanted = Wanted {
                fields: &scan.fields,
                has_key: scan.has_keys,
            };
            (store.read_ahead(unread.map(|it| it.id), wanted)).for_each(drop);
            left -= ids.len();
            visit(&batch, left as u64, work)?;
        }
        Ok(total)
    }

    pub(super) fn cache_limit_bytes(&self) -> usize {
        self.lasting_bytes() / MEMORY_PARTS
    }
}
