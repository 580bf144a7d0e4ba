//! How far the tables prefetch.

pub(crate) use base::prefetch;

/// Prefetches two cache lines, which cover a small item at any alignment.
#[inline]
pub(crate) fn prefetch_two_lines(address: u64) {
    let start = address as usize as *const u8;
    prefetch(start);
    prefetch(start.wrapping_add(64));
}

/// A walk over a large collection prefetches this many elements ahead, as each is an allocation of its own.
pub(crate) const LOOKAHEAD: usize = 16;
