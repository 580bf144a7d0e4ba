//! The `dist` build of a package, with profile-guided optimization where the tools allow it.
//!
//! Source: The rustc book, "Profile-guided Optimization".

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::training;
use crate::run::{self, Cargo};
use crate::workspace::Workspace;

/// Makes the instrumented build cheaper. Both take effect after the instrumentation, so the profile still fits. They are
/// flags because a change of the Cargo profile would change the symbol names by which the counts are found.
const CHEAPER: [&str; 3] = ["-Cdebuginfo=0", "-Clto=off", "-Clinker-plugin-lto=no"];

/// Builds the binary and returns its path.
pub(super) fn build(workspace: &Workspace, wants_profile: bool) -> Result<PathBuf> {
    let rustc = |argument| {
        let program = env::var_os("RUSTC").unwrap_or("rustc".into());
        run::output(
            run::program(program)
                .current_dir(&workspace.root)
                .arg(argument),
        )
    };
    let version = rustc("-vV")?;
    let host = field(&version, "host:").context("rustc -vV names no host")?;
    let target = env::var("CARGO_BUILD_TARGET").unwrap_or(host.to_owned());
    let profdata = if !wants_profile {
        Err("--no-pgo is set".to_owned())
    } else if target != host {
        Err(format!("the target {target} is not this machine's, {host}"))
    } else {
        find_profdata(Path::new(rustc("--print=target-libdir")?.trim()), &version)
    };
    let profdata = match profdata {
        Ok(profdata) => profdata,
        Err(reason) => {
            let binary = cargo_build(workspace, &target, &[])?;
            eprintln!("SKIPPED profile-guided optimization, so the binary is slower: {reason}");
            return Ok(binary);
        }
    };

    let directory = workspace.target.join("pgo");
    let (counts, profile) = (directory.join("counts"), directory.join("piccolo.profdata"));
    let generate = format!("-Cprofile-generate={}", counts.display());
    let built = cargo_build(workspace, &target, &[&CHEAPER[..], &[&generate]].concat())?;
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    fs::create_dir_all(&counts)?;
    training::run(&built, &workspace.target).context("the training failed")?;
    ensure!(
        fs::read_dir(&counts)?.next().is_some(),
        "the training left no counts in {}: is LLVM_PROFILE_FILE set?",
        counts.display()
    );
    run::output(
        run::program(profdata)
            .args(["merge", "-o"])
            .args([&profile, &counts]),
    )?;
    let binary = cargo_build(
        workspace,
        &target,
        &[&format!("-Cprofile-use={}", profile.display())],
    )?;
    eprintln!("optimized {} with {}", binary.display(), profile.display());
    Ok(binary)
}

/// With an explicit target, Cargo passes the flags neither to build scripts nor to macros.
fn cargo_build(workspace: &Workspace, target: &str, flags: &[&str]) -> Result<PathBuf> {
    let mut cargo = Cargo::new(workspace);
    if !flags.is_empty() {
        let (encoded, plain) = (env::var("CARGO_ENCODED_RUSTFLAGS"), env::var("RUSTFLAGS"));
        let mut all: Vec<&str> = match &encoded {
            Ok(encoded) => encoded.split_terminator('\x1f').collect(),
            Err(_) => plain
                .iter()
                .flat_map(|plain| plain.split_whitespace())
                .collect(),
        };
        all.extend(flags);
        cargo = cargo.with("CARGO_ENCODED_RUSTFLAGS", all.join("\x1f"));
    }
    let build = [
        "build",
        "--profile=dist",
        "--locked",
        "--package",
        "piccolo",
        "--target",
        target,
    ];
    ensure!(cargo.succeeds(&build)?, "the build failed");
    Ok(workspace.target.join(target).join("dist/piccolo"))
}

/// An `llvm-profdata` that reads the counts of the compiler with that `-vV` output, or why there is no profile.
fn find_profdata(target_libdir: &Path, rustc_version: &str) -> Result<PathBuf, String> {
    let mut libraries = fs::read_dir(target_libdir).into_iter().flatten().flatten();
    if !libraries.any(|file| {
        file.file_name()
            .to_string_lossy()
            .starts_with("libprofiler_builtins")
    }) {
        return Err("this Rust toolchain has no profiler runtime".to_owned());
    }
    let major = llvm_major(rustc_version).ok_or("rustc -vV names no LLVM version")?;
    let candidates = [
        target_libdir.with_file_name("bin").join("llvm-profdata"),
        format!("llvm-profdata-{major}").into(),
        "llvm-profdata".into(),
    ];
    let fits = |candidate: &PathBuf| {
        let version = run::output(run::program(candidate).args(["merge", "--version"]));
        version.is_ok_and(|version| llvm_major(&version) == Some(major))
    };
    candidates.into_iter().find(fits).ok_or(format!(
        "there is no llvm-profdata of LLVM {major}; run `rustup component add llvm-tools`, or put one on the path"
    ))
}

/// The format of the counts changes between major versions.
fn llvm_major(version: &str) -> Option<&str> {
    field(version, "LLVM version")?.split('.').next()
}

/// The rest of the first line that has this label.
fn field<'t>(text: &'t str, label: &str) -> Option<&'t str> {
    let rest = text.split_once(label)?.1.lines().next()?;
    Some(rest.trim_start_matches(':').trim())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn profdata_must_have_the_major_version_of_the_compiler() {
        let toolchain = tempfile::tempdir().unwrap();
        let (lib, tool) = (
            toolchain.path().join("lib"),
            toolchain.path().join("bin/llvm-profdata"),
        );
        let rustc = |llvm: &str| format!("rustc 1.95.0\nhost: a-b-c\nLLVM version: {llvm}\n");
        crate::dist::write(
            &tool,
            "#!/bin/sh\necho 'LLVM:\n  LLVM version 901.1.2-rust'\n",
        )
        .unwrap();
        fs::set_permissions(&tool, fs::Permissions::from_mode(0o755)).unwrap();
        let problem = find_profdata(&lib, &rustc("901.1.2")).unwrap_err();
        assert!(problem.contains("no profiler runtime"), "{problem}");

        crate::dist::write(&lib.join("libprofiler_builtins-0.rlib"), "").unwrap();
        assert_eq!(find_profdata(&lib, &rustc("901.0.0")), Ok(tool));
        let problem = find_profdata(&lib, &rustc("90.1.2")).unwrap_err();
        assert!(
            problem.contains("no llvm-profdata of LLVM 90;"),
            "{problem}"
        );
    }
}
