//! Removes deleted data from all files of a node (ADR 61).
//!
//! 1. Each replica applies its log up to a target index. It then waits until its expired keys are swept, and the replies that it keeps
//!    for cross-shard transactions are dropped.
//! 2. All segments of the log and of cold values are *condemned*: nothing more is appended to them, and none is reused.
//! 3. The [`Compactor`](crate::tiering::Compactor) moves the live values out of the condemned segments.
//! 4. New snapshots replace the old ones, and release the condemned segments.
//!
//! The erasure is done when none of those files is left. It waits for a file that a follower, an export or the backup still needs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use base::{Moment, ShardId, Timestamp};
use keyspace::{ShardState, TransactionId};
use shard::Shard;
use thiserror::Error;
use wal::{Disk, Pin, SET_ASIDE, Snapshots, WalError};

use crate::dispatch::Storage;
use crate::snapshotter::SnapshotFailure;
use crate::tiering::Tiering;

/// The reason why an erasure is waiting.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Obstacle {
    /// A replica has not applied its target, or is receiving a snapshot.
    #[error("its replica of shard {} is behind the leader; see PICCOLO STATUS", .0.0)]
    Lag(ShardId),
    /// A replica holds data beside its live keys.
    #[error("shard {} still holds expired keys, the replies of a transaction or the keys of a moving slot", .0.0)]
    Leftovers(ShardId),
    /// Condemned value segments are in use.
    #[error(
        "its values on disk cannot be rewritten: an export or a transfer reads them, \
         tiering.disk_limit is reached, or a file in `values` is damaged or cannot be deleted"
    )]
    Values,
    /// An old snapshot is left.
    #[error("it has an old snapshot of shard {}, whose replica is being replaced", .0.0)]
    Snapshot(ShardId),
    /// A condemned log segment is needed.
    #[error("the continuous backup or a lagging follower still needs the log of shard {}", .0.0)]
    Log(ShardId),
    /// The log cannot switch to a new segment.
    #[error("its disk has no space for a new log segment")]
    Space,
}

/// Why deleted data may be left on a node.
#[derive(Debug, Error)]
pub enum EraseError {
    /// The erasure has made no progress within its timeout.
    #[error(transparent)]
    Stalled(Obstacle),
    /// The data directory holds snapshots that were set aside, which only an operator may remove.
    #[error("`{SET_ASIDE}` in its data directory holds old snapshots; delete them")]
    SetAside,
    /// The node has loaded this file of Redis, and never changes such files.
    #[error("it has loaded {}, which may hold deleted data; delete Redis's files", .0.display())]
    RedisFile(PathBuf),
    /// A file cannot be written or removed, or the node is stopping.
    #[error(transparent)]
    Failed(#[from] SnapshotFailure),
}

/// The result of [`Eraser::step`].
#[derive(Debug)]
pub enum EraseStep {
    /// The next step is due after a short pause.
    Wait,
    /// The next step is due after a snapshot of this shard has been saved.
    Save(ShardId),
    /// No deleted data is left. The numbers identify the local replicas and the snapshots that they last received or started from.
    /// `Eraser::new` accepts them as `earlier`, to skip a repeated erasure.
    Done(Vec<u64>),
}

#[derive(Default)]
struct Replica {
    /// The transactions whose replies the replica still held when it reached its target.
    kept: Option<BTreeSet<TransactionId>>,
    /// The log index from which the replica's state holds no deleted data.
    clean_index: Option<u64>,
}

/// An obstacle, with a number that changes as long as there is progress.
type Waiting = (Obstacle, u64);

/// One erasure on this node, which the driver advances with [`Eraser::step`].
pub struct Eraser {
    targets: Vec<u64>,
    /// The result of `origins`, which changes when a replica is replaced or receives a snapshot. Until the first step, it is the value
    /// with which an earlier erasure with the same targets ended.
    origins: Vec<u64>,
    timeout: Duration,
    began: Option<Timestamp>,
    replicas: BTreeMap<ShardId, Replica>,
    has_condemned: bool,
    waiting: Option<(Waiting, Duration)>,
}

impl Eraser {
    /// Prepares to erase the data that was deleted up to `targets`, one log index per shard. `earlier` is the [result](EraseStep::Done)
    /// of an earlier erasure with these targets, if any: if no replica has been replaced or received a snapshot since, nothing is left
    /// to do. The erasure fails after `timeout` without progress.
    pub fn new(targets: Vec<u64>, earlier: Vec<u64>, timeout: Duration) -> Eraser {
        Eraser {
            targets,
            origins: earlier,
            timeout,
            began: None,
            replicas: BTreeMap::new(),
            has_condemned: false,
            waiting: None,
        }
    }

    /// Advances the erasure as far as is possible now. Blocks on the disk.
    ///
    /// # Errors
    /// Any [`EraseError`] ends the erasure.
    pub fn step<D: Disk>(
        &mut self,
        now: Moment,
        (tiering, snapshots): (&Tiering<D>, &Snapshots<D>),
        driver: &mut impl Storage<Disk = D>,
    ) -> Result<EraseStep, EraseError> {
        let present = origins(driver);
        if present.is_empty() {
            return Err(SnapshotFailure::NoReplica.into());
        }
        if self.began.is_none() && self.origins == present {
            return Ok(EraseStep::Done(present));
        }
        if self.origins != present {
            // Start over: a newly received state may come from a node that has not erased yet.
            (self.origins, self.replicas, self.has_condemned) = (present, BTreeMap::new(), false);
        }
        let began = *self.began.get_or_insert(now.wall);
        if !self.has_condemned {
            for shard in driver.shards() {
                let target = self.targets.get(shard.0 as usize).copied().unwrap_or(0);
                let replica = self.replicas.entry(shard).or_default();
                let waiting = driver.between_turns(shard, |here, state| {
                    replica.settle(here?, state, target, began)
                });
                if let Some(waiting) = waiting {
                    return self.wait(waiting, now);
                }
            }
            let room = driver.with_wal(|wal| wal.room_on_disk());
            check_log(room.condemn_all(), driver)?;
            tiering.condemn_all();
            self.has_condemned = true;
        }
        let has_left = check_log(driver.with_wal(wal::Wal::leave_condemned), driver)?;
        check_log(driver.sync_log(), driver)?;
        let (upkeep, holds_condemned, pin) =
            driver.with_wal(|wal| (wal.upkeep(), wal.holds_condemned(), wal.pinned()));
        check_log(upkeep.map_or(Ok(()), wal::Upkeep::run), driver)?;
        let pin = pin.filter(|_| holds_condemned);

        let pinning = match tiering.collect_condemned(snapshots) {
            Ok(pinning) => pinning,
            Err(live_bytes) => return self.wait((Obstacle::Values, live_bytes), now),
        };
        let disk_failure = |error: wal::SnapshotError| SnapshotFailure::Disk(error.to_string());
        let files = snapshots.list().map_err(disk_failure)?;
        for shard in driver.shards() {
            let clean_index = self.replicas.get(&shard).and_then(|it| it.clean_index);
            let is_old = pinning.contains(&shard)
                || (files.iter())
                    .any(|it| it.shard == shard && clean_index.is_none_or(|at| it.index < at));
            let pin = pin.filter(|it| it.shard == shard && !it.has_snapshot);
            if let Some(step) = self.replace_snapshot(shard, is_old, pin, now, driver)? {
                return Ok(step);
            }
        }
        match pin {
            _ if !has_left => self.wait((Obstacle::Space, 0), now),
            Some(pin) => self.wait((Obstacle::Log(pin.shard), pin.index), now),
            // The purge of the condemned log segment is not durable yet.
            None if holds_condemned => self.wait((Obstacle::Space, 0), now),
            None if snapshots.has_set_aside().map_err(disk_failure)? => Err(EraseError::SetAside),
            None => match snapshots.redis_file() {
                Ok(None) => Ok(EraseStep::Done(self.origins.clone())),
                Ok(Some(path)) => Err(EraseError::RedisFile(path)),
                Err(error) => Err(SnapshotFailure::Disk(error.to_string()).into()),
            },
        }
    }

    /// Returns the next step towards a new snapshot of the shard, or `None` if none is needed. One is needed if the current snapshot
    /// `is_old`, or if the shard's entries keep a condemned log segment alive (`pin`).
    fn replace_snapshot(
        &mut self,
        shard: ShardId,
        is_old: bool,
        pin: Option<Pin>,
        now: Moment,
        driver: &mut impl Storage,
    ) -> Result<Option<EraseStep>, EraseError> {
        if !is_old && pin.is_none() {
            return Ok(None);
        }
        let indexes = driver.between_turns(shard, |here, _| {
            Some((here?.snapshot_index(), here?.snapshot_meta()?.index))
        });
        let Some((saved, applied)) = indexes else {
            return self.wait((Obstacle::Snapshot(shard), 0), now).map(Some);
        };
        if !is_old && pin.is_some_and(|it| applied < it.index) {
            return self.wait((Obstacle::Lag(shard), applied), now).map(Some);
        }
        self.wait((Obstacle::Snapshot(shard), saved), now)?;
        if saved == applied {
            // Force a new file: a plain save would keep the existing one, which names the condemned segments.
            driver.want_snapshot(shard);
        }
        Ok(Some(EraseStep::Save(shard)))
    }

    fn wait(&mut self, waiting: Waiting, now: Moment) -> Result<EraseStep, EraseError> {
        self.waiting.take_if(|(before, _)| *before != waiting);
        let (_, since) = *self.waiting.get_or_insert((waiting, now.monotonic));
        match now.monotonic < since + self.timeout {
            true => Ok(EraseStep::Wait),
            false => Err(EraseError::Stalled(waiting.0)),
        }
    }
}

impl Replica {
    /// Returns what the erasure must wait for at this replica, or `None` once neither its state nor its unwritten entries hold deleted
    /// data.
    fn settle(
        &mut self,
        shard: &Shard,
        state: &ShardState,
        target: u64,
        began: Timestamp,
    ) -> Option<Waiting> {
        let (id, applied) = (shard.id(), shard.applied());
        let is_replaced = shard.incoming().is_some() || shard.is_installing() || !shard.has_state();
        if applied < target || is_replaced {
            return Some((Obstacle::Lag(id), applied.min(target)));
        }
        if self.clean_index.is_none() {
            let replies = &state.kept_replies;
            let kept = (self.kept).get_or_insert_with(|| replies.keys().copied().collect());
            kept.retain(|id| replies.contains_key(id));
            // An import or a lock may keep the expiry sweep from removing these keys.
            if let Some(next) = state.next_expiry().filter(|next| *next <= began) {
                return Some((Obstacle::Leftovers(id), next.millis()));
            }
            if !kept.is_empty() || state.staging.bytes() > 0 {
                let left = kept.len() + state.staging.bytes();
                return Some((Obstacle::Leftovers(id), left as u64));
            }
        }
        // A leader may apply an entry before writing it to its own log. Wait for that write, or deleted data could land in a new
        // segment.
        let persisted = shard.persisted_index();
        (persisted < *self.clean_index.get_or_insert(applied))
            .then_some((Obstacle::Lag(id), persisted))
    }
}

/// For each shard, the id of its local replica and the index of the snapshot that the replica last received or started from.
fn origins(driver: &mut impl Storage) -> Vec<u64> {
    let origin = |here: &Shard| [here.replica().0, here.skipped().1];
    let shards = driver.shards();
    let of = |shard| driver.between_turns(shard, |here, _| here.map_or([0; 2], origin));
    shards.into_iter().flat_map(of).collect()
}

/// Returns whether the log had the space for an operation. Any other failure ends the process.
fn check_log(outcome: Result<(), WalError>, driver: &mut impl Storage) -> Result<bool, EraseError> {
    match outcome {
        Ok(()) => Ok(true),
        Err(WalError::NoSpace { .. }) => Ok(false),
        Err(failure) => {
            driver.fail(&failure);
            Err(SnapshotFailure::Stopping.into())
        }
    }
}
