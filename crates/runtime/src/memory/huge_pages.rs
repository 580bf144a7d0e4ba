//! Allows transparent huge pages unless the process is small, fragmented or near its limit.
//!
//! They speed up lookups and large values. But each thread's first allocation would take 2 MiB, and the kernel would refill the holes that a
//! [purge](super::purge) has left. The allocator takes those for returned, so no later purge frees them.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::{NEAR_BYTES, Usage};

/// A smaller process gains little from them.
const RESIDENT_BYTES_MIN: usize = 48 << 20;
/// Memory is dense up to this much and a quarter of the data beyond the data.
const SLACK_BYTES: usize = 40 << 20;

/// False if the process was started without huge pages.
static IS_MANAGED: AtomicBool = AtomicBool::new(false);

/// From a pass of defragmentation until memory is dense.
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

/// Sparse pages are about to be freed.
pub(super) fn note_fragmented() {
    IS_FRAGMENTED.store(true, Relaxed);
    allow(false);
}

/// Takes a measurement of the process, whose data has that size.
pub(super) fn follow(usage: Usage, data_bytes: usize) {
    let dense_bytes = data_bytes + data_bytes / 4 + SLACK_BYTES;
    let resident = usage.resident_bytes as usize;
    IS_FRAGMENTED.fetch_and(resident > dense_bytes, Relaxed);
    allow(
        resident >= RESIDENT_BYTES_MIN
            && usage.has_free(NEAR_BYTES)
            && !IS_FRAGMENTED.load(Relaxed),
    );
}
