//! Tail latency of writes at a fixed request rate, while each server starts about one snapshot per second.

use std::panic::resume_unwind;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;

use anyhow::{Result, ensure};

use super::cluster::generator;
use super::comparison::Comparison;
use super::load::{self, KEYS, VALUE_BYTES, figure};
use super::results::{Metric, Role, Unit, select};
use super::sides::{SNAPSHOT_PERIOD, Side, TIMEOUT, in_parallel, wait_until};
use super::table::thousands;
use crate::ask::Connection;
use crate::servers::{Fsync, Server};
use crate::workspace::Workspace;

/// SETs per second. They append more than 1 MiB to the log each second.
const RATE: u64 = 20_000;
/// They make a snapshot due in every period. `BGSAVE` cannot be used, because format 1 takes no snapshot for it.
const SETTINGS: &str = "--set storage.segment_size=1MiB --set storage.snapshot_every=1MiB";
/// The shortest round that contains a whole snapshot period, wherever it begins.
const MIN_SECONDS: f64 = 2.0;

/// The 99th and 99.9th percentiles.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let generator = generator(&Workspace::load()?)?;
    let keys = bench.keys(KEYS);
    let seconds = bench.options.seconds.max(MIN_SECONDS);
    let sides = in_parallel(comparison.programs, |program| match program.role {
        // As in Piccolo, snapshots are not compressed.
        Role::Peer => Side::start_with(bench, program, Fsync::EverySecond, "--rdbcompression no"),
        _ => Side::start_with(bench, program, Fsync::EverySecond, SETTINGS),
    })?;
    comparison.fill(&sides, keys, VALUE_BYTES)?;
    let arguments = format!("--op put --rate {RATE} --seconds {seconds}");
    let series = comparison.rounds(&sides, |side| {
        side.round(|| round(&generator, side, keys, &arguments))
    })?;
    let counts = series.iter().map(|series| {
        let count: f64 = series.samples.iter().map(|[_, _, count, _]| count).sum();
        let is_behind = series
            .samples
            .iter()
            .any(|[.., rate]| *rate < 0.9 * RATE as f64);
        format!(
            "{} {count}{}",
            series.name,
            if is_behind {
                " (fell behind the rate)"
            } else {
                ""
            }
        )
    });
    comparison.conditions = format!(
        "One node with fsync everysec and {} keys; {} SETs per second, in rounds of {seconds} s. Snapshots taken: {}.",
        thousands(keys),
        thousands(RATE),
        counts.collect::<Vec<_>>().join(", ")
    );
    for (index, name) in ["SET at a fixed rate, p99", "SET at a fixed rate, p99.9"]
        .into_iter()
        .enumerate()
    {
        comparison.add(
            Metric::new(name, Unit::Milliseconds),
            select(&series, index),
        );
    }
    Ok(())
}

/// The p99 and p99.9 in milliseconds, the number of snapshots, and the rate that was reached.
fn round(generator: &Path, side: &Side, keys: u64, arguments: &str) -> Result<[f64; 4]> {
    let node = side.leader()?;
    let before = snapshots(node)?;
    let result = thread::scope(|scope| {
        let (running, ended) = mpsc::channel();
        let saver =
            (side.program.role == Role::Peer).then(|| scope.spawn(move || save(node, &ended)));
        let result = load::drive(generator, node, keys, arguments);
        drop(running);
        if let Some(saver) = saver {
            saver.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        }
        result
    })?;
    wait_until("a snapshot has ended", || Ok(snapshots(node)? > before))?;
    Ok([
        figure(&result, "/latency_us/p99")? / 1e3,
        figure(&result, "/latency_us/p99_9")? / 1e3,
        (snapshots(node)? - before) as f64,
        figure(&result, "/per_second")?,
    ])
}

/// How many snapshots the server has logged as complete.
fn snapshots(node: &Server) -> Result<usize> {
    let log = node.log()?;
    let lines = [
        "made a snapshot",
        "Background saving terminated with success",
    ];
    Ok(lines.iter().map(|line| log.matches(line).count()).sum())
}

/// Starts a `BGSAVE` in every period in which none is running, until the channel closes, and waits for the last one.
fn save(node: &Server, ended: &Receiver<()>) -> Result<()> {
    let mut connection = Connection::open(node.port, TIMEOUT)?;
    let is_idle = |connection: &mut Connection| {
        Ok(connection.info("persistence", "rdb_bgsave_in_progress")? == "0")
    };
    // The first one begins after the generator's warm-up.
    let mut pause = SNAPSHOT_PERIOD * 3 / 4;
    while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        if is_idle(&mut connection)? {
            connection.ask_all(&["BGSAVE".to_owned()])?;
        }
        pause = SNAPSHOT_PERIOD;
    }
    wait_until("BGSAVE has ended", || is_idle(&mut connection))?;
    let status = connection.info("persistence", "rdb_last_bgsave_status")?;
    ensure!(status == "ok", "BGSAVE failed");
    Ok(())
}
