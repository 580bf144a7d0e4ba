//! The released versions, built from the repository's history for the upgrade tests.
//!
//! A commit never changes, so its binary is kept in the user's cache directory, where it outlives `target/`.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::run::{Cargo, output, program, succeeds};
use crate::workspace::Workspace;

/// A released version.
pub(crate) struct Release {
    /// The newest format that it supports.
    pub(crate) format: u32,
    commit: &'static str,
    /// Tests find the binary by this variable.
    pub(crate) variable: &'static str,
}

/// Oldest first. `tests/support/releases.py` has the same list.
pub(crate) const RELEASES: [Release; 4] = [
    Release {
        format: 1,
        commit: "da5d37ea90a1ed1c07c616148091f0a8db142f62",
        variable: "PICCOLO_FORMAT1_BIN",
    },
    Release {
        format: 2,
        commit: "d9b8d5cedca7a7b1f2a14c0af3d1d4f251dd9c51",
        variable: "PICCOLO_FORMAT2_BIN",
    },
    Release {
        format: 3,
        commit: "aaabae6b27e25a4a1b7196c718946810554cf723",
        variable: "PICCOLO_FORMAT3_BIN",
    },
    Release {
        format: 4,
        commit: "90b630ccbcbbac05309f7afdebc3118ea54f465d",
        variable: "PICCOLO_FORMAT4_BIN",
    },
];

/// How a release is built.
#[derive(Clone, Copy)]
pub(crate) enum Build {
    /// Its own crates are not optimized.
    Quick,
    /// With its `release` profile.
    Optimized,
}

impl Release {
    /// The binary that the release's variable names, or else one that is built once.
    pub(crate) fn bring(&self, workspace: &Workspace, build: Build) -> Result<PathBuf> {
        if let Some(path) = self.given() {
            return fs::canonicalize(&path)
                .with_context(|| format!("{}: cannot find {}", self.variable, path.display()));
        }
        let binary = self.cached(workspace, build);
        if !binary.exists() {
            // The system's temporary directory may be too small.
            let source = tempfile::tempdir_in(&workspace.target)?;
            let built = self.build(workspace, source.path(), build)?;
            // Another checkout may run or store the same file.
            let partial = binary.with_extension(std::process::id().to_string());
            fs::copy(built, &partial)
                .with_context(|| format!("cannot write {}", partial.display()))?;
            fs::rename(partial, &binary)?;
        }
        Ok(binary)
    }

    fn given(&self) -> Option<PathBuf> {
        path_in(self.variable)
    }

    fn cached(&self, workspace: &Workspace, build: Build) -> PathBuf {
        let build = match build {
            Build::Quick => "quick",
            Build::Optimized => "optimized",
        };
        let name = format!("piccolo-{}-{}-{build}", self.commit, env::consts::ARCH);
        cache_directory()
            .unwrap_or_else(|| workspace.target.clone())
            .join(name)
    }

    /// Unpacks the commit into the empty directory `source`, and returns the binary that it builds there.
    fn build(&self, workspace: &Workspace, source: &Path, build: Build) -> Result<PathBuf> {
        let archive = source.join("source.tar");
        let mut git = program("git");
        git.current_dir(&workspace.root);
        output(
            git.args(["archive", "--output"])
                .arg(&archive)
                .arg(self.commit),
        )
        .with_context(|| {
            format!(
                "cannot read the release: run `git fetch --unshallow`, or set {}",
                self.variable
            )
        })?;
        // The releases share a target directory for their dependencies. Cargo knows a release's own crates by relative path and
        // modification time, so `-m` makes them newer than what it built of another release.
        output(program("tar").current_dir(source).arg("-xmf").arg(&archive))?;
        let target = workspace.target.join("releases");

        let mut command = Cargo::new(workspace).command(&[]);
        command.current_dir(source).env("CARGO_INCREMENTAL", "0");
        // With its own lock file, so that the tests notice if a newer version of a dependency changes an encoding.
        command
            .args(["build", "--locked", "--bin=piccolo", "--target-dir"])
            .arg(&target);
        let binary = match build {
            Build::Optimized => {
                command.arg("--release");
                "release/piccolo"
            }
            Build::Quick => {
                copy_profiles(&workspace.root, source)?;
                let mut unoptimized = names_in(&source.join("crates"))?;
                // They depend on the patched `protobuf-build`, which is a crate of the release.
                unoptimized.extend(["raft", "raft-proto"].map(String::from));
                for name in unoptimized {
                    for setting in ["opt-level=0", "debug=false", "debug-assertions=false"] {
                        command.arg(format!("--config=profile.dev.package.{name}.{setting}"));
                    }
                }
                "debug/piccolo"
            }
        };
        ensure!(
            succeeds(&mut command)?,
            "commit {} does not build",
            self.commit
        );
        Ok(target.join(binary))
    }
}

/// Gives a release the workspace's profiles, which end both manifests, so that all releases build their dependencies alike.
fn copy_profiles(from: &Path, to: &Path) -> Result<()> {
    let split = |root: &Path| {
        let mut head = fs::read_to_string(root.join("Cargo.toml"))?;
        let profiles = head.split_off(head.find("\n[profile.").context("there is no profile")?);
        anyhow::Ok((head, profiles))
    };
    Ok(fs::write(
        to.join("Cargo.toml"),
        split(to)?.0 + &split(from)?.1,
    )?)
}

fn path_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable)
        .filter(|path| !path.is_empty())
        .map(PathBuf::from)
}

/// None if the user has no writable one.
fn cache_directory() -> Option<PathBuf> {
    let cache = path_in("XDG_CACHE_HOME").or_else(|| Some(path_in("HOME")?.join(".cache")))?;
    let directory = std::path::absolute(cache.join("piccolo/releases")).ok()?;
    fs::create_dir_all(&directory).ok()?;
    tempfile::tempfile_in(&directory).ok()?;
    Some(directory)
}

fn names_in(directory: &Path) -> Result<Vec<String>> {
    let entries =
        fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}
