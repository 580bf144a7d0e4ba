//! The metrics of the whole node: the sums over its cores and replicas, and what is derived from them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use base::{Clock, Timestamp, lock};
use keyspace::{ScriptCalls, ShardState};
use runtime::{Store, SystemClock};

use super::rate::Rate;
use super::{Stats, Totals};
use crate::clients::memory::ClientMemory;

/// See the module.
pub(crate) struct Metrics {
    store: Arc<Store>,
    clients: Arc<ClientMemory>,
    pub(crate) cores: Vec<Arc<Stats>>,
    /// The calls of this node's scripts that were forwarded or ran as transactions. Keyspaces count those of the others.
    pub(crate) script_calls: Mutex<ScriptCalls>,
    pub(crate) usage: super::workload::NodeUsage,
    /// What had been counted when `CONFIG RESETSTAT` was last called.
    at_reset: Mutex<Totals>,
    /// Of commands, of bytes that come in, and of bytes that go out.
    rates: Mutex<[Rate; 3]>,
    /// The most memory that the data was seen to take.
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
            cores: (0..store.cores()).map(|_| Arc::default()).collect(),
            script_calls: Mutex::default(),
            usage: super::workload::NodeUsage::default(),
            at_reset: Mutex::default(),
            rates: Mutex::new([Rate::new(started); 3]),
            memory_peak: AtomicU64::new(0),
        }
    }

    /// What was counted since the start or the last reset.
    pub(crate) fn totals(&self) -> Totals {
        let reset = lock(&self.at_reset);
        self.all_totals().since(&reset)
    }

    /// Starts to count anew.
    pub(crate) fn reset(&self) {
        self.cores.iter().for_each(|stats| stats.reset_errors());
        *lock(&self.at_reset) = self.all_totals();
        self.store.reset_lazy_frees();
        self.store.defrag.reset_stats();
        self.store.reset_cross_shard_stats();
    }

    /// Commands a second, and bytes a second that come in and go out, lately.
    pub(crate) fn rates(&self) -> [u64; 3] {
        let now = SystemClock.now();
        let counts = Stats::traffic(self.cores.iter().map(|stats| &**stats));
        let mut rates = lock(&self.rates);
        std::array::from_fn(|index| rates[index].sample(now, counts[index]))
    }

    fn all_totals(&self) -> Totals {
        let mut totals = Totals::of(self.cores.iter().map(|stats| &**stats));
        totals.evicted_clients = self.clients.evicted();
        for keyspace in self.store.keyspace_metrics() {
            let lookups = keyspace.lookups;
            totals.hits += lookups.hits;
            totals.misses += lookups.misses;
            totals.expired += keyspace.expired_keys;
            totals.expired_fields += keyspace.expired_fields;
            totals.evicted += keyspace.evicted_keys;
            totals.add_script_calls(&lock(&keyspace.script_calls));
        }
        totals.add_script_calls(&lock(&self.script_calls));
        totals
    }

    /// Brings [`Metrics::usage`] up to date.
    pub(crate) fn collect_samples(&self) {
        let samplers = self.cores.iter().map(|core| &core.samplers);
        self.usage.collect(samplers, &self.store);
    }

    /// The memory that the data takes, and the most that it was seen to take.
    pub(crate) fn memory_used(&self) -> (u64, u64) {
        let used = self
            .store
            .keyspace_metrics()
            .map(|keyspace| keyspace.memory_used as u64)
            .sum();
        let peak = self.memory_peak.fetch_max(used, Ordering::Relaxed);
        (used, peak.max(used))
    }

    /// What the data takes while there is none.
    pub(crate) fn memory_at_start(&self) -> u64 {
        (size_of::<ShardState>() * self.store.shards()) as u64
    }
}
