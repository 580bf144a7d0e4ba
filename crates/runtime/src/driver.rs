//! Implements the I/O traits of [`node::dispatch`] with real queues, locks and sockets.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use base::{ReplicaId, ShardId};
use keyspace::ShardState;
use node::dispatch::{Driver, Input, Storage};
use node::tiering::Keyspaces;
use node::wire::Envelope;
use node::{ControlInput, FromPeer, Order, ReplayCost};
use shard::Shard;
use tracing::debug;
use wal::{RealDisk, Wal, WalError};

use crate::cell::Cell;
use crate::log::LogWriter;
use crate::store::Store;

pub(crate) struct StoreDriver<'s> {
    store: &'s Store,
    /// The shard that received the last message and has no turn scheduled for it yet. Messages for one shard arrive in a row, so a single
    /// turn is scheduled after the last of them.
    turn_due: Option<ShardId>,
}

impl Store {
    pub(crate) fn driver(&self) -> StoreDriver<'_> {
        StoreDriver {
            store: self,
            turn_due: None,
        }
    }
}

impl StoreDriver<'_> {
    fn cell(&self, shard: ShardId) -> &Cell {
        self.store.cell(shard.0 as usize)
    }

    fn log(&self) -> &LogWriter {
        &self.store.wait_running().log
    }
}

impl Drop for StoreDriver<'_> {
    fn drop(&mut self) {
        if let Some(shard) = self.turn_due {
            self.store.post_turn(shard.0 as usize);
        }
    }
}

impl Driver for StoreDriver<'_> {
    fn shards(&self) -> Vec<ShardId> {
        self.store.all_cells().map(Cell::shard).collect()
    }

    fn deliver(&mut self, shard: ShardId, message: FromPeer) {
        let Some(cell) = self.store.cell_of(shard) else {
            if let Some(refusal) = message.refusal_before_start(shard) {
                self.send(refusal);
            }
            return;
        };
        if let Some(last) = self.turn_due.replace(shard).filter(|last| *last != shard) {
            self.store.post_turn(last.0 as usize);
        }
        if let Some(refusal) = cell.receive(message) {
            self.send(refusal);
        }
    }

    fn order(&mut self, shard: ShardId, order: Order) {
        self.store.order(shard, order);
    }

    fn control(&mut self, input: ControlInput) {
        if let Some(helm) = self.store.traffic.helm.get() {
            helm.send(input);
        }
    }

    fn transfer(&mut self, input: Input) {
        if let Some(threads) = self.store.traffic.snapshots() {
            threads.transfers.queue(input);
        }
    }

    fn want_snapshot(&mut self, shard: ShardId) {
        if let Some(threads) = self.store.traffic.snapshots() {
            threads.want(shard);
        }
    }

    fn send(&mut self, envelope: Envelope) -> bool {
        self.store
            .traffic
            .count(envelope.payload.len() + envelope.tail.len());
        let sent = match self.store.traffic.peers.get() {
            Some(peers) if envelope.is_urgent => peers.send_urgent(envelope.to, envelope.payload),
            Some(peers) if envelope.is_owed => peers.send_owed(
                envelope.to,
                peer::Payload::new(envelope.payload, envelope.tail),
            ),
            Some(peers) => peers.send(
                envelope.to,
                peer::Payload::new(envelope.payload, envelope.tail),
            ),
            None => Err(peer::SendError::NotConnected),
        };
        if let Err(error) = &sent {
            debug!(node = %envelope.to, %error, "cannot send a message to a peer");
        }
        sent.is_ok()
    }

    fn purge_log(&mut self, shard: ShardId, replica: ReplicaId, index: u64) {
        self.log().purge(shard, replica, index);
    }
}

impl Keyspaces for StoreDriver<'_> {
    fn keyspaces(&self) -> Vec<ShardId> {
        self.shards()
    }

    fn peek_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&ShardState) -> R,
    ) -> Option<R> {
        self.cell(shard).keyspace.read().map(|it| work(&it))
    }

    fn try_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState) -> R,
    ) -> Option<R> {
        let cell = self.cell(shard);
        let result = cell.keyspace.write(work, |_| false);
        if cell.is_tried.swap(result.is_none(), Ordering::SeqCst) && result.is_some() {
            cell.note_work();
            self.store.post_turn(shard.0 as usize);
        }
        result
    }

    fn ask_for_snapshot(&mut self, shard: ShardId) {
        self.want_snapshot(shard);
    }
}

impl Storage for StoreDriver<'_> {
    type Disk = RealDisk;

    fn between_turns<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(Option<&Shard>, &mut ShardState) -> R,
    ) -> R {
        let outcome = self.cell(shard).between_turns(work);
        self.log().wake_shards();
        outcome
    }

    fn with_keyspace<R>(
        &mut self,
        shard: ShardId,
        work: impl FnOnce(&mut ShardState, Duration) -> R,
    ) -> R {
        let (cell, began) = (self.cell(shard), Instant::now());
        cell.with_keyspace(self.log(), |keyspace| work(keyspace, began.elapsed()))
    }

    fn replay_cost(&self, shard: ShardId) -> ReplayCost {
        self.cell(shard).replay_cost()
    }

    fn reset_replay_cost(&mut self, shard: ShardId) {
        self.cell(shard).reset_replay_cost();
    }

    fn append_if(
        &mut self,
        shard: ShardId,
        records: Vec<u8>,
        check: impl FnOnce(&Shard) -> bool,
    ) -> Option<Result<(), WalError>> {
        let (cell, log) = (self.cell(shard), self.log());
        let appended = cell.between_turns(|replica, _| {
            check(replica?).then(|| log.append(&mut records.into()).map(drop))
        });
        log.flush();
        log.wake_shards();
        appended
    }

    fn with_wal<R>(&mut self, work: impl FnOnce(&mut Wal<Self::Disk>) -> R) -> R {
        self.log().with_wal(work)
    }

    fn sync_log(&mut self) -> Result<(), WalError> {
        self.log().sync()
    }

    fn is_disk_full(&self) -> bool {
        self.store.is_disk_full()
    }

    fn fail(&mut self, failure: &WalError) {
        self.log().fail(failure);
    }
}
