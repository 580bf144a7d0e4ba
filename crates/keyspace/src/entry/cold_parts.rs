//! Entries of lists and streams that have parts on disk.

use super::Entry;
use crate::disk::{Extent, Fetch, PartedValue};

/// Read-ahead covers about this many bytes, in at most `AHEAD_PARTS` parts.
const AHEAD_BYTES: usize = 512 << 10;

const AHEAD_PARTS: usize = 128;

impl<'k> Entry<'k> {
    /// The value, if it is a list or stream with parts on disk.
    #[inline]
    pub(crate) fn cold_parts(&self) -> Option<&'k dyn PartedValue> {
        self.object()?.parted().filter(|it| it.cold().any())
    }

    /// Whether the value is a list or stream with parts on disk.
    #[inline]
    pub fn has_cold_parts(&self) -> bool {
        self.cold_parts().is_some()
    }

    /// Returns fetches for the parts that a client will probably need next: those beyond the position of the last pop, trim or read of
    /// new stream entries, nearest first. Omits parts that an earlier fetch already covers.
    pub fn read_ahead(self) -> Vec<Fetch> {
        let consumed = self
            .cold_parts()
            .and_then(|it| Some((it, it.cold().take_consumer()?)));
        let Some((value, rank)) = consumed else {
            return Vec::new();
        };
        let (len, sums) = (value.parts_len(), value.cold().sums());
        let count = (AHEAD_BYTES * sums.count / sums.disk_bytes.max(1))
            .clamp(1, AHEAD_PARTS)
            .min(len);
        // Go from the farthest part to the nearest, so that `take_while` below stops at the first part that is being fetched already.
        let ranks = (0..count).rev().map(|step| {
            if rank > len {
                len - 1 - step
            } else {
                rank + step
            }
        });
        let parts = ranks
            .filter(|rank| *rank < len)
            .map(|rank| value.part(rank));
        let parts = parts.filter(|it| {
            it.size_bytes() <= crate::disk::WARM_BYTES && value.cold().resident(*it).is_none()
        });
        let fetches = parts.filter_map(|it| Some(it.stub()?.extent.fetch()));
        let mut fetches: Vec<_> = fetches.take_while(|it| !it.is_shared()).collect();
        fetches.reverse();
        fetches
    }

    /// Visits all extents that the value has on disk.
    pub fn for_each_extent(&self, visit: &mut dyn FnMut(&Extent)) {
        let parts = self
            .cold_parts()
            .into_iter()
            .flat_map(|it| it.parts(0..it.parts_len()));
        let extents = parts.filter_map(|it| Some(&it.stub()?.extent));
        extents.chain(self.extent()).for_each(visit);
    }
}
