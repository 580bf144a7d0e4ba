//! Routes peer events and the outputs of turns to the parts of a node.

use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};
use keyspace::ShardState;
use shard::{Shard, SnapshotMeta, WantedEntries};
use tracing::debug;
use wal::{Disk, SnapshotError, Wal, WalError};

use crate::control::{ControlInput, PeerInfo};
use crate::snapshot::{InitialSnapshot, Making, Unloaded, Wanted};
use crate::snapshot_policy::ReplayCost;
use crate::turn::{Order, Outputs};
use crate::wire::{Envelope, FromPeer, Item, Kind, Outbox, WireError};

/// Input for [`Transfers`](crate::transfer::Transfers), in the order in which it happened.
pub enum Input {
    /// A peer sent a [`Fetch`](crate::transfer::Fetch). May be dropped.
    Fetch(NodeId, Vec<u8>),
    /// A peer sent a [`Chunk`](crate::transfer::Chunk). May be dropped.
    Chunk(NodeId, Vec<u8>),
    /// The snapshot that the shard's replica needs now.
    Want(ShardId, Option<Wanted>),
    /// The shard's replica has dropped its state. The driver holds this back until that memory is free.
    Unloaded(ShardId, Unloaded),
    /// A follower needs entries that are only in the log.
    Read(ShardId, WantedEntries),
    /// A connection to a peer was established.
    Greeted(NodeId),
    /// The connection to a peer is lost.
    Lost(NodeId),
    /// The log records that the replica was removed.
    Destroyed(ShardId, ReplicaId),
    /// An initial voter of a new shard needs its first snapshot written. This input is repeated until the snapshot exists.
    Found(ShardId, Box<InitialSnapshot>),
}

/// The queues between the parts of a node, and its connections. No method blocks. Input for shards, transfers and
/// snapshots is dropped until the shards have started; forwarded commands are [refused](FromPeer::refusal_before_start).
pub trait Driver {
    /// All shards of the cluster, once they have started here.
    fn shards(&self) -> Vec<ShardId>;
    /// Queues a peer's message for a shard's next turn.
    fn deliver(&mut self, shard: ShardId, message: FromPeer);
    /// Queues an order for a shard's next turn.
    fn order(&mut self, shard: ShardId, order: Order);
    /// Queues input for the [`Supervisor`](crate::Supervisor).
    fn control(&mut self, input: ControlInput);
    /// Queues input for [`Transfers`](crate::transfer::Transfers).
    fn transfer(&mut self, input: Input);
    /// Makes the [`Snapshotter`](crate::Snapshotter) plan a new snapshot of the shard.
    fn want_snapshot(&mut self, shard: ShardId);
    /// Queues a payload for a peer; false if it certainly will not arrive.
    fn send(&mut self, envelope: Envelope) -> bool;
    /// Lets the log drop the replica's entries up to `index` at once, without waiting for a purge record.
    fn purge_log(&mut self, shard: ShardId, replica: ReplicaId, index: u64);
}

/// The replicas and the log, for the background tasks that take and transfer snapshots. Methods may block.
pub trait Storage: Driver {
    /// The node's disk.
    type Disk: Disk;

    /// Runs `work` while the keyspace is exactly the state after the replica's last applied entry.
    fn between_turns<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(Option<&Shard>, &mut ShardState) -> R,
    ) -> R;
    /// Runs `work` with the keyspace and the time spent waiting for its lock.
    fn with_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState, Duration) -> R,
    ) -> R;
    /// The log replay that a snapshot of the shard would save, and the snapshot's own cost.
    fn replay_cost(&self, shard: ShardId) -> ReplayCost;
    /// The entries applied so far no longer count as replay cost.
    fn reset_replay_cost(&mut self, shard: ShardId);
    /// Makes a completely written snapshot durable and visible. Returns its header and its size in bytes.
    fn finish_snapshot(
        &mut self,
        making: Making<Self::Disk>,
    ) -> Result<(SnapshotMeta, u64), SnapshotError> {
        making.finish()
    }
    /// Appends records between two turns, if the shard has a replica here that passes `check`.
    fn append_if(
        &mut self,
        shard: ShardId,
        records: Vec<u8>,
        check: impl FnOnce(&Shard) -> bool,
    ) -> Option<Result<(), WalError>>;
    /// Runs `work`, which must be short, with the log.
    fn with_wal<R>(&mut self, work: impl FnOnce(&mut Wal<Self::Disk>) -> R) -> R;
    /// Makes all records written so far durable.
    fn sync_log(&mut self) -> Result<(), WalError>;
    /// Whether the disk is known to be full.
    fn is_disk_full(&self) -> bool;
    /// The log can no longer be written: the process must end.
    fn fail(&mut self, failure: &WalError);
}

/// Reports a new connection to transfers, control and all shards.
pub fn greeted(driver: &mut impl Driver, peer: PeerInfo) {
    let node = peer.node;
    driver.transfer(Input::Greeted(node));
    driver.control(ControlInput::Greeted(peer));
    for shard in driver.shards() {
        driver.deliver(shard, FromPeer::Greeted(node));
    }
}

/// Reports a lost connection to transfers, control and all shards.
pub fn lost(driver: &mut impl Driver, node: NodeId) {
    driver.transfer(Input::Lost(node));
    driver.control(ControlInput::Lost(node));
    for shard in driver.shards() {
        driver.deliver(shard, FromPeer::Lost(node));
    }
}

/// Routes an item of a peer's payload. Items that are not for control, transfers or a shard, such as calls between nodes and messages
/// about the snapshots of a backup, are ignored here.
pub fn item(driver: &mut impl Driver, from: NodeId, item: Item<'_>) -> Result<(), WireError> {
    match item {
        Item::Control(bytes) => {
            let bytes = bytes.to_vec();
            driver.control(ControlInput::Message { from, bytes });
        }
        Item::Fetch(body) => driver.transfer(Input::Fetch(from, body.to_vec())),
        Item::Chunk(body) => driver.transfer(Input::Chunk(from, body.to_vec())),
        _ => {
            if let Some((shard, message)) = item.for_shard(from)? {
                driver.deliver(shard, message);
            }
        }
    }
    Ok(())
}

/// Sends one item that may be lost.
pub fn send(driver: &mut impl Driver, to: NodeId, kind: Kind, body: &[u8]) {
    let mut outbox = Outbox::default();
    outbox.put(to, kind, |out| out.extend_from_slice(body));
    for envelope in outbox.drain() {
        driver.send(envelope);
    }
}

/// The last dispatched values of the outputs that each turn overwrites.
#[derive(Clone, Copy, Default)]
pub struct Dispatched {
    wants_snapshot: bool,
    fetch: Option<Wanted>,
}

/// Routes the outputs of a turn, except those for clients and work for other threads.
pub fn outputs(driver: &mut impl Driver, shard: ShardId, out: &mut Outputs, last: &mut Dispatched) {
    for envelope in out.outbox.drain() {
        let (to, forwards) = (envelope.to, envelope.forwards.clone());
        if !driver.send(envelope) && !forwards.is_empty() {
            driver.deliver(shard, FromPeer::Unsent { to, forwards });
        }
    }
    // The map goes first, so that the balancer sees each change either in flight or in the map.
    if let Some(map) = out.map.take() {
        driver.control(ControlInput::Map(map));
    }
    for (ticket, outcome) in out.changes.drain(..) {
        driver.control(ControlInput::ChangeDone { ticket, outcome });
    }
    if std::mem::take(&mut out.saves_graphs) || out.wants_snapshot && !last.wants_snapshot {
        driver.want_snapshot(shard);
    }
    if out.fetch != last.fetch {
        driver.transfer(Input::Want(shard, out.fetch));
    }
    (last.wants_snapshot, last.fetch) = (out.wants_snapshot, out.fetch);
    if let Some(unloaded) = out.unloaded.take() {
        driver.transfer(Input::Unloaded(shard, unloaded));
    }
    if let Some(initial) = out.initial.take() {
        driver.transfer(Input::Found(shard, Box::new(initial)));
    }
    if let Some(wanted) = out.entries.take() {
        driver.transfer(Input::Read(shard, wanted));
    }
    if let Some((replica, index)) = out.purged.take() {
        driver.purge_log(shard, replica, index);
    }
    for replica in out.destroyed.drain(..) {
        driver.transfer(Input::Destroyed(shard, replica));
    }
    for refused in out.refused_changes.drain(..) {
        debug!(shard = shard.0, %refused, "membership change rejected");
    }
    for (node, error) in out.invalid_messages.drain(..) {
        debug!(shard = shard.0, %node, %error, "dropped a Raft message");
    }
}
