//! The processor time that this process may use.

use std::fs;
use std::path::Path;

/// The number of processors, or the quota of the process's cgroup if that is less.
pub fn cpu_limit() -> f64 {
    // This rounds a quota to whole processors, and at least one.
    let processors = std::thread::available_parallelism().map_or(1, usize::from) as f64;
    quota(Path::new("/")).map_or(processors, |quota| quota.min(processors))
}

/// The lowest quota of the process's cgroup and its ancestors, in version 1 or 2.
fn quota(root: &Path) -> Option<f64> {
    let cgroups = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let quotas = cgroups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, files): (_, &[_]) = match controllers {
            "" => ("sys/fs/cgroup", &["cpu.max"]),
            _ if controllers.split(',').any(|name| name == "cpu") => (
                "sys/fs/cgroup/cpu",
                &["cpu.cfs_quota_us", "cpu.cfs_period_us"],
            ),
            _ => return None,
        };
        let quota = |cgroup| {
            let read = |file| fs::read_to_string(root.join(mount).join(cgroup).join(file)).ok();
            let text: String = files.iter().map(read).collect::<Option<_>>()?;
            let mut numbers = text.split_whitespace().map(|it| it.parse::<u32>().ok());
            Some(f64::from(numbers.next()??) / f64::from(numbers.next()??))
        };
        Path::new(path)
            .ancestors()
            .filter_map(quota)
            .reduce(f64::min)
    });
    quotas.reduce(f64::min)
}
