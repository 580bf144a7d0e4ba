//! This node's recent load, kept in memory so that the dashboard's charts are filled when it opens.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use base::lock;
use runtime::CrossShardStats;
use serde::Serialize;
use server::{Load, Server};

use crate::failure::{Failure, json_response};
use crate::{App, login};

const INTERVAL: Duration = Duration::from_secs(2);
/// One hour.
const SAMPLES_MAX: usize = 1800;

#[derive(Default)]
pub(crate) struct History(Mutex<VecDeque<Sample>>);

/// One interval. Rates are per second; latencies are in seconds, and null without commands.
#[derive(Serialize)]
struct Sample {
    /// Unix milliseconds.
    time: u64,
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
    /// Absent with a single shard.
    #[serde(flatten)]
    cross_shard: Option<CrossShard>,
}

#[derive(Serialize)]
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
    fn between(before: &Load, now: &Load, elapsed: Duration) -> Sample {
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
        Sample {
            time: SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_millis() as u64,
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
            cross_shard: before
                .cross_shard
                .zip(now.cross_shard)
                .map(|(before, now)| {
                    CrossShard::between(before, now, reads.calls() + writes.calls(), elapsed)
                }),
        }
    }
}

pub(crate) async fn record(app: Arc<App>) {
    let mut before = app.inspect(Server::load).await;
    loop {
        let started = Instant::now();
        tokio::time::sleep(INTERVAL).await;
        let now = app.inspect(Server::load).await;
        let mut samples = lock(&app.history.0);
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(Sample::between(&before, &now, started.elapsed()));
        before = now;
    }
}

/// `/dashboard/history?after=TIME`: the samples that follow the one of that time, or else all.
pub(crate) async fn serve(
    State(app): State<Arc<App>>,
    request: Parts,
) -> Result<Response, Failure> {
    login::check_monitoring(login::required(&app, &request).await?).await?;
    let after = request
        .uri
        .query()
        .and_then(|query| query.strip_prefix("after=")?.parse().ok());
    let mut samples = lock(&app.history.0);
    let newer = samples
        .make_contiguous()
        .rsplit(|sample| Some(sample.time) == after)
        .next();
    Ok(json_response(
        serde_json::to_string(&newer).expect("all keys are strings"),
    ))
}
