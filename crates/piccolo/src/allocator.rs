//! The allocators of the process.

// An allocator has no safe form.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU8, Ordering};

use mimalloc::MiMalloc;
use runtime::small_address_space;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// mimalloc, except that the pages of a very large block return to the operating system as soon as it is freed or moved.
/// mimalloc keeps them for a while, and so each buffer that a large value passes through would add to the peak.
///
/// A process with a small address space uses the system's allocator. mimalloc maps 32 MiB for each thread and rarely unmaps anything,
/// so that 200 MiB in use can take up 1 GiB.
struct Allocator;

unsafe extern "C" {
    /// mimalloc's `malloc`, whose blocks [`MiMalloc`] frees like its own.
    fn mi_malloc(bytes: usize) -> *mut std::ffi::c_void;
}

const UNDECIDED: u8 = 0;
const MIMALLOC: u8 = 1;
const SYSTEM: u8 = 2;
/// The first allocation sets it, before a second thread exists.
static CHOICE: AtomicU8 = AtomicU8::new(UNDECIDED);

#[inline(always)]
fn uses_system() -> bool {
    #[cold]
    fn decide() -> bool {
        if CHOICE.load(Ordering::Relaxed) == UNDECIDED {
            let choice = if small_address_space().is_some() {
                SYSTEM
            } else {
                MIMALLOC
            };
            CHOICE.store(choice, Ordering::Relaxed);
        }
        CHOICE.load(Ordering::Relaxed) == SYSTEM
    }
    CHOICE.load(Ordering::Relaxed) != MIMALLOC && decide()
}

/// Smaller blocks are frequent enough that reusing their pages pays. Batching alone never makes a log entry this large.
const LARGE_BYTES: usize = 32 << 20;
/// Blocks of this size count as large too while [`runtime::RELEASES_MEDIUM`] is set. Elements of a reply are freed by another
/// thread than their own, so the buffer that they are copied to cannot reuse their pages.
const MEDIUM_BYTES: usize = 512 << 10;
/// A buffer that grows beyond this leaves no pages behind.
const MOVED_BYTES: usize = 8 << 20;
/// Pages are released in aligned units of this size, a multiple of all base page sizes.
const UNIT_BYTES: usize = 64 << 10;

// SAFETY: all blocks are of one allocator, since the choice never changes. Pages are released only from bytes whose content the caller has given up.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe {
            match uses_system() {
                true => System.alloc(layout),
                // `MiMalloc` takes the longer way of aligned blocks for all. Each block is aligned to a word.
                false if layout.align() <= size_of::<usize>() => mi_malloc(layout.size()).cast(),
                false => MiMalloc.alloc(layout),
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe {
            match uses_system() {
                true => System.alloc_zeroed(layout),
                false => MiMalloc.alloc_zeroed(layout),
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller owns the block, which has that layout, and gives it up.
        unsafe {
            if uses_system() {
                return System.dealloc(block, layout);
            }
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
                _ if uses_system() => System.realloc(block, layout, size),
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
        if layout.size() >= LARGE_BYTES || runtime::RELEASES_MEDIUM.load(Ordering::Relaxed) {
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

/// Keeps glibc from reserving 64 MiB of address space per thread, which `RLIMIT_AS` would count, and has it unmap larger blocks at once.
/// To be called before any thread starts.
pub(crate) fn configure() {
    runtime::suspend_huge_pages();
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        use std::ffi::c_int;
        const M_MMAP_THRESHOLD: c_int = -3;
        const M_ARENA_MAX: c_int = -8;
        let arenas = small_address_space().map_or(1, |bytes| 1 + (bytes >> 31) as c_int);
        unsafe extern "C" {
            fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        // SAFETY: signature and constants are those of `malloc.h`, and no other thread allocates yet.
        unsafe {
            mallopt(M_ARENA_MAX, arenas);
            mallopt(M_MMAP_THRESHOLD, MEDIUM_BYTES as c_int);
        }
    }
}
