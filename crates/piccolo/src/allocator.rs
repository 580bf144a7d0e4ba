//! The allocators of the process.

// An allocator has no safe form.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// mimalloc, except that the pages of a very large block return to the operating system as soon as it is freed or moved.
/// mimalloc keeps them for a while, and so each buffer that a large value passes through would add to the peak.
struct Allocator;

/// Smaller blocks are frequent enough that reusing their pages pays. Batching alone never makes a log entry this large.
const LARGE_BYTES: usize = 32 << 20;
/// Blocks of this size count as large too while the process has less than [`SHORT_BYTES`] to spare. Elements of a reply are freed by another
/// thread than their own, so the buffer that they are copied to cannot reuse their pages.
const MEDIUM_BYTES: usize = 512 << 10;
const SHORT_BYTES: usize = 320 << 20;
/// A buffer that grows beyond this leaves no pages behind.
const MOVED_BYTES: usize = 8 << 20;
/// Pages are released in aligned units of this size, a multiple of all base page sizes.
const UNIT_BYTES: usize = 64 << 10;

// SAFETY: all blocks are mimalloc's. Pages are released only from bytes whose content the caller has given up.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller owns the block, which has that layout, and gives it up.
        unsafe {
            if layout.size() >= MEDIUM_BYTES {
                return free_large(block, layout);
            }
            MiMalloc.dealloc(block, layout);
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // mimalloc shrinks a block in place down to half of its size.
        let may_stay = || (layout.size() / 2..=layout.size()).contains(&size);
        // SAFETY: the caller's contract is the same.
        unsafe {
            match layout.size() < MOVED_BYTES || may_stay() {
                true => MiMalloc.realloc(block, layout, size),
                false => move_large(block, layout, size),
            }
        }
    }
}

/// # Safety
/// As [`GlobalAlloc::dealloc`].
#[cold]
unsafe fn free_large(block: *mut u8, layout: Layout) {
    // SAFETY: the caller owns the block and gives it up.
    unsafe {
        if layout.size() >= LARGE_BYTES || !base::spare::covers(SHORT_BYTES) {
            release(block, layout.size());
        }
        MiMalloc.dealloc(block, layout);
    }
}

/// Releases the old block while it copies, so that the content is never resident twice.
///
/// # Safety
/// As [`GlobalAlloc::realloc`].
#[cold]
unsafe fn move_large(old: *mut u8, layout: Layout, size: usize) -> *mut u8 {
    // SAFETY: the caller guarantees that `size` is valid with that alignment. Both blocks have `kept` bytes and do not
    // overlap. Only bytes that were copied are released, and only once the call cannot fail.
    unsafe {
        let new = MiMalloc.alloc(Layout::from_size_align_unchecked(size, layout.align()));
        if new.is_null() {
            return new;
        }
        let kept = size.min(layout.size());
        for start in (0..kept).step_by(MOVED_BYTES) {
            let end = kept.min(start + MOVED_BYTES);
            std::ptr::copy_nonoverlapping(old.add(start), new.add(start), end - start);
            release(old, end);
        }
        release(old, layout.size());
        MiMalloc.dealloc(old, layout);
        new
    }
}

/// Returns the whole units among the first `bytes` of a block to the operating system. They stay mapped.
///
/// # Safety
/// The caller owns those bytes and no longer needs their content.
unsafe fn release(block: *mut u8, bytes: usize) {
    use std::ffi::{c_int, c_void};
    const MADV_DONTNEED: c_int = 4;
    unsafe extern "C" {
        fn madvise(address: *mut c_void, length: usize, advice: c_int) -> c_int;
    }
    let skipped = block.addr().next_multiple_of(UNIT_BYTES) - block.addr();
    let length = bytes.saturating_sub(skipped) / UNIT_BYTES * UNIT_BYTES;
    if length > 0 {
        // SAFETY: signature and constant are those of `sys/mman.h` on Linux and macOS, and the range lies within the
        // caller's bytes. After a failure the pages merely stay resident.
        unsafe { madvise(block.add(skipped).cast(), length, MADV_DONTNEED) };
    }
}

/// Keeps glibc from reserving 64 MiB of address space per thread for its few allocations, which `RLIMIT_AS` would count.
/// To be called before any thread starts.
pub(crate) fn configure() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        use std::ffi::c_int;
        const M_ARENA_MAX: c_int = -8;
        unsafe extern "C" {
            fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        // SAFETY: signature and constant are those of `malloc.h`, and no other thread allocates yet.
        unsafe { mallopt(M_ARENA_MAX, 1) };
    }
}
