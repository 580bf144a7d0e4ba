//! Plans whose clients write several times as much as the nodes may hold.

use std::time::Duration;

use base::Rng;
use serde::{Deserialize, Serialize};

use super::Plan;
use crate::fault::{Fault, Machines};
use crate::network::Machine;
use crate::workload::fill::{Fill, Form};
use crate::workload::{PlannedWork, Work};

/// So many times, several clients write at once.
const BURSTS: u32 = 100;
const CLIENTS: u32 = 4;

/// What bounds the data of each node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLimit {
    /// `maxmemory`, or the process limit from which the guard follows.
    pub bytes: usize,
    /// `maxmemory-policy`; `None` for the guard.
    pub policy: Option<String>,
}

impl MemoryLimit {
    /// Whether such a key may be evicted.
    pub fn evicts(&self, has_ttl: bool) -> bool {
        let policy = self.policy.as_deref().unwrap_or_default();
        policy.starts_with("allkeys") || has_ttl && policy.starts_with("volatile")
    }
}

impl Plan {
    /// The faults of that seed, with a [`MemoryLimit`] and a workload that exceeds it.
    pub fn with_memory_limit(seed: u64) -> Plan {
        const POLICIES: [&str; 6] = [
            "noeviction",
            "allkeys-lru",
            "volatile-lru",
            "allkeys-lfu",
            "volatile-ttl",
            "allkeys-random",
        ];
        let mut rng = Rng::of(seed, 170);
        let mut plan = Plan {
            memory: Some(MemoryLimit {
                bytes: 128 << 10,
                policy: POLICIES.get(seed as usize % 8).map(ToString::to_string),
            }),
            newer: Machines(0),
            disk_bytes: None,
            requests: Vec::new(),
            pipelines: Vec::new(),
            work: Vec::new(),
            ..Plan::generate(seed, rng.per_mille(500), false)
        };
        plan.faults
            .retain(|(_, fault)| !matches!(fault, Fault::Upgrade { .. }));
        for number in 0..BURSTS * CLIENTS {
            let fill = Fill {
                number,
                form: *rng.pick(&[Form::Set, Form::Multi, Form::Script]),
                value_bytes: 1 + rng.below(2_000) as usize,
                // The others always fit, so that a volatile policy has keys to evict.
                has_ttl: number % 25 > 0,
            };
            plan.work.push(PlannedWork {
                at: Duration::from_secs(1) + plan.quiet_end() / BURSTS * (number / CLIENTS),
                client: 600 + number % CLIENTS,
                machine: Machine(rng.below(plan.machines.into()) as u8),
                work: Work::Fill(fill),
            });
        }
        plan
    }
}
