//! Direct reads of a replica's keyspace, during which the process may be paused.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use base::{Clock, Format, NodeId, Rng, ShardId, SlotMap, Timestamp};
use coordinator::{Freshness, Replicas, View};
use keyspace::ShardState;

use super::Process;
use crate::clock::MachineClock;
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

/// A process as the coordinator sees it.
pub(super) struct Local<'p> {
    process: &'p Process,
    clock: &'p MachineClock,
    pub(super) scene: &'p Scene,
    /// The shards that were read under a lease, for [`Process::end_read`].
    pub(super) leased: RefCell<Vec<ShardId>>,
}

impl<'p> Local<'p> {
    pub(super) fn new(
        process: &'p Process,
        clock: &'p MachineClock,
        scene: &'p Scene,
    ) -> Local<'p> {
        Local {
            process,
            clock,
            scene,
            leased: RefCell::default(),
        }
    }
}

impl Replicas for Local<'_> {
    type Guard<'r>
        = &'r ShardState
    where
        Self: 'r;
    type Clock = ReadClock;

    fn shards(&self) -> u32 {
        self.process
            .shard_count()
            .filter(|_| self.process.is_serving())
            .unwrap_or(0)
    }

    fn slot_map(&self) -> Rc<SlotMap> {
        Rc::new(self.process.known.slots.get())
    }

    fn unavailable(&self) -> String {
        "the node is starting".into()
    }

    fn format(&self) -> Format {
        self.process.known.format()
    }

    fn leads(&self, shard: ShardId) -> bool {
        self.process
            .shard(shard)
            .is_some_and(|(turn, _)| turn.leads())
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.process.shard(shard)?.0.leader()
    }

    fn is_busy(&self, shard: ShardId) -> bool {
        (self.process.shard(shard)).is_some_and(|(turn, _)| turn.refuses_as_busy())
    }

    fn has_job(&self, shard: ShardId) -> bool {
        (self.process.shard(shard)).is_some_and(|(turn, _)| turn.has_job())
    }

    fn read(&self, shard: ShardId, freshness: Freshness) -> Option<View<'_, Self>> {
        let Local { process, scene, .. } = self;
        let moment = process.clock_limits.correct(self.clock.moment(scene.now()));
        let pause = scene
            .pause_in_read(process.home.machine)
            .unwrap_or_default();
        let clock = ReadClock {
            wall: moment.wall,
            monotonic: Cell::new(moment.monotonic),
            after_pause: self.clock.monotonic(scene.now() + pause),
        };
        let (keyspace, lease) = (process.keyspace(shard)?, &process.shards[&shard].lease);
        match freshness {
            Freshness::Linearizable if process.settings.short_read_bytes == 0 => None,
            Freshness::Linearizable => lease
                .read(keyspace, clock)
                .inspect(|_| self.leased.borrow_mut().push(shard)),
            Freshness::Stale | Freshness::Estimate => Some(lease.read_stale(keyspace, clock)),
        }
    }

    fn random(&self) -> u64 {
        // Transaction ids come from it, so two calls at one moment must differ.
        let draws = &self.process.front.draws;
        draws.set(draws.get() + 1);
        Rng::of(
            self.scene.now().as_nanos() as u64 ^ self.process.home.process << 48,
            draws.get(),
        )
        .draw()
    }
}

impl Process {
    /// The keyspace of a shard, unless a worker is applying entries to it or it was dropped for a snapshot.
    pub(super) fn keyspace(&self, shard: ShardId) -> Option<&ShardState> {
        let host = self.shards.get(&shard)?;
        (!host.turn.is_applying() && !host.keyspace.is_absent).then_some(&host.keyspace)
    }

    /// Takes the pause that struck during a read, and shows the replica to the witness.
    pub(super) fn end_read(&mut self, shard: ShardId, scene: &mut Scene) {
        let machine = self.home.machine;
        self.paused = self
            .paused
            .max(scene.pause_in_read(machine).unwrap_or_default());
        scene.pauses_in_read.remove(&machine);
        if let Some(replica) = self.shards[&shard].turn.shard() {
            let judged = scene.witness.read(replica);
            scene.judge(judged);
        }
    }
}
