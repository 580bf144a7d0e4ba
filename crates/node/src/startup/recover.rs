//! Recovers a node's replicas from its snapshots and its log.
//!
//! Shards take their snapshots at different times, so all snapshots together can be larger than the node's data ever was. Each snapshot is
//! therefore loaded only when the replay reaches the first entry after it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::{ReplicaId, ShardId};
use keyspace::ShardState;
use keyspace::tier::Store;
use shard::{Recovery, RecoveryError, Replayed, Shard, SlowEntries, SnapshotMeta};
use wal::{Body, Disk, Record, SnapshotId, Snapshots, Wal, WalError};

use super::fit::Fit;
use super::{Dirs, OpenError};
use crate::snapshot::{LoadError, Loading, segment_bytes};
use crate::tiering::{self, Tiering};

/// The progress of a recovery, which is reported periodically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A snapshot is being loaded.
    Snapshot {
        /// The snapshot's shard.
        shard: ShardId,
        /// The bytes loaded so far.
        bytes_read: u64,
        /// The size of the snapshot.
        bytes_total: u64,
    },
    /// The log is being replayed.
    Log(wal::Progress),
}

/// The result of [`recover`].
pub struct Recovered<D: Disk> {
    /// The open log.
    pub wal: Wal<D>,
    /// The open snapshot directory.
    pub snapshots: Snapshots<D>,
    /// The values on disk. Present even if tiering is off.
    pub tiering: Arc<Tiering<D>>,
    pub(super) maxmemory: usize,
    /// The local replicas, ordered by shard.
    pub replicas: Vec<RecoveredReplica>,
    /// A summary of the log's content.
    pub log: wal::Recovery,
    /// The part of the log that followed the snapshots, and was replayed.
    pub replayed: Replayed,
    /// The snapshots that were deleted, because their replicas were removed or have newer ones.
    pub removed: Vec<SnapshotId>,
    /// Replicas that were dropped because their shards have later replicas here, though the log lacked their removal. The caller should
    /// warn about them.
    pub left_behind: Vec<(ShardId, ReplicaId)>,
}

/// One recovered replica.
pub struct RecoveredReplica {
    /// The replica's Raft state.
    pub shard: Shard,
    /// The replica's data.
    pub keyspace: ShardState,
    /// The snapshot that it was loaded from, and its size; `None` if the replica never received one.
    pub snapshot: Option<(SnapshotId, u64)>,
}

/// Loads the snapshots, replays the log, and deletes the leftovers of removed replicas. `config` supplies the configuration of each
/// replica that is found.
///
/// # Errors
/// The data on disk is damaged or unreadable, and the node must not start.
pub fn recover<D: Disk>(
    disk: &Arc<D>,
    dirs: &Dirs,
    (options, tiering): (wal::Options, tiering::Settings),
    now: Duration,
    config: &mut dyn FnMut(ShardId, ReplicaId) -> shard::Config,
    progress: &mut dyn FnMut(Progress),
    slow: SlowEntries<'_>,
) -> Result<Recovered<D>, OpenError> {
    let snapshots =
        Snapshots::open(Arc::clone(disk), &dirs.snapshots).map_err(OpenError::Snapshots)?;
    if !Wal::exists(&**disk, &dirs.log)? {
        return Err(OpenError::NoLog {
            folder: dirs.log.display().to_string(),
        });
    }
    let skips_damaged_writes = tiering.skips_damaged_writes;
    let fit = Fit::open(disk, dirs, tiering)?;
    let files = snapshots.list().map_err(OpenError::Snapshots)?;
    // The files are sorted, so the last one of a replica is its newest.
    let mut unloaded: BTreeMap<Key, SnapshotId> = files
        .iter()
        .map(|id| ((id.shard, id.replica), *id))
        .collect();
    fit.discount_orphans(&snapshots, unloaded.values().copied());
    let mut found = BTreeMap::new();
    for (&key, &id) in &unloaded {
        let state = match begin(&snapshots, id, config) {
            Ok((recovery, meta, bytes)) => {
                meta.map
                    .as_ref()
                    .inspect(|map| fit.tiering.note_format(map.format()));
                Found::Filled(Box::new((recovery, meta)), id, bytes)
            }
            Err(error) => Found::Unusable(error),
        };
        found.insert(key, state);
    }
    let progress = RefCell::new(progress);
    let report = |step| (progress.borrow_mut())(step);
    let (mut wal, log) = Wal::open(
        Arc::clone(disk),
        &dirs.log,
        options,
        &mut |record: Record<'_>| {
            // Skip records of unknown kinds: one may name a replica that appears nowhere else.
            if matches!(record.body, Body::Other { .. }) {
                return Ok(());
            }
            let key = (record.shard, record.replica);
            if let Body::Entry { index, .. } = record.body
                && unloaded.get(&key).is_some_and(|id| index > id.index)
            {
                unloaded.remove(&key);
                load_among(&mut found, key, &snapshots, &fit, &report);
            }
            let state = found.entry(key).or_insert(Found::Bare(None));
            state.record(key, &record.body, &dirs.snapshots, slow);
            if matches!(record.body, Body::HardState { .. }) {
                relieve(&mut found, key, &fit);
            }
            Ok(())
        },
        &mut |told| report(Progress::Log(told)),
    )?;
    let left_behind = forget_leftovers(&mut found, &mut wal)?;

    let (mut replicas, mut replayed) = (Vec::new(), Replayed::default());
    let mut alive = BTreeMap::new();
    let mut terms = Vec::new();
    for key in unloaded.into_keys() {
        load_among(&mut found, key, &snapshots, &fit, &report);
    }
    for (key, state) in found {
        let (mut recovery, snapshot) = match state {
            Found::Filled(filled, id, bytes) => (filled.0, Some((filled.1, id, bytes))),
            Found::Bare(hard_state) => (empty(config(key.0, key.1), hard_state, key)?, None),
            Found::Unusable(error) => return Err(error),
            Found::Forgotten => continue,
        };
        let Replayed { entries, bytes } = recovery.replayed();
        replayed.entries += entries;
        replayed.bytes += bytes;
        if let Some(body) = recovery.settle().map_err(|source| unfit(key, source))? {
            let (shard, replica) = key;
            Record {
                shard,
                replica,
                body,
            }
            .encode(&mut terms);
        }
        recovery.skip_damaged_writes(skips_damaged_writes);
        let finished = recovery.finish(now);
        let (mut shard, keyspace) = finished.map_err(|source| unfit(key, source))?;
        let snapshot = snapshot.map(|(meta, id, bytes)| {
            // The replica can then offer the snapshot to followers that need purged entries.
            shard.note_snapshot(&meta, bytes + segment_bytes(&snapshots, id));
            (id, bytes)
        });
        alive.insert(key, snapshot.map(|(id, _)| id));
        replicas.push(RecoveredReplica {
            shard,
            keyspace,
            snapshot,
        });
    }

    let maxmemory = fit.finish(&mut replicas)?;
    match wal.append([terms.as_slice()]) {
        // A node must start even if its disk is too full to record the new terms of its sole voters. That is safe, because a replica
        // sends no entries until one of its records is durable.
        Err(WalError::NoSpace { .. }) => {}
        appended => drop(appended?),
    }
    wal.sync()?;

    let mut removed = Vec::new();
    for id in files {
        let kept = alive.get(&(id.shard, id.replica)).copied().flatten();
        if kept != Some(id) {
            snapshots.remove(id).map_err(OpenError::Snapshots)?;
            removed.push(id);
        }
    }
    fit.delete_orphans(&snapshots)?;
    Ok(Recovered {
        tiering: fit.tiering,
        maxmemory,
        wal,
        snapshots,
        replicas,
        log,
        replayed,
        removed,
        left_behind,
    })
}

type Key = (ShardId, ReplicaId);

/// The state of one replica while the log is replayed.
enum Found {
    /// The replica has a snapshot, with this header, id and size.
    Filled(Box<(Recovery, SnapshotMeta)>, SnapshotId, u64),
    /// The replica has no snapshot, and the log holds at most a hard state of it.
    Bare(Option<Body<'static>>),
    /// The replica cannot be recovered. That is an error only if no later record removes it.
    Unusable(OpenError),
    /// The replica was removed.
    Forgotten,
}

/// Loads the content of a replica's snapshot.
fn load_among<D: Disk>(
    found: &mut BTreeMap<Key, Found>,
    key: Key,
    snapshots: &Snapshots<D>,
    fit: &Fit<D>,
    progress: &dyn Fn(Progress),
) {
    if let Some(Found::Filled(filled, id, _)) = found.get_mut(&key) {
        let follow = |step, state: &ShardState| {
            fit.follow(state);
            progress(step);
        };
        match load(snapshots, *id, |named| fit.store(*id, named), &follow) {
            Ok(keyspace) => filled.0.set_keyspace(keyspace),
            Err(error) => drop(found.insert(key, Found::Unusable(error))),
        }
        relieve(found, key, fit);
    }
}

/// Spills from a replica that has grown, and from the others if that is not enough. Marks the replica unusable if memory runs out.
fn relieve<D: Disk>(found: &mut BTreeMap<Key, Found>, key: Key, fit: &Fit<D>) {
    let Some(Found::Filled(filled, ..)) = found.get_mut(&key) else {
        return;
    };
    fit.relieve(key.0, filled.0.keyspace_mut());
    for ((shard, _), other) in found.iter_mut().take_while(|_| fit.has_excess()) {
        if let Found::Filled(filled, ..) = other {
            fit.relieve(*shard, filled.0.keyspace_mut());
        }
    }
    if let Err(error) = fit.tiering.check_ceiling() {
        found.insert(key, Found::Unusable(OpenError::TooLarge(error.to_string())));
    }
}

impl Found {
    fn record(&mut self, key: Key, body: &Body<'_>, folder: &Path, slow: SlowEntries<'_>) {
        match (&mut *self, *body) {
            (Found::Forgotten, _) => {}
            (_, Body::Forget) => *self = Found::Forgotten,
            (Found::Unusable(_), _) => {}
            (Found::Filled(filled, ..), _) => {
                if let Err(source) = filled.0.record_with(body, slow) {
                    *self = Found::Unusable(unfit(key, source));
                }
            }
            (
                Found::Bare(hard_state),
                Body::HardState {
                    term,
                    vote,
                    commit: commit @ 0,
                },
            ) => *hard_state = Some(Body::HardState { term, vote, commit }),
            (Found::Bare(_), Body::Truncate { .. } | Body::Other { .. }) => {}
            // Only a replica that had a snapshot writes these records.
            (
                Found::Bare(_),
                Body::HardState { .. }
                | Body::Entry { .. }
                | Body::Snapshot { .. }
                | Body::Purge { .. },
            ) => {
                *self = Found::Unusable(OpenError::NoSnapshot {
                    shard: key.0,
                    replica: key.1,
                    folder: folder.display().to_string(),
                });
            }
        }
    }
}

/// Records the removal of all replicas of a shard except the last, and returns them.
///
/// The last replica was created, so the earlier ones were removed. The log already says so, unless its tail was lost, which can happen if
/// it is not synced before each acknowledgement.
fn forget_leftovers<D: Disk>(
    found: &mut BTreeMap<Key, Found>,
    wal: &mut Wal<D>,
) -> Result<Vec<Key>, OpenError> {
    let here = found
        .iter()
        .filter(|(_, state)| !matches!(state, Found::Forgotten));
    let last: BTreeMap<ShardId, ReplicaId> = here
        .map(|(&(shard, replica), _)| (shard, replica))
        .collect();
    let mut left_behind = Vec::new();
    let mut records = Vec::new();
    for (&(shard, replica), state) in found {
        if last.get(&shard).is_none_or(|&last| last == replica) || matches!(state, Found::Forgotten)
        {
            continue;
        }
        *state = Found::Forgotten;
        left_behind.push((shard, replica));
        let body = Body::Forget;
        Record {
            shard,
            replica,
            body,
        }
        .encode(&mut records);
    }
    if !records.is_empty() {
        wal.append([records.as_slice()])?;
        wal.sync()?;
    }
    Ok(left_behind)
}

pub(super) fn unfit((shard, replica): Key, source: RecoveryError) -> OpenError {
    if let RecoveryError::Unreadable(_) = source {
        return OpenError::UnreadableValue { shard, source };
    }
    OpenError::Recovery {
        shard,
        replica,
        source,
    }
}

/// Recovers a replica that never received a snapshot, with the vote that it cast.
fn empty(
    config: shard::Config,
    hard_state: Option<Body<'_>>,
    key: Key,
) -> Result<Recovery, OpenError> {
    // The hash seed does not matter: the snapshot that the replica receives brings its own.
    let mut recovery = Recovery::unfilled(config, ShardState::new(0));
    if let Some(body) = hard_state {
        recovery
            .record(&body)
            .map_err(|source| unfit(key, source))?;
    }
    Ok(recovery)
}

/// Begins a recovery from the header of a snapshot, without loading its content.
pub(super) fn begin<D: Disk>(
    snapshots: &Snapshots<D>,
    id: SnapshotId,
    config: &mut dyn FnMut(ShardId, ReplicaId) -> shard::Config,
) -> Result<(Recovery, SnapshotMeta, u64), OpenError> {
    let reader = snapshots
        .read(id)
        .map_err(|error| unreadable(id, error.into()))?;
    let bytes = reader.length();
    let meta = Loading::new(reader)
        .into_meta()
        .map_err(|error| unreadable(id, error))?;
    let recovery = Recovery::new(config(id.shard, id.replica), &meta, ShardState::new(0));
    Ok((recovery, meta, bytes))
}

/// Loads the keyspace of a snapshot. `store` is called with the segments that the snapshot names.
pub(super) fn load<D: Disk>(
    snapshots: &Snapshots<D>,
    id: SnapshotId,
    store: impl FnOnce(&[wal::SegmentRef]) -> Result<Option<Arc<dyn Store>>, OpenError>,
    progress: &dyn Fn(Progress, &ShardState),
) -> Result<ShardState, OpenError> {
    let reader = snapshots
        .read(id)
        .map_err(|error| unreadable(id, error.into()))?;
    let store = store(reader.segments())?;
    let loaded = || {
        let bytes_total = reader.length();
        let mut loading = Loading::with_store(reader, store);
        while loading.step()? {
            let step = Progress::Snapshot {
                shard: id.shard,
                bytes_read: loading.bytes_read(),
                bytes_total,
            };
            loading.partial().inspect(|state| progress(step, state));
        }
        loading.finish()
    };
    let (_, keyspace) = loaded().map_err(|error| unreadable(id, error))?;
    Ok(keyspace)
}

fn unreadable(SnapshotId { shard, index, .. }: SnapshotId, error: LoadError) -> OpenError {
    match error {
        LoadError::File(source) => OpenError::Snapshot { shard, source },
        LoadError::Head(source) => OpenError::SnapshotHead {
            shard,
            index,
            source,
        },
        LoadError::Content(keyspace::SnapshotError::TooLarge(reason)) => {
            OpenError::TooLarge(reason)
        }
        LoadError::Content(source) => OpenError::SnapshotContent {
            shard,
            index,
            source,
        },
    }
}
