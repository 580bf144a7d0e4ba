//! Snapshots on request, and the record of all snapshots that `INFO` and `LASTSAVE` report.
//!
//! A save of the cluster:
//! 1. The leaders name an index for each shard that covers all acknowledged writes.
//! 2. Every reachable node waits until its replicas have applied those, takes their snapshots and syncs its log.
//! 3. It fails if one of them failed, or if some shard was saved nowhere. Nodes of format 1 take no part.
//!
//! Both waits end after `cluster.patience_ms`: a replica without a leader, or far behind, saves what it has.
//!
//! The request is a record (see [`base::field`]) with the list of the indexes, u64 each, in the order of the shards. The answer
//! is a record: the error as a text, empty for none, and the list of the shards that were saved, u32 each.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base::field::{Fields, put_list, put_record, put_text, put_u32, put_u64};
use base::{Clock, NodeId, ShardId, Timestamp};
use meta::DecodeError;
use node::{Copies, SnapshotFailure};
use thiserror::Error;
use tokio::task::JoinSet;
use wal::{RealDisk, SnapshotId, SnapshotReader};

use crate::cell::Cell;
use crate::clock::SystemClock;
use crate::replication::Replication;
use crate::store::{Running, Store};

/// The first byte of the request.
pub(crate) const SAVE: u8 = 33;
/// How often a replica that is behind is checked.
const CHECK_EVERY: Duration = Duration::from_millis(2);

/// A snapshot that is complete and synced.
pub struct DurableSnapshot {
    /// Its replica and the last entry that it covers.
    pub id: SnapshotId,
    /// The open file. It stays readable after a newer snapshot has replaced it.
    pub reader: SnapshotReader<RealDisk>,
}

/// Which nodes save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveScope {
    /// This one.
    Node,
    /// All that are reachable.
    Cluster,
}

/// Why a save is incomplete.
#[derive(Debug, Error)]
pub enum SaveError {
    /// A node failed, for that reason.
    #[error("the save failed on node {0}: {1}")]
    Node(NodeId, String),
    /// No node saved this shard.
    #[error("shard {} was not saved: its replicas are down, catching up or not upgraded yet; see PICCOLO STATUS", .0.0)]
    NoReplica(ShardId),
}

/// The saves and snapshots of this node since its start.
#[derive(Clone, Debug, Default)]
pub struct SaveStatus {
    /// When the last successful save ended, or when automatic snapshots had last covered all replicas.
    pub last_save: Option<Timestamp>,
    /// How often that has happened.
    pub saves: u64,
    /// How long the last requested save took.
    pub last_duration: Option<Duration>,
    /// Since when a requested save is running.
    pub running_since: Option<Instant>,
    /// Whether a background save waits for the one before it.
    pub is_scheduled: bool,
    /// Whether the last save, or the last snapshot of some shard, failed.
    pub has_failed: bool,
    /// The applied log entries that no snapshot covers.
    pub unsaved_entries: u64,
}

/// See [`SaveStatus`].
#[derive(Default)]
pub(crate) struct Saves(Mutex<History>);

#[derive(Default)]
struct History {
    status: SaveStatus,
    /// The requested saves that are running, and whether one of them runs in the background.
    running: usize,
    in_background: bool,
    /// The shards with a snapshot since `status.last_save`, and those whose last one failed.
    saved: BTreeSet<ShardId>,
    failing: BTreeSet<ShardId>,
}

impl Saves {
    fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a save and records its outcome.
    async fn record<T, E>(&self, save: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let started = Instant::now();
        self.lock().begin();
        let outcome = save.await;
        let mut history = self.lock();
        history.end();
        history.status.last_duration = Some(started.elapsed());
        match outcome {
            Ok(_) => history.note_saved(),
            Err(_) => history.status.has_failed = true,
        }
        outcome
    }
}

impl History {
    fn begin(&mut self) {
        self.running += 1;
        self.status.running_since.get_or_insert_with(Instant::now);
    }

    fn end(&mut self) {
        self.running -= 1;
        self.status.running_since.take_if(|_| self.running == 0);
    }

    fn note_saved(&mut self) {
        self.saved.clear();
        self.status.last_save = Some(SystemClock.now());
        self.status.saves += 1;
        self.status.has_failed = false;
    }
}

impl Running {
    /// Records the outcome of a snapshot, whatever it was taken for.
    pub(crate) fn note_snapshot(
        &self,
        shard: ShardId,
        outcome: &Result<SnapshotId, SnapshotFailure>,
    ) {
        let mut history = self.saves.lock();
        match outcome {
            Err(SnapshotFailure::Disk(_)) => history.failing.insert(shard),
            _ => history.failing.remove(&shard),
        };
        let Ok(id) = outcome else { return };
        self.cells[shard.0 as usize].note_snapshot(id.index);
        // Clients poll LASTSAVE for the end of their BGSAVE, so it must not move before.
        if history.running == 0 {
            history.saved.insert(shard);
            let is_saved =
                |cell: &Cell| history.saved.contains(&cell.shard()) || cell.unsaved_entries() == 0;
            if self.cells.iter().all(is_saved) {
                history.note_saved();
            }
        }
    }
}

/// The log index that each shard's snapshot must reach.
pub(crate) fn read_request(request: &[u8]) -> Result<Vec<u64>, DecodeError> {
    let mut targets = Vec::new();
    Fields::of_record(request, "request")?.list("indexes", |it| {
        it.u64("index").map(|index| targets.push(index))
    })?;
    Ok(targets)
}

/// Adds the shards that a node has saved, and returns its error, which is empty for none.
pub(crate) fn read_answer(
    answer: &[u8],
    saved: &mut BTreeSet<ShardId>,
) -> Result<String, DecodeError> {
    let mut fields = Fields::of_record(answer, "save reply")?;
    let error = fields.text("error")?;
    fields.list("shards", |fields| {
        saved.insert(ShardId(fields.u32("shard")?));
        Ok(())
    })?;
    Ok(error)
}

impl Store {
    /// What `INFO persistence` and `LASTSAVE` report.
    pub fn save_status(&self) -> SaveStatus {
        self.running().map_or_else(SaveStatus::default, |running| {
            let history = running.saves.lock();
            SaveStatus {
                has_failed: history.status.has_failed || !history.failing.is_empty(),
                unsaved_entries: running.cells.iter().map(Cell::unsaved_entries).sum(),
                ..history.status
            }
        })
    }

    /// Saves all shards, as the module describes. The future must be run to its end.
    ///
    /// # Errors
    /// [`SaveError`].
    pub async fn save(self: &Arc<Self>, scope: SaveScope) -> Result<(), SaveError> {
        match self.running() {
            Some(running) => {
                running
                    .saves
                    .record(self.coordinate_save(running, scope))
                    .await
            }
            None => Ok(()),
        }
    }

    /// Starts a save of the cluster. If one is running in the background, schedules one after it and returns false.
    ///
    /// # Panics
    /// If the node has no shards yet.
    pub fn save_in_background(self: &Arc<Self>) -> bool {
        fn history(store: &Store) -> MutexGuard<'_, History> {
            store.running().expect("the node has shards").saves.lock()
        }
        let mut before = history(self);
        if std::mem::replace(&mut before.in_background, true) {
            before.status.is_scheduled = true;
            return false;
        }
        // The next command must already see it running.
        before.begin();
        let store = Arc::clone(self);
        tokio::spawn(async move {
            loop {
                if let Err(error) = store.save(SaveScope::Cluster).await {
                    tracing::warn!(%error, "the background save failed");
                }
                let mut after = history(&store);
                after.in_background = std::mem::take(&mut after.status.is_scheduled);
                if !after.in_background {
                    return after.end();
                }
            }
        });
        true
    }

    async fn coordinate_save(
        self: &Arc<Self>,
        running: &Running,
        scope: SaveScope,
    ) -> Result<(), SaveError> {
        let goal = Replication {
            shards: self.cells().map(Cell::shard).collect(),
            wanted: Copies::default(),
            on_disk: false,
            voters: 0,
        };
        let tallies = self
            .tally(&goal, tokio::time::sleep(self.config().patience))
            .await;
        let targets: Vec<u64> = tallies
            .values()
            .map(|it| it.target().unwrap_or(0))
            .collect();
        let mut request = vec![SAVE];
        put_record(&mut request, |out| {
            put_list(out, targets.iter().copied(), put_u64);
        });
        let mut others = JoinSet::new();
        if scope == SaveScope::Cluster {
            for node in self.calls.connected() {
                let call = Arc::clone(self).call(node, request.clone());
                others.spawn(async move { Some((node, call.await?)) });
            }
        }
        let saved = self.save_replicas(running, &targets).await;
        let answers = others.join_all().await.into_iter().flatten();
        let mut saved =
            saved.map_err(|failure| SaveError::Node(self.config().node, failure.to_string()))?;
        for (node, answer) in answers.filter(|(_, answer)| !answer.is_empty()) {
            let error = read_answer(&answer, &mut saved).unwrap_or_else(|error| error.to_string());
            if !error.is_empty() {
                return Err(SaveError::Node(node, error));
            }
        }
        match goal.shards.difference(&saved).next() {
            Some(shard) if scope == SaveScope::Cluster => Err(SaveError::NoReplica(*shard)),
            _ => Ok(()),
        }
    }

    /// Answers another node's request; `None` if it is malformed.
    pub(crate) async fn answer_save(&self, request: &[u8]) -> Option<Vec<u8>> {
        let targets = read_request(request).ok()?;
        let outcome = match self.running() {
            Some(running) => {
                running
                    .saves
                    .record(self.save_replicas(running, &targets))
                    .await
            }
            None => Ok(BTreeSet::new()),
        };
        let (error, saved) = match outcome {
            Ok(saved) => (String::new(), saved),
            Err(failure) => (failure.to_string(), BTreeSet::new()),
        };
        let mut answer = Vec::new();
        put_record(&mut answer, |out| {
            put_text(out, &error);
            put_list(out, saved.iter().map(|shard| shard.0), put_u32);
        });
        Some(answer)
    }

    /// Saves this node's replicas, and returns the shards whose snapshots reach their targets.
    async fn save_replicas(
        &self,
        running: &Running,
        targets: &[u64],
    ) -> Result<BTreeSet<ShardId>, SnapshotFailure> {
        let deadline = Instant::now() + self.config().patience;
        let mut saved = BTreeSet::new();
        for (cell, &target) in running.cells.iter().zip(targets) {
            while (1..target).contains(&cell.status().applied) && Instant::now() < deadline {
                tokio::time::sleep(CHECK_EVERY).await;
            }
            match self.snapshot(cell.shard()).await {
                Ok(snapshot) => saved.extend((snapshot.id.index >= target).then_some(cell.shard())),
                Err(SnapshotFailure::NoReplica) => {}
                Err(failure) => return Err(failure),
            }
        }
        running
            .log
            .synced()
            .await
            .then_some(saved)
            .ok_or(SnapshotFailure::Stopping)
    }

    /// Takes a snapshot of this node's replica, at or after the index that it has applied now, and waits until it is
    /// durable. Writes continue meanwhile. Concurrent calls share a snapshot, and an unchanged replica reuses its file.
    ///
    /// # Errors
    /// [`SnapshotFailure`].
    pub async fn snapshot(&self, shard: ShardId) -> Result<DurableSnapshot, SnapshotFailure> {
        let threads = self.cell_of(shard).and(self.traffic.snapshots());
        let done = threads.ok_or(SnapshotFailure::NoReplica)?.request(shard);
        done.await.unwrap_or(Err(SnapshotFailure::Stopping))
    }
}
