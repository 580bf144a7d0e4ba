//! The allocators of the process.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Keeps glibc from reserving 64 MiB of address space per thread for its few allocations, which `RLIMIT_AS` would count.
/// To be called before any thread starts.
#[allow(unsafe_code)]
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
