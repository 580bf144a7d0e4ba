//! The processor's prefetch instruction.

#![allow(unsafe_code, reason = "the processor's prefetch is an intrinsic")]

/// Hints to the processor to load the cache line at `address`.
pub(crate) fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch neither reads nor writes as far as the program can tell, and an address
    // that is not mapped is ignored.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Prefetches two cache lines, which cover a small item at any alignment.
#[inline]
pub(crate) fn prefetch_two_lines(address: u64) {
    let start = address as usize as *const u8;
    prefetch(start);
    prefetch(start.wrapping_add(64));
}

/// A walk over a large collection prefetches this many elements ahead, as each is an allocation of its own.
pub(crate) const LOOKAHEAD: usize = 16;
