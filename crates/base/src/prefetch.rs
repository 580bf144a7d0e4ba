//! The processor's prefetch instruction.

#![allow(unsafe_code, reason = "the processor's prefetch is an intrinsic")]

/// Hints to the processor to load the cache line at `address`. It has an effect only on x86-64.
#[inline(always)]
pub fn prefetch<T>(address: *const T) {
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
