//! One node's load during one interval. Its JSON goes to the dashboard and to other nodes, so fields can only be added.

use std::time::Duration;

use runtime::CrossShardStats;
use serde::{Deserialize, Serialize};
use server::Load;

/// Rates are per second; latencies are in seconds, and null without commands.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Sample {
    reads: f32,
    writes: f32,
    read_p50: Option<f32>,
    read_p99: Option<f32>,
    write_p50: Option<f32>,
    write_p99: Option<f32>,
    input: f32,
    output: f32,
    memory: u64,
    resident: Option<u64>,
    clients: usize,
    keys: usize,
    errors: f32,
    restores: f32,
    /// The cores in use, and those available.
    cpu: f32,
    cores: usize,
    /// The mean.
    fsync: Option<f32>,
    memory_limit: Option<u64>,
    resident_limit: Option<u64>,
    /// Absent with a single shard.
    #[serde(flatten)]
    cross_shard: Option<CrossShard>,
    /// Absent without tiering.
    #[serde(flatten)]
    tiering: Option<Tiering>,
}

#[derive(Deserialize, Serialize)]
struct Tiering {
    cold: u64,
    segment_files: u64,
    lookups: f32,
    /// A percentage; null without lookups.
    hit_rate: Option<f32>,
    /// The mean; null without reads.
    disk_read: Option<f32>,
}

impl Tiering {
    fn between(before: &Load, now: &Load, elapsed: Duration) -> Option<Tiering> {
        let (earlier, tier) = (before.tier.as_ref()?.usage, now.tier.as_ref()?);
        let mut usage = tier.usage;
        usage.lookups = usage.lookups.saturating_sub(earlier.lookups);
        usage.loads = usage.loads.saturating_sub(earlier.loads);
        let reads = now.tier_reads.0 - before.tier_reads.0;
        Some(Tiering {
            cold: tier.cold_bytes(),
            segment_files: tier.disk.used_bytes,
            lookups: usage.lookups as f32 / elapsed.as_secs_f32(),
            hit_rate: usage.hit_rate().map(|it| 100.0 * it as f32),
            disk_read: (reads > 0)
                .then(|| (now.tier_reads.1 - before.tier_reads.1) as f32 / reads as f32),
        })
    }
}

#[derive(Deserialize, Serialize)]
struct CrossShard {
    /// The percentage of the reads and writes; null without any.
    cross_shard: Option<f32>,
    conflicts: f32,
    lock_waits: f32,
    /// The mean; null without waits.
    lock_wait: Option<f32>,
    lock_holders: usize,
    decision_records: usize,
}

impl CrossShard {
    fn between(
        before: CrossShardStats,
        now: CrossShardStats,
        commands: u64,
        elapsed: Duration,
    ) -> CrossShard {
        let since =
            |count: fn(CrossShardStats) -> u64| count(now).saturating_sub(count(before)) as f32;
        let waits = since(|stats| stats.lock_waits);
        // A blocking command counts once for each time that it tries.
        let share = (since(|stats| stats.commands) / commands as f32).min(1.0);
        CrossShard {
            cross_shard: (commands > 0).then_some(100.0 * share),
            conflicts: since(|stats| stats.conflicts) / elapsed.as_secs_f32(),
            lock_waits: waits / elapsed.as_secs_f32(),
            lock_wait: (waits > 0.0).then(|| since(|stats| stats.lock_wait_micros) / waits / 1e6),
            lock_holders: now.lock_holders,
            decision_records: now.decision_records,
        }
    }
}

impl Sample {
    pub(super) fn between(before: &Load, now: &Load, elapsed: Duration, cores: usize) -> Sample {
        let (reads, writes) = (
            now.reads.since(&before.reads),
            now.writes.since(&before.writes),
        );
        let rate = |count: u64| count as f32 / elapsed.as_secs_f32();
        let [[read_p50, read_p99], [write_p50, write_p99]] = [&reads, &writes].map(|latencies| {
            [50.0, 99.0].map(|percent| {
                (latencies.calls() > 0).then(|| latencies.percentile(percent) as f32 / 1e9)
            })
        });
        let (syncs, sync_seconds) = (now.syncs.0 - before.syncs.0, now.syncs.1 - before.syncs.1);
        Sample {
            reads: rate(reads.calls()),
            writes: rate(writes.calls()),
            read_p50,
            read_p99,
            write_p50,
            write_p99,
            // CONFIG RESETSTAT lowers the counters.
            input: rate(now.input_bytes.saturating_sub(before.input_bytes)),
            output: rate(now.output_bytes.saturating_sub(before.output_bytes)),
            memory: now.memory_bytes,
            resident: now.resident_bytes,
            clients: now.clients,
            keys: now.keys,
            errors: rate(now.errors.saturating_sub(before.errors)),
            restores: rate(now.restores.saturating_sub(before.restores)),
            cpu: now.cpu.saturating_sub(before.cpu).div_duration_f32(elapsed),
            cores,
            fsync: (syncs > 0).then(|| sync_seconds as f32 / syncs as f32),
            memory_limit: now.memory_limit_bytes,
            resident_limit: now.resident_limit_bytes,
            tiering: Tiering::between(before, now, elapsed),
            cross_shard: before
                .cross_shard
                .zip(now.cross_shard)
                .map(|(before, now)| {
                    CrossShard::between(before, now, reads.calls() + writes.calls(), elapsed)
                }),
        }
    }
}
