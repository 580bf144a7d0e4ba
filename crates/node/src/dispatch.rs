//! Routes peer events and the outputs of turns to the parts of a node.

use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId};
use keyspace::ShardState;
use shard::{Shard, SnapshotMeta};
use tracing::debug;
use wal::{Disk, SnapshotError, Wal, WalError};

use crate::transfer::{Input, Making, Wanted};
use crate::wire::{Item, Kind, Outbox, Parcel, WireError};
use crate::{ControlInput, FromPeer, Order, Outputs, PeerInfo, ReplayCost};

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
    /// Has the [`Snapshotter`](crate::Snapshotter) plan a new snapshot of the shard.
    fn want_snapshot(&mut self, shard: ShardId);
    /// Queues a payload for a peer; false if it certainly will not arrive.
    fn send(&mut self, parcel: Parcel) -> bool;
    /// See [`Outputs::purged`].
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
    /// What a snapshot of the shard would save and cost.
    fn replay_cost(&self, shard: ShardId) -> ReplayCost;
    /// The entries applied so far no longer count as replay cost.
    fn reset_replay_cost(&mut self, shard: ShardId);
    /// [`Making::finish`].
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
    /// Makes all that was written to the log durable.
    fn sync_log(&mut self) -> Result<(), WalError>;
    /// Whether the disk is known to be full.
    fn is_disk_full(&self) -> bool;
    /// The log can no longer be written: the process must end.
    fn fail(&mut self, failure: &WalError);
}

/// The states of a node, for the background tasks of [tiering](crate::tiering). No method waits for a job.
pub trait Keyspaces {
    /// See [`Driver::shards`].
    fn keyspaces(&self) -> Vec<ShardId>;
    /// Runs short `work`, unless a job is changing the state.
    fn peek_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&ShardState) -> R,
    ) -> Option<R>;
    /// Runs short `work`, unless a job has the state. The next job then waits briefly for another call.
    fn try_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState) -> R,
    ) -> Option<R>;
    /// See [`Driver::want_snapshot`].
    fn ask_for_snapshot(&mut self, shard: ShardId);
}

/// There is a connection to a peer.
pub fn greeted(driver: &mut impl Driver, peer: PeerInfo) {
    let node = peer.node;
    driver.transfer(Input::Greeted(node));
    driver.control(ControlInput::Greeted(peer));
    for shard in driver.shards() {
        driver.deliver(shard, FromPeer::Greeted(node));
    }
}

/// The connection to a peer is lost.
pub fn lost(driver: &mut impl Driver, node: NodeId) {
    driver.transfer(Input::Lost(node));
    driver.control(ControlInput::Lost(node));
    for shard in driver.shards() {
        driver.deliver(shard, FromPeer::Lost(node));
    }
}

/// Routes an item of a peer's payload. Calls, captures and notifications are for front ends, and are ignored here.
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
    for parcel in outbox.drain() {
        driver.send(parcel);
    }
}

/// The last dispatched value of the outputs that each turn of a shard sets anew.
#[derive(Clone, Copy, Default)]
pub struct Dispatched {
    wants_snapshot: bool,
    fetch: Option<Wanted>,
}

/// Routes the outputs of a turn, except those for clients and work for other threads.
pub fn outputs(driver: &mut impl Driver, shard: ShardId, out: &mut Outputs, last: &mut Dispatched) {
    for parcel in out.outbox.drain() {
        let (to, forwards) = (parcel.to, parcel.forwards.clone());
        if !driver.send(parcel) && !forwards.is_empty() {
            driver.deliver(shard, FromPeer::Unsent { to, forwards });
        }
    }
    // First, so that the balancer sees each change either in flight or in the map.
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
    for refused in out.not_done.drain(..) {
        debug!(shard = shard.0, %refused, "membership change rejected");
    }
    for (node, error) in out.complaints.drain(..) {
        debug!(shard = shard.0, %node, %error, "dropped a Raft message");
    }
}
