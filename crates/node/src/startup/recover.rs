//! Recovering what a node held.
//!
//! Shards take their snapshots at different times, so all snapshots together can be larger than the node's data ever
//! was. Each is therefore loaded only when the log reaches the first entry after it.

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
use super::{Dirs, LoadError, Loading, OpenError};
use crate::tiering::{self, Tiering};

/// How far a recovery has come; told now and then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// A snapshot is being loaded.
    Snapshot {
        /// Whose.
        shard: ShardId,
        /// How much of it is.
        bytes_read: u64,
        /// How much there is.
        bytes_total: u64,
    },
    /// The log is being replayed.
    Log(wal::Progress),
}

/// What a node holds.
pub struct Recovered<D: Disk> {
    /// The log, open.
    pub wal: Wal<D>,
    /// The folder of snapshots, open.
    pub snapshots: Snapshots<D>,
    /// The values on disk, also if tiering is off.
    pub tiering: Arc<Tiering<D>>,
    pub(super) maxmemory: usize,
    /// The replicas that live here, by shard.
    pub replicas: Vec<RecoveredReplica>,
    /// What was in the log.
    pub log: wal::Recovery,
    /// What of it came after the snapshots.
    pub replayed: Replayed,
    /// Snapshots that were removed because their replicas were, or newer ones are there.
    pub removed: Vec<SnapshotId>,
    /// Replicas that the log did not know to be removed, though later ones of their shards are here. Worth a
    /// warning.
    pub left_behind: Vec<(ShardId, ReplicaId)>,
}

/// A replica that was there.
pub struct RecoveredReplica {
    /// Its part in the Raft group.
    pub shard: Shard,
    /// What it holds.
    pub keyspace: ShardState,
    /// The snapshot it began with and the bytes of that; none if it was never filled.
    pub snapshot: Option<(SnapshotId, u64)>,
}

/// Reads snapshots and log, and removes what is left of replicas that are not here any more. `config`
/// tells what each replica that is found is started with.
///
/// # Errors
/// [`OpenError`]: what is on disk is damaged or cannot be read; the node must not start.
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
    // They are sorted, so the last one of a replica is its newest.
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
            // It may be about a replica of which nothing else is known.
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
            // So that it can be offered to those who lack what the log no longer has.
            shard.note_snapshot(
                &meta,
                bytes + crate::transfer::segment_bytes(&snapshots, id),
            );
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
        // A node must start on a full disk. Its replicas send no entries until a record of theirs is durable.
        Err(WalError::NoRoom { .. }) => {}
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

/// What is known of a replica while the log is read.
enum Found {
    /// It has a snapshot, with that head and so many bytes.
    Filled(Box<(Recovery, SnapshotMeta)>, SnapshotId, u64),
    /// It has none, and the log told no more of it than the last hard state.
    Bare(Option<Body<'static>>),
    /// It cannot be brought back. That is of no importance if it turns out to have been removed.
    Unusable(OpenError),
    /// It was removed.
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

/// Spills from a replica that has grown, and from the others if that is not enough. Gives the replica up if memory runs out.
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
            // Only a replica that was filled comes by these.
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

/// Lets the log forget all replicas of a shard but the last; which ones those were.
///
/// The last one was created, so those before it were removed. The log says so itself, unless its end was
/// lost, as can be where it is not synced before each acknowledgement.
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

/// A replica that was created and never filled, with the vote that it gave.
fn empty(
    config: shard::Config,
    hard_state: Option<Body<'_>>,
    key: Key,
) -> Result<Recovery, OpenError> {
    // The snapshot that fills it brings its own seed.
    let mut recovery = Recovery::unfilled(config, ShardState::new(0));
    if let Some(body) = hard_state {
        recovery
            .record(&body)
            .map_err(|source| unfit(key, source))?;
    }
    Ok(recovery)
}

/// A recovery from the head of a snapshot, without its content yet.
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

/// `store` gets the segments that the snapshot names.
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
