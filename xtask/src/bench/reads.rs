//! What the default reads, which a majority confirms, cost compared with reads under a lease.

use anyhow::Result;

use super::Bench;
use super::comparison::order;
use super::load::{self, Load, VALUE_BYTES};
use super::sides::{Side, in_parallel};
use super::table::{Target, median, thousands};

const KEYS: u64 = 100_000;
const TARGET: Target = Target::AtLeast(0.7);

/// Prints the table.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let keys = bench.keys(KEYS);
    println!("| load | quorum | lease | ratio | target | reached |");
    println!("| --- | --: | --: | --: | --- | --- |");
    for shards in [1, 16] {
        let sides = in_parallel(&["quorum", "lease"], |reads| {
            let side = Side::cluster_with(bench, shards, &format!("--set cluster.reads={reads}"))?;
            load::fill(bench, side.leader()?, keys, VALUE_BYTES)?;
            Ok(side)
        })?;
        let entries: &[_] = match shards {
            1 => &[("leader", true), ("follower", false)],
            _ => &[("16 shards", false)],
        };
        for &(entry, leads) in entries {
            for load in [1, 16].map(|pipeline| Load::op("get", pipeline, keys)) {
                let mut samples = [Vec::new(), Vec::new()];
                for at in order(bench.options.rounds, sides.len()) {
                    let side = &sides[at];
                    let node = if leads {
                        side.leader()
                    } else {
                        side.follower()
                    }?;
                    samples[at].push(side.round(|| load.run_on(bench, side, node))?.value);
                }
                let ratios = Vec::from_iter(samples[0].iter().zip(&samples[1]).map(|(a, b)| a / b));
                let [quorum, lease] =
                    samples.map(|it| thousands(median(&it).unwrap_or_default() as u64));
                let cells = TARGET.cells_beyond_noise(&ratios);
                println!("| {load}, {entry} | {quorum} | {lease} | {cells} |");
            }
        }
    }
    Ok(())
}
