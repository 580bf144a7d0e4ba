//! The background task that writes a node's snapshots, one at a time.
//!
//! It works in rounds. [`Snapshotter::plan`] picks the shards of a round: those that were requested, those that failed before, or else the
//! one that [`SnapshotPolicy`] names. The driver then calls [`Snapshotter::step`] until the task is idle. [`Snapshotter::begin`] captures
//! a shard's state at once, and adds that snapshot to the round. A snapshot is written, made durable and recorded in the log, in that
//! order; only then are older ones deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::ShardId;
use shard::{Shard, SnapshotMeta};
use thiserror::Error;
use tracing::{info, warn};
use wal::{Body, Disk, Record, SnapshotError, SnapshotId, SnapshotReader, Snapshots, WalError};

use crate::dispatch::Storage;
use crate::snapshot::{Making, Step, segment_bytes};
use crate::snapshot_policy::SnapshotPolicy;
use crate::tiering::Tiering;
use crate::turn::Order;

/// How often the policy is consulted.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The pause after a failed snapshot, unless the log is full.
const PAUSE: Duration = Duration::from_secs(10);
/// While the log is full, the pause after a failure is at most this multiple of the failed attempts' duration. Retrying is urgent then,
/// because the log may be unable to record votes until a snapshot frees space.
const FULL_LOG_SPACING: u32 = 4;
/// The pause after a round that the policy has started.
const NEXT_LOOK: Duration = Duration::from_millis(10);
/// A snapshot that had to wait for the keyspace takes one extra step per this much waiting. With a single step between two long scripts,
/// it would never finish.
const WAIT_PER_STEP: Duration = Duration::from_millis(4);
/// The extra steps per hold of the keyspace while the snapshot is [urgent](Snapshotter::is_pressing). They also slow down writes, which
/// would otherwise grow the log faster than snapshots shorten it.
const PRESSING_STEPS: u128 = 8;
/// The most additional steps in a row.
const EXTRA_STEPS: u128 = 128;
/// The extra steps also end at this much output, because one step copies a large string whole.
const EXTRA_BYTES: usize = 8 << 20;

/// Why a requested snapshot was not taken.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum SnapshotFailure {
    /// The node has no replica of the shard, or the replica's state is being replaced.
    #[error("this node has no replica of the shard, or it is still catching up")]
    NoReplica,
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
    /// The file could not be written; the message names the path and the cause.
    #[error("{0}")]
    Disk(String),
}

/// The result of [`Snapshotter::step`].
pub enum SnapshotStep {
    /// A snapshot is in progress.
    Working,
    /// The round is done with this shard.
    Done(ShardId, Result<SnapshotId, SnapshotFailure>),
    /// The round is over. The next one is due after this time, or as soon as a snapshot is requested.
    Idle(Duration),
}

enum Stage<D: Disk> {
    /// Not begun. With `reuse`, an existing intact file of the present state is enough.
    Planned {
        reuse: bool,
    },
    /// Begun, but unnecessary if this existing file of the same state proves intact.
    Checking(Making<D>, SnapshotReader<D>),
    Writing(Making<D>),
    Durable(SnapshotId, SnapshotMeta, u64),
}

impl<D: Disk> Stage<D> {
    fn into_making(self) -> Option<Making<D>> {
        match self {
            Stage::Checking(making, _) | Stage::Writing(making) => Some(making),
            Stage::Planned { .. } | Stage::Durable(..) => None,
        }
    }
}

enum Failure {
    Snapshot(SnapshotError),
    Log(WalError),
    /// The replica is gone, or its state was replaced.
    Void,
}

/// The snapshot task of a node: its current round, and the failures to retry.
pub struct Snapshotter<D: Disk> {
    snapshots: Arc<Snapshots<D>>,
    tiering: Arc<Tiering<D>>,
    policy: SnapshotPolicy,
    /// The shards of the round. The first is in progress, since `began`.
    round: BTreeMap<ShardId, Stage<D>>,
    began: Duration,
    /// When the last round ended.
    ended: Duration,
    failed: BTreeSet<ShardId>,
    /// When the last attempt failed, and how long the failed attempts of its round have taken.
    last_failure: (Duration, Duration),
    /// The shard that the policy named for this round.
    due: Option<ShardId>,
}

impl<D: Disk> Snapshotter<D> {
    /// Creates an idle task. The driver's first call is [`Snapshotter::step`].
    pub fn new(
        snapshots: Arc<Snapshots<D>>,
        tiering: Arc<Tiering<D>>,
        policy: SnapshotPolicy,
    ) -> Snapshotter<D> {
        Snapshotter {
            snapshots,
            tiering,
            policy,
            round: BTreeMap::new(),
            began: Duration::ZERO,
            ended: Duration::ZERO,
            failed: BTreeSet::new(),
            last_failure: (Duration::ZERO, Duration::ZERO),
            due: None,
        }
    }

    /// Begins a round; call it only while idle. `wanted` shards get a new file. For `saved` shards, any file of the present state is
    /// enough.
    pub fn plan(
        &mut self,
        wanted: BTreeSet<ShardId>,
        saved: impl IntoIterator<Item = ShardId>,
        driver: &mut impl Storage,
    ) {
        for shard in saved {
            self.round.insert(shard, Stage::Planned { reuse: true });
        }
        if wanted.is_empty() && self.round.is_empty() && self.is_paused(driver) {
            return;
        }
        self.forget_removed(driver);
        let before = self.due.take();
        if wanted.is_empty() {
            // Skip the shard that the policy chose last round: its replica may not have compacted the log yet, so it would only seem
            // due.
            self.due = self
                .due_by_policy(driver)
                .filter(|due| Some(*due) != before);
        }
        let failed = std::mem::take(&mut self.failed);
        for shard in wanted.into_iter().chain(failed).chain(self.due) {
            self.round.insert(shard, Stage::Planned { reuse: false });
        }
    }

    /// Whether it is too early to retry after a failure. This is checked each second, because the log may fill up during the pause.
    fn is_paused(&self, driver: &impl Storage) -> bool {
        if self.failed.is_empty() {
            return false;
        }
        let (failed_at, took) = self.last_failure;
        let pause = match driver.is_disk_full() {
            true => PAUSE.min(took * FULL_LOG_SPACING),
            false => PAUSE,
        };
        // The driver has slept for `LOOK_EVERY` since `ended`, so their sum is the current time.
        self.ended + LOOK_EVERY < failed_at + pause
    }

    /// Whether snapshots are urgent, because the log of a node with cold values grows too fast to keep restarts short. The driver then
    /// pauses less between steps.
    pub fn is_pressing(&self) -> bool {
        self.policy.is_pressing()
    }

    /// The log index of the shard's snapshot, if one has begun and is not done.
    pub fn begun_at(&self, shard: ShardId) -> Option<u64> {
        match self.round.get(&shard)? {
            Stage::Planned { .. } => None,
            Stage::Checking(making, _) | Stage::Writing(making) => Some(making.id().index),
            Stage::Durable(id, ..) => Some(id.index),
        }
    }

    /// Begins a snapshot of the replica's present state at once, replacing the shard's snapshot in this round. Returns its log index.
    ///
    /// # Errors
    /// This node has no replica of the shard, or the replica has no state to save.
    pub fn begin(
        &mut self,
        shard: ShardId,
        now: Duration,
        driver: &mut impl Storage<Disk = D>,
    ) -> Result<u64, SnapshotFailure> {
        let before = self.round.remove(&shard);
        let reuse = !matches!(before, Some(Stage::Planned { reuse: false }));
        let making = driver.between_turns(shard, |replica, keyspace| {
            keyspace.abandon_snapshot();
            Making::begin(replica.filter(|replica| replica.applied() > 0)?, keyspace)
        });
        if let Some(before) = before {
            // Keep the shard in the round: a caller that waits for it must get an outcome even if no snapshot has begun.
            self.round.insert(shard, Stage::Planned { reuse });
            if let Some(Err(error)) = before.into_making().map(|making| making.abandon(None)) {
                warn!(%error, "cannot remove an unfinished snapshot");
            }
        }
        let making = making.ok_or(SnapshotFailure::NoReplica)?;
        driver.reset_replay_cost(shard);
        self.began = now;
        let id = making.id();
        let stage = match self.snapshots.read(id) {
            Ok(file) if reuse => Stage::Checking(making, file),
            _ => Stage::Writing(making),
        };
        self.round.insert(shard, stage);
        Ok(id.index)
    }

    /// Stops reserving disk space for the snapshots of replicas that are gone.
    fn forget_removed(&mut self, driver: &mut impl Storage) {
        if let Ok(files) = self.snapshots.list()
            && (self.policy).retain(|shard| files.iter().any(|id| id.shard == shard))
        {
            driver.with_wal(|wal| wal.leave_free(self.policy.reserve_bytes()));
        }
    }

    fn due_by_policy(&mut self, driver: &mut impl Storage) -> Option<ShardId> {
        let garbage = self.tiering.collect(&self.snapshots);
        self.policy.note_cold(self.tiering.stats().live_bytes);
        // Read this before `with_wal`, which clears the flag if there is a spare segment, even if that segment is too small for the
        // append that has failed.
        let was_full = driver.is_disk_full();
        let (pin, room) = driver.with_wal(|wal| {
            self.policy.note_log(wal.log_bytes(), self.ended);
            (wal.pinned(), wal.room_on_disk())
        });
        if let Some(pin) = pin.filter(|pin| pin.has_snapshot)
            && (self.policy.is_too_long_for_archive(&pin) || !room.fits(2 * room.segment_bytes()))
        {
            driver.order(pin.shard, Order::KeepLog(None));
        }
        let by_size = self.policy.due_by_size(pin, was_full);
        by_size
            .filter(|shard| has_outgrown(*shard, driver))
            .or_else(|| {
                let shards = driver.shards().into_iter();
                SnapshotPolicy::due_by_replay(shards.map(|shard| driver.replay_cost(shard)))
                    .filter(|shard| has_outgrown(*shard, driver))
            })
            .or_else(|| {
                let shards = driver.shards().into_iter();
                let costs =
                    shards.filter_map(|it| Some((*garbage.get(&it)?, driver.replay_cost(it))));
                self.policy.due_by_garbage(costs.collect(), self.ended)
            })
    }

    /// Does the next part of the round. It holds a keyspace only briefly, and never during a write.
    pub fn step(&mut self, now: Duration, driver: &mut impl Storage<Disk = D>) -> SnapshotStep {
        self.tiering.note_snapshotting(!self.round.is_empty());
        let Some((shard, stage)) = self.round.pop_first() else {
            self.ended = now;
            return SnapshotStep::Idle(match self.due {
                _ if !self.failed.is_empty() => LOOK_EVERY,
                // Another shard may pin the log now.
                Some(_) => NEXT_LOOK,
                None if self.is_pressing() => LOOK_EVERY / 20,
                None => LOOK_EVERY,
            });
        };
        let next = match stage {
            Stage::Planned { reuse } => {
                if reuse && let Some(id) = self.current(shard, driver) {
                    return SnapshotStep::Done(shard, Ok(id));
                }
                self.began = now;
                let making = driver.between_turns(shard, |replica, keyspace| {
                    Making::begin(replica.filter(|replica| replica.applied() > 0)?, keyspace)
                });
                // The replay cost can be reset before the snapshot succeeds, because a failed snapshot is retried whatever that cost is.
                driver.reset_replay_cost(shard);
                making.map(Stage::Writing).ok_or(Failure::Void)
            }
            Stage::Checking(making, mut file) => match file.next_chunk() {
                Ok(Some(_)) => Ok(Stage::Checking(making, file)),
                Ok(None) => {
                    let id = making.id();
                    abandon(making, driver);
                    return SnapshotStep::Done(shard, Ok(id));
                }
                Err(_) => Ok(Stage::Writing(making)),
            },
            Stage::Writing(making) => self.write(making, driver),
            Stage::Durable(id, meta, bytes) => match self.mark(id, meta, bytes, driver) {
                Ok(()) => {
                    let (index, millis) = (id.index, (now - self.began).as_millis() as u64);
                    info!(shard = shard.0, index, bytes, millis, "made a snapshot");
                    return SnapshotStep::Done(shard, Ok(id));
                }
                Err(failure) => Err(failure),
            },
        };
        match next {
            Ok(stage) => {
                self.round.insert(shard, stage);
                SnapshotStep::Working
            }
            Err(failure) => {
                if matches!(failure, Failure::Snapshot(_)) {
                    let earlier = self.last_failure.1 * u32::from(!self.failed.is_empty());
                    self.last_failure = (now, earlier + now.saturating_sub(self.began));
                }
                SnapshotStep::Done(shard, Err(self.handle(shard, failure, driver)))
            }
        }
    }

    /// Abandons the snapshots in progress.
    pub fn stop(self, driver: &mut impl Storage) {
        for making in self.round.into_values().filter_map(Stage::into_making) {
            abandon(making, driver);
        }
    }

    /// The id of an existing, intact snapshot of the replica's present state.
    fn current(&self, shard: ShardId, driver: &mut impl Storage) -> Option<SnapshotId> {
        let id = driver.between_turns(shard, |replica, _| {
            let SnapshotMeta { term, index, .. } = replica?.snapshot_meta()?;
            Some(SnapshotId {
                shard,
                replica: replica?.replica(),
                term,
                index,
            })
        })?;
        let mut reader = self.snapshots.read(id).ok()?;
        while reader.next_chunk().ok()?.is_some() {}
        Some(id)
    }

    fn write(
        &self,
        mut making: Making<D>,
        driver: &mut impl Storage<Disk = D>,
    ) -> Result<Stage<D>, Failure> {
        let id = making.id();
        let least = u128::from(self.is_pressing()) * PRESSING_STEPS;
        let step = driver.with_keyspace(id.shard, |keyspace, waited| {
            let extra = least + waited.as_micros() / WAIT_PER_STEP.as_micros();
            let mut steps = (0..=extra.min(EXTRA_STEPS)).map_while(|_| {
                (making.buffered_bytes() < EXTRA_BYTES).then(|| making.step(keyspace))
            });
            steps.find(|step| *step != Step::More).unwrap_or(Step::More)
        });
        let written = match step {
            Step::Void => Err(Failure::Void),
            _ => making.write(&self.snapshots).map_err(Failure::Snapshot),
        };
        if let Err(failure) = written {
            abandon(making, driver);
            return Err(failure);
        }
        if step == Step::More {
            return Ok(Stage::Writing(making));
        }
        let (meta, bytes) = driver.finish_snapshot(making).map_err(Failure::Snapshot)?;
        Ok(Stage::Durable(id, meta, bytes))
    }

    /// Reports a durable snapshot to the log and to its replica.
    fn mark(
        &mut self,
        id: SnapshotId,
        meta: SnapshotMeta,
        bytes: u64,
        driver: &mut impl Storage,
    ) -> Result<(), Failure> {
        let (shard, replica, term, index) = (id.shard, id.replica, id.term, id.index);
        let (body, mut records) = (Body::Snapshot { term, index }, Vec::new());
        Record {
            shard,
            replica,
            body,
        }
        .encode(&mut records);
        // Append only if the replica is unchanged: the log would keep a removed replica's record forever, and a received snapshot may have
        // overtaken this one.
        let mut sets_aside = false;
        let is_current = |here: &Shard| {
            sets_aside = here.awaits_set_aside() && here.committed() == index;
            here.replica() == replica && !here.is_installing() && here.snapshot_index() <= index
        };
        match driver.append_if(shard, records, is_current) {
            // Continue even if the log had no space for the record: `Order::SnapshotMade` lets the replica compact the log, which frees
            // space.
            Some(Ok(()) | Err(WalError::NoSpace { .. })) => {}
            Some(Err(failure)) => return Err(Failure::Log(failure)),
            None => {
                self.snapshots.remove(id).map_err(Failure::Snapshot)?;
                return Err(Failure::Void);
            }
        }
        driver.order(
            shard,
            Order::SnapshotMade {
                replica,
                meta,
                bytes: bytes + segment_bytes(&self.snapshots, id),
            },
        );
        self.snapshots.remove_older(id).map_err(Failure::Snapshot)?;
        self.policy.note_snapshot(shard, bytes);
        driver.with_wal(|wal| wal.leave_free(self.policy.reserve_bytes()));
        if sets_aside {
            let path = self.snapshots.set_aside(id).map_err(Failure::Snapshot)?;
            warn!(shard = shard.0, path = %path.display(), "this replica has committed writes that its leader has lost; saved its state");
            driver.order(shard, Order::SetAside(replica));
        }
        Ok(())
    }

    /// Handles a failure, and returns the error for the callers that wait for the snapshot.
    fn handle(
        &mut self,
        shard: ShardId,
        failure: Failure,
        driver: &mut impl Storage,
    ) -> SnapshotFailure {
        match failure {
            Failure::Void => SnapshotFailure::NoReplica,
            Failure::Log(failure) => {
                driver.fail(&failure);
                SnapshotFailure::Stopping
            }
            Failure::Snapshot(error) => {
                if matches!(error, SnapshotError::NoSpace { .. })
                    && let Err(failure) = driver.with_wal(|wal| wal.give_room())
                {
                    return self.handle(shard, Failure::Log(failure), driver);
                }
                warn!(shard = shard.0, %error, "the snapshot failed; trying again later");
                self.failed.insert(shard);
                SnapshotFailure::Disk(error.to_string())
            }
        }
    }
}

fn has_outgrown(shard: ShardId, driver: &mut impl Storage) -> bool {
    let has_outgrown = driver.between_turns(shard, |replica, _| {
        replica.is_some_and(Shard::has_outgrown_snapshot)
    });
    if !has_outgrown {
        // No entries follow the snapshot, so any recorded replay cost is outdated: the replica was removed, or has caught up by
        // snapshot.
        driver.reset_replay_cost(shard);
    }
    has_outgrown
}

fn abandon<D: Disk>(making: Making<D>, driver: &mut impl Storage) {
    let shard = making.id().shard;
    if let Err(error) = driver.with_keyspace(shard, |keyspace, _| making.abandon(Some(keyspace))) {
        warn!(%error, "cannot remove an unfinished snapshot");
    }
}
