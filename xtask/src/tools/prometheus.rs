//! Prometheus and promtool: from the path, else from Debian's packages, unpacked under `target/`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::redis::{Apt, in_path};
use crate::run::{output, program};

/// The path of one of the two programs.
pub(super) fn bring(directory: &Path, name: &str) -> Result<PathBuf> {
    if let Some(path) = in_path(name) {
        return Ok(path);
    }
    // promtool is part of `prometheus` up to Debian 12, and later a package of its own.
    let in_package = |package: &str| {
        Some(directory.join(package).join("usr/bin").join(name)).filter(|path| path.exists())
    };
    if let Some(path) = in_package("prometheus").or_else(|| in_package(name)) {
        return Ok(path);
    }
    let apt = Apt::new(directory.join("prometheus-download"), &[])?;
    apt.get(&["update"])?;
    apt.get(&["download", name])?;
    let root = apt.home.join("root");
    for entry in fs::read_dir(&apt.home)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "deb") {
            output(program("dpkg-deb").arg("-x").arg(&path).arg(&root))?;
        }
    }
    fs::rename(root, directory.join(name))?;
    fs::remove_dir_all(&apt.home)?;
    in_package(name).context("the package does not contain it")
}
