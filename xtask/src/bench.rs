//! `cargo xtask bench`: the measurements of `docs/benchmarks.md`, each as a ratio to a server that ran in the same minutes on the
//! same machine: the better of Redis 8.8 and Valkey 9.1, or etcd.
//!
//! Servers run in directories under `target/bench` that are removed when they end. Standard output is Markdown, and progress goes
//! to standard error. A missed target is a result, not a failure.
//!
//! - [`SUBJECTS`] lists the measurements.
//! - [`comparison`] alternates the rounds of Piccolo, a baseline and the peers, which [`sides`] starts and [`load`] drives.
//! - [`results`] keeps their samples and prints the tables, and [`chart`] draws them.
//! - [`relays`] and [`syncs`] slow down the links and the disks.
//! - [`bare`] is a server that does nothing, which shows what is within reach.
//! - [`machine`]: what the figures depend on. [`table`]: medians and cells.

mod backup;
mod bare;
mod bullmq;
mod capacity;
mod cgroup;
mod chart;
mod cluster;
mod comparison;
mod disk;
mod failover;
mod growth;
mod json;
mod latency;
pub(crate) mod load;
mod machine;
mod memory;
mod reads;
mod regional;
mod relays;
mod replicated;
mod restart;
mod results;
mod search;
pub(crate) mod sides;
mod slow;
mod snapshots;
mod speed;
mod syncs;
mod table;
mod tiering;
mod tls;
mod transfers;
mod types;
mod unions;
mod vectors;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use self::comparison::Comparison;
use self::results::{Role, Section};
use self::sides::Program;
use crate::run::{Cargo, output, program};
use crate::tools::Tools;
use crate::workspace::Workspace;

/// How a subject is measured.
#[derive(Clone, Copy)]
enum Kind {
    /// Against the peers, with the title of its table. Its samples are saved.
    Compared(&'static str, fn(&mut Comparison<'_>) -> Result<()>),
    /// It prints a table of its own.
    Printed(fn(&Bench<'_>) -> Result<()>),
}

/// The names for `--only`, in the order in which they run.
const SUBJECTS: [(&str, Kind); 33] = [
    ("speed", Kind::Compared("One node", speed::run)),
    (
        "replicated",
        Kind::Compared(
            "Three nodes against a primary with two replicas",
            replicated::run,
        ),
    ),
    ("publish", Kind::Compared("Pub/sub", replicated::publish)),
    ("lua", Kind::Compared("Lua", speed::lua)),
    ("memory", Kind::Compared("Memory per key", memory::run)),
    ("peak", Kind::Compared("Peak memory", memory::peak)),
    (
        "latency",
        Kind::Compared("Latency during snapshots", latency::run),
    ),
    ("values", Kind::Compared("Large values", speed::values)),
    (
        "aof",
        Kind::Compared("Large writes against an AOF", speed::aof),
    ),
    ("mix", Kind::Compared("Skewed keys", speed::mix)),
    ("bullmq", Kind::Compared("BullMQ", bullmq::run)),
    ("keys", Kind::Compared("Number of keys", speed::keys)),
    ("types", Kind::Compared("Other data types", types::run)),
    ("json", Kind::Compared("JSON", json::run)),
    ("json-changes", Kind::Printed(json::changes)),
    ("search", Kind::Printed(search::run)),
    ("vectors", Kind::Printed(vectors::run)),
    ("unions", Kind::Compared("Large unions", unions::run)),
    ("disk", Kind::Compared("Disk use", disk::run)),
    ("tls", Kind::Compared("TLS", tls::run)),
    ("restart", Kind::Compared("Restart", restart::run)),
    ("cluster", Kind::Printed(cluster::run)),
    ("reads", Kind::Printed(reads::run)),
    ("capacity", Kind::Printed(capacity::run)),
    ("failover", Kind::Printed(failover::run)),
    ("slow", Kind::Printed(slow::run)),
    ("shared", Kind::Printed(regional::shared::run)),
    ("regional", Kind::Printed(regional::sweep::run)),
    ("transfers", Kind::Printed(transfers::run)),
    ("snapshots", Kind::Printed(snapshots::run)),
    ("backup", Kind::Printed(backup::run)),
    ("tiering", Kind::Printed(tiering::run)),
    ("growth", Kind::Printed(growth::run)),
];

/// `--only overview` selects the subjects before this one.
const AFTER_OVERVIEW: &str = "types";

/// What to measure, and how long.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Options {
    /// Empty: all subjects.
    only: Vec<&'static str>,
    rounds: u32,
    /// Of a round of the comparison of speed.
    seconds: f64,
    /// None: as many as the target says.
    keys: Option<u64>,
    /// None: it is built.
    binary: Option<PathBuf>,
    /// The Cargo profile of the binary.
    profile: String,
    /// Another build, which is measured beside it.
    baseline: Option<PathBuf>,
    /// Where samples are saved. None: `target/bench/results`.
    results: Option<PathBuf>,
    /// Nothing is measured: the saved samples are printed, and drawn into this file.
    chart: Option<PathBuf>,
    capacity: capacity::Selection,
    /// Of `tiering`. Empty: all.
    parts: Vec<&'static str>,
}

impl Options {
    /// Reads what follows `bench` on the command line.
    ///
    /// # Errors
    /// What is wrong, for the one who wrote it.
    pub(crate) fn parse(arguments: &[&str]) -> std::result::Result<Options, String> {
        let mut options = Options {
            only: Vec::new(),
            rounds: 5,
            seconds: 3.0,
            keys: None,
            binary: None,
            profile: "release".to_owned(),
            baseline: None,
            results: None,
            chart: None,
            capacity: capacity::Selection::default(),
            parts: Vec::new(),
        };
        let mut arguments = arguments.iter();
        while let Some(name) = arguments.next() {
            let mut value = || {
                arguments
                    .next()
                    .copied()
                    .ok_or_else(|| format!("{name} lacks its value"))
            };
            match *name {
                "--only" => {
                    for name in value()?.split(',') {
                        options.only.extend(subjects(name)?);
                    }
                }
                "--rounds" => {
                    options.rounds = number(name, value()?, |rounds| *rounds > 0)?;
                }
                "--seconds" => {
                    let range = 0.01..=86_400.0;
                    options.seconds = number(name, value()?, |seconds| range.contains(seconds))?;
                }
                "--keys" => options.keys = Some(number(name, value()?, |keys| *keys > 0)?),
                "--binary" => options.binary = Some(value()?.into()),
                "--profile" => match value()? {
                    profile @ ("release" | "dist") => options.profile = profile.to_owned(),
                    other => return Err(format!("--profile is release or dist, not `{other}`")),
                },
                "--baseline" => options.baseline = Some(value()?.into()),
                "--results" => options.results = Some(value()?.into()),
                "--chart" => options.chart = Some(value()?.into()),
                "--parts" => options.parts = tiering::parts(value()?)?,
                "--layouts" | "--loads" | "--clients" | "--distributions" => {
                    options.capacity.set(name, value()?)?;
                }
                other => return Err(format!("`{other}` is no option of it")),
            }
        }
        Ok(options)
    }

    /// The selected subjects.
    fn subjects(&self) -> impl Iterator<Item = (&'static str, Kind)> {
        let all = SUBJECTS.into_iter();
        all.filter(|(name, _)| self.only.is_empty() || self.only.contains(name))
    }
}

/// The subjects that one name of `--only` stands for.
fn subjects(name: &str) -> std::result::Result<Vec<&'static str>, String> {
    let names = SUBJECTS.map(|(name, _)| name);
    if name == "overview" {
        return Ok(names
            .into_iter()
            .take_while(|name| *name != AFTER_OVERVIEW)
            .collect());
    }
    match names.into_iter().find(|known| *known == name) {
        Some(known) => Ok(vec![known]),
        None => Err(format!(
            "--only takes overview, {}; not `{name}`",
            names.join(", ")
        )),
    }
}

fn number<T: std::str::FromStr>(
    name: &str,
    text: &str,
    fits: impl Fn(&T) -> bool,
) -> std::result::Result<T, String> {
    let number = text.parse().ok().filter(fits);
    number.ok_or_else(|| format!("{name} is a number above zero, not `{text}`"))
}

/// What all comparisons need.
struct Bench<'a> {
    options: &'a Options,
    /// The server and the load generator.
    piccolo: PathBuf,
    /// The server of `--baseline`.
    baseline: Option<PathBuf>,
    /// None where nothing is compared with it.
    redis: Option<PathBuf>,
    valkey: Option<PathBuf>,
    /// Where samples and charts are saved.
    results: PathBuf,
    /// Holds the folder of each comparison.
    home: PathBuf,
}

impl Bench<'_> {
    /// A folder that goes when it is dropped.
    fn folder(&self) -> Result<TempDir> {
        tempfile::Builder::new()
            .prefix("run-")
            .tempdir_in(&self.home)
            .with_context(|| format!("cannot make a folder in {}", self.home.display()))
    }

    fn redis(&self) -> Result<&Path> {
        let redis = self.redis.as_deref();
        redis.context("redis-server was not looked for")
    }

    fn valkey(&self) -> Result<&Path> {
        let valkey = self.valkey.as_deref();
        valkey.context("valkey-server was not looked for")
    }

    fn keys(&self, default: u64) -> u64 {
        self.options.keys.unwrap_or(default)
    }
}

/// Measures and prints, or with `--chart` draws what earlier runs have saved.
///
/// # Errors
/// A peer is not available, Piccolo does not build, or a subject failed. The other subjects still run then.
pub(crate) fn run(options: &Options) -> Result<()> {
    let workspace = Workspace::load()?;
    let home = workspace.target.join("bench");
    let results = options
        .results
        .clone()
        .unwrap_or_else(|| home.join("results"));
    if let Some(path) = &options.chart {
        return draw(options, &results, path);
    }
    fs::create_dir_all(&home).with_context(|| format!("cannot make {}", home.display()))?;
    let mut bench = Bench {
        options,
        piccolo: match &options.binary {
            Some(path) => path.clone(),
            None => Cargo::new(&workspace).piccolo(&options.profile)?,
        },
        baseline: None,
        redis: None,
        valkey: None,
        results,
        home,
    };
    let links = bench.folder()?;
    let programs = programs(&mut bench, &workspace, links.path())?;
    let origin = machine::origin(&bench, &commit(&workspace.root))?;
    println!("- {origin}\n{}", machine::facts(&bench)?);
    let (touched, _held) = machine::touch_memory(options.keys).context("cannot touch memory")?;
    println!(
        "- memory: {:.1} GiB were touched once and freed before anything was measured, so that no server is charged for \
         pages that the host has yet to provide\n",
        touched as f64 / f64::from(1 << 30)
    );
    let mut failed = Vec::new();
    for (name, kind) in options.subjects() {
        let start = Instant::now();
        let outcome = match kind {
            Kind::Printed(measure) => measure(&bench),
            Kind::Compared(title, measure) => {
                let mut comparison = Comparison {
                    bench: &bench,
                    programs: &programs,
                    conditions: String::new(),
                    rows: Vec::new(),
                };
                let outcome = measure(&mut comparison);
                let section = Section {
                    title: title.to_owned(),
                    conditions: comparison.conditions,
                    origin: origin.clone(),
                    rows: comparison.rows,
                };
                if !section.rows.is_empty() {
                    print!("{section}");
                }
                // A chart must not silently lack the rows after a failure.
                outcome.and_then(|()| section.save(&bench.results, name))
            }
        };
        println!();
        eprintln!("{name}: took {:.0} s", start.elapsed().as_secs_f64());
        if let Err(error) = outcome {
            eprintln!("FAILED {name}: {error:#}");
            failed.push(name);
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// Finds the programs that the selected subjects need, and enters them in `bench`.
fn programs(bench: &mut Bench<'_>, workspace: &Workspace, links: &Path) -> Result<Vec<Program>> {
    let mut programs = vec![Program::build(
        "Piccolo",
        Role::Piccolo,
        &bench.piccolo,
        links,
    )?];
    bench.piccolo.clone_from(&programs[0].path);
    if let Some(baseline) = &bench.options.baseline {
        programs.push(Program::build("baseline", Role::Baseline, baseline, links)?);
        bench.baseline = Some(programs[1].path.clone());
    }
    let mut subjects = bench.options.subjects();
    if subjects.any(|(name, kind)| {
        matches!(name, "growth" | "shared" | "regional" | "vectors")
            || matches!(kind, Kind::Compared(..))
    }) {
        let redis =
            given("PICCOLO_ORACLE_8")?.map_or_else(|| Tools::redis_server_8(workspace), Ok)?;
        let valkey =
            given("PICCOLO_VALKEY")?.map_or_else(|| Tools::valkey_server(workspace), Ok)?;
        bench.redis = Some(redis.clone());
        bench.valkey = Some(valkey.clone());
        programs.extend([Program::peer(redis)?, Program::peer(valkey)?]);
    }
    Ok(programs)
}

/// The path in an environment variable, if it is set.
fn given(variable: &str) -> Result<Option<PathBuf>> {
    let path = env::var_os(variable).filter(|path| !path.is_empty());
    path.map(|path| {
        fs::canonicalize(&path)
            .with_context(|| format!("{variable}: cannot find {}", path.display()))
    })
    .transpose()
}

/// The command that runs a script of `tests/programs` with Node.js.
fn node_script(name: &str) -> Result<Command> {
    let workspace = Workspace::load()?;
    let modules =
        given("PICCOLO_NODE_MODULES")?.map_or_else(|| Tools::node_modules(&workspace), Ok)?;
    let mut node = program("node");
    node.env("NODE_PATH", modules)
        .arg(workspace.root.join("tests/programs").join(name));
    Ok(node)
}

/// Prints the saved tables of the selected subjects, and draws their chart.
fn draw(options: &Options, results: &Path, chart: &Path) -> Result<()> {
    let mut sections = Vec::new();
    for (name, kind) in options.subjects() {
        match Section::load(results, name)? {
            Some(section) => sections.push(section),
            None if matches!(kind, Kind::Compared(..)) => {
                eprintln!("SKIPPED {name}: no saved results");
            }
            None => {}
        }
    }
    ensure!(
        !sections.is_empty(),
        "{} has no results to draw: measure first, without --chart",
        results.display()
    );
    for section in &sections {
        println!("{section}");
    }
    fs::write(chart, chart::draw(&sections))
        .with_context(|| format!("cannot write {}", chart.display()))
}

/// The commit that is checked out, for the record; sources without git have none.
fn commit(root: &Path) -> String {
    let mut git = program("git");
    git.arg("-C").arg(root);
    output(git.args(["describe", "--always", "--dirty", "--exclude=*"])).map_or_else(
        |_| "of an unknown commit".to_owned(),
        |commit| commit.trim().to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read() {
        let options = Options::parse(&[
            "--only",
            "memory",
            "--rounds",
            "2",
            "--seconds",
            "0.5",
            "--keys",
            "10",
            "--binary",
            "a/b",
        ]);
        let expected = Options {
            only: vec!["memory"],
            rounds: 2,
            seconds: 0.5,
            keys: Some(10),
            binary: Some("a/b".into()),
            profile: "release".to_owned(),
            baseline: None,
            results: None,
            chart: None,
            capacity: capacity::Selection::default(),
            parts: Vec::new(),
        };
        assert_eq!(options, Ok(expected));
    }

    #[test]
    fn only_selects_subjects_in_their_usual_order() {
        let selected = |arguments: &[&str]| -> Vec<&str> {
            let options = Options::parse(arguments).unwrap();
            options.subjects().map(|(name, _)| name).collect()
        };
        assert_eq!(selected(&[]).len(), SUBJECTS.len());
        assert_eq!(
            selected(&["--only", "tls,lua", "--only", "speed"]),
            ["speed", "lua", "tls"]
        );
        let overview = selected(&["--only", "overview"]);
        assert_eq!(
            (overview.first(), overview.last()),
            (Some(&"speed"), Some(&"keys"))
        );
    }

    #[test]
    fn wrong_options_are_told() {
        for (arguments, told) in [
            (&["--only", "tape"][..], "`tape`"),
            (&["--rounds", "0"], "`0`"),
            (&["--seconds", "NaN"], "`NaN`"),
            (&["--keys"], "lacks"),
            (&["--layouts", "9"], "NODES:SHARDS"),
            (&["--loads", "set,put"], "`set,put`"),
            (&["--parts", "hot,warm"], "`hot,warm`"),
            (&["--fast"], "`--fast`"),
        ] {
            let problem = Options::parse(arguments).unwrap_err();
            assert!(problem.contains(told), "{problem}");
        }
    }
}
