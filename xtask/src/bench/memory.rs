//! The memory of a key, and the peak memory of one large write. Every round starts fresh servers.

use anyhow::{Result, ensure};

use super::comparison::Comparison;
use super::load::{self, VALUE_BYTES, figure};
use super::machine::peak_bytes;
use super::results::{Metric, Unit, select};
use super::sides::{Layout, Side, TIMEOUT, wait_until};
use super::table::thousands;
use crate::ask::{Answer, Connection};
use crate::servers::Fsync;

const KEYS: u64 = 5_000_000;
const LARGE_BYTES: usize = 100_000_000;
const UNSYNCED: Layout = Layout::Single(Fsync::Never);

/// Bytes per key.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    let keys = bench.keys(KEYS);
    comparison.conditions = format!(
        "Growth from an empty server to {} keys of 16 bytes with values of {VALUE_BYTES} bytes; no fsync.",
        thousands(keys)
    );
    let series = comparison.rounds(comparison.programs, |program| {
        let side = Side::start(bench, program, UNSYNCED)?;
        let filled = load::fill(bench, side.leader()?, keys, VALUE_BYTES)?;
        Ok([
            figure(&filled, "/servers/0/resident_bytes_per_key")?,
            figure(&filled, "/servers/0/used_bytes_per_key")?,
        ])
    })?;
    let resident = Metric::new("resident memory per key", Unit::Bytes).aiming_at(0.85);
    comparison.add(resident, select(&series, 0));
    let used = Metric::new("`used_memory` per key", Unit::Bytes);
    comparison.add(used, select(&series, 1));
    Ok(())
}

/// Peak resident memory.
pub(super) fn peak(comparison: &mut Comparison<'_>) -> Result<()> {
    let bench = comparison.bench;
    comparison.conditions = "The peak resident memory (`VmHWM`) of the largest process, after one SET on empty servers.".to_owned();
    let value = vec![b'v'; LARGE_BYTES];
    for (name, layout) in [
        ("100 MB SET, one node, fsync never", UNSYNCED),
        (
            "100 MB SET, three nodes, fsync always",
            Layout::Replicated { shards: 1 },
        ),
    ] {
        let series = comparison.rounds(&comparison.programs_for(layout), |program| {
            let side = Side::start(bench, program, layout)?;
            let reply = Connection::open(side.leader()?.port, TIMEOUT)?
                .call(&[b"SET", b"large", &value])?;
            ensure!(
                reply == Answer::Simple("OK".to_owned()),
                "SET was answered with {reply:?}"
            );
            for node in &side.nodes {
                let mut connection = Connection::open(node.port, TIMEOUT)?;
                wait_until("every node holds the value", || {
                    Ok(connection.info("memory", "used_memory")?.parse::<usize>()? >= LARGE_BYTES)
                })?;
            }
            side.settle()?;
            let peaks = side.nodes.iter().map(|node| peak_bytes(node.pid()));
            let peaks: Vec<f64> = peaks.collect::<Result<_>>()?;
            Ok((peaks.into_iter().fold(0.0, f64::max) / 1e6).into())
        })?;
        comparison.add(Metric::new(name, Unit::Megabytes).aiming_at(1.2), series);
    }
    Ok(())
}
