//! The node's statistics for other front ends, which check permissions themselves. Any thread may read them.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{NodeId, lock};
use coordinator::message::Message;
use engine::Flags;
use runtime::{CrossShardStats, METRICS};

use crate::server::Server;
use crate::session::handlers::full_info;
use crate::stats::Latencies;

/// Everything that was counted since the start or `CONFIG RESETSTAT`.
#[derive(Debug)]
pub struct Statistics {
    /// The reply to `INFO everything`.
    pub info: String,
    /// The name of each command that was called, its total time and its latencies.
    pub commands: Vec<(&'static str, Duration, Latencies)>,
    /// The entries in the slow log.
    pub slowlog_length: usize,
}

/// A summary that is cheap enough to sample all the time.
#[derive(Debug)]
pub struct Load {
    /// The latencies of read-only data commands.
    pub reads: Latencies,
    /// The latencies of the other data commands.
    pub writes: Latencies,
    /// The bytes received from clients.
    pub input_bytes: u64,
    /// The bytes sent to clients.
    pub output_bytes: u64,
    /// The memory that this node's replicas use.
    pub memory_bytes: u64,
    /// The resident memory of the process, where the platform reports it.
    pub resident_bytes: Option<u64>,
    /// The connected clients.
    pub clients: usize,
    /// The number of keys in this node's replicas.
    pub keys: usize,
    /// Transactions and locks; `None` with a single shard.
    pub cross_shard: Option<CrossShardStats>,
    /// The error replies.
    pub errors: u64,
    /// The calls of `RESTORE`.
    pub restores: u64,
    /// The CPU time of the process.
    pub cpu: Duration,
    /// The number of log syncs, and their total time in seconds.
    pub syncs: (u64, f64),
    /// The limit on this node's data: `maxmemory`, or else the *memory guard*, the automatic limit that applies without it.
    pub memory_limit_bytes: Option<u64>,
    /// The memory limit of the process.
    pub resident_limit_bytes: Option<u64>,
    /// The state of tiering; `None` if it is off.
    pub tier: Option<runtime::TierStatus>,
    /// The number of reads from the segment files in which tiering keeps cold values, and their total time in seconds.
    pub tier_reads: (u64, f64),
}

impl Server {
    /// Collects the full statistics, including the text of `INFO`.
    pub fn statistics(&self) -> Statistics {
        let shared = self.shared();
        let calls = shared.metrics.totals().calls.into_iter();
        Statistics {
            info: full_info(shared),
            commands: calls
                .map(|(name, totals)| (name, Duration::from_nanos(totals.nanos), totals.latencies))
                .collect(),
            slowlog_length: shared.slowlog.len(),
        }
    }

    /// Sends a sample of this node's load to the others. Returns this node's id, and the samples that have arrived since the last call.
    pub fn exchange_load(&self, sample: &[u8]) -> (NodeId, BTreeMap<NodeId, Vec<u8>>) {
        let shared = self.shared();
        let node = shared.facts.node_id;
        drop(
            shared
                .store()
                .broadcast(&Message::Load(node, sample).encode()),
        );
        (node, std::mem::take(&mut *lock(&shared.peer_loads)))
    }

    /// Samples the node's current load.
    pub fn load(&self) -> Load {
        let shared = self.shared();
        let totals = shared.metrics.totals();
        let (mut reads, mut writes) = <(Latencies, Latencies)>::default();
        for (name, calls) in &totals.calls {
            match engine::by_name(name.as_bytes()) {
                Some(command) if command.spec.flags.contains(Flags::READONLY) => {
                    reads.merge(&calls.latencies);
                }
                Some(_) => writes.merge(&calls.latencies),
                None => {}
            }
        }
        let store = shared.store();
        let (_, syncs, sync_seconds) = METRICS.fsync.read();
        let (_, tier_reads, tier_seconds) = METRICS.tier_read.read();
        let limits = [
            shared.settings.text_of("maxmemory").parse().ok(),
            store.memory_guard_bytes().map(|it| it as u64),
        ];
        let keyspaces: Vec<_> = store.keyspace_metrics().collect();
        Load {
            errors: totals.errors.values().sum(),
            restores: totals
                .calls
                .get("restore")
                .map_or(0, |it| it.latencies.calls()),
            cpu: platform::CpuTime::own().total(),
            syncs: (syncs, sync_seconds),
            tier: store.tier_report(),
            tier_reads: (tier_reads, tier_seconds),
            memory_limit_bytes: limits.into_iter().flatten().find(|it| *it > 0),
            resident_limit_bytes: store.system_memory().limit.map(|it| it.bytes),
            reads,
            writes,
            input_bytes: totals.input_bytes,
            output_bytes: totals.output_bytes,
            memory_bytes: shared.metrics.memory_used().0,
            resident_bytes: platform::Process::current().resident_bytes(),
            clients: shared.clients.len(),
            keys: keyspaces.iter().flat_map(|it| it.keys.values()).sum(),
            cross_shard: (shared.store().shards() > 1).then(|| shared.store().cross_shard_stats()),
        }
    }
}
