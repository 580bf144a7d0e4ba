//! The rows of aggregations that clients have yet to read. The leader of shard 0 keeps them in memory, so any node can continue one.
//!
//! A request that only reads may run twice, so each call here can be repeated.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use base::{Timestamp, lock};
use search::content::Fields;

/// Some rows of a cursor.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CursorPage {
    /// In their order.
    pub rows: Vec<Fields>,
    /// Whether none follow.
    pub is_last: bool,
}

/// About the memory of a row.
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
    /// The last read, by its nonce.
    last: Option<(u64, CursorPage)>,
}

/// See the module.
#[derive(Default)]
pub struct Cursors(Mutex<BTreeMap<u64, Cursor>>);

impl Cursors {
    /// The most that are open.
    pub const COUNT_MAX: usize = 4096;
    /// The most memory that all of them take.
    pub const BYTES_MAX: usize = 256 << 20;
    /// A page takes no further row at this size, because it is copied in a turn.
    pub const PAGE_BYTES: usize = 4 << 20;
    /// An ended one is kept this long, for a repetition of its last read.
    const ENDED: Duration = Duration::from_secs(5);

    /// Keeps rows for pages of `count`, as long as they are read at least every `idle`. False if they exceed a limit, or `free_bytes`.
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

    /// The next page, or again that of the same nonce. `None` if the index has no such cursor.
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

    /// Drops those that have been idle for too long.
    pub fn expire(&self, now: Timestamp) {
        lock(&self.0).retain(|_, it| now.since(it.used_at) <= it.idle);
    }
}
