//! The node's statistics for other front ends, which check permissions themselves. Any thread may read them.

use std::time::Duration;

use commands::Flags;
use runtime::CrossShardStats;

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
    /// The read-only commands on data.
    pub reads: Latencies,
    /// The other commands on data.
    pub writes: Latencies,
    /// From clients.
    pub input_bytes: u64,
    /// To clients.
    pub output_bytes: u64,
    /// Of this node's replicas.
    pub memory_bytes: u64,
    /// Of the process, where the platform reports it.
    pub resident_bytes: Option<u64>,
    /// The connected clients.
    pub clients: usize,
    /// In this node's replicas.
    pub keys: usize,
    /// Transactions and locks; `None` with a single shard.
    pub cross_shard: Option<CrossShardStats>,
}

impl Server {
    /// See [`Statistics`].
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

    /// See [`Load`].
    pub fn load(&self) -> Load {
        let shared = self.shared();
        let totals = shared.metrics.totals();
        let (mut reads, mut writes) = <(Latencies, Latencies)>::default();
        for (name, calls) in &totals.calls {
            match commands::by_name(name.as_bytes()) {
                Some(command) if command.spec.flags.contains(Flags::READONLY) => {
                    reads.merge(&calls.latencies);
                }
                Some(_) => writes.merge(&calls.latencies),
                None => {}
            }
        }
        Load {
            reads,
            writes,
            input_bytes: totals.input_bytes,
            output_bytes: totals.output_bytes,
            memory_bytes: shared.metrics.memory_used().0,
            resident_bytes: platform::Process::current().resident_bytes(),
            clients: shared.clients.len(),
            keys: shared
                .store()
                .keyspace_metrics()
                .map(|keyspace| keyspace.keys.values().sum::<usize>())
                .sum(),
            cross_shard: (shared.store().shards() > 1).then(|| shared.store().cross_shard_stats()),
        }
    }
}
