//! What a continuous backup costs the writers, and how long a restore takes compared with an import.

use std::path::Path;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::Bench;
use super::cluster::Cluster;
use super::load::{Load, VALUE_BYTES};
use super::sides::TIMEOUT;
use super::table::{Target, median, thousands};
use crate::ask::Connection;
use crate::run::{output, program};

const WRITTEN_KEYS: u64 = 100_000;
const RESTORED_KEYS: u64 = 10_000_000;

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    println!("| measure | result | compared with | its result | ratio | target | reached |");
    println!("| --- | --: | --- | --: | --: | --- | --- |");
    for pipeline in [1, 16] {
        let load = Load::op("set", pipeline, bench.keys(WRITTEN_KEYS));
        let names = [&format!("{load}, per second"), "no backup"];
        compare(bench, names, Target::AtLeast(0.95), |archives| {
            let folder = bench.folder()?;
            let url = archives.then(|| url_in(folder.path()));
            let cluster = filled(bench, folder.path(), 3, url.as_deref(), load.keys)?;
            Ok(load.run(bench, &cluster.nodes[0].address)?.value)
        })?;
    }
    restore(bench, bench.keys(RESTORED_KEYS))
}

fn restore(bench: &Bench<'_>, keys: u64) -> Result<()> {
    let source = bench.folder()?;
    let url = url_in(source.path());
    let file = source.path().join("backup.rdb").display().to_string();
    drop(filled(bench, source.path(), 1, Some(&url), keys)?);
    output(program(&bench.piccolo).args(["restore", &url, "--to", &file]))?;
    let name = format!("restore of {} keys, ms", thousands(keys));
    compare(bench, [&name, "import"], Target::AtMost(2.0), |restores| {
        let folder = bench.folder()?;
        let target = Cluster::of_size(&bench.piccolo, folder.path(), 1, &[])?;
        let (mut command, start) = (program(&bench.piccolo), Instant::now());
        match restores {
            true => command.args(["restore", &url]),
            false => command.args(["import", &file]),
        };
        output(command.args(["--address", &target.nodes[0].address]))?;
        let elapsed = start.elapsed();
        let found = Connection::open(target.nodes[0].port, TIMEOUT)?.info("keyspace", "db0")?;
        ensure!(
            found.starts_with(&format!("keys={keys},")),
            "the target has {found}"
        );
        Ok(elapsed.as_secs_f64() * 1e3)
    })
}

/// Prints a row of alternating rounds. `measure` is told whether it runs the first side.
fn compare(
    bench: &Bench<'_>,
    [name, other]: [&str; 2],
    target: Target,
    measure: impl Fn(bool) -> Result<f64>,
) -> Result<()> {
    let mut samples = [Vec::new(), Vec::new()];
    for round in 0..bench.options.rounds as usize {
        eprintln!("backup: {name}, round {}", round + 1);
        for side in [round % 2, 1 - round % 2] {
            samples[side].push(measure(side == 0)?);
        }
    }
    let ratios = Vec::from_iter(samples[0].iter().zip(&samples[1]).map(|(a, b)| a / b));
    let [ours, theirs] = samples.map(|it| thousands(median(&it).unwrap_or_default() as u64));
    let cells = target.cells(&ratios);
    println!("| {name} | {ours} | {other} | {theirs} | {cells} |");
    Ok(())
}

fn url_in(folder: &Path) -> String {
    format!("file://{}/archive", folder.display())
}

/// A new cluster with keys, once its archive has them too.
fn filled(
    bench: &Bench<'_>,
    folder: &Path,
    nodes: usize,
    url: Option<&str>,
    keys: u64,
) -> Result<Cluster> {
    let setting = url.map(|url| format!("backup.url={url}"));
    let settings = Vec::from_iter(setting.as_deref());
    let cluster = Cluster::of_size(&bench.piccolo, folder, nodes, &settings)?;
    output(
        program(&bench.piccolo)
            .args(["bench", "--op", "fill", "--keys", &keys.to_string()])
            .args(["--value-size", &VALUE_BYTES.to_string()])
            .args(["--address", &cluster.nodes[0].address]),
    )?;
    if url.is_some() {
        let end = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        cluster.wait(|node| {
            let arguments = ["status", "--json", "--address", &node.address];
            let status = program(&bench.piccolo).args(arguments).output()?;
            let status: Value = serde_json::from_slice(&status.stdout)?;
            let newest = status["backup"]["newest_point_unix_ms"].as_u64();
            Ok(newest.is_some_and(|time| u128::from(time) > end))
        })?;
    }
    Ok(cluster)
}
