//! `cargo xtask dist`: a tarball and a Debian package for this machine's platform.
//!
//! Both hold the same tree. The tarball's is meant for `/usr/local`; the package has it under `/usr`.

mod pgo;
mod training;

use std::env::consts::{ARCH, OS};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context, Result};

use crate::run;
use crate::workspace::Workspace;

const UNIT: &str = "lib/systemd/system/piccolo.service";
const CONFIG: &str = "etc/piccolo/piccolo.toml";
const DOC: &str = "share/doc/piccolo";
const MAN: &str = "share/man/man1";
const ZSH: &str = "share/zsh/site-functions";

#[derive(Default)]
pub(crate) struct Options {
    binary: Option<PathBuf>,
    out: Option<PathBuf>,
    train: Option<PathBuf>,
    no_pgo: bool,
}

impl Options {
    pub(crate) fn parse(mut words: &[&str]) -> Result<Options, String> {
        let mut options = Options::default();
        while let Some(&option) = words.split_off_first() {
            let problem = || format!("unknown or incomplete option {option}");
            let path = match option {
                "--binary" => &mut options.binary,
                "--out" => &mut options.out,
                "--train" => &mut options.train,
                "--no-pgo" => {
                    options.no_pgo = true;
                    continue;
                }
                _ => return Err(problem()),
            };
            *path = Some(words.split_off_first().ok_or_else(problem)?.into());
        }
        Ok(options)
    }
}

/// Builds the packages and prints their paths.
pub(crate) fn run(options: Options) -> Result<()> {
    let workspace = Workspace::load()?;
    if let Some(binary) = options.train {
        return training::run(&absolute(binary)?, &workspace.target);
    }
    let binary = match options.binary {
        Some(binary) => absolute(binary)?,
        None => pgo::build(&workspace, !options.no_pgo)?,
    };
    let out = absolute(options.out.unwrap_or(workspace.target.join("dist")))?;
    let version = run::output(run::program(&binary).arg("--version"))?;
    let version = version
        .trim()
        .strip_prefix("piccolo ")
        .context("the binary is not piccolo")?;

    fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
    let scratch = tempfile::tempdir_in(&out)?;
    let name = format!("piccolo-{version}-{ARCH}-{OS}");
    let tree = scratch.path().join(&name);
    stage(&workspace.root, &binary, &tree)?;

    let tarball = format!("{name}.tar.gz");
    let owner = if OS == "macos" {
        ["--uid=0", "--gid=0"]
    } else {
        ["--owner=0", "--group=0"]
    };
    run::output(
        run::program("tar")
            .args(owner)
            .args(["--numeric-owner", "-czf"])
            .arg(out.join(&tarball))
            .arg(&name)
            .current_dir(&scratch),
    )?;
    println!("{}", out.join(tarball).display());

    if tool(&out, &["dpkg-shlibdeps", "--version"]).is_err() {
        eprintln!("SKIPPED the Debian package: it needs dpkg-dev");
        return Ok(());
    }
    let package = debian(&workspace.root, scratch.path(), &tree, version)?;
    fs::rename(scratch.path().join(&package), out.join(&package))?;
    println!("{}", out.join(package).display());
    Ok(())
}

/// Fills `tree` from the repository at `source`.
fn stage(source: &Path, binary: &Path, tree: &Path) -> Result<()> {
    copy(binary, &tree.join("bin/piccolo"))?;
    tool(tree, &["strip", "bin/piccolo"])?;
    copy(&source.join("deploy/piccolo.toml"), &tree.join(CONFIG))?;
    let unit = fs::read_to_string(source.join("deploy/piccolo.service"))?;
    write(
        &tree.join(UNIT),
        &unit.replace("/usr/bin/", "/usr/local/bin/"),
    )?;
    for name in [
        "README.md",
        "CHANGELOG.md",
        "LICENSE-APACHE",
        "LICENSE-MIT",
        "docs",
        // The manual links to these.
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "benches/README.md",
        "crates/coordinator/README.md",
        "crates/extension-types/README.md",
        "crates/handlers/README.md",
        "crates/server/README.md",
        "crates/sim/README.md",
        "crates/web/README.md",
        "deploy/Dockerfile",
        "deploy/compose.yaml",
        "deploy/helm",
        "deploy/kubernetes.yaml",
        "deploy/monitoring",
        "deploy/piccolo.service",
        "examples",
        "tests/README.md",
        "tests/programs/failover_client.go",
        "xtask/README.md",
    ] {
        copy(&source.join(name), &tree.join(DOC).join(name))?;
    }
    for (shell, path) in [
        ("bash", "share/bash-completion/completions/piccolo"),
        ("fish", "share/fish/vendor_completions.d/piccolo.fish"),
        ("zsh", &format!("{ZSH}/_piccolo")),
    ] {
        write(
            &tree.join(path),
            &run::output(run::program(binary).args(["completions", shell]))?,
        )?;
    }
    run::output(run::program(binary).arg("man").arg(tree.join(MAN)))?;
    tool(tree, &["gzip", "-9nr", MAN])?;
    normalize_modes(tree)
}

/// Moves `tree` to Debian's layout and packs it in `scratch`. Returns the file's name.
fn debian(source: &Path, scratch: &Path, tree: &Path, version: &str) -> Result<String> {
    let root = scratch.join("debian/piccolo");
    let usr = root.join("usr");
    fs::create_dir_all(&root)?;
    fs::rename(tree, &usr)?;
    fs::rename(usr.join("etc"), root.join("etc"))?;
    fs::rename(usr.join(ZSH), usr.join("share/zsh/vendor-completions"))?;
    copy(&source.join("deploy/piccolo.service"), &usr.join(UNIT))?;
    copy(
        &source.join("LICENSE-MIT"),
        &usr.join(DOC).join("copyright"),
    )?;
    write(&root.join("DEBIAN/conffiles"), &format!("/{CONFIG}\n"))?;
    for script in ["postinst", "prerm", "postrm"] {
        let path = root.join("DEBIAN").join(script);
        copy(&source.join("deploy/debian").join(script), &path)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }

    // dpkg-shlibdeps runs only in what looks like a source package.
    write(&scratch.join("debian/control"), "Source: piccolo\n")?;
    let libraries = tool(
        scratch,
        &["dpkg-shlibdeps", "-O", "debian/piccolo/usr/bin/piccolo"],
    )?;
    let architecture = tool(scratch, &["dpkg", "--print-architecture"])?;
    let size_kib = tool(&root, &["du", "-sk", "."])?;
    // In Debian's order, a pre-release follows a tilde.
    let version = version.replace('-', "~");
    let control = fs::read_to_string(source.join("deploy/debian/control"))?
        .replace("@VERSION@", &version)
        .replace("@ARCHITECTURE@", &architecture)
        .replace("@SIZE@", size_kib.trim_end_matches(['\t', '.']))
        .replace(
            "@LIBRARIES@",
            libraries.trim_start_matches("shlibs:Depends="),
        );
    write(&root.join("DEBIAN/control"), &control)?;
    normalize_modes(&root)?;
    let name = format!("piccolo_{version}_{architecture}.deb");
    tool(
        scratch,
        &[
            "dpkg-deb",
            "--root-owner-group",
            "-Zgzip",
            "-z6",
            "--build",
            "debian/piccolo",
            &name,
        ],
    )?;
    Ok(name)
}

/// Removes the influence of the builder's umask.
fn normalize_modes(tree: &Path) -> Result<()> {
    tool(tree, &["chmod", "-R", "u=rwX,go=rX,a-s", "."]).map(drop)
}

/// Runs a command in a directory and returns its trimmed output.
fn tool(directory: &Path, words: &[&str]) -> Result<String> {
    let output = run::output(
        run::program(words[0])
            .args(&words[1..])
            .current_dir(directory),
    )?;
    Ok(output.trim().to_owned())
}

/// Copies a file, or a directory without its hidden files.
fn copy(from: &Path, to: &Path) -> Result<()> {
    if !from.is_dir() {
        create_parent(to)?;
        fs::copy(from, to).with_context(|| format!("cannot copy {}", from.display()))?;
        return Ok(());
    }
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        if !name.as_encoded_bytes().starts_with(b".") {
            copy(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<()> {
    create_parent(path)?;
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn create_parent(path: &Path) -> Result<()> {
    Ok(fs::create_dir_all(
        path.parent().context("the path has no parent")?,
    )?)
}
