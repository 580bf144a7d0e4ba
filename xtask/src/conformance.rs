//! `cargo xtask conformance`: the test suites of Redis and redis-py, run against Piccolo and against Redis 8.8.
//!
//! Only tests that Redis passes in the same setup count: a fresh server for each file, reached by host and port.
//! That baseline is cached under `target/`, by suite, options and server version. `xtask/conformance.txt` gives the
//! reasons for known misses.
//!
//! - [`tcl`], [`pytest`]: run one file of a suite and parse its output.
//! - [`cluster`]: starts Piccolo, and removes hash tags for a run on several shards.

mod cluster;
mod pytest;
mod tcl;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use self::cluster::Topology;
use crate::run::{Cargo, output, program};
use crate::servers::{Fsync, Recipe, Server};
use crate::tools::{MODULES_ORACLE, Tools, suites};
use crate::workspace::Workspace;

/// The share of Redis's passes that Piccolo must pass in Redis's suite. Those of redis-py have no target.
const TARGET: f64 = 0.985;
/// How long a server may take for an answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// The reasons for known misses.
const REASONS: &str = "xtask/conformance.txt";
/// Further reasons, for several nodes or shards.
const CLUSTER_REASONS: &str = "xtask/conformance-cluster.txt";
/// Further reasons, with tiering.
const COLD_REASONS: &str = "xtask/conformance-cold.txt";
/// Marks a known miss that would leave blocked clients or settings behind for later tests. It is skipped, and counts as missed.
const DISRUPTIVE: &str = "! ";
/// How often a file is run at most, if failed tests keep interrupting it.
const ATTEMPTS: usize = 8;

/// What to run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Options {
    /// Files whose name has that in it; all without.
    only: Option<String>,
    /// The name of a suite; all without.
    suite: Option<String>,
    /// Files that run at a time; one per core without.
    jobs: Option<usize>,
    /// None: it is built.
    binary: Option<PathBuf>,
    /// Whether every value is forced to disk.
    is_cold: bool,
    topology: Topology,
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
                "--suite" => match value()? {
                    name @ ("redis" | "redis-py" | "modules") => {
                        options.suite = Some(name.to_owned());
                    }
                    other => {
                        return Err(format!(
                            "--suite is redis, redis-py or modules, not `{other}`"
                        ));
                    }
                },
                "--jobs" => match value()?.parse() {
                    Ok(jobs @ 1..=64) => options.jobs = Some(jobs),
                    _ => return Err("--jobs is an integer from 1 to 64".to_owned()),
                },
                "--nodes" => match value()?.parse() {
                    Ok(nodes @ 1..=9) => options.topology.nodes = nodes,
                    _ => return Err("--nodes is an integer from 1 to 9".to_owned()),
                },
                "--shards" => match value()?.parse() {
                    Ok(shards @ 1..=1024) => options.topology.shards = shards,
                    _ => return Err("--shards is an integer from 1 to 1024".to_owned()),
                },
                "--cold" => options.is_cold = true,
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
    /// The first error or timeout that kept later tests from running.
    interruption: Option<Interruption>,
}

/// Why a file did not run to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Interruption {
    message: String,
    /// The test that hung, or else the last one that failed before.
    culprit: Option<String>,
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

/// Runs a file against the server at a loopback port, without the named tests.
type Run = Box<dyn Fn(&str, u16, &[String]) -> Result<Results> + Sync>;

/// One of the suites, ready to run.
struct Suite {
    title: String,
    target: Option<f64>,
    files: Vec<String>,
    run: Run,
    /// The program of the reference server.
    redis: PathBuf,
    /// The cache of the tests that Redis passes.
    baseline: PathBuf,
}

/// How to run Piccolo, and the directory for the files of both servers.
struct Servers {
    piccolo: PathBuf,
    /// With `--cold`: the values that were loaded from disk during the current suite.
    cold_loads: Option<AtomicUsize>,
    topology: Topology,
    /// The files and names of the tests that Piccolo does not run.
    disruptive: Vec<(String, String)>,
    scratch: PathBuf,
}

/// The results of one file on both servers.
struct Comparison {
    redis: Results,
    piccolo: Results,
}

type Reasons = BTreeMap<(String, String), String>;

/// Runs the suites and prints a table for each. False if one is below the target or has a miss without a reason.
///
/// # Errors
/// A suite or a server is not available.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let workspace = Workspace::load()?;
    let mut listed = fs::read_to_string(workspace.root.join(REASONS))?;
    if options.topology != Topology::default() {
        listed += &fs::read_to_string(workspace.root.join(CLUSTER_REASONS))?;
    }
    if options.is_cold {
        listed += &fs::read_to_string(workspace.root.join(COLD_REASONS))?;
    }
    let (reasons, disruptive) = (reasons(&listed)?, disruptive(&listed));
    let redis = Tools::redis_server_8(&workspace)?;
    let servers = Servers {
        piccolo: match &options.binary {
            Some(path) => fs::canonicalize(path)
                .with_context(|| format!("there is no binary {}", path.display()))?,
            None => Cargo::new(&workspace).piccolo("release")?,
        },
        topology: options.topology,
        cold_loads: options.is_cold.then(AtomicUsize::default),
        disruptive,
        scratch: workspace.target.clone(),
    };
    let version = output(program(&redis).arg("--version"))?;
    let baseline = |suite: &Path, arguments: &[&str]| {
        let mut hasher = DefaultHasher::new();
        (&version, arguments).hash(&mut hasher);
        suite.with_file_name(format!("baseline-{:016x}", hasher.finish()))
    };
    let is_wanted = |name: &str| options.suite.as_ref().is_none_or(|wanted| wanted == name);
    let mut suites = Vec::new();
    if is_wanted("redis") {
        let (home, version) = suites::of_redis(&workspace)?;
        let home = options.topology.adapt(home)?;
        suites.push(Suite {
            title: format!("The suite of Redis {version}"),
            // A target is a share of the whole suite, whose tests expect a single server.
            target: (options.only.is_none() && options.topology == Topology::default())
                .then_some(TARGET),
            files: tcl::prepare(&home, &redis)?,
            redis: redis.clone(),
            baseline: baseline(&home, tcl::ARGUMENTS),
            run: Box::new(move |file, port, skipped| tcl::run(&home, file, port, skipped)),
        });
    }
    let modules = std::env::var_os(MODULES_ORACLE)
        .map(std::path::absolute)
        .transpose()?;
    for (name, title, redis, files, arguments) in [
        (
            "redis-py",
            "The suite",
            Some(redis),
            pytest::FILES,
            pytest::ARGUMENTS,
        ),
        (
            "modules",
            "The module tests",
            modules,
            pytest::MODULE_FILES,
            pytest::MODULE_ARGUMENTS,
        ),
    ] {
        if !is_wanted(name) {
            continue;
        }
        let Some(redis) = redis else {
            ensure!(
                options.suite.is_none(),
                "--suite {name} needs {MODULES_ORACLE}; see tests/README.md"
            );
            println!("SKIPPED the suite `{name}`: {MODULES_ORACLE} is not set");
            continue;
        };
        let (python, home) = suites::of_redis_py(&workspace)?;
        let home = options.topology.adapt(home)?;
        suites.push(Suite {
            title: format!("{title} of redis-py {}", suites::REDIS_PY),
            target: None,
            files: files.iter().map(|&file| file.to_owned()).collect(),
            baseline: baseline(&home, &[arguments, &[&redis.to_string_lossy()]].concat()),
            redis,
            run: Box::new(move |file, port, _| pytest::run(&python, &home, arguments, file, port)),
        });
    }
    let jobs = options
        .jobs
        .unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from));
    let (mut is_met, mut has_tests) = (true, false);
    for mut suite in suites {
        if let Some(only) = &options.only {
            suite.files.retain(|file| file.contains(only));
        }
        let compared = suite.compare_all(&servers, jobs)?;
        let report = Report::of(&compared, &reasons);
        if report.expected == 0 {
            ensure!(
                options.only.is_some(),
                "{}: Redis passes no test, so the suite does not run here",
                suite.title
            );
            continue;
        }
        has_tests = true;
        println!("\n## {}\n\n{}", suite.title, report.text);
        is_met &= report.unexplained == 0;
        if let Some(loads) = &servers.cold_loads {
            let loads = loads.swap(0, Ordering::Relaxed);
            ensure!(loads > 0, "--cold: no value was loaded from disk");
            println!("Values loaded from disk: {loads}.");
        }
        if let Some(target) = suite.target {
            let verdict = if report.reaches(target) {
                "met"
            } else {
                "**missed**"
            };
            println!("Target: at least {:.1} %, {verdict}.", target * 100.0);
            is_met &= report.reaches(target);
        }
    }
    ensure!(has_tests, "--only selects no test that Redis passes");
    Ok(is_met)
}

/// The table and the misses of one suite.
#[derive(Default)]
struct Report {
    text: String,
    expected: usize,
    passed: usize,
    unexplained: usize,
}

impl Report {
    fn of(compared: &BTreeMap<&str, Comparison>, reasons: &Reasons) -> Report {
        let mut report = Report::default();
        let mut table = "| file | Redis 8.8 passes | of these Piccolo | share |\n".to_owned();
        table += "| --- | --: | --: | --: |\n";
        let (mut notes, mut empty) = (String::new(), 0);
        for (file, Comparison { redis, piccolo }) in compared {
            for (server, results) in [("Redis", redis), ("Piccolo", piccolo)] {
                if let Some(Interruption { message, .. }) = &results.interruption {
                    notes += &format!("- {file}: **interrupted on {server}**: {message}\n");
                }
            }
            if redis.passed.is_empty() {
                empty += 1;
                continue;
            }
            let missed: Vec<&String> = redis.passed.difference(&piccolo.passed).collect();
            let passed = redis.passed.len() - missed.len();
            table += &row(file, redis.passed.len(), passed);
            report.expected += redis.passed.len();
            report.passed += passed;
            let mut groups: BTreeMap<(&str, &str), usize> = BTreeMap::new();
            let listed = || reasons.iter().filter(|((of, _), _)| of == file);
            for test in missed {
                let matches = |pattern: &str| match pattern.strip_suffix('*') {
                    Some(start) => test.starts_with(start),
                    None => pattern == test,
                };
                if let Some(((_, pattern), reason)) =
                    listed().find(|((_, pattern), _)| matches(pattern))
                {
                    *groups.entry((pattern, reason)).or_default() += 1;
                    continue;
                }
                let failure = piccolo.failed.get(test);
                let failure = failure.map_or("it did not run", String::as_str);
                notes += &format!("- {file}: {test}: **not explained**: {failure}\n");
                report.unexplained += 1;
            }
            for ((pattern, reason), count) in groups {
                notes += &match count {
                    1 => format!("- {file}: {pattern}: {reason}\n"),
                    _ => format!("- {file}: {pattern} ({count} tests): {reason}\n"),
                };
            }
            for ((_, test), _) in listed().filter(|((_, test), _)| piccolo.passed.contains(test)) {
                notes += &format!("- {file}: {test}: passed, although it is listed as a miss\n");
            }
        }
        table += &row("**together**", report.expected, report.passed);
        report.text = format!(
            "{table}\nFiles without a test that Redis passes externally: {empty}.\n\n{notes}\n\
             Misses without a reason: {}.",
            report.unexplained
        );
        report
    }

    fn reaches(&self, target: f64) -> bool {
        self.passed as f64 >= target * self.expected as f64
    }
}

fn row(name: &str, expected: usize, passed: usize) -> String {
    let share = 100.0 * passed as f64 / expected.max(1) as f64;
    format!("| {name} | {expected} | {passed} | {share:.2} % |\n")
}

impl Suite {
    /// Compares all files, `jobs` at a time.
    fn compare_all(&self, servers: &Servers, jobs: usize) -> Result<BTreeMap<&str, Comparison>> {
        let next = AtomicUsize::new(0);
        let work = || {
            let files = std::iter::from_fn(|| self.files.get(next.fetch_add(1, Ordering::Relaxed)));
            let compared = files.map(|file| {
                let comparison = self.compare(file, servers).with_context(|| file.clone())?;
                Ok((file.as_str(), comparison))
            });
            compared.collect::<Result<Vec<_>>>()
        };
        thread::scope(|scope| {
            let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
            let mut all = BTreeMap::new();
            for worker in workers {
                all.extend(worker.join().expect("a worker panicked")?);
            }
            Ok(all)
        })
    }

    fn compare(&self, file: &str, servers: &Servers) -> Result<Comparison> {
        let redis = self.baseline(file, servers)?;
        if redis.passed.is_empty() {
            let piccolo = Results::default();
            return Ok(Comparison { redis, piccolo });
        }
        eprintln!("running {file}");
        let start = Instant::now();
        let disruptive = servers.disruptive.iter().filter(|(of, _)| of == file);
        let skipped: Vec<String> = disruptive.map(|(_, test)| test.clone()).collect();
        let piccolo = self.run_to_the_end(file, &skipped, servers, |folder| {
            servers
                .topology
                .start(&servers.piccolo, &folder, servers.cold_loads.is_some())
        })?;
        let missed = redis.passed.difference(&piccolo.passed).count();
        eprintln!("{file}: {missed} missed, {} s", start.elapsed().as_secs());
        Ok(Comparison { redis, piccolo })
    }

    /// The results of a file on Redis. An interrupted run is not cached.
    fn baseline(&self, file: &str, servers: &Servers) -> Result<Results> {
        let cached = self.baseline.join(file.replace('/', "-"));
        if let Ok(names) = fs::read_to_string(&cached) {
            return Ok(Results {
                passed: names.lines().map(str::to_owned).collect(),
                ..Results::default()
            });
        }
        let results = self.run_to_the_end(file, &[], servers, |folder| {
            let redis = Recipe::redis(&self.redis, folder, Fsync::Never);
            Ok(vec![redis.with_arguments("--appendonly no").start(0)?])
        })?;
        if results.interruption.is_none() {
            fs::create_dir_all(&self.baseline)?;
            let lines = results.passed.iter().map(|name| format!("{name}\n"));
            fs::write(cached, lines.collect::<String>())?;
        }
        Ok(results)
    }

    /// Runs a file on a fresh server, as often as [`without_culprits`] needs.
    fn run_to_the_end(
        &self,
        file: &str,
        skipped: &[String],
        servers: &Servers,
        start: impl Fn(PathBuf) -> Result<Vec<Server>>,
    ) -> Result<Results> {
        without_culprits(|culprits| {
            let folder = tempfile::tempdir_in(&servers.scratch)?;
            let nodes = start(folder.path().join("server"))?;
            let results = (self.run)(file, nodes[0].port, &[skipped, culprits].concat());
            if let Some(loads) = &servers.cold_loads {
                loads.fetch_add(cluster::loads(&nodes), Ordering::Relaxed);
            }
            results
        })
    }
}

/// Repeats an interrupted run without the tests that interrupted it, so that the later tests run. The skipped tests
/// count as failed.
fn without_culprits(mut run: impl FnMut(&[String]) -> Result<Results>) -> Result<Results> {
    let mut culprits: BTreeMap<String, String> = BTreeMap::new();
    loop {
        let skipped: Vec<String> = culprits.keys().cloned().collect();
        let mut results = run(&skipped)?;
        if let Some(Interruption {
            message,
            culprit: Some(test),
        }) = &results.interruption
            && !culprits.contains_key(test)
            && culprits.len() + 1 < ATTEMPTS
        {
            let failure = results.failed.get(test).unwrap_or(message);
            culprits.insert(test.clone(), failure.clone());
            continue;
        }
        results.failed.append(&mut culprits);
        return Ok(results);
    }
}

/// Reads lines of `file: test = reason`; a line without the last part goes on with the reason of the line before.
fn reasons(text: &str) -> Result<Reasons> {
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
        let line = line.strip_prefix(DISRUPTIVE).unwrap_or(line);
        let (file, test) = line.split_once(": ").with_context(|| {
            format!("{REASONS}: `{line}` is neither `= reason` nor `file: test`")
        })?;
        reasons.insert((file.to_owned(), test.to_owned()), last.clone());
    }
    Ok(reasons)
}

/// The files and names of the tests whose lines start with [`DISRUPTIVE`].
fn disruptive(text: &str) -> Vec<(String, String)> {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix(DISRUPTIVE));
    let tests = lines.filter_map(|line| line.split_once(": "));
    tests
        .map(|(file, test)| (file.to_owned(), test.to_owned()))
        .collect()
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
        let options = Options::parse(&["--suite", "redis-py", "--jobs", "3"]).unwrap();
        assert_eq!(options.suite.as_deref(), Some("redis-py"));
        assert_eq!(options.jobs, Some(3));
        assert!(Options::parse(&["--suite", "valkey"]).is_err());
        assert!(Options::parse(&["--jobs", "0"]).is_err());
        let options = Options::parse(&["--nodes", "5", "--shards", "16"]).unwrap();
        assert_eq!((options.topology.nodes, options.topology.shards), (5, 16));
        assert!(Options::parse(&["--nodes", "0"]).is_err());
    }

    fn passing(tests: std::ops::Range<usize>) -> Results {
        Results {
            passed: tests.map(|number| number.to_string()).collect(),
            ..Results::default()
        }
    }

    #[test]
    fn the_report_counts_only_what_redis_passes() {
        let reasons = reasons("= known\nf: 0\nf: 3*\ng: 1\n").unwrap();
        let report = |first| {
            let (redis, piccolo) = (passing(0..200), passing(first..300));
            Report::of(&[("f", Comparison { redis, piccolo })].into(), &reasons)
        };
        for (first, is_on_target, unexplained) in [(1, true, 0), (3, true, 2), (4, false, 2)] {
            let report = report(first);
            assert_eq!((report.expected, report.passed), (200, 200 - first));
            assert_eq!(report.reaches(TARGET), is_on_target);
            assert_eq!(report.unexplained, unexplained);
        }
    }

    #[test]
    fn tests_after_an_interruption_run_without_its_culprit() {
        let results = without_culprits(|skipped| {
            let mut results = passing(0..1 + skipped.len());
            results.interruption = skipped.is_empty().then(|| Interruption {
                message: "timeout".to_owned(),
                culprit: Some("hangs".to_owned()),
            });
            Ok(results)
        });
        let results = results.unwrap();
        assert_eq!((results.passed.len(), results.interruption), (2, None));
        assert_eq!(results.failed["hangs"], "timeout");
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
    fn a_disruptive_test_has_a_reason_too() {
        let text = "= late\n! unit/a: one\nunit/a: two\n";
        let one = ("unit/a".to_owned(), "one".to_owned());
        assert_eq!(reasons(text).unwrap()[&one], "late");
        assert_eq!(disruptive(text), [one]);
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
