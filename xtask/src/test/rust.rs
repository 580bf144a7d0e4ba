//! Builds the Rust tests, and runs their executables.
//!
//! `cargo test` runs one executable at a time, and builds the dependencies again for another selection of packages.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{env, thread};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::results::CargoResults;
use crate::report::Counts;
use crate::run::{self, Cargo};
use crate::tools::{MODULES_ORACLE, Variables};
use crate::workspace::Workspace;

/// This crate has no tests, and would otherwise be built a second time, for the target.
const BUILD_ONLY: &str = "--exclude=protobuf-build";

/// Tests with this in their name need the server that [`MODULES_ORACLE`] names. No task can install one, so without it they are
/// not selected, and count neither as passed nor as skipped.
const WITH_MODULES: &str = "with_modules";

/// Each test is in exactly one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Plain,
    /// The simulator's generated plans.
    Seeds,
    /// Its scenarios, stored plans and planted bugs.
    Simulations,
    /// Those that need root, io_uring or a reference server.
    WithTools,
}

/// The executables that are not wholly `Plain`: a filter, the part of the tests that match it, and that of the others.
const DIVIDED: [(&str, &str, Part, Part); 4] = [
    (
        "golden/main",
        "every_command_on_data",
        Part::Plain,
        Part::WithTools,
    ),
    ("platform/platform", "ring::", Part::WithTools, Part::Plain),
    ("runtime/store", "disk_full::", Part::WithTools, Part::Plain),
    ("sim/main", "seeds::", Part::Seeds, Part::Simulations),
];

impl Part {
    pub(super) fn name(self) -> &'static str {
        match self {
            Part::Plain => "Rust tests",
            Part::Seeds => "simulator seeds",
            Part::Simulations => "simulations",
            Part::WithTools => "Rust tests with tools",
        }
    }

    /// The arguments that select its tests; `None` if the executable has none.
    fn filter(self, executable: &str) -> Option<Vec<&'static str>> {
        match DIVIDED.iter().find(|it| it.0 == executable) {
            Some(&(_, filter, matching, _)) if matching == self => Some(vec![filter]),
            Some(&(_, filter, _, others)) => (others == self).then(|| vec!["--skip", filter]),
            None => (self == Part::Plain).then(Vec::new),
        }
    }
}

struct Executable {
    /// `package/target`.
    name: String,
    package: PathBuf,
    path: PathBuf,
}

pub(super) struct Executables(Vec<Executable>);

impl Executables {
    /// Also builds the workspace's programs.
    pub(super) fn build(workspace: &Workspace) -> Result<Executables> {
        let mut command = cargo(workspace).command(&[
            "build",
            "--workspace",
            BUILD_ONLY,
            "--locked",
            "--bins",
            "--tests",
        ]);
        command.arg("--message-format=json-render-diagnostics");
        let mut all = Vec::new();
        let status = run::streamed_quietly(&mut command, |line| all.extend(Executable::of(line)))?;
        ensure!(status.success(), "the build failed");
        for (name, ..) in DIVIDED {
            ensure!(
                all.iter().any(|it| it.name == name),
                "cargo reported no test executable {name}"
            );
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Executables(all))
    }

    /// Runs two executables at a time, because most end with one long test.
    pub(super) fn run(&self, part: Part, variables: &Variables) -> Result<Counts> {
        let lacks_modules = part == Part::WithTools && env::var_os(MODULES_ORACLE).is_none();
        if lacks_modules {
            println!(
                "not selected: the tests named *{WITH_MODULES}*, because {MODULES_ORACLE} is not set"
            );
        }
        let next = AtomicUsize::new(0);
        let work = || {
            let mut counts = Counts::default();
            while let Some(it) = self.0.get(next.fetch_add(1, Ordering::Relaxed)) {
                if let Some(mut filter) = part.filter(&it.name) {
                    if lacks_modules {
                        filter.extend(["--skip", WITH_MODULES]);
                    }
                    counts = counts.and(it.run(&filter, variables)?);
                }
            }
            anyhow::Ok(counts)
        };
        thread::scope(|scope| {
            let other = scope.spawn(work);
            Ok(work()?.and(other.join().expect("reading results does not panic")?))
        })
    }
}

impl Executable {
    /// The test that a message of cargo reports as built, if it does.
    fn of(message: &str) -> Option<Executable> {
        let message: Value = serde_json::from_str(message).ok()?;
        let package = Path::new(message["manifest_path"].as_str()?).parent()?;
        let executable = Executable {
            name: format!(
                "{}/{}",
                package.file_name()?.display(),
                message["target"]["name"].as_str()?
            ),
            package: package.to_owned(),
            path: message["executable"].as_str()?.into(),
        };
        (message["profile"]["test"] == true).then_some(executable)
    }

    fn run(&self, filter: &[&str], variables: &Variables) -> Result<Counts> {
        let (name, start) = (&self.name, Instant::now());
        // Without --show-output, what a test that passed has printed is lost, and its skips with it.
        let output = run::program(&self.path)
            .current_dir(&self.package)
            .envs(variables.iter().cloned())
            .args(["--show-output", "--color=never"])
            .args(filter)
            .output()
            .with_context(|| format!("cannot run the tests of {name}"))?;
        let [text, errors] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        println!(
            "--- {name}: {}, {:.1?}{text}{errors}",
            output.status,
            start.elapsed()
        );
        let mut results = CargoResults::default();
        text.lines().for_each(|line| results.read(line));
        let mut counts = results.counts(output.status.success());
        for test in &mut counts.failed {
            *test = format!("{name} {test}");
        }
        Ok(counts)
    }
}

pub(super) fn doc_tests(workspace: &Workspace) -> Result<Counts> {
    let mut command = cargo(workspace).command(&[
        "test",
        "--workspace",
        BUILD_ONLY,
        "--locked",
        "--doc",
        "--no-fail-fast",
    ]);
    let mut results = CargoResults::default();
    let status = run::streamed(&mut command, |line| results.read(line))?;
    Ok(results.counts(status.success()))
}

/// Cargo with the cheapest settings for a first build. With `CARGO_INCREMENTAL=1` it has those of `cargo test`, which
/// rebuilds faster after an edit. The dependencies are the same for both.
fn cargo(workspace: &Workspace) -> Cargo<'_> {
    let cargo = Cargo::new(workspace);
    if env::var_os("CARGO_INCREMENTAL").is_some_and(|it| it == "1") {
        return cargo;
    }
    let wrapper = workspace.root.join("xtask/rustc-for-tests.sh");
    cargo
        .with("CARGO_INCREMENTAL", "0")
        .with("RUSTC_WORKSPACE_WRAPPER", wrapper.to_string_lossy())
}
