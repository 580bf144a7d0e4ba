//! Remembers the counts of the sketches that a thread has counted recently, because PFCOUNT may not store them in the sketches.
//!
//! A count is reused only for a sketch with exactly the same bytes, so no reply depends on what is remembered.

use std::cell::RefCell;

use super::estimate;
use super::registers::{Corrupt, Sketch};

/// The number of sketches that a thread remembers. A dense one takes 12 KiB, and a valid sparse one at most 32 KiB.
const REMEMBERED: usize = 32;

thread_local! {
    /// The bytes of a sketch with its count, by the hash of its key.
    static RECENT: RefCell<[(Vec<u8>, u64); REMEMBERED]> = const { RefCell::new([const { (Vec::new(), 0) }; REMEMBERED]) };
}

/// The estimated cardinality of the sketch at `key`.
pub(super) fn count(key: &[u8], sketch: Sketch<'_>) -> Result<u64, Corrupt> {
    RECENT.with_borrow_mut(|recent| {
        let (bytes, count) = &mut recent[xxhash_rust::xxh3::xxh3_64(key) as usize % REMEMBERED];
        if bytes != sketch.bytes() {
            *count = estimate::count(&sketch.histogram()?);
            sketch.bytes().clone_into(bytes);
        }
        Ok(*count)
    })
}
