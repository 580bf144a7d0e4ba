//! The release that writes format 1, built from the repository's history for the upgrade tests.

use std::path::PathBuf;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::run::{output, program, succeeds};
use crate::workspace::{Workspace, cargo};

/// Tests find the binary by this variable.
pub(crate) const VARIABLE: &str = "PICCOLO_FORMAT1_BIN";
const COMMIT: &str = "da5d37ea90a1ed1c07c616148091f0a8db142f62";

/// The binary that [`VARIABLE`] names, or else one that is built once and kept under `target/`.
pub(crate) fn bring(workspace: &Workspace) -> Result<PathBuf> {
    if let Some(path) = env::var_os(VARIABLE).filter(|path| !path.is_empty()) {
        return fs::canonicalize(&path)
            .with_context(|| format!("{VARIABLE}: cannot find {}", path.display()));
    }
    let tools = workspace.target.join("test-tools");
    let binary = tools.join(format!("piccolo-{COMMIT}"));
    if binary.exists() {
        return Ok(binary);
    }
    let source = tools.join("format1-source");
    fs::create_dir_all(&source)?;
    let archive = source.join("source.tar");
    let mut git = program("git");
    git.current_dir(&workspace.root);
    output(git.args(["archive", "--output"]).arg(&archive).arg(COMMIT)).with_context(|| {
        format!("cannot read commit {COMMIT}: run `git fetch --unshallow`, or set {VARIABLE}")
    })?;
    output(program("tar").current_dir(&source).arg("-xf").arg(&archive))?;
    let mut build = program(cargo());
    build.current_dir(&source);
    build.args(["build", "--release", "--locked", "--target-dir", "target"]);
    ensure!(succeeds(&mut build)?, "commit {COMMIT} does not build");
    fs::rename(source.join("target/release/piccolo"), &binary)?;
    fs::remove_dir_all(&source)?;
    Ok(binary)
}
