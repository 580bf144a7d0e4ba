//! Counts the values that writes change in a shard with tiering. See ADR 65.
//!
//! A small write may load a large value, which must then be spilled again, while its old copy stays on the disk until the next snapshot.
//! Replicas differ in what is cold, so each value that can spill counts. A large one that has counted lately is taken to be in memory.

use std::collections::BTreeSet;

use base::Timestamp;

/// A smaller value counts each time.
const LARGE_BYTES: usize = 16 << 10;
/// A larger one counts again after at most this long.
const RECENT_MS: u64 = 2000;

/// The count of one shard. It is equal on all replicas; snapshots have it, but digests do not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrites {
    /// The sum over all entries so far.
    pub total_bytes: usize,
    /// The hashes of the keys of the large values that have counted lately, their size, and the stamp of the first.
    recent: BTreeSet<u64>,
    recent_bytes: usize,
    since_ms: u64,
    /// The [`hot_bytes`](crate::TierBudget::hot_bytes) of the current entry; `None` if that does not count. Not part of the state.
    hot_bytes: Option<usize>,
}

impl Rewrites {
    /// An entry begins.
    #[inline]
    pub fn begin(&mut self, hot_bytes: Option<usize>) {
        self.hot_bytes = hot_bytes;
    }

    /// Whether the current entry counts.
    #[inline]
    pub fn counts(&self) -> bool {
        self.hot_bytes.is_some()
    }

    /// A write is about to change a value of that size.
    pub(crate) fn add(&mut self, hash: u64, bytes: usize, now: Timestamp) {
        let Some(hot_bytes) = self.hot_bytes else {
            return;
        };
        if bytes >= LARGE_BYTES {
            let is_old = now.millis().abs_diff(self.since_ms) > RECENT_MS;
            if !is_old && self.recent.contains(&hash) {
                return;
            }
            if is_old || self.recent_bytes + bytes > hot_bytes {
                self.recent.clear();
                (self.recent_bytes, self.since_ms) = (0, now.millis());
            }
            self.recent.insert(hash);
            self.recent_bytes += bytes;
        }
        self.total_bytes = self.total_bytes.saturating_add(bytes);
    }

    /// Little-endian u64s: the total, the recent size, its stamp, and the hashes. Empty while the total is 0.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let head = [
            self.total_bytes as u64,
            self.recent_bytes as u64,
            self.since_ms,
        ];
        let numbers = head
            .iter()
            .chain(&self.recent)
            .filter(|_| self.total_bytes > 0);
        numbers.flat_map(|it| it.to_le_bytes()).collect()
    }

    /// Reads what [`Rewrites::encode`] wrote.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Rewrites> {
        let ([total, recent_bytes, since, recent @ ..], []) = bytes.as_chunks() else {
            return None;
        };
        Some(Rewrites {
            total_bytes: u64::from_le_bytes(*total) as usize,
            recent: recent.iter().copied().map(u64::from_le_bytes).collect(),
            recent_bytes: (u64::from_le_bytes(*recent_bytes) as usize).min(usize::MAX / 2),
            since_ms: u64::from_le_bytes(*since),
            hot_bytes: None,
        })
    }
}
