//! The rows of aggregations that clients have yet to read. The leader of shard 0 keeps them in memory, so any node can continue a cursor.
//!
//! A read-only request may run twice, so every call for one is idempotent.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use base::{Timestamp, lock};
use search::aggregate::EncodedRows;
use search::content::Fields;

/// One page of a cursor's rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CursorPage {
    /// The rows, in result order.
    pub rows: EncodedRows,
    /// Whether this is the last page.
    pub is_last: bool,
}

/// Estimates the memory of a row.
pub fn row_bytes(row: &Fields) -> usize {
    let fields = row
        .iter()
        .map(|it| size_of_val(it) + it.0.len() + it.1.memory_bytes());
    size_of_val(row) + fields.sum::<usize>()
}

struct Cursor {
    index: String,
    /// Empty once the cursor has ended.
    rows: EncodedRows,
    count: usize,
    idle: Duration,
    used_at: Timestamp,
    /// The nonce that identifies the last read request, and the page that it returned. A retry with that nonce gets the same page.
    last: Option<(u64, CursorPage)>,
}

impl Cursor {
    fn memory_bytes(&self) -> usize {
        let page = self.last.as_ref().map_or(0, |it| it.1.rows.memory_bytes());
        size_of::<Cursor>() + self.index.len() + self.rows.memory_bytes() + page
    }
}

/// The cursors by id, with their totals.
#[derive(Default)]
struct Table {
    all: BTreeMap<u64, Box<Cursor>>,
    /// Those that have not ended.
    open: usize,
    bytes: usize,
}

impl Table {
    fn insert(&mut self, id: u64, cursor: Box<Cursor>) {
        self.open += usize::from(!cursor.rows.is_empty());
        self.bytes += cursor.memory_bytes();
        self.all.insert(id, cursor);
    }

    fn remove(&mut self, id: u64) -> Option<Box<Cursor>> {
        let cursor = self.all.remove(&id)?;
        self.open -= usize::from(!cursor.rows.is_empty());
        self.bytes -= cursor.memory_bytes();
        Some(cursor)
    }
}

/// The open aggregation cursors.
#[derive(Default)]
pub struct Cursors(Mutex<Table>);

impl Cursors {
    /// The maximum number of open cursors.
    pub const COUNT_MAX: usize = 4096;
    /// The maximum memory of all cursors together.
    pub const BYTES_MAX: usize = 256 << 20;
    /// A page ends once it reaches this size, because copying it holds up the shard's thread.
    pub const PAGE_BYTES: usize = 4 << 20;
    /// An exhausted cursor is kept this long, in case its last read is retried.
    const ENDED: Duration = Duration::from_secs(5);

    /// Opens a cursor with pages of `count` rows, which expires after `idle` without a read. Returns false if the rows exceed a limit or
    /// `free_bytes`.
    pub fn open(
        &self,
        (id, index): (u64, &str),
        rows: EncodedRows,
        (count, idle): (usize, Duration),
        (now, free_bytes): (Timestamp, usize),
    ) -> bool {
        let cursor = Box::new(Cursor {
            index: index.to_owned(),
            rows,
            count,
            idle,
            used_at: now,
            last: None,
        });
        let mut table = lock(&self.0);
        table.remove(id);
        let fits = table.open < Self::COUNT_MAX
            && table.bytes + cursor.memory_bytes() <= Self::BYTES_MAX.min(free_bytes);
        if fits {
            table.insert(id, cursor);
        }
        fits
    }

    /// Returns the next page, or the previous page again for the same nonce. `None` if the index has no such cursor.
    pub fn read(
        &self,
        id: (u64, &str),
        count: Option<usize>,
        nonce: u64,
        now: Timestamp,
    ) -> Option<CursorPage> {
        self.advance(id, nonce, now, |it| {
            (it.rows).take_first(count.unwrap_or(it.count), Self::PAGE_BYTES)
        })
    }

    /// Drops the rows of a cursor. False if the index has no such cursor.
    pub fn close(&self, id: (u64, &str), nonce: u64, now: Timestamp) -> bool {
        let drop_rows = |cursor: &mut Cursor| {
            cursor.rows = EncodedRows::default();
            EncodedRows::default()
        };
        self.advance(id, nonce, now, drop_rows).is_some()
    }

    /// Like [`Cursors::close`], for a caller that never retries.
    pub fn delete(&self, (id, index): (u64, &str)) -> bool {
        let mut table = lock(&self.0);
        (table.all.get(&id)).is_some_and(|it| it.index == index && !it.rows.is_empty())
            && table.remove(id).is_some()
    }

    /// Returns the rows that `take` removes as a page, unless the request is a retry or the cursor has ended.
    fn advance(
        &self,
        (id, index): (u64, &str),
        nonce: u64,
        now: Timestamp,
        take: impl FnOnce(&mut Cursor) -> EncodedRows,
    ) -> Option<CursorPage> {
        let mut table = lock(&self.0);
        let cursor = table.all.get(&id).filter(|it| it.index == index)?;
        if let Some((_, page)) = cursor.last.as_ref().filter(|it| it.0 == nonce) {
            return Some(page.clone());
        } else if cursor.rows.is_empty() {
            return None;
        }
        let mut cursor = table.remove(id)?;
        let page = CursorPage {
            rows: take(&mut cursor),
            is_last: cursor.rows.is_empty(),
        };
        if page.is_last {
            cursor.idle = Self::ENDED;
        }
        (cursor.used_at, cursor.last) = (now, Some((nonce, page.clone())));
        table.insert(id, cursor);
        Some(page)
    }

    /// Drops the cursors that have been idle for too long.
    pub fn expire(&self, now: Timestamp) {
        let mut table = lock(&self.0);
        let idle = (table.all.iter()).filter(|(_, it)| now.since(it.used_at) > it.idle);
        for id in Vec::from_iter(idle.map(|it| *it.0)) {
            table.remove(id);
        }
    }
}
