//! The second oracle, Redis 8.8: from the path, else from conda-forge if `micromamba` is installed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::redis::in_path;
use crate::run::{output, program};

const VERSION: &str = "8.8";

/// The path of its `redis-server`.
pub(super) fn bring(folder: &Path) -> Result<PathBuf> {
    let home = folder.join("redis8");
    let prefix = home.join("prefix");
    let server = prefix.join("bin/redis-server");
    let mut candidates = in_path("redis-server").into_iter().chain([server.clone()]);
    if let Some(found) = candidates.find(|path| is_usable(path)) {
        return Ok(found);
    }
    let micromamba = in_path("micromamba").context("neither it nor micromamba is in the path")?;
    if home.exists() {
        fs::remove_dir_all(&home)?;
    }
    println!("redis-server {VERSION}: installing it from conda-forge");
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
            .arg(format!("redis-server={VERSION}")),
    )?;
    ensure!(is_usable(&server), "{} does not run", server.display());
    Ok(server)
}

fn is_usable(server: &Path) -> bool {
    output(program(server).arg("--version"))
        .is_ok_and(|text| text.contains(&format!("v={VERSION}.")))
}
