//! How long writes stall when the leader of three nodes is killed or shut down.
//!
//! Clients write through both followers. A sample is the longest gap between two acknowledgements during one failover.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::Bench;
use super::cluster::Cluster;
use super::table::Target;
use crate::ask::{Answer, Connection};

/// The default of five rounds gives the samples that a 99th percentile needs.
const SAMPLES_PER_ROUND: u32 = 20;
const P99_SAMPLES: usize = 100;
const CLIENTS: usize = 8;
/// Between two writes of a client.
const PAUSE: Duration = Duration::from_millis(4);
/// Load before each fault. It outlasts the election timeout, during which a restarted node does not vote.
const WARM_UP: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    println!(
        "| write stall after | samples | median, ms | maximum, ms | p99, ms | target | reached |"
    );
    println!("| --- | --: | --: | --: | --: | --- | --- |");
    for (fault, signal, target) in [
        ("SIGKILL of the leader", Signal::KILL, Target::Below(1000.0)),
        ("SIGTERM of the leader", Signal::TERM, Target::Below(50.0)),
    ] {
        eprintln!("failover: {fault}");
        let directory = bench.folder()?;
        let mut cluster = Cluster::piccolo(bench, directory.path(), &[])?;
        let samples = (0..bench.options.rounds.saturating_mul(SAMPLES_PER_ROUND))
            .map(|_| Ok(sample(&mut cluster, signal)?.as_secs_f64() * 1e3))
            .collect::<Result<_>>()?;
        println!("| {fault} | {} |", cells(samples, target));
    }
    Ok(())
}

fn sample(cluster: &mut Cluster, signal: Signal) -> Result<Duration> {
    let mut ports: Vec<u16> = cluster.nodes.iter().map(|node| node.port).collect();
    let leader = cluster.leader()?;
    ports.remove(leader);
    let leader = &mut cluster.nodes[leader];
    let is_gone = AtomicBool::new(false);
    let mut acknowledged = Vec::new();
    thread::scope(|scope| {
        let clients: Vec<_> = ports
            .iter()
            .cycle()
            .take(CLIENTS)
            .map(|port| scope.spawn(|| write(*port, &is_gone)))
            .collect();
        thread::sleep(WARM_UP);
        let stopped = leader.stop(signal);
        is_gone.store(true, Ordering::Relaxed);
        for client in clients {
            acknowledged.extend(client.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        stopped
    })?;
    leader.restart()?;
    cluster.wait_until_ok()?;
    acknowledged.sort();
    let gaps = acknowledged.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().context("no write was acknowledged")
}

/// Writes until a write sent after the leader's exit succeeds. Returns the time of each acknowledgement.
fn write(port: u16, is_gone: &AtomicBool) -> Result<Vec<Instant>> {
    let mut connection = Connection::open(port, TIMEOUT)?;
    let start = Instant::now();
    let mut acknowledged = Vec::new();
    loop {
        let is_last = is_gone.load(Ordering::Relaxed);
        let reply = connection.ask("INCR counter")?;
        if matches!(reply, Answer::Integer(_)) {
            acknowledged.push(Instant::now());
            if is_last {
                return Ok(acknowledged);
            }
        }
        ensure!(start.elapsed() < TIMEOUT, "writes do not resume: {reply:?}");
        thread::sleep(PAUSE);
    }
}

/// Percentiles by nearest rank, of at least one sample.
fn cells(mut millis: Vec<f64>, target: Target) -> String {
    millis.sort_by(f64::total_cmp);
    let count = millis.len();
    let at = |percent: usize| millis[(count * percent).div_ceil(100) - 1];
    let p99 = (count >= P99_SAMPLES).then(|| at(99));
    let verdict = target.cells_of(p99.as_slice(), 0);
    format!("{count} | {:.0} | {:.0} | {verdict}", at(50), at(100))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_99th_percentile_needs_100_samples() {
        let row = |count: u32| {
            cells(
                (1..=count).rev().map(f64::from).collect(),
                Target::Below(50.0),
            )
        };
        assert_eq!(row(100), "100 | 50 | 100 | 99 | below 50 | **no**");
        assert_eq!(row(20), "20 | 10 | 20 | ? | below 50 | not measured");
    }
}
