//! Jobs per second through BullMQ, with `tests/programs/bullmq_rate.js`.

use anyhow::{Context, Result};

use super::comparison::Comparison;
use super::results::{Metric, Unit};
use super::sides::Layout;
use super::table::thousands;
use crate::run::output;
use crate::servers::Fsync;

/// Jobs in a round, for each of its `--seconds`.
const JOBS_PER_SECOND: f64 = 3000.0;

/// One node, and three.
pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let jobs = (JOBS_PER_SECOND * comparison.bench.options.seconds).ceil() as u64;
    comparison.conditions = format!(
        "One Node.js process adds {} jobs per round, ten at a time, and completes them with a concurrency of ten.",
        thousands(jobs)
    );
    for (name, layout) in [
        (
            "one node, fsync everysec",
            Layout::Single(Fsync::EverySecond),
        ),
        (
            "three nodes, 1 shard, fsync always",
            Layout::Replicated { shards: 1 },
        ),
    ] {
        let sides = comparison.start(layout)?;
        let mut queues = 0;
        comparison.measure(Metric::new(name, Unit::Jobs), &sides, |side| {
            queues += 1;
            let mut node = super::node_script("bullmq_rate.js")?;
            node.args(["127.0.0.1", &side.leader()?.port.to_string()])
                .args([format!("bull{queues}"), jobs.to_string()]);
            let rate = output(&mut node)?.trim().parse::<f64>();
            Ok(rate.context("bullmq_rate.js printed no rate")?.into())
        })?;
    }
    Ok(())
}
