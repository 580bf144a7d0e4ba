//! Snapshots on their way from a leader to a replica that misses more than the leader's log still has.
//!
//! 1. Raft wants to send one. Where none fits, [`Shard::wants_snapshot`] tells the driver, which makes
//!    one and says so with [`Shard::note_snapshot`].
//! 2. The leader's message offers it: which one, and how large it is. The bytes do not travel with it.
//! 3. The other replica keeps the offer: [`Shard::incoming`]. Its driver fetches the file, has the old state
//!    [dropped](Shard::unload), and hands the new one to [`Shard::install`]. Raft sees the snapshot only then.
//! 4. The leader offers again now and then while it hears nothing; the same offer changes nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{NodeId, ReplicaId};
use keyspace::ShardState;
use meta::ClusterMap;
use raft::eraftpb::{Message, MessageType};
use raft::{SnapshotStatus, StateRole, Storage};
use wal::Body;

use super::Shard;
use crate::apply::tell_all_changed;
use crate::check::Check;
use crate::effects::{Effects, Mark};
use crate::log_store;
use crate::message::Offer;
use crate::snapshot::SnapshotMeta;

/// So long a leader waits for news of a replica that it has offered a snapshot.
const OFFER_AGAIN: Duration = Duration::from_secs(2);

/// A snapshot that a replica needs, and where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// The node that has it.
    pub from: NodeId,
    /// The replica that it is of.
    pub from_replica: ReplicaId,
    /// The term of the last entry that it holds.
    pub term: u64,
    /// The last entry that it holds.
    pub index: u64,
    /// Its size.
    pub bytes: u64,
}

#[derive(Default)]
pub(super) struct Snapshots {
    /// Whom this leader has offered one, and when.
    offered: BTreeMap<u64, Duration>,
    incoming: Option<Incoming>,
    /// The term of the last leader that offered one, and the snapshot's last index.
    last_offer: (u64, u64),
    /// What raft is being told of, or was told of and the keyspace does not hold yet.
    installing: Option<Installing>,
    /// Raft has gone on from it, which is durable with this mark.
    restored: Option<Mark>,
    /// What the log is to be told of the one that the replica was started with, before all else.
    untold: Vec<Body<'static>>,
}

struct Installing {
    meta: SnapshotMeta,
    bytes: u64,
    keyspace: Box<ShardState>,
}

impl Snapshots {
    /// Raft has gone on from a snapshot, and that is handed out with this mark.
    pub(super) fn restored(&mut self, mark: Mark) {
        self.restored = Some(mark);
    }

    /// Whether the keyspace is to follow Raft now that so much is persisted.
    pub(super) fn is_durable(&self, persisted: Mark) -> bool {
        self.restored.is_some_and(|mark| mark <= persisted)
    }
}

impl Shard {
    /// Another leads now, or another term has begun: followers are found where they are.
    pub(super) fn forget_offers(&mut self) {
        self.snapshots.offered.clear();
        self.filling.clear();
        self.raft.store().want_no_snapshot();
    }

    /// Whether a snapshot should be made now: a replica needs one, and none that is there will do; or this one is to be
    /// set aside.
    pub fn wants_snapshot(&self) -> bool {
        self.is_leader() && self.raft.store().is_snapshot_wanted()
            || self.is_leader()
                && (self.snapshot_index() + 1..=self.applied).contains(&self.damaged.reinstated_at)
            || self.awaits_set_aside()
                && self.applied == self.committed()
                && !self.is_applying()
                && self.has_state()
    }

    /// A snapshot of this replica is complete on its disk, and takes so many bytes.
    pub fn note_snapshot(&mut self, meta: &SnapshotMeta, bytes: u64) {
        self.raft.mut_store().set_snapshot(meta.offer(bytes));
    }

    /// The snapshot that this replica needs to go on.
    pub fn incoming(&self) -> Option<Incoming> {
        self.snapshots.incoming
    }

    /// It could not be had. The leader will offer another.
    pub fn incoming_failed(&mut self) {
        self.snapshots.incoming = None;
        self.unfreeze();
    }

    /// Takes the content of a snapshot that is complete on this replica's disk. Tells whether it is any
    /// use; otherwise what it holds is known already.
    pub fn install(
        &mut self,
        now: Duration,
        meta: SnapshotMeta,
        bytes: u64,
        keyspace: Box<ShardState>,
        effects: &mut Effects,
    ) -> bool {
        self.now = now;
        self.snapshots.incoming = None;
        let was_frozen = self.is_frozen();
        self.unfreeze();
        if self.has_committed() || self.is_applying() || self.snapshots.installing.is_some() {
            // The driver applies what is committed before it comes with anything new.
            effects.replaced.push(*keyspace);
            return false;
        }
        let snapshot = log_store::to_raft(&meta.offer(bytes));
        let (term, leader) = (self.term(), self.raft.raft.leader_id);
        // Another leader may have lost what the snapshot holds, and must not get an acknowledgement of it.
        let is_leaders = meta.term == term || self.snapshots.last_offer == (term, meta.index);
        self.snapshots.installing = Some(Installing {
            meta,
            bytes,
            keyspace,
        });
        if self.replicates() {
            // Another one leads if somebody else is ahead.
        } else if leader != 0 && is_leaders {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgSnapshot);
            (message.from, message.to) = (leader, self.config.replica.0);
            message.term = term;
            message.set_snapshot(snapshot);
            // What comes of it is seen below.
            drop(self.raft.step(message));
        } else {
            if self.raft.raft.state != StateRole::Follower {
                self.raft.raft.become_follower(term, 0);
            }
            self.raft.raft.restore(snapshot);
        }
        let is_taken = self.raft.snap().is_some_and(|snap| !snap.is_empty());
        assert!(
            is_taken || !was_frozen,
            "a frozen log still needs the snapshot"
        );
        if !is_taken && let Some(unused) = self.snapshots.installing.take() {
            effects.replaced.push(*unused.keyspace);
        }
        is_taken
    }

    /// The log does not tell these yet, and is to before anything else.
    pub(crate) fn note_untold(&mut self, records: Vec<Body<'static>>) {
        self.snapshots.untold = records;
    }

    pub(super) fn tell_untold(&mut self, effects: &mut Effects) {
        if self.snapshots.untold.is_empty() {
            return;
        }
        for body in std::mem::take(&mut self.snapshots.untold) {
            effects.must_sync |= matches!(body, Body::Truncate { .. });
            self.record(body, effects);
        }
        effects.mark = Some(self.handed_out);
    }

    /// Raft goes on from the snapshot: the log begins behind it.
    pub(super) fn restore(&mut self, effects: &mut Effects) {
        let installing = self.snapshots.installing.as_ref();
        let installing = installing.expect("raft is told of a snapshot by `install` alone");
        let (term, index) = (installing.meta.term, installing.meta.index);
        let offer = installing.meta.offer(installing.bytes);
        self.raft.mut_store().restore(offer);
        self.committed.clear();
        self.ahead = super::apply_ahead::ApplyAhead::after(index);
        // What came after the entry of that index may be found by a start when that entry itself is no longer there to tell
        // that it was contradicted.
        self.record(Body::Truncate { index: index + 1 }, effects);
        self.record(Body::Snapshot { term, index }, effects);
        self.record(Body::Purge { index }, effects);
        // Until the log tells of the snapshot a start needs the entry of that index: by its term it sees whether those
        // that follow contradict the snapshot.
        effects.purged = Some((self.config.replica, index.saturating_sub(1)));
        self.commit_unrecorded = true;
    }

    /// Whether a snapshot is on its way into the keyspace.
    pub fn is_installing(&self) -> bool {
        self.snapshots.installing.is_some()
    }

    /// Whether Raft can be told to campaign: it looks for changes of members among the entries that are
    /// committed and not applied, and panics if it finds them gone. From when Raft has gone on from a
    /// snapshot until the keyspace follows, they are. A quarantined replica campaigns only as a caretaker.
    pub(super) fn may_campaign(&self) -> bool {
        let next = self.raft.raft.raft_log.applied + 1;
        let first = self.raft.store().first_index();
        // A sole voter wins without waiting for its log.
        let waits = self.membership().voter_count() == 1 && !self.is_persisted();
        !waits
            && self.has_state()
            && (!self.is_quarantined || self.is_caretaker_needed())
            && first.is_ok_and(|first| first <= next)
    }

    /// The whole state follows.
    pub(super) fn finish_install(&mut self, keyspace: &mut ShardState, effects: &mut Effects) {
        if !self.snapshots.is_durable(self.persisted) {
            return;
        }
        self.snapshots.restored = None;
        let Some(mut installing) = self.snapshots.installing.take() else {
            return;
        };
        std::mem::swap(keyspace, &mut installing.keyspace);
        keyspace.events.want(installing.keyspace.events.wanted());
        tell_all_changed(installing.meta.index, keyspace, effects);
        effects.skipped = installing.meta.index;
        effects.replaced.push(*installing.keyspace);
        self.unloaded = None;
        let meta = installing.meta;
        self.in_flight.skip(meta.index, effects);
        effects.passed_over = true;
        (self.applied, self.skipped) = (meta.index, (meta.term, meta.index));
        self.check = Check::default();
        self.damaged.report.take_if(|_| !self.is_quarantined);
        self.applied_term = meta.term;
        self.term_starts = meta.term_starts;
        self.time.follow(keyspace, self.now);
        let map: Option<ClusterMap> = meta.map;
        if map.is_some() {
            self.map = map;
            self.map_changed = true;
        }
    }

    /// Whether a snapshot that ends with that entry would add nothing.
    pub(super) fn has_entry(&self, index: u64, term: u64) -> bool {
        let log = &self.raft.raft.raft_log;
        index <= log.committed || log.match_term(index, term)
    }

    /// An offer has come. Where it is of use, Raft is told no more than that the leader is alive.
    pub(super) fn take_offer(&mut self, from: NodeId, message: &mut Message, offer: &Offer) {
        if self.has_entry(offer.index, offer.term) || message.term < self.term() {
            message.set_snapshot(log_store::to_raft(offer));
            return;
        }
        self.snapshots.last_offer = (message.term, offer.index);
        self.snapshots.incoming = Some(Incoming {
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

    /// What a message of the type snapshot that Raft wants sent is about.
    pub(super) fn offer_for(&mut self, message: &Message) -> Option<Offer> {
        self.snapshots.offered.insert(message.to, self.now);
        let index = message.get_snapshot().get_metadata().index;
        let offer = self.raft.store().snapshot_offer();
        offer
            .filter(|offer| offer.index == index && !self.is_quarantined)
            .filter(|offer| offer.index >= self.damaged.reinstated_at)
            .cloned()
    }

    /// Those that were offered a snapshot and have not said anything since are offered one again.
    pub(super) fn offer_snapshots_again(&mut self) {
        if self.snapshots.offered.is_empty() {
            return;
        }
        let now = self.now;
        let raft = &mut self.raft;
        self.snapshots.offered.retain(|&replica, offered| {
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

    /// The connection to a follower's node is gone: what was on its way may be lost.
    pub(super) fn lost_follower(&mut self, node: NodeId) {
        let on_node = self.membership().of_node(node).copied();
        if let Some(member) = on_node.filter(|member| member.replica != self.config.replica) {
            self.answered.remove(&member.replica.0);
            self.raft.report_unreachable(member.replica.0);
            if self.snapshots.offered.contains_key(&member.replica.0) {
                self.raft
                    .report_snapshot(member.replica.0, SnapshotStatus::Failure);
            }
        }
    }
}

/// Whether the replica still needs entries that only a snapshot, or what follows one, can bring.
fn progress_lags(raft: &raft::RawNode<log_store::LogStore>, replica: u64) -> bool {
    let first = raft.store().first_index().unwrap_or(0);
    let progress = raft.raft.prs().get(replica);
    progress.is_some_and(|progress| progress.matched + 1 < first)
}
