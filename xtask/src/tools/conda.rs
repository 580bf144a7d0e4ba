//! Redis 8.8, Valkey 9.1, Kvrocks, rclone, Helm and the Kubernetes control plane: from the path, else from conda-forge if `micromamba` is installed.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::redis::in_path;
use crate::run::{output, program};

/// The path of the program `name`.
pub(super) fn bring(folder: &Path, name: &str, version: &str) -> Result<PathBuf> {
    let (package, version_arguments): (&str, &[&str]) = match name {
        "helm" => ("kubernetes-helm", &["version"]),
        "kubectl" => ("kubernetes-client", &["version", "--client"]),
        "kube-apiserver" => ("kubernetes-server", &["--version"]),
        _ => (name, &["--version"]),
    };
    let home = folder.join(format!("{name}-{version}"));
    let prefix = home.join("prefix");
    let server = prefix.join("bin").join(name);
    let mut candidates = in_path(name).into_iter().chain([server.clone()]);
    if let Some(found) = candidates.find(|path| is_usable(path, version_arguments, version)) {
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
            .arg(folder.join("conda-cache"))
            .arg("--prefix")
            .arg(&prefix)
            .arg(format!("{package}={version}")),
    )?;
    ensure!(
        is_usable(&server, version_arguments, version),
        "{} does not run",
        server.display()
    );
    Ok(server)
}

fn is_usable(server: &Path, arguments: &[&str], version: &str) -> bool {
    let forms = ["v=", "v", "etcd Version: ", "kvrocks version "]
        .map(|prefix| format!("{prefix}{version}."));
    output(program(server).args(arguments))
        .is_ok_and(|text| forms.iter().any(|it| text.contains(it)))
}
