//! `cargo xtask test`, and the tests that CI adds to it.
//!
//! One build in the dev profile serves the Rust tests and the end-to-end tests. The latter never run beside a build,
//! whose writes delay the syncs of the nodes under test.

mod results;
mod rust;

use std::path::{Path, PathBuf};
use std::thread;

use anyhow::Result;

use crate::lint;
use crate::report::{Counts, Report};
use crate::run::{self, Cargo};
use crate::tools::releases::{Build, RELEASES};
use crate::tools::{Tools, Variables};
use crate::workspace::Workspace;
use results::PytestResults;
use rust::{Executables, Part};

/// Faults on real clusters, and the variable that says for how many seconds each kind is to go on.
pub(crate) const CHAOS: &str = "tests/test_chaos.py";
pub(crate) const CHAOS_SECONDS: &str = "PICCOLO_CHAOS_SECONDS";
/// The program that judges histories, of the crate `sim`.
pub(crate) const CHECKER: &str = "check-history";

/// Which tests run. `Quick` and `Rest` have none in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Suite {
    /// Needs only Rust, a C compiler and Python.
    Quick,
    /// The other tests at their brief size, and the lints.
    Rest,
    /// All tests at full size, with a minute of each fault, on the `dist` profile.
    Full,
}

/// The stages of [`Suite::Full`] that run the `dist` binary and the releases.
const PYTEST_STAGES: [&str; 3] = ["end-to-end", "heavy", "chaos"];
/// Its other stages.
const RUST_STAGES: [(&str, Part); 4] = [
    ("rust", Part::Plain),
    ("seeds", Part::Seeds),
    ("simulations", Part::Simulations),
    ("tools", Part::WithTools),
];

/// Whether [`Suite::Full`] has a stage of that name.
pub(crate) fn is_stage(name: &str) -> bool {
    PYTEST_STAGES.contains(&name) || RUST_STAGES.iter().any(|it| it.0 == name)
}

/// Builds and fetches what the suite needs, and runs it. Unless `stages` is empty, [`Suite::Full`] runs only those.
pub(crate) fn run(workspace: &Workspace, report: &mut Report, suite: Suite, stages: &[&str]) {
    let wants = |stage: &str| stages.is_empty() || stages.contains(&stage);
    let has_pytest = PYTEST_STAGES.into_iter().any(wants);
    let Some(mut tests) = Tests::prepare(workspace, report, suite, has_pytest) else {
        return;
    };
    if suite != Suite::Quick {
        let (releases, tools) = report.overlap(
            |report| match has_pytest {
                true => bring_releases(workspace, report, suite),
                false => Variables::new(),
            },
            |report| report.time("tools", || Tools::bring(workspace, suite == Suite::Full)),
        );
        tests.variables.extend(releases.into_iter().chain(tools));
    }
    let rust = |report: &mut Report, part: Part| {
        report.count(part.name(), || {
            tests.executables.run(part, &tests.variables)
        });
    };
    let end_to_end = |report: &mut Report, selection: &[&str]| {
        // More than there are cores, because many tests wait for timers and disks.
        let workers = format!("--numprocesses={}", (cores() + 1).min(8));
        let arguments = ["tests", &workers, "--dist=worksteal", "--durations=10"];
        report.count("pytest", || {
            tests.pytest(&[&arguments, selection].concat(), &[])
        });
    };
    let plain = |report: &mut Report| {
        rust(report, Part::Plain);
        report.count("doc tests", || rust::doc_tests(workspace));
    };
    // The end-to-end tests leave a third of the CPU time unused. Simulations and lints have no timeouts and write little.
    match suite {
        Suite::Quick => {
            report.overlap(
                |report| {
                    end_to_end(report, &["-m", "quick"]);
                    plain(report);
                },
                |report| {
                    run::lower_priority();
                    rust(report, Part::Seeds);
                },
            );
        }
        Suite::Rest => {
            report.overlap(
                |report| {
                    rust(report, Part::WithTools);
                    end_to_end(report, &["-m", "not quick"]);
                },
                |report| {
                    run::lower_priority();
                    lint::run(workspace, report);
                    rust(report, Part::Simulations);
                },
            );
        }
        Suite::Full => {
            if wants("end-to-end") {
                end_to_end(report, &["-m", "not heavy", "--ignore", CHAOS]);
            }
            if wants("heavy") {
                report.count("heavy tests", || {
                    tests.pytest(&["tests", "-m", "heavy", "--durations=10"], &[])
                });
            }
            if wants("chaos") {
                let seconds = [(CHAOS_SECONDS, "60".to_owned())];
                report.count("chaos", || {
                    tests.pytest(&[CHAOS, "--numprocesses", "3"], &seconds)
                });
            }
            for (_, part) in RUST_STAGES.into_iter().filter(|it| wants(it.0)) {
                match part {
                    Part::Plain => plain(report),
                    _ => rust(report, part),
                }
            }
        }
    }
}

/// Builds the releases for the upgrade tests, and returns the variables that name the binaries.
fn bring_releases(workspace: &Workspace, report: &mut Report, suite: Suite) -> Variables {
    let (releases, build) = match suite {
        Suite::Full => (&RELEASES[..], Build::Optimized),
        _ => (&RELEASES[RELEASES.len() - 2..], Build::Quick),
    };
    let binaries = releases.iter().filter_map(|release| {
        let name = format!("format {} build", release.format);
        let binary = report.step(&name, || release.bring(workspace, build))?;
        Some((release.variable, binary.into()))
    });
    binaries.collect()
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// The tests, built and ready to run.
pub(crate) struct Tests<'w> {
    root: &'w Path,
    executables: Executables,
    python: PathBuf,
    /// The binary of the end-to-end tests.
    binary: PathBuf,
    variables: Variables,
}

impl<'w> Tests<'w> {
    /// Builds them, and installs the Python packages meanwhile. `None` after a failure, which is in the report.
    /// Only the end-to-end tests need the `dist` build.
    pub(crate) fn prepare(
        workspace: &'w Workspace,
        report: &mut Report,
        suite: Suite,
        has_pytest: bool,
    ) -> Option<Tests<'w>> {
        let (executables, python) = report.overlap(
            |report| report.step("build", || Executables::build(workspace)),
            |report| report.step("Python packages", || Tools::python(workspace)),
        );
        let (executables, python) = (executables?, python?);
        let built = |name| workspace.target.join("debug").join(name);
        let binary = match suite == Suite::Full && has_pytest {
            true => report.step("dist build", || Cargo::new(workspace).piccolo("dist"))?,
            false => built("piccolo"),
        };
        let full = if suite == Suite::Full { "1" } else { "" };
        let variables = vec![
            ("PICCOLO_FULL", full.into()),
            ("PICCOLO_BIN", built("piccolo").into()),
            ("PICCOLO_CHECKER", built(CHECKER).into()),
            ("PICCOLO_XTASK", built("xtask").into()),
            ("PICCOLO_PLAYER", built("play-golden").into()),
            (
                "PYTHONPYCACHEPREFIX",
                workspace.target.join("pycache").into(),
            ),
        ];
        Some(Tests {
            root: &workspace.root,
            executables,
            python,
            binary,
            variables,
        })
    }

    /// Runs end-to-end tests with these arguments and further variables, and counts their results.
    pub(crate) fn pytest(
        &self,
        arguments: &[&str],
        variables: &[(&str, String)],
    ) -> Result<Counts> {
        let mut command = run::program(&self.python);
        command
            .current_dir(self.root)
            .args(["-m", "pytest"])
            .args(arguments)
            .env_remove("PYTHONDONTWRITEBYTECODE")
            .env("PYTHONUNBUFFERED", "1")
            .env("PYTHONUTF8", "1")
            .envs(self.variables.iter().cloned())
            .env("PICCOLO_BIN", &self.binary)
            .envs(variables.iter().cloned());
        let mut results = PytestResults::default();
        let status = run::streamed(&mut command, |line| results.read(line))?;
        Ok(results.counts(status.success()))
    }
}
