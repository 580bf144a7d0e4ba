//! The simulated queues, network and disk behind [`node::dispatch`], with their crash points.

use std::time::Duration;

use base::{ReplicaId, ShardId};
use keyspace::ShardState;
use node::dispatch::{Driver, Input, Storage};
use node::snapshot::Making;
use node::tiering::Keyspaces;
use node::wire::Envelope;
use node::{ControlInput, FromPeer, Order, ReplayCost};
use shard::{Shard, SnapshotMeta};
use wal::testing::MemDisk;
use wal::{SnapshotError, Wal, WalError};

use super::{NodeLog, Process};
use crate::fault::Effect;
use crate::newer;
use crate::planted::Planted;
use crate::scene::Scene;

/// The replay cost of each entry.
const ENTRY_COST: Duration = Duration::from_millis(2);

pub(super) struct SimDriver<'d> {
    process: &'d mut Process,
    scene: &'d mut Scene,
}

impl Process {
    pub(super) fn driver<'d>(&'d mut self, scene: &'d mut Scene) -> SimDriver<'d> {
        let process = self;
        SimDriver { process, scene }
    }
}

impl SimDriver<'_> {
    /// Whether the process is alive after this crash point.
    pub(super) fn survives(&mut self, effect: Effect) -> bool {
        if self.process.doom.is_none()
            && let Some(crash) = self.scene.reach(self.process.home.machine, effect)
        {
            self.process.die_at(crash);
        }
        self.process.doom.is_none()
    }

    fn log(&mut self) -> &mut NodeLog {
        self.process.log.as_mut().expect("the shards have started")
    }
}

impl Driver for SimDriver<'_> {
    fn shards(&self) -> Vec<ShardId> {
        self.process.shards.keys().copied().collect()
    }

    fn deliver(&mut self, shard: ShardId, mut message: FromPeer) {
        let limit = self
            .process
            .settings
            .storage
            .inbox_bytes(self.scene.now() < self.scene.faults_end);
        let Some(host) = self.process.host_of(shard) else {
            if let Some(refusal) = message.refusal_before_start(shard) {
                self.send(refusal);
            }
            return;
        };
        if self.scene.has(Planted::NoElectionBackoff)
            && let FromPeer::Raft { bytes, .. } = &message
            && bytes.starts_with(&crate::planted::VOTE)
            && self.scene.now() > host.term_since + host.turn.config().election
        {
            return;
        }
        if self.scene.has(Planted::QuarantineBlocksElections)
            && let FromPeer::Raft { bytes, .. } = &message
            && bytes.starts_with(&crate::planted::PRE_VOTE)
            && host.turn.shard().is_some_and(shard::Shard::is_quarantined)
        {
            return;
        }
        if self.scene.has(Planted::ClampedCommit)
            && let (FromPeer::Raft { bytes, .. }, Some(replica)) = (&mut message, host.turn.shard())
        {
            crate::planted::clamp_commit(bytes, replica.last_index());
        }
        if let Some(refusal) = self.process.inputs(shard).admit(shard, message, limit) {
            self.send(refusal);
        }
    }

    fn order(&mut self, shard: ShardId, mut order: Order) {
        if let Order::Install { meta, keyspace, .. } = &mut order {
            let (m, id, index) = (self.process.home.machine.0, shard.0, meta.index);
            self.scene
                .note(|| format!("m{m} received a snapshot of shard {id} at entry {index}"));
            if self.survives(Effect::SnapshotPlaced)
                && self.scene.has(Planted::SnapshotWithoutContent)
            {
                let stamp = keyspace.stamp();
                **keyspace = ShardState::new(0);
                keyspace.set_stamp(stamp);
            }
            if self.scene.has(Planted::LocksNotInSnapshot) {
                super::steps::lose_locks(keyspace);
            }
        }
        if let Some(host) = self.process.host_of(shard) {
            host.inputs.orders.push(order);
            self.process.due.insert(shard);
        }
    }

    fn control(&mut self, input: ControlInput) {
        self.process.control_inputs.push_back(input);
    }

    fn transfer(&mut self, input: Input) {
        if let Some(tasks) = &mut self.process.tasks {
            tasks.queue(input, self.scene);
        }
    }

    fn want_snapshot(&mut self, shard: ShardId) {
        self.process.wanted_snapshots.insert(shard);
    }

    fn send(&mut self, envelope: Envelope) -> bool {
        self.scene.network.traffic.count(&envelope);
        self.survives(Effect::Sent) && self.process.peers.send(envelope)
    }

    fn purge_log(&mut self, shard: ShardId, replica: ReplicaId, index: u64) {
        // A purge begins with a sync.
        if self.process.doom.is_none() && self.scene.hang_of(self.process.home.machine).is_none() {
            self.log().purge(shard, (replica, index));
        }
    }
}

impl Keyspaces for SimDriver<'_> {
    fn keyspaces(&self) -> Vec<ShardId> {
        self.shards()
    }

    fn peek_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&ShardState) -> R,
    ) -> Option<R> {
        let host = self.process.host(shard);
        (!host.turn.is_applying()).then(|| work(&host.keyspace))
    }

    fn try_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState) -> R,
    ) -> Option<R> {
        let host = self.process.host(shard);
        (!host.turn.is_applying() && host.job.is_none()).then(|| work(&mut host.keyspace))
    }

    fn ask_for_snapshot(&mut self, shard: ShardId) {
        self.want_snapshot(shard);
    }
}

impl Storage for SimDriver<'_> {
    type Disk = MemDisk;

    fn between_turns<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(Option<&Shard>, &mut ShardState) -> R,
    ) -> R {
        let host = self.process.host(shard);
        work(host.turn.shard(), &mut host.keyspace)
    }

    fn with_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState, Duration) -> R,
    ) -> R {
        work(&mut self.process.host(shard).keyspace, Duration::ZERO)
    }

    fn replay_cost(&self, shard: ShardId) -> ReplayCost {
        let host = &self.process.shards[&shard];
        let applied = host.turn.shard().map_or(0, Shard::applied);
        ReplayCost {
            shard,
            replay: ENTRY_COST * applied.saturating_sub(host.replay_from) as u32,
            memory_bytes: host.keyspace.memory_used() as u64,
        }
    }

    fn reset_replay_cost(&mut self, shard: ShardId) {
        let host = self.process.host(shard);
        host.replay_from = host.turn.shard().map_or(0, Shard::applied);
    }

    fn finish_snapshot(
        &mut self,
        making: Making<Self::Disk>,
    ) -> Result<(SnapshotMeta, u64), SnapshotError> {
        let id = making.id();
        let (meta, mut bytes) = making.finish()?;
        if self.scene.newer.has(self.process.home.machine)
            && let Some(snapshots) = &self.process.snapshots
        {
            bytes = newer::snapshot(snapshots, id)?;
        }
        self.survives(Effect::SnapshotPlaced);
        Ok((meta, bytes))
    }

    fn append_if(
        &mut self,
        shard: ShardId,
        mut records: Vec<u8>,
        check: impl FnOnce(&Shard) -> bool,
    ) -> Option<Result<(), WalError>> {
        check(self.process.host(shard).turn.shard()?).then(|| {
            let judged = self.scene.witness.records(&records);
            self.scene.judge(judged);
            self.log().append(&mut records).map(drop)
        })
    }

    fn with_wal<R>(&mut self, work: impl FnOnce(&mut Wal<Self::Disk>) -> R) -> R {
        self.log().with_wal(work)
    }

    fn sync_log(&mut self) -> Result<(), WalError> {
        self.log().sync()
    }

    fn is_disk_full(&self) -> bool {
        self.process.log_is_full()
    }

    fn fail(&mut self, failure: &WalError) {
        self.log().fail(failure);
    }
}
