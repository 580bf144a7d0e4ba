//! Sends a snapshot from the leader to a replica that needs entries which the leader's log no longer has.
//!
//! 1. Raft asks for a snapshot. If none is usable, `Shard::wants_snapshot` has the driver take one and call `Shard::note_snapshot`.
//! 2. The leader's message is only an offer, with the snapshot's position and size.
//! 3. The receiver keeps the offer in `Shard::incoming`. Its driver fetches the file, drops the old state with `Shard::unload`, and
//!    passes the new one to `Shard::install`. Only then does Raft see the snapshot.
//! 4. The leader repeats the offer until the receiver responds. A repeated offer changes nothing.
//!
//! A replica drops its state before it loads a received snapshot, so that it never holds two copies (ADR 10).
//!
//! The replica's log and its own snapshot stay on disk. Without a state it votes, but does not campaign, apply or serve. During the load,
//! its log and commit index are frozen, so Raft still accepts the snapshot afterwards, even under another leader. If the load fails, the
//! driver rebuilds the dropped state from the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{NodeId, ReplicaId};
use keyspace::{LogPosition, ShardState};
use raft::eraftpb::{Message, MessageType};
use raft::{SnapshotStatus, Storage};
use wal::Body;

use crate::effects::{Effects, Mark};
use crate::log_store;
use crate::message::Offer;
use crate::raft_node::RaftNode;
use crate::snapshot::SnapshotMeta;

/// The leader repeats an offer after this time, if the replica has not installed the snapshot.
const OFFER_AGAIN: Duration = Duration::from_secs(2);

/// A snapshot that the leader has offered to this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// The node that has the snapshot's file.
    pub from: NodeId,
    /// The replica that took the snapshot.
    pub from_replica: ReplicaId,
    /// The term of the snapshot's last entry.
    pub term: u64,
    /// The index of the snapshot's last entry.
    pub index: u64,
    /// The size of the snapshot's file.
    pub bytes: u64,
}

#[derive(Default)]
pub(crate) struct SnapshotTransfer {
    /// The replicas to which this leader has offered a snapshot, with the time of the last offer.
    offered: BTreeMap<u64, Duration>,
    incoming: Option<Incoming>,
    /// The leader's term and the snapshot's index, from the last offer that this replica received.
    last_offer: (u64, u64),
    /// A snapshot that was passed to Raft, and that the keyspace does not hold yet.
    installing: Option<Installing>,
    /// The mark of the records that restart the log after that snapshot.
    restored: Option<Mark>,
    unloaded: Option<Unloaded>,
}

struct Installing {
    meta: SnapshotMeta,
    bytes: u64,
    keyspace: Box<ShardState>,
}

/// Describes the state that was dropped for a received snapshot.
#[derive(Clone, Copy)]
struct Unloaded {
    position: LogPosition,
    /// Whether a received snapshot is being loaded.
    is_frozen: bool,
}

impl SnapshotTransfer {
    /// Forgets the offers of an earlier term or role.
    pub(crate) fn forget_offers(&mut self, raft: &RaftNode) {
        self.offered.clear();
        raft.store().want_no_snapshot();
    }

    /// Notes that Raft sends a snapshot message, and returns the offer for it unless that snapshot is no longer the newest.
    pub(crate) fn offer_for<'r>(
        &mut self,
        raft: &'r RaftNode,
        message: &Message,
    ) -> Option<&'r Offer> {
        self.offered.insert(message.to, raft.now());
        let index = message.get_snapshot().get_metadata().index;
        let offer = raft.store().snapshot_offer();
        offer.filter(|offer| offer.index == index && !raft.is_quarantined())
    }

    /// Repeats the offers that have timed out, and forgets those to replicas that have caught up.
    pub(crate) fn offer_again(&mut self, raft: &mut RaftNode) {
        if self.offered.is_empty() {
            return;
        }
        let now = raft.now();
        self.offered.retain(|&replica, offered| {
            let progress = raft.raft.prs().get(replica);
            let waits =
                progress.is_some_and(|progress| progress.state == raft::ProgressState::Snapshot);
            if waits && now.saturating_sub(*offered) >= OFFER_AGAIN {
                raft.report_snapshot(replica, SnapshotStatus::Failure);
                *offered = now;
            }
            waits || progress_lags(raft, replica)
        });
    }

    /// Fails the transfer to a replica that has become unreachable, if there is one.
    pub(crate) fn fail_offer(&self, raft: &mut RaftNode, replica: u64) {
        if self.offered.contains_key(&replica) {
            raft.report_snapshot(replica, SnapshotStatus::Failure);
        }
    }

    /// Handles an incoming offer. If the snapshot is needed, keeps the offer and turns the message into a heartbeat for Raft.
    pub(crate) fn take_offer(
        &mut self,
        raft: &RaftNode,
        from: NodeId,
        message: &mut Message,
        offer: &Offer,
    ) {
        if raft.has_entry(offer.index, offer.term) || message.term < raft.term() {
            message.set_snapshot(log_store::to_raft(offer));
            return;
        }
        self.last_offer = (message.term, offer.index);
        self.incoming = Some(Incoming {
            from,
            from_replica: ReplicaId(message.from),
            term: offer.term,
            index: offer.index,
            bytes: offer.bytes,
        });
        let mut heartbeat = Message::default();
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        (heartbeat.from, heartbeat.to, heartbeat.term) = (message.from, message.to, message.term);
        *message = heartbeat;
    }

    pub(crate) fn incoming(&self) -> Option<Incoming> {
        self.incoming
    }

    /// Ends the fetching and loading of a snapshot. Returns whether the log was frozen for it.
    pub(crate) fn end_incoming(&mut self) -> bool {
        self.incoming = None;
        self.unloaded
            .as_mut()
            .is_some_and(|it| std::mem::take(&mut it.is_frozen))
    }

    #[inline]
    pub(crate) fn has_state(&self) -> bool {
        self.unloaded.is_none()
    }

    /// Freezes the log while a snapshot is loaded, and returns the position of the dropped state. Calls `drop_state` unless the state
    /// was dropped before.
    pub(crate) fn unload(&mut self, drop_state: impl FnOnce() -> LogPosition) -> LogPosition {
        let position = self.unloaded.map_or_else(drop_state, |it| it.position);
        self.unloaded = Some(Unloaded {
            position,
            is_frozen: true,
        });
        position
    }

    /// Accepts a rebuilt state if it is the one that was dropped, and no snapshot is replacing it.
    pub(crate) fn reload(&mut self, position: LogPosition) -> bool {
        let is_awaited = |it: &mut Unloaded| it.position == position && !it.is_frozen;
        !self.is_installing() && self.unloaded.take_if(is_awaited).is_some()
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.unloaded.is_some_and(|it| it.is_frozen)
    }

    /// Keeps an incoming message from changing a frozen log. Returns true if the message must be dropped.
    pub(crate) fn intercept_if_frozen(&self, raft: &RaftNode, message: &mut Message) -> bool {
        if !self.is_frozen() {
            return false;
        }
        message.commit = message.commit.min(raft.committed());
        matches!(
            message.get_msg_type(),
            MessageType::MsgAppend | MessageType::MsgSnapshot
        )
    }

    /// Passes a loaded snapshot to Raft, and returns whether Raft has accepted it.
    pub(crate) fn install(
        &mut self,
        raft: &mut RaftNode,
        meta: SnapshotMeta,
        bytes: u64,
        keyspace: Box<ShardState>,
        effects: &mut Effects,
    ) -> bool {
        let snapshot = log_store::to_raft(&meta.offer(bytes));
        let (term, leader) = (raft.term(), raft.raft.leader_id);
        // Only the leader that offered the snapshot may get an acknowledgement. Another leader may have lost entries that it covers.
        let is_leaders = meta.term == term || self.last_offer == (term, meta.index);
        self.installing = Some(Installing {
            meta,
            bytes,
            keyspace,
        });
        if raft.replicates() {
            // A leader ignores the snapshot. If another replica is further ahead, this leader is about to be deposed.
        } else if leader != 0 && is_leaders {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgSnapshot);
            (message.from, message.to) = (leader, raft.replica().0);
            message.term = term;
            message.set_snapshot(snapshot);
            // `is_taken` below shows whether Raft has accepted it.
            drop(raft.step(message));
        } else {
            raft.ensure_follower();
            raft.raft.restore(snapshot);
        }
        let is_taken = raft.snap().is_some_and(|snap| !snap.is_empty());
        if !is_taken && let Some(unused) = self.installing.take() {
            effects.replaced.push(*unused.keyspace);
        }
        is_taken
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Restarts the log after the snapshot that Raft has accepted. Returns the snapshot's last index.
    pub(crate) fn restore_log(&self, raft: &mut RaftNode, effects: &mut Effects) -> u64 {
        let installing = self.installing.as_ref();
        let installing = installing.expect("raft is told of a snapshot by `install` alone");
        let (term, index) = (installing.meta.term, installing.meta.index);
        let offer = installing.meta.offer(installing.bytes);
        raft.mut_store().restore(offer);
        // Old entries after `index` may contradict the snapshot. A restart detects that by the term of the old entry at `index`, but that
        // entry may have been purged by then. So the old entries are truncated explicitly.
        raft.record(Body::Truncate { index: index + 1 }, effects);
        raft.record(Body::Snapshot { term, index }, effects);
        raft.record(Body::Purge { index }, effects);
        // Until the snapshot record is durable, a restart needs the entry at `index`. Its term shows whether the entries after it
        // contradict the snapshot.
        effects.purged = Some((raft.replica(), index.saturating_sub(1)));
        index
    }

    /// Notes the mark of the records from [`SnapshotTransfer::restore_log`].
    pub(crate) fn restored(&mut self, mark: Mark) {
        self.restored = Some(mark);
    }

    /// Whether the records from `restore_log` are durable, so that the keyspace can switch to the snapshot.
    pub(crate) fn is_durable(&self, persisted: Mark) -> bool {
        self.restored.is_some_and(|mark| mark <= persisted)
    }

    /// Takes the snapshot and its state once the restarted log is durable.
    #[inline]
    pub(crate) fn take_durable(
        &mut self,
        persisted: Mark,
    ) -> Option<(SnapshotMeta, Box<ShardState>)> {
        self.restored.take_if(|mark| *mark <= persisted)?;
        let installing = self.installing.take()?;
        self.unloaded = None;
        Some((installing.meta, installing.keyspace))
    }
}

/// Whether the replica still needs entries that the log no longer has.
fn progress_lags(raft: &RaftNode, replica: u64) -> bool {
    let first = raft.store().first_index().unwrap_or(0);
    let progress = raft.raft.prs().get(replica);
    progress.is_some_and(|progress| progress.matched + 1 < first)
}
