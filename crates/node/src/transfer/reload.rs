//! Rebuilds a replica's dropped state from its own snapshot and log, after a received snapshot failed to load.

use std::sync::Arc;
use std::time::Duration;

use base::ShardId;
use keyspace::{LogPosition, ShardState};
use shard::{LogError, Replay, Shard};
use thiserror::Error;
use tracing::{error, info};
use wal::{Disk, SnapshotError, Snapshots};

use crate::dispatch::Storage;
use crate::log_reader::read_committed;
use crate::snapshot::{LoadError, Loading, Unloaded};
use crate::tiering::Tiering;
use crate::turn::Order;

/// The bytes of entries that one step replays.
const STEP_BYTES: usize = 1 << 20;
/// The retry interval while the replay needs entries that were applied, but are not written to the log yet.
const LOG_PAUSE: Duration = Duration::from_millis(100);
/// The wait after the first failure. It doubles with each further failure, up to 256 times this.
const PAUSE: Duration = Duration::from_secs(1);
/// After this many failures the replica is quarantined, so that the cluster replaces it.
const ATTEMPTS: u32 = 3;

#[derive(Debug, Error)]
enum ReloadError {
    #[error(transparent)]
    File(#[from] SnapshotError),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("its snapshot or a log entry is missing")]
    Missing,
    #[error("{0}")]
    Damage(String),
}

enum Stage<D: Disk> {
    Planned,
    Loading(Box<Loading<D>>),
    Replaying(Box<Replay>),
}

/// The rebuilding of one state, in short steps.
pub(super) struct Reload<D: Disk> {
    shard: ShardId,
    unloaded: Unloaded,
    stage: Stage<D>,
    failures: u32,
    /// When the next step is due.
    pub(super) due: Duration,
}

impl<D: Disk> Reload<D> {
    pub(super) fn new(shard: ShardId, unloaded: Unloaded) -> Reload<D> {
        Reload {
            shard,
            unloaded,
            stage: Stage::Planned,
            failures: 0,
            due: Duration::ZERO,
        }
    }

    /// Takes a step if one is due. Returns `true` once the replica has been given its state, or is gone.
    pub(super) fn poll(
        &mut self,
        now: Duration,
        snapshots: &Snapshots<D>,
        tiering: &Arc<Tiering<D>>,
        driver: &mut impl Storage,
    ) -> bool {
        if now < self.due {
            return false;
        }
        let (shard, unloaded) = (self.shard, self.unloaded);
        let is_awaited = |it: &Shard| it.replica() == unloaded.replica && !it.has_state();
        if !driver.between_turns(shard, |replica, _| replica.is_some_and(is_awaited)) {
            return true;
        }
        match self.step(now, snapshots, tiering, driver) {
            Ok(None) => {}
            Ok(Some(state)) => {
                let index = unloaded.position.index;
                info!(shard = shard.0, index, "reloaded the previous state");
                driver.order(shard, Order::Reload(unloaded, Box::new(state)));
                return true;
            }
            Err(error) => {
                error!(shard = shard.0, %error, "cannot reload the replica's previous state; trying again later");
                self.due = now + PAUSE * (1 << self.failures.min(8));
                self.failures += 1;
                if self.failures == ATTEMPTS {
                    driver.order(shard, Order::Quarantine(unloaded.replica));
                }
            }
        }
        false
    }

    fn step(
        &mut self,
        now: Duration,
        snapshots: &Snapshots<D>,
        tiering: &Arc<Tiering<D>>,
        driver: &mut impl Storage,
    ) -> Result<Option<ShardState>, ReloadError> {
        let (owner, last) = ((self.shard, self.unloaded.replica), self.unloaded.position);
        self.stage = match std::mem::replace(&mut self.stage, Stage::Planned) {
            Stage::Planned if last.index == 0 => return Ok(Some(ShardState::new(0))),
            Stage::Planned => {
                let mut files = snapshots.list()?.into_iter();
                let newest =
                    files.rfind(|id| (id.shard, id.replica) == owner && id.index <= last.index);
                let reader = snapshots.read(newest.ok_or(ReloadError::Missing)?)?;
                Stage::Loading(Box::new(tiering.loading(self.shard, reader)?))
            }
            Stage::Loading(mut loading) => match loading.step()? {
                true => Stage::Loading(loading),
                false => {
                    let (meta, state) = loading.finish()?;
                    Stage::Replaying(Box::new(Replay::new(&meta, state)))
                }
            },
            Stage::Replaying(replay) if replay.position == last => return Ok(Some(replay.state)),
            Stage::Replaying(mut replay) => {
                match read_committed(driver, self.shard, (replay.position, last), STEP_BYTES) {
                    Ok(entries) => apply(&mut replay, &entries)?,
                    Err(LogError::Lags) => self.due = now + LOG_PAUSE,
                    Err(LogError::Gone) => return Err(ReloadError::Missing),
                }
                Stage::Replaying(replay)
            }
        };
        Ok(None)
    }
}

fn apply(replay: &mut Replay, entries: &[wal::StoredEntry]) -> Result<(), ReloadError> {
    for entry in entries {
        let (term, index) = (entry.term, entry.index);
        replay.apply(LogPosition { term, index }, &entry.payload);
    }
    replay
        .state
        .tier
        .damage
        .take()
        .map_or(Ok(()), |it| Err(ReloadError::Damage(it.cause)))
}
