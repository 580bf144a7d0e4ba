//! The disk location (*extent*) of a cold value, together with its decoded copy in memory. Readers load that copy on first use, and
//! need only a shared reference to do so.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use base::defrag::{Defrag, Walk};

use super::segment::Extent;

/// The decoded form of an extent.
pub(crate) trait Resident {
    /// The memory used, which must not change.
    fn memory_bytes(&self) -> usize;
}

/// An extent and its lazily loaded copy. The copy counts in [`Counters::loaded_bytes`](crate::disk::segment::Counters::loaded_bytes), not
/// in the memory of its owner.
pub(crate) struct Cold<T: Resident> {
    /// Compaction may replace this with another extent that holds the same bytes in the same store.
    pub(crate) extent: Extent,
    loaded: OnceLock<T>,
}

impl<T: Resident> Cold<T> {
    pub(crate) fn new(extent: Extent, loaded: Option<T>) -> Cold<T> {
        let cold = Cold {
            extent,
            loaded: OnceLock::new(),
        };
        if let Some(value) = loaded {
            cold.keep(value);
        }
        cold
    }

    /// The copy, if it is in memory.
    #[inline]
    pub(crate) fn loaded(&self) -> Option<&T> {
        self.loaded.get()
    }

    /// The copy, loaded if necessary. `None` if the bytes cannot be read or decoded, or if the running read may not block and they are
    /// not fetched yet. `key` only names the value in a report of unreadable bytes.
    #[inline]
    pub(crate) fn load(
        &self,
        key: Option<&[u8]>,
        decode: impl FnOnce(&[u8]) -> Result<T, &'static str>,
    ) -> Option<&T> {
        self.loaded().or_else(|| {
            let value = self.extent.load(key, decode)?;
            self.extent.segment.counters.loads.fetch_add(1, Relaxed);
            Some(self.keep(value))
        })
    }

    /// Removes and returns the copy.
    pub(crate) fn unload(&mut self) -> Option<T> {
        let value = self.loaded.take()?;
        self.loaded_bytes().fetch_sub(value.memory_bytes(), Relaxed);
        Some(value)
    }

    fn keep(&self, value: T) -> &T {
        self.loaded.get_or_init(|| {
            self.loaded_bytes().fetch_add(value.memory_bytes(), Relaxed);
            value
        })
    }

    fn loaded_bytes(&self) -> &AtomicUsize {
        &self.extent.segment.counters.loaded_bytes
    }
}

impl<T: Resident> Drop for Cold<T> {
    fn drop(&mut self) {
        self.unload();
    }
}

impl<T: Resident + Defrag> Defrag for Cold<T> {
    fn defrag(&mut self, walk: &mut Walk<'_>) {
        if let Some(copy) = self.loaded.get_mut() {
            copy.defrag(walk);
        }
    }
}
