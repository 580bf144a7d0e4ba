//! The fsync modes and backpressure limits of a run, and the power cuts that test them.

use std::time::Duration;

use base::Rng;
use node::{Fsync, Inputs, LogLimits};
use serde::{Deserialize, Serialize};

use super::Plan;
use crate::fault::{Death, DiskFate, Fault, Machines};
use crate::network::Machine;

/// `storage.fsync` across the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncMode {
    /// On all nodes.
    #[default]
    Always,
    /// On all nodes.
    EverySec,
    /// On all nodes.
    Never,
    /// Each start of a node draws its own.
    Mixed,
}

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storage {
    /// When logs are synced.
    pub mode: SyncMode,
    /// Whether a few requests are enough to congest a log or fill an inbox.
    pub small_limits: bool,
}

impl Storage {
    pub(crate) fn draw_fsync(self, rng: &mut Rng) -> Fsync {
        match self.mode {
            SyncMode::Always => Fsync::Always,
            SyncMode::EverySec => Fsync::EverySec,
            SyncMode::Never => Fsync::Never,
            SyncMode::Mixed => *rng.pick(&[Fsync::Always, Fsync::EverySec, Fsync::Never]),
        }
    }

    pub(crate) fn limits(self) -> LogLimits {
        let mut limits = LogLimits {
            // Together they are all that a simulated segment holds.
            reserved_bytes: 3 << 9,
            recovery_bytes: 5 << 9,
            ..LogLimits::default()
        };
        if self.small_limits {
            (limits.part_bytes, limits.congested_bytes) = (256, 128);
        }
        limits
    }

    /// A full inbox refuses requests, which is allowed only during faults.
    pub(crate) fn inbox_bytes(self, during_faults: bool) -> usize {
        match self.small_limits && during_faults {
            true => 128,
            false => Inputs::PEER_BYTES,
        }
    }
}

/// Draws the storage settings of a plan that has its other faults.
pub(super) fn add_to(plan: &mut Plan) {
    let mut rng = Rng::of(plan.seed, 48);
    plan.storage.small_limits = rng.per_mille(200);
    // After a lost disk and a lost tail in one shard, only an operator can accept the loss.
    let loses_disk =
        |fault: &Fault| matches!(fault, Fault::Crash { disk, .. } if *disk != DiskFate::Kept);
    if !rng.per_mille(400) || plan.faults.iter().any(|(_, fault)| loses_disk(fault)) {
        return;
    }
    plan.storage.mode = *rng.pick(&[SyncMode::EverySec, SyncMode::Never, SyncMode::Mixed]);
    let script = power_cuts(plan.founders, &mut rng);
    let lasts = script
        .iter()
        .map(|(at, fault)| *at + fault.lasts())
        .max()
        .unwrap_or_default();
    let (begin, end) = plan.turmoil;
    // A script that does not fit among the other faults follows them.
    let start = match begin + lasts < end {
        true => rng.between(begin, end - lasts),
        false => end,
    };
    plan.turmoil.1 = end.max(start + lasts);
    plan.faults
        .extend(script.into_iter().map(|(at, fault)| (start + at, fault)));
    plan.faults.sort_by_key(|(at, _)| *at);
}

/// A schedule that random faults bring together too rarely.
fn power_cuts(machines: u8, rng: &mut Rng) -> Vec<(Duration, Fault)> {
    let ms = Duration::from_millis;
    let first = rng.below(machines.into()) as u8;
    let [leader, second, third] = [0, 1, 2].map(|step| Machine((first + step) % machines));
    let cut = |machine| Fault::Crash {
        machine,
        death: Death::PowerCut,
        down: ms(200),
        disk: DiskFate::Kept,
    };
    let pause = |machine, lasts| Fault::Pause {
        machine,
        lasts,
        in_read: false,
    };
    let isolate = |machine: Machine, lasts| Fault::Partition {
        side: Machines(1 << machine.0),
        one_way: false,
        lasts,
    };
    let mut faults = vec![(
        ms(0),
        Fault::Lead {
            shard: 0,
            machine: leader,
        },
    )];
    match rng.below(8) {
        // The leader loses writes that only a paused follower has.
        0 | 1 => faults.extend([
            (ms(1_200), isolate(third, ms(1_600))),
            (ms(2_700), pause(second, ms(4_000))),
            (ms(2_700), cut(leader)),
        ]),
        // A deposed leader loses power soon after truncating its log.
        2 | 3 => faults.extend([
            (ms(1_200), isolate(leader, ms(2_000))),
            (rng.millis(3_300, 4_500), cut(leader)),
        ]),
        // All lose power but one, which may stay away until the others have given up on it.
        4..=6 => {
            let survivor = *rng.pick(&[leader, second]);
            let fate = match rng.below(3) {
                0 => cut(survivor),
                1 => pause(survivor, ms(2_000)),
                _ => pause(survivor, rng.millis(21_000, 26_000)),
            };
            let configure = Fault::Configure {
                machine: leader,
                number: 1,
            };
            faults.extend([(rng.millis(1_000, 2_500), configure), (ms(2_500), fate)]);
            let others = (0..machines)
                .map(Machine)
                .filter(|other| *other != survivor);
            faults.extend(others.map(|other| (ms(2_500), cut(other))));
        }
        _ => faults.clear(),
    }
    faults
}
