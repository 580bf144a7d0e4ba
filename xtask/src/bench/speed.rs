//! Throughput of one node: GET and SET by pipeline depth, fsync setting, value size and number of keys, a skewed mix, and Lua.

use anyhow::{Context, Result, bail};

use super::Bench;
use super::cluster::generator;
use super::comparison::Comparison;
use super::load::{self, KEYS, Load, VALUE_BYTES, figure};
use super::results::{Metric, Sample, Unit};
use super::sides::{Layout, Side, TIMEOUT};
use super::table::thousands;
use crate::ask::{Answer, Connection};
use crate::servers::Fsync;
use crate::workspace::Workspace;

const UNSYNCED: Layout = Layout::Single(Fsync::Never);
const PIPELINES: [u32; 3] = [1, 16, 64];

/// GET and SET for each fsync setting. A GET does not touch the disk, so it runs with only one of them.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let keys = comparison.bench.keys(KEYS);
    comparison.conditions = format!(
        "{} keys with values of {VALUE_BYTES} bytes.",
        thousands(keys)
    );
    for (fsync, ops, targets) in [
        (Fsync::Never, &["get", "set"][..], [1.0, 2.0, 2.5]),
        (Fsync::EverySecond, &["set"], [1.0, 2.0, 2.5]),
        (Fsync::Always, &["set"], [1.0, 3.0, 3.5]),
    ] {
        let sides = comparison.start(Layout::Single(fsync))?;
        comparison.fill(&sides, keys, VALUE_BYTES)?;
        for op in ops {
            for (pipeline, target) in PIPELINES.into_iter().zip(targets) {
                let load = Load::op(op, pipeline, keys);
                let name = format!("{load}, fsync {}", fsync.name());
                let metric = Metric::new(name, Unit::Commands).aiming_at(target);
                comparison.throughput(metric, &sides, load)?;
            }
        }
    }
    Ok(())
}

/// SETs of 1 KB and of 100 KB, on about the same amount of data, and a description of their keys.
fn large_writes(bench: &Bench<'_>) -> ([Load<'static>; 2], String) {
    let loads = [(1, 16), (100, 1)].map(|(kilobytes, pipeline)| Load {
        value_bytes: 1000 * kilobytes,
        ..Load::op("set", pipeline, bench.keys(KEYS).div_ceil(10 * kilobytes))
    });
    let [small, large] = loads.map(|load| thousands(load.keys));
    (
        loads,
        format!("{small} keys of 1 KB, and {large} of 100 KB"),
    )
}

/// Large values, against peers that never rewrite their AOF.
pub(super) fn values(comparison: &mut Comparison<'_>) -> Result<()> {
    let (writes, keys) = large_writes(comparison.bench);
    comparison.conditions = format!("No fsync; {keys}.");
    for write in writes {
        let sides = comparison.start(UNSYNCED)?;
        comparison.fill(&sides, write.keys, write.value_bytes)?;
        let read = Load {
            work: ["--op", "get"],
            ..write
        };
        for load in [read, write] {
            let name = format!("{load}, {} KB", load.value_bytes / 1000);
            comparison.throughput(Metric::new(name, Unit::Commands), &sides, load)?;
        }
    }
    Ok(())
}

/// Large writes, against peers that compact their log too.
pub(super) fn aof(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let (writes, keys) = large_writes(bench);
    comparison.conditions =
        format!("The peers have an AOF with the same fsync setting, and rewrite it; {keys}.");
    for (load, target) in writes.into_iter().zip([1.3, 1.0]) {
        for fsync in [Fsync::Never, Fsync::EverySecond, Fsync::Always] {
            let sides = comparison.start(Layout::Logged(fsync))?;
            comparison.fill(&sides, load.keys, load.value_bytes)?;
            let name = format!(
                "{load}, {} KB, fsync {}",
                load.value_bytes / 1000,
                fsync.name()
            );
            let metric = Metric::new(name, Unit::Commands).aiming_at(target);
            comparison.measure(metric, &sides, |side| {
                let mut sample = load.run_on(bench, side, side.leader()?)?;
                // The generator does not see the CPU time of a peer's children.
                sample.cpu_microseconds = None;
                Ok(sample)
            })?;
        }
    }
    Ok(())
}

/// The usual number of keys and ten times as many. Both sizes run in the same rounds, so their rows can be compared too.
pub(super) fn keys(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    comparison.conditions = format!("No fsync; values of {VALUE_BYTES} bytes.");
    let sizes = [bench.keys(KEYS), bench.keys(KEYS).saturating_mul(10)];
    let mut sides: Vec<Side> = Vec::new();
    for keys in sizes {
        let started = comparison.start(UNSYNCED)?;
        comparison.fill(&started, keys, VALUE_BYTES)?;
        sides.extend(started);
    }
    for op in ["get", "set"] {
        let mut small = comparison.rounds(&sides, |side| {
            side.round(|| {
                let node = side.leader()?;
                let Answer::Integer(keys) = Connection::open(node.port, TIMEOUT)?.ask("DBSIZE")?
                else {
                    bail!("DBSIZE was refused");
                };
                Load::op(op, 16, keys).run_on(bench, side, node)
            })
        })?;
        let large = small.split_off(sides.len() / 2);
        for (keys, series) in sizes.into_iter().zip([small, large]) {
            let name = format!("{}, {} keys", Load::op(op, 16, keys), thousands(keys));
            comparison.add(Metric::new(name, Unit::Commands), series);
        }
    }
    Ok(())
}

/// Nine GETs to one SET, on skewed keys.
pub(super) fn mix(comparison: &mut Comparison<'_>) -> Result<()> {
    /// The commands in one operation of the generator.
    const PIPELINE: f64 = 16.0;
    let bench = comparison.bench;
    let generator = generator(&Workspace::load()?)?;
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "fsync everysec; {} keys with values of {VALUE_BYTES} bytes, chosen by Zipf's law.",
        thousands(keys)
    );
    let sides = comparison.start(Layout::Single(Fsync::EverySecond))?;
    comparison.fill(&sides, keys, VALUE_BYTES)?;
    let arguments = format!("--op mix --seconds {}", bench.options.seconds);
    let metric = Metric::new("90 % GET, 10 % SET, pipeline 16", Unit::Commands);
    comparison.measure(metric, &sides, |side| {
        let round = load::drive(&generator, side.leader()?, keys, &arguments)?;
        Ok(Sample {
            value: figure(&round, "/per_second")? * PIPELINE,
            cpu_microseconds: Some(figure(&round, "/server_cpu_seconds_per_million")? / PIPELINE),
            generator_share: Some(figure(&round, "/generator_cpu_share")?),
        })
    })
}

/// The CPU time of a script that only computes.
pub(super) fn lua(comparison: &mut Comparison<'_>) -> Result<()> {
    const SCRIPT: &str = "local x = 0 for i = 1, 100000 do x = (x * 31 + i) % 1000003 end return x";
    let bench = comparison.bench;
    comparison.conditions = format!("One client calls `{SCRIPT}`.");
    let sides = comparison.start(UNSYNCED)?;
    let metric = Metric::new("arithmetic, CPU per call", Unit::CpuMicroseconds).aiming_at(1.3);
    comparison.measure(metric, &sides, |side| {
        let node = side.leader()?;
        let command = format!("EVALSHA {} 0", load::script(node, SCRIPT)?);
        let load = Load {
            clients: 1,
            ..Load::command(&command, 1, 1)
        };
        let cpu = load.run_on(bench, side, node)?.cpu_microseconds;
        Ok(cpu.context("the server's CPU time is unknown")?.into())
    })
}
