//! The memory that the process has left, as its driver measured it last.
//!
//! All shards and clients of a node draw on it at the same time, which no limit of one request can foresee. It differs between
//! replicas, so nothing that changes data may depend on it. Without a driver that measures, as in the simulator, it is unlimited.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Smaller amounts are always granted, so that ordinary requests go on.
pub const GRANTED_BYTES: usize = 4 << 20;

/// A tenth of the limit, and at most this or half of what is free, is kept for work that cannot be refused.
const KEPT_BYTES: usize = 128 << 20;

static SPARE_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Records a measurement.
pub fn measured(resident_bytes: usize, limit_bytes: usize) {
    let free = limit_bytes.saturating_sub(resident_bytes);
    // With a `maxmemory` near the limit, a node never has more.
    let spare = free - KEPT_BYTES.min(limit_bytes / 10).min(free / 2);
    SPARE_BYTES.store(spare, Ordering::Relaxed);
}

/// The spare memory; `None` if it is not measured.
pub fn bytes() -> Option<usize> {
    Some(SPARE_BYTES.load(Ordering::Relaxed)).filter(|bytes| *bytes < usize::MAX)
}

/// Whether the process can take this much more.
#[inline]
pub fn covers(bytes: usize) -> bool {
    bytes <= GRANTED_BYTES || bytes <= SPARE_BYTES.load(Ordering::Relaxed)
}
