//! Schedules the two background tasks that `runtime` gives a thread each.

use std::sync::Arc;
use std::time::Duration;

use node::transfer::{Input, Settings, Transfers};
use node::{SnapshotPolicy, SnapshotStep, Snapshotter};
use wal::Snapshots;
use wal::testing::MemDisk;

use super::Process;
use crate::scene::Scene;

pub(super) struct Tasks {
    snapshotter: Snapshotter<MemDisk>,
    is_idle: bool,
    next_step: Duration,
    transfers: Transfers<MemDisk>,
    next_poll: Duration,
    /// After new input, how long it takes until the transfers are polled.
    poll_after: Option<Duration>,
}

impl Tasks {
    pub(super) fn new(snapshots: &Arc<Snapshots<MemDisk>>, policy: SnapshotPolicy) -> Tasks {
        let settings = Settings {
            // So that even small states travel in several pieces.
            chunk_bytes: 256,
            ..Settings::default()
        };
        Tasks {
            snapshotter: Snapshotter::new(Arc::clone(snapshots), policy),
            is_idle: false,
            next_step: Duration::ZERO,
            transfers: Transfers::new(Arc::clone(snapshots), settings),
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

    pub(super) fn due(&self) -> Duration {
        self.next_step.min(self.next_poll)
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
        let is_woken = tasks.is_idle && !self.wanted_snapshots.is_empty();
        let is_due = self.doom.is_none() && (is_woken || now >= tasks.next_step);
        if is_due && self.shards.values().any(|host| host.turn.is_applying()) {
            // The thread would wait for the keyspace.
            tasks.next_step = now + scene.chance.millis(1, 20);
        } else if is_due {
            if tasks.is_idle {
                let wanted = std::mem::take(&mut self.wanted_snapshots);
                tasks.snapshotter.plan(wanted, [], &mut self.driver(scene));
            }
            let step = tasks.snapshotter.step(now, &mut self.driver(scene));
            if let SnapshotStep::Done(shard, outcome) = &step {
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
                SnapshotStep::Idle(wait) => (true, now + wait),
                _ => (false, now + scene.chance.millis(0, 20)),
            };
        }
        self.tasks = Some(tasks);
    }
}
