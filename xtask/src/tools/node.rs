//! The packages of `tests/programs/package.json`, for programs in JavaScript that run on Piccolo.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::run::{output, program};
use crate::workspace::Workspace;

/// The folder of the packages, which is made if it is not there or not of this list.
pub(super) fn bring(workspace: &Workspace, folder: &Path) -> Result<PathBuf> {
    let list = workspace.root.join("tests/programs/package.json");
    let wanted =
        fs::read_to_string(&list).with_context(|| format!("cannot read {}", list.display()))?;
    let version = output(program("node").arg("--version")).context("there is no node")?;
    let mut hasher = DefaultHasher::new();
    (&wanted, &version).hash(&mut hasher);
    let home = folder.join(format!("node-{:016x}", hasher.finish()));
    let ready = home.join("ready");
    if !ready.exists() {
        if home.exists() {
            fs::remove_dir_all(&home)?;
        }
        fs::create_dir_all(&home)?;
        fs::write(home.join("package.json"), &wanted)?;
        let mut npm = program("npm");
        npm.current_dir(&home).args([
            "install",
            "--engine-strict",
            "--include=dev",
            "--ignore-scripts",
            "--no-audit",
            "--no-fund",
            "--no-package-lock",
            "--loglevel=error",
        ]);
        output(&mut npm).context("npm cannot install the packages")?;
        fs::write(ready, "")?;
    }
    Ok(home.join("node_modules"))
}
