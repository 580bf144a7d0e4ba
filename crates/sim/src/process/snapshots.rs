//! Schedules the two background tasks that `runtime` gives a thread each.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::ShardId;
use node::dispatch::Input;
use node::tiering::Tiering;
use node::transfer::{Settings, Transfers};
use node::{SnapshotFailure, SnapshotPolicy, SnapshotStep, Snapshotter};
use wal::testing::MemDisk;
use wal::{SnapshotReader, Snapshots};

use super::Process;
use super::tiering::TieringTasks;
use crate::scene::Scene;

/// Where a future finds an outcome.
pub(super) type Slot<T> = Rc<RefCell<Option<T>>>;
/// The index and the file of a durable snapshot.
pub(super) type Written = Result<(u64, SnapshotReader<MemDisk>), SnapshotFailure>;
/// The index of a snapshot that has begun, and its pin; `None` if an earlier one is pinned.
type Begun = Result<Option<(u64, Slot<Written>)>, SnapshotFailure>;

pub(super) struct Tasks {
    /// The saves that wait for the next round, and for this one.
    requests: BTreeMap<ShardId, Vec<Slot<Written>>>,
    waiters: BTreeMap<ShardId, Vec<Slot<Written>>>,
    beginnings: VecDeque<(ShardId, u64, Slot<Begun>)>,
    /// No snapshot replaces one for which a capture waits.
    pins: BTreeMap<ShardId, Vec<Slot<Written>>>,
    snapshotter: Snapshotter<MemDisk>,
    tiering: Option<TieringTasks>,
    is_idle: bool,
    next_step: Duration,
    transfers: Transfers<MemDisk>,
    next_poll: Duration,
    /// After new input, how long it takes until the transfers are polled.
    poll_after: Option<Duration>,
}

impl Tasks {
    pub(super) fn new(
        snapshots: &Arc<Snapshots<MemDisk>>,
        tiering: &Arc<Tiering<MemDisk>>,
        memory: &Arc<node::NodeMemory>,
        policy: SnapshotPolicy,
    ) -> Tasks {
        let settings = Settings {
            // So that even small states travel in several pieces.
            chunk_bytes: 256,
            ..Settings::default()
        };
        Tasks {
            requests: BTreeMap::new(),
            waiters: BTreeMap::new(),
            beginnings: VecDeque::new(),
            pins: BTreeMap::new(),
            snapshotter: Snapshotter::new(Arc::clone(snapshots), Arc::clone(tiering), policy),
            tiering: TieringTasks::new(tiering, memory, snapshots),
            is_idle: false,
            next_step: Duration::ZERO,
            transfers: Transfers::new(Arc::clone(snapshots), Arc::clone(tiering), settings),
            next_poll: Duration::MAX,
            poll_after: None,
        }
    }

    pub(super) fn queue(&mut self, input: Input, scene: &mut Scene) {
        self.poll_after = Some(match input {
            Input::Read(..) => scene.chance.millis(0, 20),
            _ => Duration::ZERO,
        });
        let handled = self.transfers.handle(input);
        handled.expect("nodes of one version understand each other");
    }

    pub(super) fn request(&mut self, shard: ShardId) -> Slot<Written> {
        let slot = Slot::default();
        self.requests
            .entry(shard)
            .or_default()
            .push(Rc::clone(&slot));
        slot
    }

    pub(super) fn begin(&mut self, shard: ShardId, index: u64) -> Slot<Begun> {
        let slot = Slot::default();
        self.beginnings.push_back((shard, index, Rc::clone(&slot)));
        slot
    }

    pub(super) fn is_pinned(&self, shard: ShardId) -> bool {
        let mut pins = self.pins.get(&shard).into_iter().flatten();
        pins.any(|pin| Rc::strong_count(pin) > 1)
    }

    pub(super) fn due(&self) -> Duration {
        let tiering = self
            .tiering
            .as_ref()
            .map_or(Duration::MAX, TieringTasks::due);
        self.next_step.min(self.next_poll).min(tiering)
    }
}

impl Process {
    /// A snapshot of each replica is made.
    pub(crate) fn make_snapshots(&mut self) {
        self.wanted_snapshots.extend(self.shards.keys());
    }

    pub(super) fn run_tasks(&mut self, now: Duration, scene: &mut Scene) {
        let Some(mut tasks) = self.tasks.take() else {
            return;
        };
        if let Some(delay) = tasks.poll_after.take() {
            tasks.next_poll = tasks.next_poll.min(now + delay);
        }
        if now >= tasks.next_poll {
            let due = tasks.transfers.poll(now, &mut self.driver(scene));
            tasks.next_poll = due.unwrap_or(Duration::MAX);
        }
        if let Some(tiering) = &mut tasks.tiering {
            tiering.run(self, now, scene);
        }
        let is_asked = !tasks.requests.is_empty() || !tasks.beginnings.is_empty();
        let is_woken = tasks.is_idle && (is_asked || !self.wanted_snapshots.is_empty());
        let is_due = self.doom.is_none() && (is_woken || now >= tasks.next_step);
        if is_due && self.shards.values().any(|host| host.turn.is_applying()) {
            // The thread would wait for the keyspace.
            tasks.next_step = now + scene.chance.millis(1, 20);
        } else if let Some((shard, index, slot)) = tasks.beginnings.pop_front_if(|_| is_due) {
            let at = match tasks.snapshotter.begun_at(shard) {
                Some(at) if at >= index => Ok(Some(at)),
                Some(_) if tasks.is_pinned(shard) => Ok(None),
                _ => (tasks.snapshotter.begin(shard, now, &mut self.driver(scene))).map(Some),
            };
            let pinned = |at| {
                let pin = Slot::default();
                tasks.pins.entry(shard).or_default().push(Rc::clone(&pin));
                (at, pin)
            };
            slot.replace(Some(at.map(|at| at.map(pinned))));
            (tasks.is_idle, tasks.next_step) = (false, now + scene.chance.millis(0, 20));
        } else if is_due {
            if tasks.is_idle {
                let wanted = std::mem::take(&mut self.wanted_snapshots);
                tasks.waiters = std::mem::take(&mut tasks.requests);
                let saved = tasks.waiters.keys().copied();
                tasks
                    .snapshotter
                    .plan(wanted, saved, &mut self.driver(scene));
            }
            let step = tasks.snapshotter.step(now, &mut self.driver(scene));
            if let SnapshotStep::Done(shard, outcome) = &step {
                let waiters = [tasks.waiters.remove(shard), tasks.pins.remove(shard)];
                for waiter in waiters.into_iter().flatten().flatten() {
                    waiter.replace(Some(outcome.clone().and_then(|id| {
                        let files = self.snapshots.as_ref().expect("the shards have started");
                        let reader = files
                            .read(id)
                            .map_err(|it| SnapshotFailure::Disk(it.to_string()))?;
                        Ok((id.index, reader))
                    })));
                }
                if let Ok(id) = outcome {
                    scene.witness.calls.snapshot(*shard, id.index);
                }
                let (m, shard) = (self.home.machine.0, shard.0);
                scene.note(|| match outcome {
                    Ok(id) => format!(
                        "m{m} made a snapshot of shard {shard} at entry {}",
                        id.index
                    ),
                    Err(error) => format!("m{m} cannot make a snapshot of shard {shard}: {error}"),
                });
            }
            (tasks.is_idle, tasks.next_step) = match step {
                SnapshotStep::Idle(_) if !tasks.requests.is_empty() => (true, now),
                SnapshotStep::Idle(wait) => (true, now + wait),
                _ => (false, now + scene.chance.millis(0, 20)),
            };
        }
        self.tasks = Some(tasks);
    }
}
