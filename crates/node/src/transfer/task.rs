//! The background task that helps replicas catch up: it sends and receives snapshots, reads entries back from the log,
//! writes the initial snapshots of new shards, and deletes the snapshots of removed replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};
use shard::{SnapshotMeta, WantedEntries};
use tracing::{debug, error, info, warn};
use wal::{Disk, SnapshotId, Snapshots};

use super::reload::{Reload, Unloaded};
use super::{Kind, MessageError, Received, Receiver, Sender, Settings, TransferError, Wanted};
use crate::dispatch::{self, Storage};
use crate::startup::{empty_keyspace, write_snapshot};
use crate::tiering::Tiering;
use crate::{Order, wire};

/// The wait after a snapshot of a removed replica could not be deleted.
const REMOVE_AGAIN: Duration = Duration::from_secs(10);

/// Input for [`Transfers`], in the order in which it happened.
pub enum Input {
    /// A peer sent a [`Fetch`](super::Fetch). May be dropped.
    Fetch(NodeId, Vec<u8>),
    /// A peer sent a [`Chunk`](super::Chunk). May be dropped.
    Chunk(NodeId, Vec<u8>),
    /// The snapshot that the shard's replica needs now.
    Want(ShardId, Option<Wanted>),
    /// The shard's replica has dropped its state. The driver holds this back until that memory is free.
    Unloaded(ShardId, Unloaded),
    /// A follower needs entries that are only in the log.
    Read(ShardId, WantedEntries),
    /// There is a connection to a peer.
    Greeted(NodeId),
    /// The connection to a peer is lost.
    Lost(NodeId),
    /// The log records that the replica was removed.
    Destroyed(ShardId, ReplicaId),
    /// An initial voter of a new shard needs its snapshot. It asks again until it has one.
    Found(ShardId, Box<InitialSnapshot>),
}

/// The state with which a voter of a new shard begins.
pub struct InitialSnapshot {
    pub(crate) replica: ReplicaId,
    pub(crate) meta: SnapshotMeta,
    pub(crate) hash_seed: u64,
}

/// The snapshot transfers of a node.
pub struct Transfers<D: Disk> {
    sender: Sender<D>,
    receiver: Receiver<D>,
    snapshots: Arc<Snapshots<D>>,
    tiering: Arc<Tiering<D>>,
    /// The replicas without a state. A reload runs while no received snapshot is being loaded.
    reloads: BTreeMap<ShardId, Reload<D>>,
    /// Those that have dropped it for a transfer that had ended already.
    stranded: Vec<ShardId>,
    reads: Vec<(ShardId, WantedEntries)>,
    initial: BTreeMap<ShardId, InitialSnapshot>,
    /// Replicas whose snapshots are still to be deleted, at `remove_at`.
    destroyed: Vec<(ShardId, ReplicaId)>,
    remove_at: Option<Duration>,
}

impl<D: Disk> Transfers<D> {
    /// With no transfer in progress.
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

    /// Takes an input, after which [`Transfers::poll`] is due. A malformed message has no effect.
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

    /// Without tiering, only a state that is being loaded reports its memory. It must fit beside the others.
    fn measure_untiered(&self, driver: &impl Storage) {
        let is_needed = !self.reloads.is_empty() && !self.tiering.spills();
        let shards = is_needed.then(|| driver.shards()).into_iter().flatten();
        let bytes = shards.map(|it| driver.replay_cost(it).memory_bytes as usize);
        self.tiering.set_untiered_bytes(bytes.sum());
    }

    /// Continues the reloads, and returns when the next step is due.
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

    /// Removes the snapshots of replicas that are no longer here; what cannot be removed now is tried
    /// again.
    fn remove_destroyed(&mut self, now: Duration, driver: &mut impl Storage) {
        // A start that finds neither the snapshot nor that the replica is gone would miss it.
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
        Received::NoRoom { wanted, error } => {
            let shard = wanted.id.shard;
            warn!(shard = shard.0, %error, "not enough disk space to receive a snapshot; trying again later");
        }
    }
}

/// Reads entries back from the disk.
pub(crate) fn read_entries(
    driver: &mut impl Storage,
    shard: ShardId,
    wanted: &WantedEntries,
) -> Result<Vec<wal::StoredEntry>, wal::WalError> {
    let replica = wanted.replica;
    let mut read = || match driver.with_wal(|wal| wal.entries(shard, replica, wanted.first)) {
        Some(reader) => reader.read(wanted.bytes, |index| wanted.term(index)),
        None => Ok(Vec::new()),
    };
    match read() {
        Ok(entries) if !entries.is_empty() => Ok(entries),
        // A full log may have moved them meanwhile.
        _ => read(),
    }
}
