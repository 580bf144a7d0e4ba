//! Gives a process the plan's [`MemoryLimit`](crate::plan::MemoryLimit), and its spare memory.

use base::Rng;
use node::ProcessUsage;

use super::Process;
use crate::scene::Scene;

/// With scarce memory, a node has one of these amounts free for each period.
const FREE_BYTES: [usize; 4] = [0, 300, 4 << 10, PLENTY_BYTES];
const PLENTY_BYTES: usize = 1 << 40;
const PERIOD_MS: u128 = 400;
/// The process limit that the job gate sees with scarce memory. Its thresholds are far above the sizes of the simulated data.
const GATE_LIMIT_BYTES: u64 = 1 << 30;

impl Process {
    /// The resident memory and the process limit, which is 0 unless the plan has the guard.
    pub(super) fn memory_bytes(&self) -> (usize, usize) {
        match &self.settings.memory {
            Some(limit) if limit.policy.is_none() => (
                self.started.as_ref().map_or(0, |it| it.1.used_bytes()),
                limit.bytes,
            ),
            _ => (1 << 20, 0),
        }
    }

    /// Stands in for the measurement of the process.
    pub(super) fn measure_memory(&self, scene: &Scene) {
        if self.settings.has_scarce_memory {
            let period = (scene.now().as_millis() / PERIOD_MS) as u64;
            let free_bytes = match scene.now() < scene.faults_end {
                true => *Rng::of(self.identity().node.0, period).pick(&FREE_BYTES),
                false => PLENTY_BYTES,
            };
            self.front.port.spare.measured(0, 0, free_bytes);
        }
    }

    /// The measurement for the job gate. With scarce memory it changes at random in each period, until the faults end.
    pub(super) fn process_usage(&self, scene: &Scene) -> ProcessUsage {
        if !self.settings.has_scarce_memory || scene.now() >= scene.faults_end {
            return ProcessUsage::default();
        }
        let period = (scene.now().as_millis() / PERIOD_MS) as u64;
        let mut rng = Rng::of(!self.identity().node.0, period);
        let resident_bytes = rng.below(GATE_LIMIT_BYTES);
        let overhead_bytes = resident_bytes / 4;
        ProcessUsage {
            limit_bytes: Some(GATE_LIMIT_BYTES),
            resident_bytes,
            overhead_bytes,
            rise_bytes: *rng.pick(&[0, 0, overhead_bytes]),
        }
    }

    /// Passes the statuses of all nodes on to the shards, and sets `maxmemory` unless the cluster has it.
    pub(super) fn limit_memory(&mut self) {
        let (Some(limit), Some((_, memory))) = (&self.settings.memory, &self.started) else {
            return;
        };
        memory.note_statuses(self.supervisor.control().statuses());
        if let Some(policy) = &limit.policy
            && self.known.get().get("maxmemory").is_none()
            && self.front.changes.is_empty()
        {
            let changes = [
                ("maxmemory", limit.bytes.to_string()),
                ("maxmemory-policy", policy.clone()),
            ];
            self.change_settings(self.known.shards(), &changes);
        }
    }
}
