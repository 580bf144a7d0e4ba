//! The program in `tests/programs/redis-rs`, which tests the cluster port with that library.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::run::{Cargo, output};
use crate::workspace::Workspace;

/// Builds it in a directory of its own, so that it does not wait for the workspace's build.
pub(super) fn bring(workspace: &Workspace, directory: &Path) -> Result<PathBuf> {
    let target = directory.join("redis-rs");
    let manifest = "--manifest-path=tests/programs/redis-rs/Cargo.toml";
    let mut build = Cargo::new(workspace).command(&["build", "--locked", manifest]);
    output(build.arg("--target-dir").arg(&target))?;
    Ok(target.join("debug/cluster-client"))
}
