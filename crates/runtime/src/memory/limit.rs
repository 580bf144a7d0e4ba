//! How much memory the operating system allows this process.

use std::sync::atomic::Ordering;

use rustix::process::{Resource, getrlimit};

use crate::store::Store;

/// The tightest limit on the resident memory of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryLimit {
    /// The limit in bytes.
    pub bytes: u64,
    /// The source of the limit: `cgroup`, `rlimit` or `ram`.
    pub source: &'static str,
}

impl MemoryLimit {
    /// Reads the limits of a node with that many cores; they may change while it runs. `None` if the system reports none.
    pub fn detect(cores: usize) -> Option<MemoryLimit> {
        let rlimit = address_limit_bytes().map(|bytes| resident_within(bytes, cores));
        let limits = [
            (platform::cgroup_limit_bytes(), "cgroup"),
            (rlimit, "rlimit"),
            (platform::ram_bytes(), "ram"),
        ];
        let limits = limits.map(|(bytes, source)| bytes.map(|bytes| MemoryLimit { bytes, source }));
        limits.into_iter().flatten().min()
    }
}

impl Store {
    /// The limit on this node's data that applies without `maxmemory`. Each shard derives such a limit from the memory of its nodes, and
    /// this is the lowest among the shards that have a replica here.
    pub fn memory_guard_bytes(&self) -> Option<usize> {
        let cells = self.running()?.cells.iter();
        cells
            .map(|cell| cell.memory_guard.load(Ordering::Relaxed))
            .filter(|&bytes| bytes > 0)
            .min()
    }
}

/// The limit of the address space, if it is so low that the process uses the system's allocator instead of mimalloc. This function does not
/// allocate, so the global allocator may call it.
pub fn small_address_space() -> Option<u64> {
    address_limit_bytes().filter(|bytes| *bytes <= 16 << 30)
}

fn address_limit_bytes() -> Option<u64> {
    let rlimits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
    rlimits.into_iter().flatten().min()
}

/// The resident memory that fits into an address space. Each thread maps a stack and a part of the heap, and growing
/// buffers map more than they use.
fn resident_within(address_bytes: u64, cores: usize) -> u64 {
    const THREAD_BYTES: u64 = 36 << 20;
    const OTHER_THREADS: u64 = 8;
    let left = address_bytes.saturating_sub(THREAD_BYTES * (cores as u64 + OTHER_THREADS));
    (left / 4 * 3).max(address_bytes / 8)
}
