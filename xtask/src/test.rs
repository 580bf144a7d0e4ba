//! `cargo xtask test`: every test there is.
//!
//! One build in the dev profile serves the Rust tests and the end-to-end tests. The latter run in parallel, and never beside a
//! compiler, whose writes delay the syncs of the nodes under test.

mod results;

use std::path::Path;
use std::thread;

use anyhow::{Result, bail};

use crate::report::{Counts, Report};
use crate::run::{self, Cargo};
use crate::tools::releases::{Build, RELEASES};
use crate::tools::{self, Tools};
use crate::workspace::Workspace;
use results::{CargoResults, PytestResults};

/// How much of each scenario is run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Brief,
    /// Large sizes, a minute of each fault, the release build, and upgrades from all releases.
    Full,
}

impl Size {
    /// The environment variable that tests read it from.
    fn variable(self) -> (&'static str, String) {
        (
            "PICCOLO_FULL",
            if self == Size::Full { "1" } else { "" }.to_owned(),
        )
    }
}

/// Runs the tests that drive the real binary, then those of the workspace.
///
/// What they need is brought first; what cannot be had makes the tests that need it SKIPPED, by name.
pub(crate) fn run(workspace: &Workspace, report: &mut Report, size: Size) -> Result<()> {
    let Some(tools) = prepare(workspace, report, size) else {
        report.skip("all tests", "the build failed");
        return Ok(());
    };
    let releases = bring_releases(workspace, report, size);
    let listed = end_to_end(workspace, &tools, &releases, report, size);
    let tests = ["test", "--workspace", "--locked", "--no-run", "--quiet"];
    if report.check("build Rust tests", || {
        Cargo::new(workspace).succeeds(&tests)
    }) {
        let (variable, value) = size.variable();
        let mut cargo = Cargo::new(workspace).with(variable, value);
        let binary = workspace.target.join("debug/piccolo");
        cargo = cargo.with("PICCOLO_BIN", binary.display().to_string());
        for (variable, path) in tools.variables() {
            cargo = cargo.with(variable, path.display().to_string());
        }
        report.count("cargo test", || cargo_test(&cargo));
    }
    listed
}

/// Builds the programs that the end-to-end tests run, and downloads the tools meanwhile. None if the build fails.
pub(crate) fn prepare(workspace: &Workspace, report: &mut Report, size: Size) -> Option<Tools> {
    let cargo = Cargo::new(workspace);
    // With --examples, features resolve as for `cargo test`, which can then reuse every library.
    let programs = ["build", "--workspace", "--locked", "--bins", "--examples"];
    let release = ["build", "--release", "--package", "piccolo", "--locked"];
    let (built, tools) = report.overlap(
        |report| {
            report.check("build", || cargo.succeeds(&programs))
                && (size == Size::Brief
                    || report.check("release build", || cargo.succeeds(&release)))
        },
        |report| report.time("tools", || Tools::bring(workspace)),
    );
    built.then_some(tools)
}

/// Builds the latest release, or at full size all of them. Returns the variables that name the binaries.
fn bring_releases(
    workspace: &Workspace,
    report: &mut Report,
    size: Size,
) -> Vec<(&'static str, String)> {
    let (releases, build) = match size {
        Size::Brief => (&RELEASES[RELEASES.len() - 1..], Build::Quick),
        Size::Full => (&RELEASES[..], Build::Optimized),
    };
    let mut variables = Vec::new();
    for release in releases {
        let name = format!("format {} build", release.format);
        match release.missing(workspace, build) {
            Some(reason) if size == Size::Brief => report.skip(&name, &reason),
            missing => {
                report.check(&name, || {
                    if let Some(reason) = missing {
                        bail!(reason);
                    }
                    let binary = release.bring(workspace, build)?;
                    variables.push((release.variable, binary.display().to_string()));
                    Ok(true)
                });
            }
        }
    }
    variables
}

/// How many tests run at once: more than there are cores, because many wait for timers and disks.
fn parallelism() -> usize {
    thread::available_parallelism().map_or(1, usize::from) + 1
}

fn end_to_end(
    workspace: &Workspace,
    tools: &Tools,
    releases: &[(&str, String)],
    report: &mut Report,
    size: Size,
) -> Result<()> {
    let pytest = match &tools.python {
        Ok(python) => Pytest {
            workspace,
            tools,
            python,
            size,
        },
        Err(reason) => {
            for name in tools::python::test_files(workspace)? {
                report.skip(&format!("tests/{name}"), reason);
            }
            return Ok(());
        }
    };
    let workers = format!("--numprocesses={}", parallelism().min(8));
    let mut arguments = vec!["tests", &workers, "--dist=worksteal", "--durations=10"];
    if size == Size::Full {
        arguments.extend(["-m", "not heavy", "--ignore", CHAOS]);
    }
    report.count("pytest", || pytest.run(&arguments, releases));
    if size == Size::Brief {
        return Ok(());
    }
    report.count("heavy tests", || {
        pytest.run(&["tests", "-m", "heavy", "--durations=10"], releases)
    });
    let seconds = [(CHAOS_SECONDS, "60".to_owned())];
    report.count("chaos", || {
        pytest.run(&[CHAOS, "--numprocesses", "3"], &seconds)
    });
    Ok(())
}

/// Faults on real clusters, and the variable that says for how many seconds each kind is to go on.
pub(crate) const CHAOS: &str = "tests/test_chaos.py";
pub(crate) const CHAOS_SECONDS: &str = "PICCOLO_CHAOS_SECONDS";

/// The program that judges histories, of the crate `sim`.
pub(crate) const CHECKER: &str = "check-history";
/// The program that runs golden scripts, of the crate `golden`.
const PLAYER: &str = "play-golden";

/// The tests that drive the real binary.
pub(crate) struct Pytest<'a> {
    pub(crate) workspace: &'a Workspace,
    pub(crate) tools: &'a Tools,
    pub(crate) python: &'a Path,
    pub(crate) size: Size,
}

impl Pytest<'_> {
    /// Runs it with these arguments and variables, and counts its results.
    pub(crate) fn run(&self, arguments: &[&str], variables: &[(&str, String)]) -> Result<Counts> {
        let target = &self.workspace.target;
        let binary = match self.size {
            Size::Brief => "debug/piccolo",
            Size::Full => "release/piccolo",
        };
        let mut command = run::program(self.python);
        command
            .current_dir(&self.workspace.root)
            .args(["-m", "pytest", "-p", "no:cacheprovider"])
            .args(arguments)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("PYTHONUNBUFFERED", "1")
            .env("PYTHONUTF8", "1")
            .env("PICCOLO_BIN", target.join(binary))
            .env("PICCOLO_CHECKER", target.join("debug").join(CHECKER))
            .env("PICCOLO_XTASK", target.join("debug/xtask"))
            .env("PICCOLO_PLAYER", target.join("debug").join(PLAYER))
            .envs([self.size.variable()])
            .envs(self.tools.variables())
            .envs(variables.iter().map(|(name, value)| (name, value)));
        let mut results = PytestResults::default();
        let status = run::streamed(&mut command, |line| results.read(line))?;
        Ok(results.counts(status.success()))
    }
}

fn cargo_test(cargo: &Cargo<'_>) -> Result<Counts> {
    // Without --show-output, what a test that passed has printed is lost, and its skips with it.
    let arguments = [
        "test",
        "--workspace",
        "--locked",
        "--no-fail-fast",
        "--",
        "--show-output",
        "--color=never",
        &format!("--test-threads={}", parallelism()),
    ];
    let mut results = CargoResults::default();
    let status = run::streamed(&mut cargo.command(&arguments), |line| results.read(line))?;
    Ok(results.counts(status.success()))
}
