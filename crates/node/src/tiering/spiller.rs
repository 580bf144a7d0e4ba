//! The background task that spills values to disk, to keep the data of all replicas at the node's memory target.
//!
//! Each shard picks the values to spill with a clock (second-chance) algorithm, in *passes* over its keys. Each step takes one [`Spill`]
//! from a shard that is chosen at random in proportion to its memory, so that all shards complete a pass in about the same time. The
//! task never reads the disk, and never waits for a keyspace that a job (a slow command on the shard's worker thread) holds.

use std::collections::BTreeMap;
use std::io::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use base::{Moment, ShardId, Timestamp, lock};
use keyspace::ShardState;
use keyspace::tier::{Spill, Store};
use tracing::{info, warn};
use wal::{Disk, WalError};

use super::Keyspaces;
use super::Tiering;
use super::store::belongs_to;
use crate::memory::NodeMemory;

/// The longest wait between two steps.
const IDLE: Duration = Duration::from_millis(100);
/// The retry interval while waiting for a job or for compaction, and the interval between measurements of all shards.
const SOON: Duration = Duration::from_millis(2);
/// The pause after a failed write.
const RETRY: Duration = Duration::from_millis(250);
/// Without space, the disk counts as full once compaction has made no progress for this long.
const STALL: Duration = Duration::from_secs(3);
/// While a snapshot that will free segments is being written, the disk does not count as full, for at most this long (plus `STALL`).
const SNAPSHOT_STALL: Duration = Duration::from_secs(30);
/// A node at its limit alternates between full and not full, so its recovery is logged only after it has not been full for this long.
const RELIEF: Duration = Duration::from_secs(30);
/// A pass over a shard's keys is poor if it frees less than the shard's memory divided by this. After two poor passes, the shard is
/// skipped until it has grown by that much.
const POOR_DIVISOR: usize = 128;

#[derive(Default)]
struct Replica {
    used_bytes: usize,
    loaded_bytes: usize,
    /// Values that are written to disk, but not yet updated in the keyspace.
    written: Option<(Spill, Arc<dyn Store>)>,
    /// The steps of the current pass, and the memory that they have freed.
    pass: (u32, usize),
    was_poor: bool,
    /// The timestamp of the last applied entry.
    stamp: Timestamp,
    /// The number of passes that have ended since the state last changed or had anything to spill or drop. After two, at least one
    /// complete pass has found nothing, so the replica is skipped.
    quiet_passes: u8,
    /// The replica is skipped until this time, or until its memory exceeds this size.
    rest: (Duration, usize),
}

impl Replica {
    fn measure(&mut self, state: &ShardState) {
        let before = (self.used_bytes, self.stamp);
        self.stamp = state.stamp();
        (self.used_bytes, self.loaded_bytes) = (state.memory_used(), state.tier.loaded_bytes());
        let has_candidates = state.tier_sums().hot + self.loaded_bytes > 0;
        if has_candidates || before != (self.used_bytes, self.stamp) {
            self.quiet_passes = 0;
        }
        if let Some(store) = &state.tier.store {
            store.excess_bytes(self.used_bytes);
        }
    }

    fn finish(&mut self, shard: ShardId, driver: &mut impl Keyspaces) {
        let Some((mut spill, store)) = self.written.take() else {
            return;
        };
        let finished = driver.try_keyspace(shard, |state| {
            if belongs_to(&*store, state) {
                spill.finish(state);
            }
            self.measure(state);
        });
        self.written = finished.is_none().then_some((spill, store));
    }

    fn end_pass(&mut self, now: Duration, is_cold: bool) {
        let (steps, freed) = std::mem::take(&mut self.pass);
        self.quiet_passes += 1;
        let little = if is_cold {
            0
        } else {
            self.used_bytes / POOR_DIVISOR
        };
        if std::mem::replace(&mut self.was_poor, freed <= little) && self.was_poor {
            self.rest = (now + IDLE + SOON * steps, self.used_bytes + little);
        }
    }
}

/// The spilling task of a node.
pub struct Spiller<D: Disk> {
    tiering: Arc<Tiering<D>>,
    memory: Arc<NodeMemory>,
    replicas: BTreeMap<ShardId, Replica>,
    survey_at: Duration,
    /// After a failed write, when the next one is tried.
    retry_at: Option<Duration>,
    /// While spills have no space: the size of the segments, since when it has been unchanged, and the time of the last progress.
    stalled: Option<(u64, Duration, Duration)>,
    is_full: bool,
    /// When the disk was last full; `None` once the recovery from that has been logged.
    warned_at: Option<Duration>,
}

impl<D: Disk> Spiller<D> {
    /// Creates the task, for a node that has tiering on.
    pub fn new(tiering: Arc<Tiering<D>>, memory: Arc<NodeMemory>) -> Spiller<D> {
        Spiller {
            tiering,
            memory,
            replicas: BTreeMap::new(),
            survey_at: Duration::ZERO,
            retry_at: None,
            stalled: None,
            is_full: false,
            warned_at: None,
        }
    }

    /// Does a bounded amount of work. The next step is due after the returned time, or when the task is [woken](Tiering::note_memory).
    ///
    /// # Errors
    /// A sync has failed, and the node must stop.
    pub fn step(
        &mut self,
        moment: Moment,
        driver: &mut impl Keyspaces,
    ) -> Result<Duration, WalError> {
        let (tiering, now) = (Arc::clone(&self.tiering), moment.monotonic);
        if let Some((path, cause)) = tiering.io.failure.get() {
            return Err(WalError::io("sync", path, Error::other(cause.clone())));
        }
        if !tiering.spills() {
            return Ok(IDLE);
        }
        tiering.wake_bytes.store(usize::MAX, Relaxed);
        if now >= self.survey_at {
            self.survey(now, driver);
        }
        let (used, target) = (
            tiering.used_bytes.load(Relaxed),
            tiering.target_bytes.load(Relaxed),
        );
        let (is_over, is_cold) = (used > target, tiering.settings.is_cold);
        let writes = tiering.spill_room_bytes() > 0 && self.retry_at.is_none_or(|at| at <= now);
        if (is_over || is_cold)
            && let Some(shard) = self.choose(now, writes)
        {
            let _moving = tiering.moving.read();
            self.spill(shard, moment, writes, driver);
            return Ok(Duration::ZERO);
        }
        self.survey_at = now;
        let wake_bytes = match (is_cold, is_over) {
            (true, _) => used,
            (_, true) => used + used / POOR_DIVISOR,
            _ => target,
        };
        tiering.wake_bytes.store(wake_bytes, Relaxed);
        let waits = |it: &Replica| it.written.is_some() || (now..=now + SOON).contains(&it.rest.0);
        let is_waiting =
            self.replicas.values().any(waits) || self.stalled.is_some() && !self.is_full;
        Ok(if is_waiting { SOON } else { IDLE })
    }

    /// Measures the memory of all shard states, and gives a `Store` to any that has none yet.
    fn survey(&mut self, now: Duration, driver: &mut impl Keyspaces) {
        self.survey_at = now + SOON;
        self.tiering.set_target(self.memory.spill_target_bytes());
        for shard in driver.keyspaces() {
            let replica = self.replicas.entry(shard).or_default();
            replica.finish(shard, driver);
            let has_store = driver.peek_keyspace(shard, |state| {
                replica.measure(state);
                state.tier.is_on()
            });
            if has_store == Some(false) {
                driver.try_keyspace(shard, |state| {
                    state
                        .tier
                        .store
                        .get_or_insert_with(|| self.tiering.store(shard));
                    replica.measure(state);
                });
            }
        }
        let is_full = self.lacks_space(now);
        self.is_full = is_full;
        if is_full && self.warned_at.replace(now).is_none() {
            warn!(
                "no space for more values on disk; raise tiering.disk_limit, enlarge the disk or delete data"
            );
        } else if self.warned_at.take_if(|at| now >= *at + RELIEF).is_some() {
            info!("no longer short of space for values on disk");
        }
        self.tiering.report(&self.memory, is_full);
    }

    /// Whether values must spill and cannot, and compaction is not about to help.
    fn lacks_space(&mut self, now: Duration) -> bool {
        let tiering = &self.tiering;
        let is_over = tiering.used_bytes.load(Relaxed) > tiering.target_bytes.load(Relaxed);
        // Forget a failed write that was not retried: no spill has been needed since.
        self.retry_at.take_if(|at| now > *at + STALL);
        if !is_over || tiering.spill_room_bytes() > 0 && self.retry_at.is_none() {
            self.stalled = None;
            return false;
        }
        let bytes = tiering.disk_bytes();
        self.stalled.take_if(|it| it.0 != bytes);
        let (_, since, progress) = self.stalled.get_or_insert((bytes, now, now));
        if tiering.has_garbage.load(Relaxed) && tiering.is_snapshotting.load(Relaxed) {
            *progress = now.min(*since + SNAPSHOT_STALL);
        }
        // The disk counts as full at once if live values fill nearly all the space. Compare with at least the spill limit, not only the
        // current size of the segments, because compaction may have freed space since a write failed.
        let space = bytes.max(tiering.spill_limit_bytes());
        self.is_full || now >= *progress + STALL || tiering.stats().live_bytes >= space - space / 16
    }

    fn choose(&self, now: Duration, writes: bool) -> Option<ShardId> {
        let ready = self.replicas.iter().filter(|(_, it)| {
            it.written.is_none()
                && it.quiet_passes < 2
                && (now >= it.rest.0 || it.used_bytes > it.rest.1)
        });
        let mut weights = ready.map(|(shard, it)| {
            (
                *shard,
                if writes {
                    it.used_bytes
                } else {
                    it.loaded_bytes
                },
            )
        });
        let total: usize = weights.clone().map(|it| it.1).sum();
        let (drawn, mut sum) = (lock(&self.tiering.random).index(total.max(1)), 0);
        weights.find_map(|(shard, weight)| {
            sum += weight;
            (drawn < sum).then_some(shard)
        })
    }

    /// Takes one spill step on a shard. Unless `writes` is set, it only drops loaded copies of cold values.
    fn spill(&mut self, shard: ShardId, moment: Moment, writes: bool, driver: &mut impl Keyspaces) {
        let (now, is_cold) = (moment.monotonic, self.tiering.settings.is_cold);
        let is_urgent = is_cold || !writes || self.tiering.excess_bytes() > 0;
        let replica = self.replicas.entry(shard).or_default();
        let planned = driver.try_keyspace(shard, |state| {
            let (store, loaded) = (state.tier.store.clone()?, state.tier.loaded_bytes());
            let spill = Spill::plan(state, moment.wall.max(state.stamp()), is_urgent);
            replica.measure(state);
            Some((spill, store, loaded.saturating_sub(replica.loaded_bytes)))
        });
        let Some((mut spill, store, mut freed)) = planned.flatten() else {
            replica.rest = (now + SOON, usize::MAX);
            return;
        };
        let ends_pass = spill.ends_pass;
        if writes && spill.has_writes() {
            match spill.write(&*store) {
                Ok(()) => {
                    (self.retry_at, freed) = (None, spill.freed_bytes);
                    replica.written = Some((spill, store));
                    replica.finish(shard, driver);
                }
                Err(error) => {
                    if self.retry_at.replace(now + RETRY).is_none() {
                        warn!(shard = shard.0, %error, "cannot move values to disk; trying again");
                    }
                }
            }
        }
        replica.pass = (replica.pass.0 + 1, replica.pass.1 + freed);
        if ends_pass {
            replica.end_pass(now, is_cold);
        }
    }
}
