//! How much memory the operating system allows this process.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;

use rustix::process::{Resource, getrlimit};

use crate::store::Store;

/// The tightest limit on the resident memory of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryLimit {
    /// The limit.
    pub bytes: u64,
    /// Its origin: `cgroup`, `rlimit` or `ram`.
    pub source: &'static str,
}

impl MemoryLimit {
    /// Reads the limits of a node with that many cores; they may change while it runs. `None` if the system reports none.
    pub fn detect(cores: usize) -> Option<MemoryLimit> {
        let rlimits = [Resource::As, Resource::Data].map(|resource| getrlimit(resource).current);
        let rlimit = rlimits.into_iter().flatten().min();
        MemoryLimit::under(
            Path::new("/"),
            rlimit.map(|bytes| resident_within(bytes, cores)),
        )
    }

    fn under(root: &Path, rlimit: Option<u64>) -> Option<MemoryLimit> {
        let limits = [
            (cgroup_bytes(root), "cgroup"),
            (rlimit, "rlimit"),
            (ram_bytes(root), "ram"),
        ];
        let limits = limits.map(|(bytes, source)| bytes.map(|bytes| MemoryLimit { bytes, source }));
        limits.into_iter().flatten().min()
    }
}

impl Store {
    /// The limit on this node's data that applies without `maxmemory`: the lowest of the shards that have a replica here.
    pub fn memory_guard_bytes(&self) -> Option<usize> {
        let cells = self.running()?.cells.iter();
        cells
            .map(|cell| cell.memory_guard.load(Ordering::Relaxed))
            .filter(|&bytes| bytes > 0)
            .min()
    }
}

/// The resident memory that fits into an address space. Each thread maps a stack and a 32 MiB allocator segment, and large
/// values leave parts of their segments unused.
fn resident_within(address_bytes: u64, cores: usize) -> u64 {
    const THREAD_BYTES: u64 = 36 << 20;
    const OTHER_THREADS: u64 = 8;
    let left = address_bytes.saturating_sub(THREAD_BYTES * (cores as u64 + OTHER_THREADS));
    (left / 4 * 3).max(address_bytes / 8)
}

/// The lowest limit of the process's cgroup and its ancestors, in version 1 or 2. A container often has its own cgroup
/// mounted as the root, so directories of the path may be missing.
fn cgroup_bytes(root: &Path) -> Option<u64> {
    let cgroups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let limits = cgroups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, file) = match controllers {
            "" => ("sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let limit = |cgroup| {
            let text = fs::read_to_string(root.join(mount).join(cgroup).join(file));
            text.ok()?.trim().parse::<u64>().ok()
        };
        Path::new(path).ancestors().filter_map(limit).min()
    });
    limits.min()
}

fn ram_bytes(root: &Path) -> Option<u64> {
    let meminfo = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = meminfo.split_once("MemTotal:")?.1;
    let kib: u64 = total.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)], rlimit: Option<u64>) -> (u64, &'static str) {
        let root = tempfile::tempdir().unwrap();
        let ram = [("proc/meminfo", "MemTotal:    8 kB\nMemFree:    1 kB\n")];
        for (path, text) in files.iter().chain(&ram) {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let limit = MemoryLimit::under(root.path(), rlimit).unwrap();
        (limit.bytes, limit.source)
    }

    #[test]
    fn a_v2_ancestor_limits_its_descendants() {
        let files = [
            ("proc/self/cgroup", "0::/pods/a:b/db\n"),
            ("sys/fs/cgroup/pods/memory.max", "7000\n"),
            ("sys/fs/cgroup/pods/a:b/memory.max", "5000\n"),
            ("sys/fs/cgroup/pods/a:b/db/memory.max", "max\n"),
        ];
        assert_eq!(limit(&files, None), (5000, "cgroup"));
        assert_eq!(limit(&files, Some(3000)), (3000, "rlimit"));
    }

    #[test]
    fn a_v1_container_sees_its_cgroup_at_the_root() {
        let cgroups = ("proc/self/cgroup", "5:cpu:/\n4:memory:/docker/1f\n0::/\n");
        let file = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(&[cgroups, (file, "4096\n")], None), (4096, "cgroup"));
        let unlimited = (file, "9223372036854771712\n");
        assert_eq!(limit(&[cgroups, unlimited], None), (8192, "ram"));
    }
}
