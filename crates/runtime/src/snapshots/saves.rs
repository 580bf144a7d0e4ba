//! Background saves, and the history of saves and snapshots that `INFO` and `LASTSAVE` report.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use base::{Clock, ShardId, Timestamp, lock};
use coordinator::erase::erase;
use coordinator::save::{SaveScope, save};
use node::SnapshotFailure;
use wal::SnapshotId;

use crate::cell::Cell;
use crate::clock::SystemClock;
use crate::store::{Running, Store};

/// The saves and snapshots of this node since its start.
#[derive(Clone, Debug, Default)]
pub struct SaveStatus {
    /// When the last successful save ended, or when automatic snapshots last completed a round in which every replica with unsaved entries
    /// got a snapshot.
    pub last_save: Option<Timestamp>,
    /// The number of times that `last_save` was updated.
    pub saves: u64,
    /// How long the last requested save took.
    pub last_duration: Option<Duration>,
    /// When the requested save that is running began.
    pub running_since: Option<Instant>,
    /// Whether a background save waits for the one before it.
    pub is_scheduled: bool,
    /// Whether the last save, or the last snapshot of some shard, failed.
    pub has_failed: bool,
    /// The number of `BGREWRITEAOF` calls on this node that have erased the deleted data from the files of all nodes.
    pub rewrites: u64,
    /// Whether the last `BGREWRITEAOF` has failed to erase that data.
    pub has_rewrite_failed: bool,
    /// The applied log entries that no snapshot covers.
    pub unsaved_entries: u64,
}

/// The history behind [`SaveStatus`].
#[derive(Default)]
pub(crate) struct Saves(Mutex<History>);

#[derive(Default)]
struct History {
    status: SaveStatus,
    /// The number of requested saves that are running. `in_background` says whether one of them is a background save.
    running: usize,
    in_background: bool,
    /// Whether the next background save first erases deleted data.
    wants_rewrite: bool,
    /// The shards with a snapshot since `status.last_save`. `failing` has those whose last snapshot failed.
    saved: BTreeSet<ShardId>,
    failing: BTreeSet<ShardId>,
}

impl Saves {
    /// Runs a save and records its outcome.
    pub(crate) async fn record<T, E>(
        &self,
        save: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let started = Instant::now();
        lock(&self.0).begin();
        let outcome = save.await;
        let mut history = lock(&self.0);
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
        let mut history = lock(&self.saves.0);
        match outcome {
            Err(SnapshotFailure::Disk(_)) => history.failing.insert(shard),
            _ => history.failing.remove(&shard),
        };
        let Ok(id) = outcome else { return };
        self.cells[shard.0 as usize].note_snapshot(id.index);
        // Clients poll `LASTSAVE` for the end of their `BGSAVE`, so it must not change while a save is running.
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

impl Store {
    /// The status that `INFO persistence` and `LASTSAVE` report.
    pub fn save_status(&self) -> SaveStatus {
        self.running().map_or_else(SaveStatus::default, |running| {
            let history = lock(&running.saves.0);
            SaveStatus {
                has_failed: history.status.has_failed || !history.failing.is_empty(),
                unsaved_entries: running.cells.iter().map(Cell::unsaved_entries).sum(),
                ..history.status
            }
        })
    }

    /// Starts a background save of the cluster. If one is running, schedules another after it and returns false. With `is_rewrite`, the
    /// save first [erases](erase) deleted data from all files.
    ///
    /// # Panics
    /// If the node has no shards yet.
    pub fn save_in_background(&self, is_rewrite: bool) -> bool {
        fn history(store: &Store) -> MutexGuard<'_, History> {
            lock(&store.running().expect("the node has shards").saves.0)
        }
        let mut before = history(self);
        before.wants_rewrite |= is_rewrite;
        if std::mem::replace(&mut before.in_background, true) {
            before.status.is_scheduled = true;
            return false;
        }
        // The client's next command must already see the save as running.
        before.begin();
        self.spawn_on_core(async |core| {
            loop {
                if std::mem::take(&mut history(core.store()).wants_rewrite) {
                    let outcome = erase(core, || core.store().known.names()).await;
                    match &outcome {
                        Ok(()) => tracing::info!("erased the deleted data from the files of all nodes"),
                        Err(error) => tracing::warn!(%error, "deleted data may be left in files; repeat BGREWRITEAOF"),
                    }
                    let status = &mut history(core.store()).status;
                    status.rewrites += u64::from(outcome.is_ok());
                    status.has_rewrite_failed = outcome.is_err();
                }
                if let Err(error) = save(core, SaveScope::Cluster).await {
                    tracing::warn!(%error, "the background save failed");
                }
                let mut after = history(core.store());
                after.in_background = std::mem::take(&mut after.status.is_scheduled);
                if !after.in_background {
                    return after.end();
                }
            }
        });
        true
    }
}
