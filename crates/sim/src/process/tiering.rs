//! Schedules the spiller and the compactor, which `runtime` gives a thread each, and checks who touches their files.

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use base::{Moment, Rng};
use node::NodeMemory;
use node::dispatch::Storage;
use node::tiering::{Compactor, Hook, Settings, Spiller, Tiering};
use wal::testing::MemDisk;
use wal::{Disk, Snapshots};

use super::Process;
use crate::fault::Effect;
use crate::plan::Temperature;
use crate::scene::Scene;

/// More than any workload stores, and small enough for frequent compactions.
const DISK_LIMIT_BYTES: u64 = 512 << 10;

thread_local! {
    static MAY_USE_DISK: Cell<bool> = const { Cell::new(true) };
}

/// What has happened to the values on disk in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TieringCounts {
    /// The reads by the pool.
    pub fetches: u64,
    /// The steps of compaction that moved values.
    pub compactions: u64,
    /// The flipped bits.
    pub flips: u64,
}

/// Runs `work`. Unless that is allowed, the run fails if it reads or writes a segment.
pub(super) fn with_disk<R>(is_allowed: bool, work: impl FnOnce() -> R) -> R {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            MAY_USE_DISK.set(self.0);
        }
    }
    let _restore = Restore(MAY_USE_DISK.replace(is_allowed));
    work()
}

/// The settings for one start of a node.
pub(super) fn settings(temperature: Temperature, rng: &mut Rng) -> Settings {
    let hook = Hook::new(|access, work| {
        assert!(
            MAY_USE_DISK.get(),
            "a turn or session blocks on a segment: {access:?} ({})",
            Backtrace::capture()
        );
        work();
    });
    let off = Settings {
        hook,
        ..Settings::default()
    };
    let min_bytes = match temperature {
        Temperature::Cold => 0,
        Temperature::Random if rng.per_mille(800) => *rng.pick(&[0, 0, 4, 16]),
        _ => return off,
    };
    Settings {
        disk_limit_bytes: Some(DISK_LIMIT_BYTES),
        min_bytes,
        is_cold: true,
        seed: rng.draw(),
        ..off
    }
}

/// Flips a bit in each segment. Most live values are near the end.
pub fn rot_values(disk: &MemDisk, scene: &mut Scene) {
    let dir = super::start::dirs().values;
    for path in disk
        .list(&dir)
        .unwrap_or_default()
        .iter()
        .map(|it| dir.join(it))
    {
        if let len @ 1.. = disk.contents(&path).len() {
            let reach = len.min(*scene.chance.pick(&[4, 64, len]));
            let offset = len - 1 - scene.chance.index(reach);
            disk.flip(&path, offset, 1 << scene.chance.below(8));
            scene.tiering.flips += 1;
        }
    }
}

pub(super) struct TieringTasks {
    tiering: Arc<Tiering<MemDisk>>,
    memory: Arc<NodeMemory>,
    spiller: Spiller<MemDisk>,
    compactor: Compactor<MemDisk>,
    next_spill: Duration,
    next_compaction: Duration,
}

impl TieringTasks {
    /// `None` if tiering is off.
    pub(super) fn new(
        tiering: &Arc<Tiering<MemDisk>>,
        memory: &Arc<NodeMemory>,
        snapshots: &Arc<Snapshots<MemDisk>>,
    ) -> Option<TieringTasks> {
        tiering.is_on().then(|| TieringTasks {
            tiering: Arc::clone(tiering),
            memory: Arc::clone(memory),
            spiller: Spiller::new(Arc::clone(tiering), Arc::clone(memory)),
            compactor: Compactor::new(Arc::clone(tiering), Arc::clone(snapshots)),
            next_spill: Duration::ZERO,
            next_compaction: Duration::ZERO,
        })
    }

    pub(super) fn due(&self) -> Duration {
        self.next_spill.min(self.next_compaction)
    }

    pub(super) fn run(&mut self, process: &mut Process, now: Duration, scene: &mut Scene) {
        self.tiering.note_format(process.known.format());
        let is_cold = Temperature::of(process.home.machine, process.settings.cold_machine)
            == Temperature::Cold;
        if is_cold && self.tiering.note_memory(self.memory.used_bytes()) {
            self.next_spill = self.next_spill.min(now + scene.chance.millis(0, 2));
        }
        if process.doom.is_none() && now >= self.next_spill {
            // The spiller then takes the time of each state's last entry.
            let moment = Moment {
                wall: base::Timestamp::ZERO,
                monotonic: now,
            };
            let driver = &mut process.driver(scene);
            let wait = self
                .spiller
                .step(moment, driver)
                .inspect_err(|it| driver.fail(it));
            self.next_spill = now
                + wait.unwrap_or_default()
                + scene.chance.millis(0, if is_cold { 2 } else { 300 });
        }
        if process.doom.is_none() && now >= self.next_compaction {
            let before = self.tiering.stats();
            let wait = self.compactor.step(now, &mut process.driver(scene));
            let after = self.tiering.stats();
            scene.tiering.compactions += u64::from(after.compacted_bytes > before.compacted_bytes);
            if after.disk_bytes != before.disk_bytes {
                process.driver(scene).survives(Effect::Compacted);
            }
            self.next_compaction = now + wait + scene.chance.millis(0, 20);
        }
    }
}

#[cfg(test)]
mod tests {
    use node::tiering::Access;

    use super::*;

    #[test]
    #[should_panic(expected = "blocks on a segment")]
    fn a_read_in_a_turn_fails_the_run() {
        let hook = settings(Temperature::Cold, &mut Rng::new(1)).hook;
        with_disk(false, || hook.wrap(Access::Read, &mut || ()));
    }
}
