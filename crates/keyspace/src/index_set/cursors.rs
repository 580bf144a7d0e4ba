//! The rows of aggregations that clients have yet to read. The leader of shard 0 keeps them in memory, so any node can continue a cursor.
//!
//! A read-only request may run twice, so every call here is idempotent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use base::{Timestamp, lock};
use search::content::Fields;

/// One page of a cursor's rows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CursorPage {
    /// The rows, in result order.
    pub rows: Vec<Fields>,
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
    rows: VecDeque<Fields>,
    count: usize,
    bytes: usize,
    idle: Duration,
    used_at: Timestamp,
    /// The nonce that identifies the last read request, and the page that it returned. A retry with that nonce gets the same page.
    last: Option<(u64, CursorPage)>,
}

/// The open aggregation cursors, by id.
#[derive(Default)]
pub struct Cursors(Mutex<BTreeMap<u64, Cursor>>);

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
        rows: Vec<Fields>,
        (count, idle): (usize, Duration),
        (now, free_bytes): (Timestamp, usize),
    ) -> bool {
        let bytes = rows.iter().map(row_bytes).sum::<usize>();
        let mut all = lock(&self.0);
        all.remove(&id);
        let open = all.values().filter(|it| !it.rows.is_empty()).count();
        let used: usize = all.values().map(|it| it.bytes).sum();
        let fits = open < Self::COUNT_MAX && used + bytes <= Self::BYTES_MAX.min(free_bytes);
        let cursor = Cursor {
            index: index.to_owned(),
            rows: rows.into(),
            count,
            bytes,
            idle,
            used_at: now,
            last: None,
        };
        all.extend(fits.then_some((id, cursor)));
        fits
    }

    /// Returns the next page, or the previous page again for the same nonce. `None` if the index has no such cursor.
    pub fn read(
        &self,
        (id, index): (u64, &str),
        count: Option<usize>,
        nonce: u64,
        now: Timestamp,
    ) -> Option<CursorPage> {
        let mut all = lock(&self.0);
        let cursor = all.get_mut(&id).filter(|it| it.index == index)?;
        if let Some((_, page)) = cursor.last.as_ref().filter(|it| it.0 == nonce) {
            return Some(page.clone());
        }
        cursor.rows.front()?;
        let (wanted, mut bytes) = (cursor.rows.iter().take(count.unwrap_or(cursor.count)), 0);
        let fitting = wanted.take_while(|row| {
            let fits = bytes < Self::PAGE_BYTES;
            bytes += row_bytes(row) * usize::from(fits);
            fits
        });
        let count = fitting.count();
        let page = CursorPage {
            rows: cursor.rows.drain(..count).collect(),
            is_last: cursor.rows.is_empty(),
        };
        if page.is_last {
            (cursor.idle, cursor.bytes, cursor.rows) = (Self::ENDED, bytes, VecDeque::new());
        }
        (cursor.used_at, cursor.last) = (now, Some((nonce, page.clone())));
        Some(page)
    }

    /// Drops the rows of a cursor. False if the index has no such cursor.
    pub fn close(&self, id: (u64, &str), nonce: u64, now: Timestamp) -> bool {
        if let Some(cursor) = lock(&self.0).get_mut(&id.0).filter(|it| it.index == id.1) {
            cursor.rows.truncate(1);
        }
        self.read(id, Some(1), nonce, now).is_some()
    }

    /// Drops the cursors that have been idle for too long.
    pub fn expire(&self, now: Timestamp) {
        lock(&self.0).retain(|_, it| now.since(it.used_at) <= it.idle);
    }
}
