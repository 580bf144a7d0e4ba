//! With tiering, counts the bytes of the values that writes change, so that the disk traffic which they cause can be limited. See ADR
//! 65.
//!
//! A small write may load a large value, which must then be spilled again, while its old copy stays on the disk until the next
//! snapshot. The count must be equal on all replicas, but they differ in which values are on disk. So every value that *could* spill is
//! counted. The exception is a large value that was counted recently, which is assumed to be still in memory.

use std::collections::BTreeSet;

use base::Timestamp;

/// A smaller value is counted on every write.
const LARGE_BYTES: usize = 16 << 10;
/// A large value is counted again after at most this time.
const RECENT_MS: u64 = 2000;

/// The rewritten bytes of one shard, equal on all replicas. Included in snapshots, but not in digests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rewrites {
    /// The total over all log entries so far.
    pub total_bytes: usize,
    /// The key hashes of the recently counted large values. `recent_bytes` is their total size, and `since_ms` the time at which the
    /// first of them was counted.
    recent: BTreeSet<u64>,
    recent_bytes: usize,
    since_ms: u64,
    /// The limit on `recent_bytes`: how many bytes of recently changed values are assumed to be still in memory. It comes from the
    /// `TierBudget` of the current log entry; `None` if that entry's writes are not counted. Not replicated.
    hot_bytes: Option<usize>,
}

impl Rewrites {
    /// Starts counting for a log entry.
    #[inline]
    pub fn begin(&mut self, hot_bytes: Option<usize>) {
        self.hot_bytes = hot_bytes;
    }

    /// Whether the writes of the current log entry are counted.
    #[inline]
    pub fn counts(&self) -> bool {
        self.hot_bytes.is_some()
    }

    /// Counts a value of `bytes` that a write is about to change.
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

    /// Encodes `total_bytes`, `recent_bytes`, `since_ms` and the hashes in `recent` as little-endian u64s. Empty while the total is 0.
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

    /// Decodes the output of [`Rewrites::encode`].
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
