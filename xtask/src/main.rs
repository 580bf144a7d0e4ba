//! What developers and CI run: `cargo xtask verify`, `lint`, `fix`, `test`, `tidy`, `dist`, `bench`, `sim`, `chaos`,
//! `conformance` and `check-history`.

mod ask;
mod bench;
mod chaos;
mod conformance;
mod dist;
mod lint;
mod report;
mod run;
mod servers;
mod sim;
mod test;
mod tidy;
mod tools;
mod workspace;

use std::process::ExitCode;

use anyhow::Result;

use crate::report::Report;
use crate::run::Cargo;
use crate::test::Suite;
use crate::workspace::Workspace;

const USAGE: &str = "\
cargo xtask COMMAND

  test     the Rust tests, simulator seeds and end-to-end tests of the main capabilities; needs only
           Rust, a C compiler and Python
             --rest           the other tests and the lints; needs root and git history, and fetches
                              its tools to target/ and the releases to ~/.cache/piccolo
             --full           all tests at full size, on the dist profile, with all releases
             --full STAGE...  only these of its stages: end-to-end, heavy, chaos, rust, seeds,
                              simulations, tools
  verify   test, then test --rest, as in CI; changes no files
  lint     formatting, clippy, tidy, docs, ruff, mypy, eslint, tsc
  tidy     project rules: crate dependencies in ARCHITECTURE.md, file lengths, vocabulary, links
  fix      applies formatting and clippy's automatic fixes
  dist     build a tarball and, with dpkg-dev, a Debian package, with profile-guided optimization
             --no-pgo         build once, without a profile
             --binary PATH    package this binary instead of a new dist build
             --out DIR        where to put them [default: target/dist]
             --train PATH     only run the training load on this binary
  sim      deterministic cluster simulation with faults; prints the first failing seed and the shortest
           run that reproduces the failure
             --seeds N        number of seeds [default: 1000]
             --seed S         first seed [default: 1]
             --minutes M      starts no new seed after M minutes
             --trace          prints the trace of the first seed
             --save FILE      writes the shortest failing plan to FILE
             --plan FILE      runs a stored plan and prints its trace
             --scale N:S,...  forms and rebalances clusters of N nodes and S shards, and prints their traffic
             --planted BUG    injects a bug from crates/sim/src/planted.rs; a failure is expected
  chaos    injects faults into real clusters under load; network partitions need root
             --minutes N      duration of each scenario [default: 10]
             --only WORDS     selects scenarios by name, as pytest -k does
  conformance
           runs the test suites of Redis and redis-py; reports the pass rate relative to Redis 8.8 and the
           reason for each failure; fails on a failure without a reason, or below 98.5 % of Redis's suite;
           downloads the suites to target/ and needs tclsh
             --suite NAME     runs only redis, redis-py or modules, which needs PICCOLO_ORACLE_MODULES
             --jobs N         files that run at a time [default: the number of cores]
             --only WORD      selects the files whose names contain WORD
             --binary PATH    uses this binary instead of building a release
             --nodes N        runs against the first of N nodes [default: 1]
             --shards N       with more than one, removes the hash tags from the suites' keys [default: 1]
             --cold           forces every value to disk; fails if a suite loads none from there
  check-history FILE...
           checks client histories for linearizability; the file format is described in
           crates/sim/src/history/file.rs
  bench    Piccolo against Redis, Valkey and etcd, as tables for docs/benchmarks.md; needs an idle machine
             --only NAMES     subjects, separated by commas: speed, replicated, publish, lua, memory, peak,
                              latency, values, aof, mix, bullmq, keys (these together: overview), types,
                              unions, disk, tls, restart, cluster, reads, capacity, failover, slow, shared,
                              regional, transfers, snapshots, backup, tiering, growth, search,
                              vectors (only if named)
             --rounds N       rounds per comparison; the median is reported [default: 5]
             --seconds S      duration of a throughput round [default: 3]
             --keys N         number of keys [default: 1000000; memory, restart, snapshots: 5000000;
                              replicated, types, tls, vectors: 100000; cluster: 20000;
                              capacity, disk, transfers: 200000;
                              unions: 3000000 members; backup: 100000 written, 10000000 restored]
             --binary PATH    uses this binary instead of building a release
             --profile NAME   builds with release or dist [default: release]
             --baseline PATH  measures this other build in the same rounds
             --results DIR    where samples and regional.svg are saved [default: target/bench/results]
             --chart FILE     measures nothing: prints the saved tables and draws them as an SVG
             --layouts N:S,...     capacity: clusters of N nodes and S shards [default: 3:2,6:2,9:3]
             --loads NAMES         capacity: set, set-pipeline, get-pipeline, mset, jobs, 16-shards [default: all]
             --distributions NAMES capacity: uniform, zipf [default: both]
             --clients NAMES       capacity: ordinary, cluster [default: both]
             --parts NAMES         tiering: reads, hot, memory, disk, failover [default: all]

A check or a test that could not run is reported as SKIPPED, by name, and with PICCOLO_NO_SKIPS=1 as FAILED.
The last line is: N passed, N failed, N skipped. Exit codes: 0 success, 1 failure, 2 usage error.";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match arguments[..] {
        ["verify"] => tested(&[Suite::Quick, Suite::Rest], &[]),
        ["lint"] => checked(|workspace, report| {
            lint::run(workspace, report);
            Ok(())
        }),
        ["test"] => tested(&[Suite::Quick], &[]),
        ["test", "--rest"] => tested(&[Suite::Rest], &[]),
        ["test", "--full", ref stages @ ..] if stages.iter().all(|it| test::is_stage(it)) => {
            tested(&[Suite::Full], stages)
        }
        ["tidy"] => checked(|workspace, report| {
            tidy::run(workspace, report);
            Ok(())
        }),
        ["fix"] => fix(),
        ["bench", ref options @ ..] => match bench::Options::parse(options) {
            Ok(options) => bench::run(&options).map(|()| true),
            Err(problem) => {
                eprintln!("xtask bench: {problem}\n\n{USAGE}");
                return ExitCode::from(2);
            }
        },
        ["dist", ref options @ ..] => match dist::Options::parse(options) {
            Ok(options) => dist::run(options).map(|()| true),
            Err(problem) => {
                eprintln!("xtask dist: {problem}\n\n{USAGE}");
                return ExitCode::from(2);
            }
        },
        ["sim", ref options @ ..] => sim::run(options),
        ["chaos", ref options @ ..] => match chaos::Options::parse(options) {
            Ok(options) => checked(|workspace, report| chaos::run(workspace, report, &options)),
            Err(problem) => {
                eprintln!("xtask chaos: {problem}\n\n{USAGE}");
                return ExitCode::from(2);
            }
        },
        ["conformance", ref options @ ..] => match conformance::Options::parse(options) {
            Ok(options) => conformance::run(&options),
            Err(problem) => {
                eprintln!("xtask conformance: {problem}\n\n{USAGE}");
                return ExitCode::from(2);
            }
        },
        ["check-history", ref files @ ..] if !files.is_empty() => chaos::check_history(files),
        ["help" | "--help" | "-h"] => {
            println!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs checks and prints what came of them. True if nothing failed.
fn checked(checks: impl FnOnce(&Workspace, &mut Report) -> Result<()>) -> Result<bool> {
    let workspace = Workspace::load()?;
    let mut report = Report::new();
    checks(&workspace, &mut report)?;
    if std::env::var_os("PICCOLO_NO_SKIPS").is_some_and(|it| it == "1") {
        report.forbid_skips();
    }
    println!("{report}");
    Ok(report.failed() == 0)
}

fn tested(suites: &[Suite], stages: &[&str]) -> Result<bool> {
    checked(|workspace, report| {
        for &suite in suites {
            test::run(workspace, report, suite, stages);
        }
        Ok(())
    })
}

fn fix() -> Result<bool> {
    let workspace = Workspace::load()?;
    let cargo = Cargo::new(&workspace);
    let mended = cargo.succeeds(&[
        "clippy",
        "--workspace",
        "--all-targets",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ])?;
    let formatted = cargo.succeeds(&["fmt", "--all"])?;
    Ok(mended && formatted)
}
