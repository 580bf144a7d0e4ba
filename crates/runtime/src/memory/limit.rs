//! How much memory the operating system allows this process.

use std::sync::atomic::Ordering;

use base::lock;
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
        SystemMemory::detect(cores).limit
    }
}

/// What the operating system offers this process.
#[derive(Clone, Copy, Debug)]
pub struct SystemMemory {
    /// The tightest limit.
    pub limit: Option<MemoryLimit>,
    /// The physical memory of the machine.
    pub ram_bytes: Option<u64>,
}

impl SystemMemory {
    pub(crate) fn detect(cores: usize) -> SystemMemory {
        let ram_bytes = platform::ram_bytes();
        let rlimit = address_limit_bytes().map(|bytes| resident_within(bytes, cores));
        let limits = [
            (platform::cgroup_limit_bytes(), "cgroup"),
            (rlimit, "rlimit"),
            (ram_bytes, "ram"),
        ];
        let limits = limits.map(|(bytes, source)| bytes.map(|bytes| MemoryLimit { bytes, source }));
        let limit = limits.into_iter().flatten().min();
        SystemMemory { limit, ram_bytes }
    }
}

impl Store {
    /// The limits that are in force: those that the node has read last.
    pub fn system_memory(&self) -> SystemMemory {
        *lock(&self.system_memory)
    }

    /// Reads the limits again, and returns the tightest.
    pub(crate) fn detect_memory_limit(&self) -> Option<MemoryLimit> {
        let memory = SystemMemory::detect(self.cores());
        *lock(&self.system_memory) = memory;
        memory.limit
    }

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
