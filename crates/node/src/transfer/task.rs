//! The background task that helps replicas catch up: it sends and receives snapshots, reads entries back from the log,
//! writes the initial snapshots of new shards, and deletes the snapshots of removed replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};
use shard::WantedEntries;
use tracing::{debug, error, info, warn};
use wal::{Disk, SnapshotId, Snapshots};

use super::reload::Reload;
use super::{Kind, MessageError, Received, Receiver, Sender, Settings, TransferError};
use crate::dispatch::{self, Input, Storage};
use crate::log_reader::read_entries;
use crate::snapshot::{InitialSnapshot, empty_keyspace, write_snapshot};
use crate::tiering::Tiering;
use crate::turn::Order;
use crate::wire;

/// The wait after a snapshot of a removed replica could not be deleted.
const REMOVE_AGAIN: Duration = Duration::from_secs(10);

/// The snapshot transfers of a node.
pub struct Transfers<D: Disk> {
    sender: Sender<D>,
    receiver: Receiver<D>,
    snapshots: Arc<Snapshots<D>>,
    tiering: Arc<Tiering<D>>,
    /// The replicas that have dropped their state to load a received snapshot, each with a fallback that rebuilds the old state. The
    /// fallback runs only while no received snapshot of that shard is being loaded.
    reloads: BTreeMap<ShardId, Reload<D>>,
    /// The shards that have dropped their state for a transfer that had already ended.
    stranded: Vec<ShardId>,
    reads: Vec<(ShardId, WantedEntries)>,
    initial: BTreeMap<ShardId, InitialSnapshot>,
    /// Replicas whose snapshots are still to be deleted, at `remove_at`.
    destroyed: Vec<(ShardId, ReplicaId)>,
    remove_at: Option<Duration>,
}

impl<D: Disk> Transfers<D> {
    /// Creates the task, with no transfer in progress.
    pub fn new(
        snapshots: Arc<Snapshots<D>>,
        tiering: Arc<Tiering<D>>,
        settings: Settings,
    ) -> Transfers<D> {
        Transfers {
            sender: Sender::new(Arc::clone(&snapshots), Arc::clone(&tiering), settings),
            receiver: Receiver::new(Arc::clone(&snapshots), Arc::clone(&tiering), settings),
            snapshots,
            tiering,
            reloads: BTreeMap::new(),
            stranded: Vec::new(),
            reads: Vec::new(),
            initial: BTreeMap::new(),
            destroyed: Vec::new(),
            remove_at: None,
        }
    }

    /// Handles an input, after which [`Transfers::poll`] is due. A malformed message has no effect.
    pub fn handle(&mut self, input: Input) -> Result<(), (NodeId, MessageError)> {
        match input {
            Input::Fetch(from, body) => self.sender.fetch(from, &body).map_err(|e| (from, e))?,
            Input::Chunk(from, body) => self.receiver.chunk(from, &body).map_err(|e| (from, e))?,
            Input::Want(shard, wanted) => self.receiver.want(shard, wanted),
            Input::Unloaded(shard, unloaded) => {
                self.tiering.set_maxmemory(unloaded.maxmemory);
                self.reloads.insert(shard, Reload::new(shard, unloaded));
                if !self.receiver.load(shard, unloaded.transfer) {
                    self.stranded.push(shard);
                }
            }
            Input::Read(shard, wanted) => self.reads.push((shard, wanted)),
            Input::Found(shard, initial) => drop(self.initial.insert(shard, *initial)),
            Input::Greeted(node) => self.receiver.greeted(node),
            Input::Lost(node) => self.sender.lost(node),
            Input::Destroyed(shard, replica) => {
                self.destroyed.push((shard, replica));
                self.remove_at = Some(Duration::ZERO);
            }
        }
        Ok(())
    }

    /// Does the work that is due, and returns when to poll again.
    pub fn poll(&mut self, now: Duration, driver: &mut impl Storage) -> Option<Duration> {
        for (shard, wanted) in self.reads.drain(..) {
            let entries = read_entries(driver, shard, &wanted).unwrap_or_else(|error| {
                warn!(shard = shard.0, %error, "cannot read log entries for a follower; sending a snapshot instead");
                Vec::new()
            });
            let replica = wanted.replica;
            driver.order(shard, Order::EntriesRead { replica, entries });
        }
        self.write_initial(driver);
        for shard in self.stranded.drain(..) {
            if !self.receiver.is_loading(shard) {
                driver.order(shard, Order::FetchFailed);
            }
        }
        if self.remove_at.is_some_and(|at| at <= now) {
            self.remove_destroyed(now, driver);
        }
        let (mut letters, mut damaged, mut received) = (Vec::new(), Vec::new(), Vec::new());
        let sender_due = self.sender.poll(now, &mut letters, &mut damaged);
        self.measure_untiered(driver);
        let receiver_due = self.receiver.poll(now, &mut letters, &mut received);
        for letter in letters {
            let kind = match letter.kind {
                Kind::Fetch => wire::Kind::Fetch,
                Kind::Chunk => wire::Kind::Chunk,
            };
            dispatch::send(driver, letter.to, kind, &letter.body);
        }
        for (SnapshotId { shard, index, .. }, error) in damaged {
            error!(shard = shard.0, index, %error, "cannot send the snapshot; taking a new one");
            driver.want_snapshot(shard);
        }
        for ((to, id), sent) in self.sender.take_sent() {
            let order = Order::SnapshotSent {
                replica: id.replica,
                to,
                index: id.index,
                sent,
            };
            driver.order(id.shard, order);
        }
        for received in received {
            if let Received::Loaded { id, .. } = &received {
                self.reloads.remove(&id.shard);
            }
            report(received, driver);
        }
        let due = [
            sender_due,
            receiver_due,
            self.reload(now, driver),
            self.remove_at,
        ];
        due.into_iter().flatten().min()
    }

    /// With tiering off, tells `tiering` how much memory the other shards take while a snapshot is loaded. Only the state being loaded
    /// reports its own memory, and it must fit beside theirs.
    fn measure_untiered(&self, driver: &impl Storage) {
        let is_needed = !self.reloads.is_empty() && !self.tiering.spills();
        let shards = is_needed.then(|| driver.shards()).into_iter().flatten();
        let bytes = shards.map(|it| driver.replay_cost(it).memory_bytes as usize);
        self.tiering.set_untiered_bytes(bytes.sum());
    }

    /// Continues to rebuild the dropped states in `reloads`, and returns when the next step is due.
    fn reload(&mut self, now: Duration, driver: &mut impl Storage) -> Option<Duration> {
        let waits = |shard| self.receiver.is_loading(shard);
        (self.reloads).retain(|shard, it| {
            waits(*shard) || !it.poll(now, &self.snapshots, &self.tiering, driver)
        });
        let running = self.reloads.iter().filter(|(shard, _)| !waits(**shard));
        running.map(|(_, it)| it.due).min()
    }

    fn write_initial(&mut self, driver: &mut impl Storage) {
        for (shard, initial) in std::mem::take(&mut self.initial) {
            let InitialSnapshot { replica, meta, .. } = initial;
            let keyspace = empty_keyspace(shard, initial.hash_seed);
            match write_snapshot(&self.snapshots, (shard, replica), &meta, keyspace) {
                Ok(bytes) => {
                    info!(shard = shard.0, "created a replica of a new shard");
                    let order = Order::Founded {
                        replica,
                        meta,
                        bytes,
                    };
                    driver.order(shard, order);
                }
                Err(error) => {
                    warn!(shard = shard.0, %error, "cannot create a replica of a new shard; trying again");
                }
            }
        }
    }

    /// Deletes the snapshots of destroyed replicas. Failed deletions are retried later.
    fn remove_destroyed(&mut self, now: Duration, driver: &mut impl Storage) {
        // First sync the log record of the replica's removal: a node that restarts and finds neither the snapshot nor that record would
        // report a missing snapshot.
        if let Err(failure) = driver.sync_log() {
            driver.fail(&failure);
            self.remove_at = Some(now + REMOVE_AGAIN);
            return;
        }
        let (sender, snapshots) = (&mut self.sender, &self.snapshots);
        self.destroyed.retain(|&(shard, replica)| {
            sender.close(|id| (id.shard, id.replica) == (shard, replica));
            let removed = snapshots.remove_replica(shard, replica);
            if let Err(error) = &removed {
                warn!(shard = shard.0, replica = replica.0, %error, "cannot delete the snapshot of a removed replica");
            }
            removed.is_err()
        });
        self.remove_at = (!self.destroyed.is_empty()).then_some(now + REMOVE_AGAIN);
    }
}

fn report(received: Received, driver: &mut impl Storage) {
    match received {
        Received::Verified { id, transfer, meta } => {
            let (replica, meta) = (id.replica, *meta);
            driver.order(
                id.shard,
                Order::Unload {
                    replica,
                    transfer,
                    meta,
                },
            );
        }
        Received::Loaded {
            id,
            meta,
            keyspace,
            bytes,
            left_behind,
        } => {
            info!(
                shard = id.shard.0,
                index = id.index,
                bytes,
                "received a snapshot"
            );
            if let Some(error) = left_behind {
                warn!(shard = id.shard.0, %error, "cannot remove an older snapshot");
            }
            let order = Order::Install {
                replica: id.replica,
                meta: *meta,
                bytes,
                keyspace,
            };
            driver.order(id.shard, order);
        }
        Received::Failed { wanted, error } => {
            let (shard, index) = (wanted.id.shard, wanted.id.index);
            if matches!(error, TransferError::Gone | TransferError::Silence(_)) {
                debug!(shard = shard.0, index, from = %wanted.from, %error, "snapshot transfer failed");
            } else {
                warn!(shard = shard.0, index, from = %wanted.from, %error, "cannot catch up by snapshot; trying again later");
            }
            driver.order(shard, Order::FetchFailed);
        }
        Received::Crowded(wanted) => {
            let shard = wanted.id.shard;
            warn!(
                shard = shard.0,
                "the disk cannot hold a snapshot beside this replica's values; quarantining the replica, so that an empty one replaces it"
            );
            driver.order(shard, Order::Quarantine(wanted.replica));
        }
        Received::NoSpace { wanted, error } => {
            let shard = wanted.id.shard;
            warn!(shard = shard.0, %error, "not enough disk space to receive a snapshot; trying again later");
        }
    }
}
