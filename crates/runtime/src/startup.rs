//! Starts a node's store: runs [`node::startup`] on the real disk, and then starts the threads.

pub(crate) mod crashes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::{Clock, NodeId, Rng};
use cluster_map::ClusterMap;
use node::UnsyncedMarker;
use node::startup::{self, Dirs, Progress, Recovered};
use node::{LogLimits, NodeLog, NodeMemory, SnapshotPolicy, TurnConfig};
use shard::Shard;
use thiserror::Error;
use tracing::{info, warn};
use wal::RealDisk;

use crate::clock::SystemClock;
use crate::log::LogWriter;
use crate::snapshots::SnapshotThreads;
use crate::snapshots::saves::Saves;
use crate::startup::crashes::Crashes;
use crate::store::cells::Cells;
use crate::store::{Running, Store};

/// A startup that takes longer than this logs its progress at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The node's data cannot be opened.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The files are damaged, cannot be read or written, or have unexpected content.
    #[error(transparent)]
    Data(#[from] startup::OpenError),
    /// A thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

/// The replicas and the log that were recovered from a node's disk, before they start.
pub struct Opened {
    pub(crate) recovered: Recovered<RealDisk>,
    marker: UnsyncedMarker<RealDisk>,
    crashes: Arc<Crashes>,
    random: Rng,
    /// How long the replay of the log took, all shards together.
    replay: Duration,
}

impl std::fmt::Debug for Opened {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Opened").finish_non_exhaustive()
    }
}

impl Opened {
    /// The cluster's map as the replica of shard 0 has it, if there is one here.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.recovered.map()
    }
}

impl Store {
    /// Bootstraps this node as an initial member of the cluster with that map: writes the empty state of its replicas, and an empty log.
    /// See [`node::startup::found`].
    ///
    /// # Errors
    /// [`OpenError::Data`] if the files cannot be written.
    pub fn found(
        dirs: &Dirs,
        segment_size_bytes: u64,
        map: &ClusterMap,
        node: NodeId,
    ) -> Result<(), OpenError> {
        let options = wal::Options { segment_size_bytes };
        Ok(startup::found(
            &Arc::new(RealDisk),
            dirs,
            options,
            map,
            node,
        )?)
    }

    /// Prepares this node's directories for joining a cluster. See [`node::startup::join`].
    ///
    /// # Errors
    /// [`OpenError::Data`] if the files cannot be written.
    pub fn join(dirs: &Dirs, segment_size_bytes: u64) -> Result<(), OpenError> {
        let options = wal::Options { segment_size_bytes };
        Ok(startup::join(&Arc::new(RealDisk), dirs, options)?)
    }

    /// Loads the snapshots, and replays the log.
    ///
    /// # Errors
    /// [`OpenError::Data`] if the files are damaged or cannot be read. The node must not start then.
    pub fn open(&self, dirs: &Dirs) -> Result<Opened, OpenError> {
        let config = self.config();
        let mut random = Rng::new(config.random_seed);
        let started = Instant::now();
        let mut logged_at = started;
        // Snapshots are loaded in the middle of the replay. `loading` sums that time, to subtract it from the duration of the replay.
        let (mut loading, mut last_step) = (Duration::ZERO, None);
        let directory = dirs.log.parent().unwrap_or(&dirs.log);
        let crashes = Arc::new(Crashes::open(
            self.directory.get_or_init(|| directory.into()),
        ));
        crashes.follow_panics();
        let options = wal::Options {
            segment_size_bytes: config.segment_size_bytes,
        };
        crate::memory::huge_pages::allow(true);
        let mut recovered = startup::recover(
            &Arc::new(RealDisk),
            dirs,
            (options, self.tiering_settings(random.draw())),
            SystemClock.monotonic(),
            &mut |shard, replica| shard::Config {
                shard,
                replica,
                node: config.node,
                heartbeat: config.heartbeat,
                election: config.election,
                patience: config.patience,
                seed: random.draw(),
                lease: config.lease,
            },
            &mut |progress| {
                if let Progress::Snapshot { shard, .. } = progress
                    && let Some((before, at)) = last_step.replace((shard, Instant::now()))
                    && before == shard
                {
                    loading += at.elapsed();
                }
                if logged_at.elapsed() >= PROGRESS_INTERVAL {
                    logged_at = Instant::now();
                    log_progress(progress);
                }
            },
            &mut |entry, rest| crashes.around(entry, rest),
        )?;
        crate::memory::huge_pages::allow(false);
        let marker = UnsyncedMarker::place(
            &Arc::new(RealDisk),
            dirs,
            &mut recovered.replicas,
            self.fsync(),
            platform::boot_id().as_deref(),
        )?;
        log_recovered(&recovered, started);
        Ok(Opened {
            recovered,
            marker,
            crashes,
            random,
            replay: started.elapsed().saturating_sub(loading),
        })
    }

    /// Starts the shards of the cluster with the recovered replicas, and starts their threads. Any thread calls `on_failure` when the log
    /// can no longer be written. The process must then exit at once.
    ///
    /// # Errors
    /// [`OpenError`] if the replicas or a thread cannot be started.
    ///
    /// # Panics
    /// If it is called twice.
    pub fn start(
        self: &Arc<Store>,
        opened: Opened,
        map: &ClusterMap,
        on_failure: impl Fn(&str) + Send + Sync + 'static,
    ) -> Result<(), OpenError> {
        let Opened {
            mut recovered,
            marker,
            crashes,
            random,
            replay,
        } = opened;
        let config = self.config();
        let mut policy =
            SnapshotPolicy::new(config.snapshot_every_bytes, config.segment_size_bytes);
        let memory = Arc::new(NodeMemory::with_spare(map.shards as usize, &self.spare));
        let limit_bytes = self.detect_memory_limit().map(|it| it.bytes);
        if let Some(bytes) = limit_bytes {
            memory.note_limit(self.config().node, bytes as usize);
        }
        let turn_config = |shard| TurnConfig {
            format: self.format().max(map.format()),
            ..self.turn_config(shard, map.hash_seed, map.shards)
        };
        let shards = recovered.take_shards(map, &memory, &mut policy, turn_config)?;
        let replayed: Vec<bool> = shards
            .iter()
            .map(|(turn, _)| turn.shard().is_some_and(Shard::has_outgrown_snapshot))
            .collect();
        let cells = Cells::new(shards, random);
        for (cell, _) in cells.iter().zip(replayed).filter(|(_, was)| *was) {
            // The replay is not timed per shard, so each replayed shard is charged all of it.
            cell.add_replay_cost(replay);
        }
        self.known.adopt_layout(map);
        let store = Arc::downgrade(self);
        let log = LogWriter::start(
            NodeLog::new(recovered.wal, marker, self.fsync(), LogLimits::default()),
            move |woken| {
                if let Some(store) = store.upgrade() {
                    store.wake(woken);
                }
            },
            on_failure,
        )
        .map_err(OpenError::Thread)?;
        let running = Arc::new(Running {
            memory,
            cells,
            crashes,
            hash_seed: map.hash_seed,
            log,
            tiering: recovered.tiering,
            saves: Saves::default(),
            monitor: node::ProcessMonitor::default(),
            jobs: crate::memory::job_gate::SharedJobGate::default(),
        });
        running.sample_memory(limit_bytes);
        let threads =
            SnapshotThreads::start(Arc::clone(self), Arc::new(recovered.snapshots), policy)
                .map_err(OpenError::Thread)?;
        self.set_running(running, threads);
        crate::Defragmenter::start(self).map_err(OpenError::Thread)
    }
}

fn snapshot_bytes(recovered: &Recovered<RealDisk>) -> u64 {
    let replicas = recovered.replicas.iter();
    replicas
        .filter_map(|replica| Some(replica.snapshot?.1))
        .sum()
}

fn log_progress(progress: Progress) {
    match progress {
        Progress::Snapshot {
            shard,
            bytes_read,
            bytes_total,
        } => {
            let percent = bytes_read * 100 / bytes_total.max(1);
            info!(shard = shard.0, percent, "loading the snapshot");
        }
        Progress::Log(progress) => {
            let percent = progress.bytes_read * 100 / progress.bytes_total.max(1);
            info!(percent, records = progress.records, "replaying the log");
        }
    }
}

fn log_recovered(recovered: &Recovered<RealDisk>, started: Instant) {
    if let Some(torn) = &recovered.log.torn {
        warn!(
            file = %torn.file.display(),
            offset = torn.offset,
            bytes = torn.lost_bytes,
            "truncated a torn tail of the log left by a crash; with storage.fsync = always it held no acknowledged write"
        );
    }
    if recovered
        .replicas
        .iter()
        .any(|replica| replica.shard.suspicion().is_some())
    {
        warn!(
            "unclean stop without storage.fsync = always: the end of the log may be lost, so elections that \
             need this node's vote wait for the other voters; see docs/persistence.md"
        );
    }
    for (shard, replica) in &recovered.left_behind {
        warn!(
            shard = shard.0,
            replica = replica.0,
            "removed a superseded replica"
        );
    }
    for id in &recovered.removed {
        info!(
            shard = id.shard.0,
            replica = id.replica.0,
            index = id.index,
            "removed an obsolete snapshot"
        );
    }
    info!(
        replicas = recovered.replicas.len(),
        snapshot_bytes = snapshot_bytes(recovered),
        entries = recovered.replayed.entries,
        bytes = recovered.replayed.bytes,
        millis = started.elapsed().as_millis() as u64,
        "loaded the snapshots and replayed the log"
    );
}
