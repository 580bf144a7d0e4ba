//! What snapshots cost those who write meanwhile: two clusters of Piccolo that hold the same keys, one of which makes one after
//! the other while the other one makes none.

use anyhow::{Context, Result};

use super::Bench;
use super::cluster::Cluster;
use super::load::{self, figure};
use super::machine::peak_bytes;
use super::table::{Target, thousands};

const KEYS: u64 = 5_000_000;
const CLIENTS: &str = "50";
/// Small enough that the log is to be cut every second or so: then the next snapshot begins soon after the one before is made.
const SEGMENTS: &str = "storage.segment_size=1MiB";
const ALWAYS: &str = "storage.snapshot_every=1MiB";
const NEVER: &str = "storage.snapshot_every=1TiB";
const LATENCY: Target = Target::AtMost(2.0);
const MEMORY: Target = Target::AtMost(1.1);

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let keys = bench.keys(KEYS);
    println!(
        "{} keys of 16 B with values of {} B on three nodes each, synced before each acknowledgement; {CLIENTS} clients write; {} \
         rounds of {} s on each cluster, alternating; ratios are those of the cluster that makes snapshots to the other.\n",
        thousands(keys),
        load::VALUE_BYTES,
        bench.options.rounds,
        bench.options.seconds
    );
    let folder = bench.folder()?;
    let start = |name: &str, setting| {
        Cluster::piccolo(bench, &folder.path().join(name), &[SEGMENTS, setting])
    };
    let clusters = [start("with", ALWAYS)?, start("without", NEVER)?];
    let [with, without] = clusters
        .each_ref()
        .map(|cluster| cluster.nodes[0].address.as_str());
    eprintln!("snapshots: {keys} keys");
    let arguments = [
        "--op",
        "set",
        "--clients",
        CLIENTS,
        "--rounds",
        &bench.options.rounds.to_string(),
        "--seconds",
        &bench.options.seconds.to_string(),
    ];
    let result = load::compare(bench, [with, without], keys, &arguments)?;
    load::must_be_served(&result)?;
    let p99 = |server: usize| -> Result<Vec<f64>> {
        let rounds = result["servers"][server]["rounds"].as_array();
        let rounds = rounds.context("it told no rounds")?.iter();
        rounds
            .map(|round| figure(round, "/latency_ms/p99"))
            .collect()
    };
    let peak = |cluster: &Cluster| -> Result<f64> {
        let nodes = cluster.nodes.iter().map(|node| peak_bytes(node.pid()));
        let nodes: Vec<f64> = nodes.collect::<Result<_>>()?;
        Ok(nodes.into_iter().fold(0.0, f64::max))
    };
    println!("| measure | with snapshots | without | ratio | target | reached |");
    println!("| --- | --: | --: | --: | --- | --- |");
    let (ours, theirs) = (p99(0)?, p99(1)?);
    let ratios: Vec<f64> = ours
        .iter()
        .zip(&theirs)
        .map(|(ours, theirs)| ours / theirs)
        .collect();
    let median = |of: &[f64]| super::table::median(of).unwrap_or(f64::NAN);
    println!(
        "| p99 of writes, ms | {:.2} | {:.2} | {} |",
        median(&ours),
        median(&theirs),
        LATENCY.cells(&ratios)
    );
    let (ours, theirs) = (peak(&clusters[0])?, peak(&clusters[1])?);
    println!(
        "| peak memory of the largest node, MB | {:.0} | {:.0} | {} |",
        ours / 1e6,
        theirs / 1e6,
        MEMORY.cells(&[ours / theirs])
    );
    println!(
        "\n{} snapshots were made meanwhile.",
        clusters[0].count_in_logs("made a snapshot")?
    );
    Ok(())
}
