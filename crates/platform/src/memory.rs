//! The memory of the machine and of the container.

use std::fs;
use std::path::Path;

/// The physical memory of the machine.
pub fn ram_bytes() -> Option<u64> {
    cfg_select! {
        target_os = "macos" => crate::macos::ram_bytes(),
        _ => total_bytes(&fs::read_to_string("/proc/meminfo").ok()?),
    }
}

#[cfg(any(test, not(target_os = "macos")))]
fn total_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.split_once("MemTotal:")?.1;
    let kib: u64 = total.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

/// The memory limit of this process's cgroup. Version 1 reports a huge number for no limit.
pub fn cgroup_limit_bytes() -> Option<u64> {
    cgroup_bytes(Path::new("/"))
}

/// The lowest limit of the process's cgroup and its ancestors, in version 1 or 2. A container often has its own cgroup
/// mounted as the root, so directories of the path may be missing. Version 1 reports the limit of those in `memory.stat`.
fn cgroup_bytes(root: &Path) -> Option<u64> {
    let cgroups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let limits = cgroups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        // Each file, with the text that precedes the limit.
        let (mount, files) = match controllers {
            // Above `memory.high`, the kernel throttles the process almost to a halt.
            "" => ("sys/fs/cgroup", [("memory.max", ""), ("memory.high", "")]),
            _ if controllers.split(',').any(|name| name == "memory") => (
                "sys/fs/cgroup/memory",
                [
                    ("memory.limit_in_bytes", ""),
                    ("memory.stat", "hierarchical_memory_limit "),
                ],
            ),
            _ => return None,
        };
        let limit = |cgroup, &(file, label)| {
            let text = fs::read_to_string(root.join(mount).join(cgroup).join(file)).ok()?;
            let number = text.lines().find_map(|line| line.strip_prefix(label))?;
            number.trim().parse::<u64>().ok()
        };
        let lowest = |cgroup| files.iter().filter_map(|file| limit(cgroup, file)).min();
        Path::new(path).ancestors().filter_map(lowest).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        cgroup_bytes(root.path())
    }

    #[test]
    fn a_v2_ancestor_limits_its_descendants() {
        let files = [
            ("proc/self/cgroup", "0::/pods/a:b/db\n"),
            ("sys/fs/cgroup/pods/memory.max", "7000\n"),
            ("sys/fs/cgroup/pods/a:b/memory.max", "5000\n"),
            ("sys/fs/cgroup/pods/a:b/db/memory.max", "max\n"),
        ];
        assert_eq!(limit(&files), Some(5000));
    }

    #[test]
    fn memory_high_counts_if_it_is_lower() {
        for (own, parent, lowest) in [
            ("3000", "max", 3000),
            ("max", "4000", 4000),
            ("6000", "max", 5000),
        ] {
            let files = [
                ("proc/self/cgroup", "0::/pods/db\n"),
                ("sys/fs/cgroup/pods/memory.high", parent),
                ("sys/fs/cgroup/pods/db/memory.high", own),
                ("sys/fs/cgroup/pods/db/memory.max", "5000\n"),
            ];
            assert_eq!(limit(&files), Some(lowest));
        }
    }

    #[test]
    fn a_v1_container_sees_its_cgroup_at_the_root() {
        let cgroups = ("proc/self/cgroup", "5:cpu:/\n4:memory:/docker/1f\n0::/\n");
        let file = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(&[cgroups, (file, "4096\n")]), Some(4096));
        assert_eq!(limit(&[cgroups]), None);
    }

    #[test]
    fn a_v1_parent_that_the_container_cannot_see_limits_it() {
        let stat = "cache 1\nhierarchical_memory_limit 4096\nhierarchical_memsw_limit 8192\n";
        let files = [
            ("proc/self/cgroup", "4:memory:/ecs/task/1f\n"),
            (
                "sys/fs/cgroup/memory/memory.limit_in_bytes",
                "9223372036854771712\n",
            ),
            ("sys/fs/cgroup/memory/memory.stat", stat),
        ];
        assert_eq!(limit(&files), Some(4096));
    }

    #[test]
    fn meminfo_counts_in_kib() {
        assert_eq!(
            total_bytes("MemTotal:    8 kB\nMemFree:    1 kB\n"),
            Some(8192)
        );
    }
}
