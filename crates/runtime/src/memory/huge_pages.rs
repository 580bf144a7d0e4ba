//! Allows transparent huge pages unless the process is small, fragmented or near its limit.
//!
//! Huge pages speed up lookups and large values, but cost memory in two ways. Each thread's first allocation takes 2 MiB. And when the
//! kernel merges small pages into a huge one, it makes the gaps that a [purge](super::purge) has returned resident again. The allocator
//! still considers those gaps returned, so no later purge frees them.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use node::ProcessUsage;

use super::NEAR_BYTES;

/// A process below this size gains little from huge pages.
const RESIDENT_BYTES_MIN: usize = 48 << 20;
/// Memory counts as dense while the resident size is at most 1.25 times the data, plus this much.
const SLACK_BYTES: usize = 40 << 20;

/// False if the process was started without huge pages.
static IS_MANAGED: AtomicBool = AtomicBool::new(false);

/// Set by a defragmentation pass, and cleared once memory is dense.
static IS_FRAGMENTED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off until a node has grown. Call it before any thread starts.
pub fn suspend_huge_pages() {
    #[cfg(target_os = "linux")]
    IS_MANAGED.store(
        rustix::thread::transparent_huge_pages_are_disabled() == Ok(false),
        Relaxed,
    );
    allow(false);
}

/// Sets whether new pages may be huge.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub(crate) fn allow(is_allowed: bool) {
    if IS_MANAGED.load(Relaxed) {
        #[cfg(target_os = "linux")]
        rustix::thread::disable_transparent_huge_pages(!is_allowed).ok();
    }
}

/// Turns huge pages off, because sparse pages are about to be freed.
pub(super) fn note_fragmented() {
    IS_FRAGMENTED.store(true, Relaxed);
    allow(false);
}

/// Turns huge pages on or off, according to a new measurement of the process and the size of its data.
pub(super) fn follow(usage: ProcessUsage, data_bytes: usize) {
    let dense_bytes = data_bytes + data_bytes / 4 + SLACK_BYTES;
    let resident = usage.resident_bytes as usize;
    IS_FRAGMENTED.fetch_and(resident > dense_bytes, Relaxed);
    allow(
        resident >= RESIDENT_BYTES_MIN
            && usage.has_free(NEAR_BYTES)
            && !IS_FRAGMENTED.load(Relaxed),
    );
}
