//! The metrics of the whole node: the sums over its cores and replicas, and the rates derived from them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::{Clock, Timestamp, lock};
use keyspace::{ScriptCalls, ShardState};
use runtime::{Store, SystemClock};

use super::rate::Rate;
use super::{Stats, Totals};
use crate::clients::memory::ClientMemory;

/// Aggregates the counters of a node's cores and replicas.
pub(crate) struct Metrics {
    store: Arc<Store>,
    clients: Arc<ClientMemory>,
    pub(crate) cores: Vec<Arc<Stats>>,
    /// The commands called by those scripts of this node's clients that were forwarded to another node or ran as transactions. The calls of
    /// all other scripts are counted in the keyspace on which they ran.
    pub(crate) script_calls: Mutex<ScriptCalls>,
    pub(crate) usage: super::workload::NodeUsage,
    /// The totals at the last `CONFIG RESETSTAT`.
    at_reset: Mutex<Totals>,
    /// The rates of commands, input bytes and output bytes.
    rates: Mutex<[Rate; 3]>,
    /// The highest sampled memory use of the data.
    pub(crate) memory_peak: AtomicU64,
}

impl Metrics {
    pub(crate) fn new(
        store: &Arc<Store>,
        clients: &Arc<ClientMemory>,
        started: Timestamp,
    ) -> Metrics {
        Metrics {
            store: Arc::clone(store),
            clients: Arc::clone(clients),
            cores: (0..=store.cores()).map(|_| Arc::default()).collect(),
            script_calls: Mutex::default(),
            usage: super::workload::NodeUsage::default(),
            at_reset: Mutex::default(),
            rates: Mutex::new([Rate::new(started); 3]),
            memory_peak: AtomicU64::new(0),
        }
    }

    /// The totals since the start or the last reset.
    pub(crate) fn totals(&self) -> Totals {
        let reset = lock(&self.at_reset);
        self.all_totals(true).since(&reset)
    }

    /// The same with [`Totals::calls`] empty, in a time that does not grow with the number of commands in use.
    pub(crate) fn totals_without_calls(&self) -> Totals {
        let reset = lock(&self.at_reset);
        self.all_totals(false).since(&reset)
    }

    /// Applies `CONFIG RESETSTAT`.
    pub(crate) fn reset(&self) {
        self.cores.iter().for_each(|stats| stats.reset_errors());
        *lock(&self.at_reset) = self.all_totals(true);
        self.store.reset_lazy_frees();
        self.store.defrag.reset_stats();
        self.store.reset_cross_shard_stats();
    }

    /// The recent commands, input bytes and output bytes per second.
    pub(crate) fn rates(&self) -> [u64; 3] {
        let now = SystemClock.now();
        let counts = Stats::traffic(self.cores.iter().map(|stats| &**stats));
        let mut rates = lock(&self.rates);
        std::array::from_fn(|index| rates[index].sample(now, counts[index]))
    }

    fn all_totals(&self, with_calls: bool) -> Totals {
        let mut totals = Totals::of(self.cores.iter().map(|stats| &**stats), with_calls);
        totals.evicted_clients = self.clients.evicted();
        for keyspace in self.store.keyspace_metrics() {
            let lookups = keyspace.lookups;
            totals.hits += lookups.hits;
            totals.misses += lookups.misses;
            totals.expired += keyspace.expired_keys;
            totals.expired_fields += keyspace.expired_fields;
            totals.evicted += keyspace.evicted_keys;
            totals.add_script_calls(&lock(&keyspace.script_calls), with_calls);
        }
        totals.add_script_calls(&lock(&self.script_calls), with_calls);
        totals
    }

    /// Brings [`Metrics::usage`] up to date.
    pub(crate) fn collect_samples(&self) {
        let samplers = self.cores.iter().map(|core| &core.samplers);
        self.usage.collect(samplers, &self.store);
    }

    /// The current and the peak memory use of the data.
    pub(crate) fn memory_used(&self) -> (u64, u64) {
        let used = self
            .store
            .keyspace_metrics()
            .map(|keyspace| keyspace.memory_used as u64)
            .sum();
        let peak = self.memory_peak.fetch_max(used, Ordering::Relaxed);
        (used, peak.max(used))
    }

    /// The memory use of empty shards.
    pub(crate) fn memory_at_start(&self) -> u64 {
        (size_of::<ShardState>() * self.store.shards()) as u64
    }
}
