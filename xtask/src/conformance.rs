//! `cargo xtask conformance`: the test suites of Redis and of redis-py, run against Piccolo and against a real Redis 7.
//!
//! What counts is the tests that Redis itself passes in the same way: a server that was started fresh for each file, and
//! reached by host and port. What Redis passes is kept beside the suites under `target/`, so that it is asked once.
//! The reasons for known misses stand in `xtask/conformance.txt`.
//!
//! - [`tcl`], [`pytest`]: running a file of either suite, and what came of its tests.

mod pytest;
mod tcl;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::ask::Connection;
use crate::run::Cargo;
use crate::servers::{Fsync, Recipe};
use crate::tools::{Tools, suites};
use crate::workspace::Workspace;

/// The share of Redis's passes that is aimed at.
const TARGET: f64 = 0.95;
/// How long a server may take for an answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// The reasons for known misses.
const REASONS: &str = "xtask/conformance.txt";

/// What to run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Options {
    /// Files whose name has that in it; all without.
    only: Option<String>,
    /// None: it is built.
    binary: Option<PathBuf>,
}

impl Options {
    /// Reads what follows `conformance` on the command line.
    ///
    /// # Errors
    /// What is wrong, for the one who wrote it.
    pub(crate) fn parse(arguments: &[&str]) -> std::result::Result<Options, String> {
        let mut options = Options::default();
        let mut arguments = arguments.iter();
        while let Some(name) = arguments.next() {
            let mut value = || {
                arguments
                    .next()
                    .copied()
                    .ok_or_else(|| format!("{name} lacks its value"))
            };
            match *name {
                "--only" => options.only = Some(value()?.to_owned()),
                "--binary" => options.binary = Some(value()?.into()),
                other => return Err(format!("`{other}` is no option of it")),
            }
        }
        Ok(options)
    }
}

/// What came of the tests of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Results {
    passed: BTreeSet<String>,
    /// With what the suite said, in a line.
    failed: BTreeMap<String, String>,
}

impl Results {
    /// Notes a test that passed. Names may come more than once, and are numbered then.
    fn pass(&mut self, name: &str) {
        let mut unique = name.to_owned();
        let mut count = 1;
        while !self.passed.insert(unique.clone()) {
            count += 1;
            unique = format!("{name} ({count})");
        }
    }
}

/// Runs a file against the server at a port of the loopback.
type Run = Box<dyn Fn(&str, u16) -> Result<Results>>;

/// One of the suites, ready to run.
struct Suite {
    files: &'static [&'static str],
    run: Run,
    /// Where what Redis passes is kept.
    baseline: PathBuf,
}

/// Runs the suites and prints a table.
///
/// # Errors
/// A suite or a server is not to be had.
pub(crate) fn run(options: &Options) -> Result<()> {
    let workspace = Workspace::load()?;
    let redis = Tools::redis_server(&workspace).context("redis-server is not to be had")?;
    let piccolo = match &options.binary {
        Some(path) => fs::canonicalize(path)
            .with_context(|| format!("there is no binary {}", path.display()))?,
        None => built(&workspace)?,
    };
    let tcl = suites::of_redis(&workspace)?;
    let (python, redis_py) = suites::of_redis_py(&workspace)?;
    let suites = [
        Suite {
            files: tcl::FILES,
            baseline: tcl.with_file_name("passed-by-redis"),
            run: Box::new(move |file, port| tcl::run(&tcl, file, port)),
        },
        Suite {
            files: pytest::FILES,
            baseline: redis_py.with_file_name("passed-by-redis"),
            run: Box::new(move |file, port| pytest::run(&python, &redis_py, file, port)),
        },
    ];
    let reasons = reasons(&fs::read_to_string(workspace.root.join(REASONS))?)?;
    println!("| file | Redis passes | of these Piccolo | share |\n| --- | --: | --: | --: |");
    let mut misses = String::new();
    for suite in &suites {
        let (mut all, mut ours) = (0, 0);
        for file in suite.files {
            if options
                .only
                .as_ref()
                .is_some_and(|only| !file.contains(only))
            {
                continue;
            }
            let expected = suite.expected(file, &redis)?;
            if expected.is_empty() {
                // All its tests start servers of their own.
                println!("| {file} | 0 | | |");
                continue;
            }
            let results = with_server(&workspace, |folder| {
                let recipe = Recipe::piccolo(&piccolo, folder.join("piccolo"), Fsync::Never)?;
                let server = recipe.start(0)?;
                // The suites are those of Redis 7.0, whose sets of words are never packed.
                let mut connection = Connection::open(server.port, PATIENCE)?;
                connection.ask("CONFIG SET set-max-listpack-entries 0")?;
                // They start endless scripts, which nothing but the budget ends.
                connection.ask("CONFIG SET script-max-steps 100000000")?;
                (suite.run)(file, server.port)
            })?;
            let missed: Vec<&String> = expected.difference(&results.passed).collect();
            let passed = expected.len() - missed.len();
            println!("{}", row(file, expected.len(), passed));
            all += expected.len();
            ours += passed;
            for test in missed {
                let known = reasons.get(&(file.to_string(), test.clone()));
                let told = results
                    .failed
                    .get(test)
                    .map_or("it did not run", String::as_str);
                misses += &match known {
                    Some(reason) => format!("- {file}: {test}: {reason}\n"),
                    None => format!("- {file}: {test}: **not explained**: {told}\n"),
                };
            }
        }
        if all > 0 {
            println!("{}", row("**together**", all, ours));
        } else if options.only.is_none() {
            bail!("a real Redis passes nothing: the suite does not run here");
        }
    }
    println!("\nTarget: at least {:.0} %.\n\n{misses}", TARGET * 100.0);
    Ok(())
}

fn row(name: &str, expected: usize, passed: usize) -> String {
    let share = 100.0 * passed as f64 / expected.max(1) as f64;
    format!("| {name} | {expected} | {passed} | {share:.1} % |")
}

impl Suite {
    /// What a real Redis passes of a file.
    fn expected(&self, file: &str, redis: &Path) -> Result<BTreeSet<String>> {
        let kept = self.baseline.join(file.replace('/', "-"));
        if let Ok(names) = fs::read_to_string(&kept) {
            return Ok(names.lines().map(str::to_owned).collect());
        }
        let folder = tempfile::tempdir()?;
        let server = Recipe::redis(redis, folder.path().join("redis"), Fsync::Never).start(0)?;
        let passed = (self.run)(file, server.port)?.passed;
        fs::create_dir_all(&self.baseline)?;
        let lines: String = passed.iter().map(|name| format!("{name}\n")).collect();
        fs::write(kept, lines)?;
        Ok(passed)
    }
}

fn with_server<T>(workspace: &Workspace, act: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
    let folder = tempfile::tempdir_in(&workspace.target)?;
    act(folder.path())
}

fn built(workspace: &Workspace) -> Result<PathBuf> {
    let arguments = ["build", "--release", "--package", "piccolo", "--locked"];
    if !Cargo::new(workspace).succeeds(&arguments)? {
        bail!("piccolo does not build");
    }
    Ok(workspace.target.join("release/piccolo"))
}

/// Reads lines of `file: test = reason`; a line without the last part goes on with the reason of the line before.
fn reasons(text: &str) -> Result<BTreeMap<(String, String), String>> {
    let mut reasons = BTreeMap::new();
    let mut last = String::new();
    for line in text.lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(reason) = line.strip_prefix("= ") {
            last = reason.to_owned();
            continue;
        }
        let (file, test) = line.split_once(": ").with_context(|| {
            format!("{REASONS}: `{line}` is neither `= reason` nor `file: test`")
        })?;
        reasons.insert((file.to_owned(), test.to_owned()), last.clone());
    }
    Ok(reasons)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read() {
        let options = Options::parse(&["--only", "type", "--binary", "a/b"]).unwrap();
        assert_eq!(options.only.as_deref(), Some("type"));
        assert_eq!(options.binary, Some("a/b".into()));
        assert!(Options::parse(&["--only"]).is_err());
        assert!(Options::parse(&["--fast"]).is_err());
    }

    #[test]
    fn a_reason_holds_for_the_lines_after_it() {
        let reasons = reasons("# x\n= no forks\nunit/a: one: two\nunit/b: three\n").unwrap();
        let of = |file: &str, test: &str| reasons.get(&(file.to_owned(), test.to_owned())).cloned();
        assert_eq!(of("unit/a", "one: two").as_deref(), Some("no forks"));
        assert_eq!(of("unit/b", "three").as_deref(), Some("no forks"));
        assert!(super::reasons("what\n").is_err());
    }

    #[test]
    fn names_that_come_again_are_numbered() {
        let mut results = Results::default();
        results.pass("a");
        results.pass("a");
        assert_eq!(
            results.passed.into_iter().collect::<Vec<_>>(),
            ["a", "a (2)"]
        );
    }
}
