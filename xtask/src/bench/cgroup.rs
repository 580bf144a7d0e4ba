//! A memory cap that includes the page cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};

use crate::servers::Recipe;

/// A cgroup that is removed with its handle. Its processes must have ended by then.
pub(super) struct Cgroup(PathBuf);

impl Cgroup {
    pub(super) fn new(limit_bytes: u64) -> Result<Cgroup> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, [limit, swap]) = location(&own).context("there is no memory controller")?;
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("piccolo-bench-{}-{number}", std::process::id()));
        let problem = || format!("cannot set up the cgroup {}; run as root", path.display());
        fs::create_dir(&path).with_context(problem)?;
        let cgroup = Cgroup(path.clone());
        fs::write(path.join(limit), limit_bytes.to_string()).with_context(problem)?;
        if path.join(swap).exists() {
            fs::write(path.join(swap), "0").with_context(problem)?;
        }
        Ok(cgroup)
    }

    /// The same server within the cgroup.
    pub(super) fn confine(&self, recipe: Recipe) -> Recipe {
        let members = self.0.join("cgroup.procs");
        recipe.through(
            "sh",
            &[
                "-ec",
                r#"echo $$ >"$0"; exec "$@""#,
                &members.to_string_lossy(),
            ],
        )
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// The parent for new cgroups, and the files that limit memory and swap. In version 1 it is this process's cgroup, whose limits
/// stay in force. Version 2 allows no controllers below a cgroup with processes, so there it is one level up.
fn location(own: &str) -> Option<(PathBuf, [&'static str; 2])> {
    let root = Path::new("/sys/fs/cgroup");
    if let Some((_, path)) = own.lines().find_map(|it| it.split_once(":memory:/")) {
        return Some((
            root.join("memory").join(path),
            ["memory.limit_in_bytes", "memory.swappiness"],
        ));
    }
    let path = Path::new(own.lines().find_map(|it| it.strip_prefix("0::/"))?);
    Some((
        root.join(path.parent().unwrap_or(path)),
        ["memory.max", "memory.swap.max"],
    ))
}
