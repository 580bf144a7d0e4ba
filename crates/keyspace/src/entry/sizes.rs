//! The size of an entry as counted against the shard's memory limits. All replicas must compute the same size, so the formula is part of
//! the log format: see `memory::budget`.

use super::Entry;
use crate::allocation::size_class;
use crate::tables::deadlines::Deadline;

impl Entry<'_> {
    /// The entry's contribution to `Keyspace::data_bytes`.
    #[inline]
    pub fn data_bytes(&self) -> usize {
        let ((head, index), (run, parts)) = (self.head_and_index_bytes(), self.sizes());
        index + parts + (head + run).next_multiple_of(16).max(size_class(run))
    }

    /// Two sizes: the bytes counted for the header and key, and those counted for the entry's hash table bucket and expiry index
    /// elements.
    #[inline(always)]
    pub(crate) fn head_and_index_bytes(&self) -> (usize, usize) {
        let (header, index) = match self.expires_at() {
            Some(_) => (24, 16),
            None => (16, 8),
        };
        let deadline = usize::from(self.may_have_field_expiry()) * Deadline::BYTES;
        (header + self.key().len(), index + deadline)
    }
}
