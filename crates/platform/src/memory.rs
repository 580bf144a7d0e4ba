//! The memory of the machine and of the container.

use std::path::{Path, PathBuf};

use crate::kernel_files;

const V1_MOUNT: &str = "sys/fs/cgroup/memory";
const V2_MOUNT: &str = "sys/fs/cgroup";

/// The physical memory of the machine.
pub fn ram_bytes() -> Option<u64> {
    cfg_select! {
        target_os = "macos" => crate::macos::ram_bytes(),
        _ => total_bytes(&kernel_files::read(Path::new("/proc/meminfo"))?),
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
/// mounted as the root, so directories of the path may be missing. In version 1, `memory.stat` has the lowest limit of all.
fn cgroup_bytes(root: &Path) -> Option<u64> {
    let cgroups = kernel_files::read(&root.join("proc/self/cgroup"))?;
    let limits = cgroups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        // The limits in this file of each cgroup, from the process's own upwards. `label` precedes the number.
        let limits = |mount: &'static str, file: &'static str, label: &'static str| {
            Path::new(path).ancestors().filter_map(move |cgroup| {
                let file = PathBuf::from_iter([root, mount.as_ref(), cgroup, file.as_ref()]);
                let text = kernel_files::read(&file)?;
                let number = text.lines().find_map(|line| line.strip_prefix(label))?;
                number.trim().parse::<u64>().ok()
            })
        };
        if controllers.is_empty() {
            // Above `memory.high`, the kernel throttles the process almost to a halt.
            let [max, high] = ["memory.max", "memory.high"].map(|it| limits(V2_MOUNT, it, ""));
            max.chain(high).min()
        } else if controllers.split(',').any(|name| name == "memory") {
            let lowest = limits(V1_MOUNT, "memory.stat", "hierarchical_memory_limit ").next();
            lowest.or_else(|| limits(V1_MOUNT, "memory.limit_in_bytes", "").min())
        } else {
            None
        }
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use std::fs;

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
