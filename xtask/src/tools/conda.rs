//! The reference servers Redis 8.8 and Valkey 9.1, and rclone: from the path, else from conda-forge if `micromamba` is installed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::redis::in_path;
use crate::run::{output, program};

/// The path of the program `name`, which is also the name of its package.
pub(super) fn bring(folder: &Path, name: &str, version: &str) -> Result<PathBuf> {
    let home = folder.join(format!("{name}-{version}"));
    let prefix = home.join("prefix");
    let server = prefix.join("bin").join(name);
    let mut candidates = in_path(name).into_iter().chain([server.clone()]);
    if let Some(found) = candidates.find(|path| is_usable(path, version)) {
        return Ok(found);
    }
    let micromamba = in_path("micromamba").context("neither it nor micromamba is in the path")?;
    if home.exists() {
        fs::remove_dir_all(&home)?;
    }
    println!("{name} {version}: installing it from conda-forge");
    output(
        program(micromamba)
            .args([
                "create",
                "--yes",
                "--quiet",
                "--override-channels",
                "--channel",
                "conda-forge",
            ])
            .arg("--root-prefix")
            .arg(home.join("cache"))
            .arg("--prefix")
            .arg(&prefix)
            .arg(format!("{name}={version}")),
    )?;
    ensure!(
        is_usable(&server, version),
        "{} does not run",
        server.display()
    );
    Ok(server)
}

fn is_usable(server: &Path, version: &str) -> bool {
    let forms = [format!("v={version}."), format!("rclone v{version}.")];
    output(program(server).arg("--version"))
        .is_ok_and(|text| forms.iter().any(|it| text.contains(it)))
}
