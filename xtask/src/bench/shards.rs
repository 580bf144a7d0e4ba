//! The cost of work across shards, on three nodes: against work in one shard, against etcd, and against another build.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::Bench;
use super::cluster::{Cluster, drive, generator};
use super::load::figure;
use super::table::{Target, median, thousands};
use crate::run::{output, program};
use crate::workspace::Workspace;

/// Enough that clients rarely meet on a key.
const KEYS: u64 = 1_000_000;
const LATENCY: &str = "/latency_us/p50";
const RATE: &str = "/per_second";

/// A cluster, and the generator's operation on it.
type Side<'a> = (&'a Cluster, &'a str);

struct Table<'a> {
    bench: &'a Bench<'a>,
    generator: &'a Path,
}

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let generator = &generator(&Workspace::load()?)?;
    let table = Table { bench, generator };
    println!(
        "Three nodes with 16 shards and their defaults; {} keys; {} rounds of {} s on each side, alternating. A pipeline has 16 SETs \
         and counts once.\n\n| load | clients | compared with | figure | the other's | ratio | target | reached |\n\
         | --- | --: | --- | --: | --: | --: | --- | --- |",
        thousands(bench.keys(KEYS)),
        bench.options.rounds,
        bench.options.seconds,
    );
    let folder = bench.folder()?;
    let start = |bench: &Bench<'_>, name: &str, shards: u32| {
        let setting = format!("cluster.shards={shards}");
        Cluster::piccolo(bench, &folder.path().join(name), &[&setting])
    };
    let (many, one) = (start(bench, "many", 16)?, start(bench, "one", 1)?);
    let (across, tagged) = ((&many, "txn"), (&many, "tagged-txn"));
    let multi = "MULTI of two SETs";
    table.row(
        [&format!("{multi}, median µs"), "one tag"],
        1,
        [across, tagged],
        LATENCY,
        Some(Target::AtMost(2.5)),
    )?;
    table.row(
        [&format!("{multi} per second"), "one tag"],
        64,
        [across, tagged],
        RATE,
        None,
    )?;
    if output(program("etcd").arg("--version")).is_ok() {
        let etcd = Cluster::etcd(&folder.path().join("etcd"))?;
        let sides = [across, (&etcd, "txn")];
        table.row(
            [&format!("{multi} per second"), "etcd"],
            64,
            sides,
            RATE,
            Some(Target::AtLeast(1.0)),
        )?;
    } else {
        eprintln!("SKIPPED etcd: there is no `etcd` in the path; Debian has it as etcd-server");
    }
    let pipelines = [(&many, "pipeline"), (&one, "pipeline")];
    table.row(
        ["pipelines per second", "one shard"],
        64,
        pipelines,
        RATE,
        None,
    )?;
    drop((many, one));

    let Some(baseline) = &bench.options.baseline else {
        return Ok(());
    };
    let old = Bench {
        options: bench.options,
        piccolo: fs::canonicalize(baseline)
            .with_context(|| format!("there is no binary {}", baseline.display()))?,
        redis: None,
        home: bench.home.clone(),
    };
    for shards in [1, 16] {
        let ours = start(bench, &format!("ours-{shards}"), shards)?;
        let theirs = start(&old, &format!("baseline-{shards}"), shards)?;
        for (load, op) in [
            ("SETs", "put"),
            ("pipelines", "pipeline"),
            ("tagged MULTIs", "tagged-txn"),
        ] {
            let least = if (shards, op) == (16, "pipeline") {
                0.7
            } else {
                0.95
            };
            let load = format!("{load} per second, cluster.shards = {shards}");
            table.row(
                [&load, "the baseline"],
                64,
                [(&ours, op), (&theirs, op)],
                RATE,
                Some(Target::AtLeast(least)),
            )?;
        }
    }
    Ok(())
}

impl Table<'_> {
    /// Measures both sides in alternating rounds, and prints the figure at `pointer`.
    fn row(
        &self,
        [load, other]: [&str; 2],
        clients: u32,
        sides: [Side<'_>; 2],
        pointer: &str,
        target: Option<Target>,
    ) -> Result<()> {
        let options = self.bench.options;
        let mut figures = [Vec::new(), Vec::new()];
        for round in 1..=options.rounds {
            for side in if round % 2 == 0 { [1, 0] } else { [0, 1] } {
                let (cluster, op) = sides[side];
                let arguments = format!(
                    "--op {op} --clients {clients} --seconds {} --keys {}",
                    options.seconds,
                    self.bench.keys(KEYS)
                );
                let arguments: Vec<&str> = arguments.split(' ').collect();
                let result = drive(self.bench, self.generator, cluster, round, &arguments)?;
                figures[side].push(figure(&result, pointer)?);
            }
        }
        let ratios: Vec<f64> = figures[0]
            .iter()
            .zip(&figures[1])
            .map(|(ours, theirs)| ours / theirs)
            .collect();
        let middle = |figures: &[f64]| median(figures).context("no round was measured");
        let ratio = match target {
            Some(target) => target.cells(&ratios),
            None => format!("{:.2} | |", middle(&ratios)?),
        };
        let [ours, theirs] =
            [middle(&figures[0])?, middle(&figures[1])?].map(|figure| thousands(figure as u64));
        println!("| {load} | {clients} | {other} | {ours} | {theirs} | {ratio} |");
        Ok(())
    }
}
