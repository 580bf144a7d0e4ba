//! Runs with values on disk. Of any three machines in a row one is cold, one hot and one random.

use std::time::Duration;

use base::Rng;

use super::{Plan, SyncMode};
use crate::fault::{Death, Effect, Fault};
use crate::network::Machine;

/// Where a machine keeps its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Temperature {
    /// Every value spills at once.
    Cold,
    /// Tiering is off.
    Hot,
    /// Each start draws whether tiering is on and which values spill, and spills come at random times.
    Random,
}

impl Temperature {
    /// That of a machine, given [`Plan::cold_machine`].
    pub fn of(machine: Machine, cold: Option<Machine>) -> Temperature {
        match cold.map(|cold| (machine.0 + 3 - cold.0) % 3) {
            Some(0) => Temperature::Cold,
            Some(1) => Temperature::Random,
            _ => Temperature::Hot,
        }
    }
}

impl Plan {
    /// The same with tiering, power cuts during compaction, and in some runs a full disk or flipped bits in segments.
    #[must_use]
    pub fn with_tiering(mut self) -> Plan {
        let mut rng = Rng::of(self.seed, 170);
        let machine = Machine(rng.below(self.founders.min(3).into()) as u8);
        self.cold_machine = Some(machine);
        // These plans limit how many machines may fail at once.
        if self.spares_majority || self.progress.is_some() {
            return self;
        }
        let mut faults = vec![Fault::Snapshot { machine }];
        if rng.per_mille(500) {
            faults.push(Fault::CrashAt {
                machine,
                effect: Effect::Compacted,
                after: rng.below(6) as u8,
                death: Death::PowerCut,
                down: rng.millis(100, 1_500),
            });
        }
        if rng.per_mille(150) {
            let lasts = rng.millis(200, 2_000);
            faults.push(Fault::DiskFull { machine, lasts });
        }
        if self.survives_damage() && rng.per_mille(700) {
            faults.extend(vec![Fault::ValueRot { machine }; 3]);
        }
        for fault in faults {
            let latest = self.turmoil.1 - fault.lasts() - Duration::from_millis(1);
            (self.faults).push((rng.between(self.turmoil.0, latest), fault));
        }
        self.faults.sort_by_key(|(at, _)| *at);
        self
    }

    /// Whether each shard keeps an intact majority when one machine's values are damaged.
    fn survives_damage(&self) -> bool {
        let loses_copy = |it: &Fault| it.takes_a_disk() || matches!(it, Fault::Replicas { .. });
        self.founders >= 3
            && self.replicas >= 3
            && self.storage.mode == SyncMode::Always
            && self.disaster.is_none()
            && !self.faults.iter().any(|(_, fault)| loses_copy(fault))
    }
}
