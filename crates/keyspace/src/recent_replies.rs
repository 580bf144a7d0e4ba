//! The size of the replies to the writes of the last log entries. See ADR 65.
//!
//! A leader proposes an entry before it knows the replies of the entries in flight. Those replies may all be in memory together, so
//! they share one limit.

use std::collections::VecDeque;

/// Smaller replies of an entry count as none, so that the list is usually empty.
const LEAST_BYTES: usize = 64 << 10;

/// One size for each of the last entries of commands, oldest first. Equal on all replicas. Included in snapshots, but not in digests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecentReplies(VecDeque<usize>);

impl RecentReplies {
    /// The total of the last `entries`.
    #[inline]
    pub fn bytes(&self, entries: usize) -> usize {
        let sizes = self.0.iter().rev().take(entries);
        sizes.fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }

    /// Adds an entry, and forgets the earlier ones except the `in_flight` that its leader had not applied.
    #[inline]
    pub fn push(&mut self, bytes: usize, in_flight: usize) {
        let bytes = if bytes < LEAST_BYTES { 0 } else { bytes };
        if bytes > 0 || !self.0.is_empty() {
            self.0.push_back(bytes);
            while self.0.len() > in_flight.saturating_add(1) || self.0.front() == Some(&0) {
                self.0.pop_front();
            }
        }
    }

    /// Encodes the sizes as little-endian u64s.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let sizes = self.0.iter().map(|bytes| *bytes as u64);
        sizes.flat_map(u64::to_le_bytes).collect()
    }

    /// Decodes the output of [`RecentReplies::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Option<RecentReplies> {
        let (sizes, []) = bytes.as_chunks() else {
            return None;
        };
        let sizes = sizes.iter().map(|it| u64::from_le_bytes(*it) as usize);
        Some(RecentReplies(sizes.collect()))
    }
}
