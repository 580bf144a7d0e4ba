//! Direct reads of a replica's keyspace, during which the process may be paused.

use std::cell::Cell;
use std::time::Duration;

use base::{Clock, ShardId, Timestamp};
use keyspace::Keyspace;
use node::ReadView;

use super::Process;
use crate::clock::MachineClock;
use crate::planted::Planted;
use crate::scene::Scene;

/// The clock of one read. A pending pause strikes after the first check of the lease.
pub(super) struct ReadClock {
    wall: Timestamp,
    monotonic: Cell<Duration>,
    after_pause: Duration,
}

impl Clock for ReadClock {
    fn now(&self) -> Timestamp {
        self.wall
    }

    fn monotonic(&self) -> Duration {
        self.monotonic.replace(self.after_pause)
    }
}

impl Process {
    /// The keyspace of a shard, unless a worker is applying entries to it.
    pub(super) fn keyspace(&self, shard: ShardId) -> Option<&Keyspace> {
        let host = self.shards.get(&shard)?;
        (!host.turn.is_applying()).then_some(&host.keyspace)
    }

    /// The keyspace for linearizable reads, if the lease holds. Call [`Process::end_read`] after them.
    pub(super) fn read(
        &self,
        shard: ShardId,
        clock: &MachineClock,
        scene: &Scene,
    ) -> Option<ReadView<'_, &Keyspace, ReadClock>> {
        if self.settings.short_read_bytes == 0 {
            return None;
        }
        let moment = clock.moment(scene.now());
        let pause = scene.pause_in_read(self.home.machine).unwrap_or_default();
        let ahead_ms = 1_000 * u64::from(scene.has(Planted::ExpiryByOtherClock));
        let clock = ReadClock {
            wall: Timestamp::from_millis(moment.wall.millis() + ahead_ms),
            monotonic: Cell::new(moment.monotonic),
            after_pause: clock.monotonic(scene.now() + pause),
        };
        let keyspace = self.keyspace(shard)?;
        self.shards[&shard].lease.read(keyspace, clock)
    }

    /// Takes the pause that struck during a read, and shows a read that was served to the witness.
    pub(super) fn end_read(&mut self, shard: ShardId, was_served: bool, scene: &mut Scene) {
        let machine = self.home.machine;
        self.paused = scene.pause_in_read(machine).unwrap_or_default();
        scene.pauses_in_read.remove(&machine);
        if was_served && let Some(replica) = self.shards[&shard].turn.shard() {
            let judged = scene.witness.read(replica);
            scene.judge(judged);
        }
    }
}
