//! The released versions, built from the repository's history for the upgrade tests.
//!
//! A commit never changes, so its binary is kept in the user's cache directory, where it outlives `target/`.

use std::collections::BTreeSet;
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
    /// Its own crates are not optimized, and its dependencies come from the workspace's dev build.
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
        output(program("tar").current_dir(source).arg("-xf").arg(&archive))?;

        let mut command = Cargo::new(workspace).command(&[]);
        command.current_dir(source).env("CARGO_INCREMENTAL", "0");
        command.args(["build", "--target-dir", "target"]);
        let binary = match build {
            Build::Optimized => {
                command.args(["--locked", "--release"]);
                "target/release/piccolo"
            }
            Build::Quick => {
                let members: Vec<&str> = workspace
                    .members
                    .iter()
                    .map(|member| &*member.name)
                    .collect();
                copy_dependencies(
                    &members,
                    &workspace.target.join("debug"),
                    &source.join("target/debug"),
                )?;
                copy_profiles(&workspace.root, source)?;
                share_features(&workspace.root, source, &members)?;
                // These flags resolve features as the workspace's build did, so that cargo accepts the copies.
                command.args(["--workspace", "--bin", "piccolo", "--examples"]);
                let mut unoptimized = names_in(&source.join("crates"))?;
                // They depend on the patched `protobuf-build`, which is a crate of the release.
                unoptimized.extend(["raft", "raft-proto"].map(String::from));
                for name in unoptimized {
                    for setting in ["opt-level=0", "debug=false", "debug-assertions=false"] {
                        command.arg(format!("--config=profile.dev.package.{name}.{setting}"));
                    }
                }
                "target/debug/piccolo"
            }
        };
        ensure!(
            succeeds(&mut command)?,
            "commit {} does not build",
            self.commit
        );
        Ok(source.join(binary))
    }
}

/// Gives a release the workspace's profiles, which end both manifests, so that the copied dependencies fit.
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

/// Gives a release's dependencies the features that they have today, by a member that is never built; unless their versions differ.
fn share_features(from: &Path, to: &Path, members: &[&str]) -> Result<()> {
    // A lock file cannot hold two crates of one name and version, as it would until the version is raised after a release.
    if version_of(from)? == version_of(to)? {
        return Ok(());
    }
    let packages = |root: &Path| {
        let lock = fs::read_to_string(root.join("Cargo.lock"))?;
        let foreign = lock
            .split("[[package]]\n")
            .filter_map(|it| it.split_once("source = "));
        anyhow::Ok(BTreeSet::from_iter(foreign.map(|it| it.0.to_owned())))
    };
    // The tests must notice if a newer version of a dependency changes an encoding. `idna_adapter` has none.
    let (own, today) = (packages(to)?, packages(from)?);
    let is_kept = |old: &String| {
        today
            .iter()
            .any(|it| it.lines().next() == old.lines().next())
    };
    if own
        .difference(&today)
        .any(|it| is_kept(it) && !it.contains("idna_adapter"))
    {
        return Ok(());
    }
    let mut manifest = "[package]\nname = 'today'\nedition = '2024'\n[dependencies]\n".to_owned();
    for name in members.iter().filter(|name| **name != "protobuf-build") {
        let path = from.join("crates").join(name);
        if path.join("src/lib.rs").exists() {
            manifest += &format!("{name}.path = {}\n", serde_json::to_string(&path)?);
        }
    }
    let member = to.join("crates/today");
    fs::create_dir_all(member.join("src"))?;
    fs::write(member.join("src/lib.rs"), "")?;
    fs::write(member.join("Cargo.toml"), manifest)?;
    fs::copy(from.join("Cargo.lock"), to.join("Cargo.lock"))?;
    Ok(())
}

/// The line of a workspace's manifest that has the version of its crates.
fn version_of(root: &Path) -> Result<String> {
    let manifest = fs::read_to_string(root.join("Cargo.toml"))?;
    let line = manifest.lines().find(|it| it.starts_with("version = "));
    Ok(line.context("the workspace has no version")?.to_owned())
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

/// Copies what cargo built of other people's crates from one profile directory to another. Cargo builds again whatever
/// does not fit.
///
/// The workspace's own crates must stay behind. Cargo identifies them by relative path and modification time, so it
/// could take today's code for the release's.
fn copy_dependencies(members: &[&str], from: &Path, to: &Path) -> Result<()> {
    let fingerprints = names_in(&from.join(".fingerprint"))?;
    let units = foreign_units(members, &fingerprints);
    for part in [".fingerprint", "build", "deps"] {
        let mut names = names_in(&from.join(part))?;
        names.retain(|name| unit_of(name).is_some_and(|(_, hash)| units.contains(hash)));
        fs::create_dir_all(to.join(part))?;
        // `-p` keeps the modification times, which cargo compares.
        for names in names.chunks(1000) {
            let mut copy = program("cp");
            output(
                copy.current_dir(from.join(part))
                    .arg("-Rp")
                    .args(names)
                    .arg(to.join(part)),
            )?;
        }
    }
    Ok(())
}

/// The hashes of the units that belong to no member, given the names in `.fingerprint`.
fn foreign_units<'n>(members: &[&str], fingerprints: &'n [String]) -> BTreeSet<&'n str> {
    let units = fingerprints.iter().filter_map(|name| unit_of(name));
    units
        .filter(|(package, _)| !members.contains(package))
        .map(|(_, hash)| hash)
        .collect()
}

/// Splits `NAME-HASH` or `NAME-HASH.EXTENSION`, as cargo names its files.
fn unit_of(file: &str) -> Option<(&str, &str)> {
    file.split('.').next()?.rsplit_once('-')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_crates_of_others_are_copied() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let files = [
            (".fingerprint/base64-01/lib-base64", true),
            (".fingerprint/base-02/lib-base", false),
            (".fingerprint/protobuf-build-03/lib-protobuf_build", false),
            (".fingerprint/sim-04/bin-check-history", false),
            (".fingerprint/ring-05/run-build-script", true),
            ("build/ring-05/out/libring.a", true),
            ("deps/libbase64-01.rlib", true),
            ("deps/libbase-02.rlib", false),
            ("deps/base-02.base.5d-cgu.0.rcgu.o", false),
            ("deps/libprotobuf_build-03.rlib", false),
            ("deps/check_history-04", false),
        ];
        let long_ago = std::time::UNIX_EPOCH + std::time::Duration::from_secs(1 << 30);
        for (file, _) in files {
            let path = from.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::File::create(path)
                .unwrap()
                .set_modified(long_ago)
                .unwrap();
        }
        copy_dependencies(&["base", "protobuf-build", "sim"], from.path(), to.path()).unwrap();
        for (file, is_copied) in files {
            let modified = fs::metadata(to.path().join(file)).and_then(|file| file.modified());
            assert_eq!(modified.ok(), is_copied.then_some(long_ago), "{file}");
        }
    }
}
