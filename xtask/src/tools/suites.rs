//! The test suites of others: Redis's own, and that of redis-py. Neither is part of this repository; they are
//! unpacked under `target/` when a check runs them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::python;
use super::redis::Apt;
use crate::run::{output, program};
use crate::workspace::Workspace;

/// The redis-py whose suite is run.
pub(crate) const REDIS_PY: &str = "8.1.0";

/// Debian's releases in the order in which they get a new Redis.
const NEWEST_RELEASES: [&str; 3] = ["experimental", "unstable", "testing"];

/// The newest sources of Redis that Debian has, and their version. Their `runtest` drives any server.
/// Needs `tclsh`, and a Debian-like system whose mirror and keyring are used.
pub(crate) fn of_redis(workspace: &Workspace) -> Result<(PathBuf, String)> {
    output(program("sh").args(["-c", "echo exit | tclsh"]))
        .context("there is no tclsh in the path (Debian: package tcl)")?;
    let suite = bring(workspace, "redis-suite-newest", |home| {
        let mut lists = Vec::new();
        for path in source_lists()? {
            let text = fs::read_to_string(&path)?;
            lists.push((path, text));
        }
        for release in NEWEST_RELEASES {
            println!("the suite of Redis: downloading its sources from {release}");
            match download_redis(&home.join(release), &lists, Some(release)) {
                Ok(downloads) => return unpack(&downloads, ".orig.tar.gz", home),
                Err(error) => {
                    println!("the suite of Redis: not available from {release}: {error:#}");
                }
            }
        }
        println!("the suite of Redis: falling back to the older sources of this system's release");
        let downloads = download_redis(&home.join("system"), &lists, None)?;
        unpack(&downloads, ".orig.tar.gz", home)
    })?;
    let header = fs::read_to_string(suite.join("src/version.h"))?;
    let version = header
        .split('"')
        .nth(1)
        .context("src/version.h names no version")?;
    Ok((suite, version.to_owned()))
}

/// Downloads the source package of `release`, or of the system's own releases, and returns its directory.
/// apt checks the signatures with the keyrings that the system's lists name.
fn download_redis(
    home: &Path,
    lists: &[(PathBuf, String)],
    release: Option<&str>,
) -> Result<PathBuf> {
    let parts = home.join("sources.d");
    fs::create_dir_all(&parts)?;
    for (path, text) in lists {
        let text = match release {
            Some(release) => for_release(&for_sources(text), release),
            None => for_sources(text),
        };
        fs::write(
            parts.join(path.file_name().context("a list has a name")?),
            text,
        )?;
    }
    let options = [
        "Dir::Etc::sourcelist=/dev/null".to_owned(),
        format!("Dir::Etc::sourceparts={}", parts.display()),
    ];
    let apt = Apt::new(home.join("apt"), &options)?;
    apt.get(&["update"])
        .context("cannot list the source packages")?;
    apt.get(&["source", "--download-only", "redis"])?;
    Ok(apt.home)
}

/// The entries of a source list that name Debian's main archive, changed to `release`.
fn for_release(list: &str, release: &str) -> String {
    let is_archive = |word: &str| word.trim_end_matches('/').ends_with("/debian");
    let mut entries = String::new();
    for line in list.lines().filter(|line| line.starts_with("deb-src ")) {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let Some(at) = words.iter().position(|word| is_archive(word)) {
            entries += &format!("{} {release} main\n", words[..=at].join(" "));
        }
    }
    for stanza in list.split("\n\n") {
        let mut uris = stanza.lines().filter(|line| line.starts_with("URIs:"));
        if uris.any(|line| is_archive(line.trim_end())) {
            for line in stanza.lines() {
                entries += &match line.split_once(':') {
                    Some(("Suites", _)) => format!("Suites: {release}\n"),
                    _ => format!("{line}\n"),
                };
            }
            entries.push('\n');
        }
    }
    entries
}

/// The sources of redis-py, and a Python that has what its tests import.
pub(crate) fn of_redis_py(workspace: &Workspace) -> Result<(PathBuf, PathBuf)> {
    let requirements = workspace.root.join("xtask/redis-py-suite.txt");
    let tools = workspace.target.join("test-tools");
    let python = python::environment(&requirements, "pytest, redis", &tools)?;
    let suite = bring(workspace, "redis-py-suite", |home| {
        println!("the suite of redis-py: downloading its sources");
        let downloads = home.join("downloads");
        let wanted = format!("redis=={REDIS_PY}");
        let mut pip = program(&python);
        pip.args(["-m", "pip", "download", "--quiet", "--no-deps"])
            .args(["--no-binary", ":all:", "--dest"])
            .arg(&downloads)
            .arg(wanted);
        output(&mut pip)?;
        unpack(&downloads, ".tar.gz", home)
    })?;
    Ok((python, suite))
}

/// The folder `suite` of a tool that `make` fills, once.
fn bring(
    workspace: &Workspace,
    name: &str,
    make: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let home = workspace.target.join("test-tools").join(name);
    let ready = home.join("ready");
    if !ready.exists() {
        if home.exists() {
            fs::remove_dir_all(&home)?;
        }
        fs::create_dir_all(&home)?;
        make(&home)?;
        fs::write(ready, "")?;
    }
    Ok(home.join("suite"))
}

/// Unpacks the only archive of `from` that ends so to `home/suite`.
fn unpack(from: &Path, ending: &str, home: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let archive = entry?.path();
        if archive.to_string_lossy().ends_with(ending) {
            let suite = home.join("suite");
            fs::create_dir_all(&suite)?;
            let mut tar = program("tar");
            tar.args(["-x", "--strip-components=1", "-C"])
                .arg(suite)
                .arg("-f")
                .arg(archive);
            output(&mut tar)?;
            return Ok(());
        }
    }
    bail!("there is no *{ending} in {}", from.display())
}

/// The files in which this system names where its packages come from.
fn source_lists() -> Result<Vec<PathBuf>> {
    let mut lists = Vec::new();
    let main = PathBuf::from("/etc/apt/sources.list");
    if main.exists() {
        lists.push(main);
    }
    let parts = Path::new("/etc/apt/sources.list.d");
    if parts.exists() {
        for entry in fs::read_dir(parts)? {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|ending| ending == "list" || ending == "sources")
            {
                lists.push(path);
            }
        }
    }
    Ok(lists)
}

/// The same places, asked for sources.
fn for_sources(list: &str) -> String {
    let line = |line: &str| match line.split_once(char::is_whitespace) {
        Some(("deb", rest)) => format!("deb-src {rest}\n"),
        Some(("Types:", _)) => "Types: deb-src\n".to_owned(),
        Some(("deb-src", _)) => String::new(),
        _ => format!("{line}\n"),
    };
    list.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_come_from_where_packages_come_from() {
        let old = "# main\ndeb http://a stable main\ndeb-src http://a stable main\n";
        assert_eq!(for_sources(old), "# main\ndeb-src http://a stable main\n");
        let new = "Types: deb\nURIs: http://a\n";
        assert_eq!(for_sources(new), "Types: deb-src\nURIs: http://a\n");
    }

    #[test]
    fn another_release_comes_from_the_main_archive() {
        let old =
            "deb-src [a=b] http://a/debian/ stable main contrib\ndeb-src http://b/apt x main\n";
        assert_eq!(
            for_release(old, "sid"),
            "deb-src [a=b] http://a/debian/ sid main\n"
        );
        let new =
            "URIs: http://a/debian\nSuites: x y\nSigned-By: k\n\nURIs: http://a/debian-security\n";
        let expected = "URIs: http://a/debian\nSuites: sid\nSigned-By: k\n\n";
        assert_eq!(for_release(new, "sid"), expected);
    }

    #[test]
    fn an_archive_is_unpacked_without_its_first_folder() {
        let home = tempfile::tempdir().unwrap();
        let from = home.path().join("from");
        fs::create_dir_all(from.join("a-1/tests")).unwrap();
        fs::write(from.join("a-1/tests/x"), "").unwrap();
        let mut tar = program("tar");
        output(tar.current_dir(&from).args(["-czf", "a.tar.gz", "a-1"])).unwrap();
        unpack(&from, ".tar.gz", home.path()).unwrap();
        assert!(home.path().join("suite/tests/x").exists());
        assert!(unpack(&from, ".zip", home.path()).is_err());
    }
}
