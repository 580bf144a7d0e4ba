//! [`Shard`]: one replica of a shard. It passes requests, messages and ticks to the parts that own its state.
//!
//! This file starts a replica, and drives Raft. The submodules have the other entry points:
//!
//! | module | subject |
//! | --- | --- |
//! | [`proposals`] | new entries, membership changes, leadership transfers |
//! | [`messages`] | messages from and to other replicas |
//! | [`entries`] | applying committed entries; jobs and trials |
//! | [`reading`] | reads, and the proof that the leader's state is current |
//! | [`storage`] | snapshots, log retention, full disks |
//! | [`faults`] | quarantine, damaged values, lost log tails, lost voters |

mod entries;
mod faults;
mod messages;
mod proposals;
mod reading;
mod storage;
#[cfg(test)]
mod tests;

use std::time::Duration;

use base::{NodeId, ReplicaId, ShardId, Timestamp};
use cluster_map::{ClusterMap, Member, Membership, TermStarts};
use keyspace::REPLICA_GONE;
use raft::Ready;
use wal::Body;

use crate::applier::Applier;
use crate::apply::notify_all_keys;
use crate::caretaker::Caretaker;
use crate::config::Config;
use crate::damage::DamageTracker;
use crate::disks::Disks;
use crate::durability::{self, Durability};
use crate::effects::{Effects, Mark};
use crate::election::Election;
use crate::entry;
use crate::flow_control::{self, FlowControl};
use crate::follower_reads::FollowerReads;
use crate::in_flight::{self, InFlight};
use crate::log_store::LogStore;
use crate::log_time::LogTime;
use crate::lost_tail::LostTail;
use crate::lost_voters::LostVoters;
use crate::outbox::Outbox;
use crate::peers::Peers;
use crate::prefetch::Prefetch;
use crate::raft_node::RaftNode;
use crate::reads::Reads;
use crate::request::{Refusal, Request};
use crate::retention::Retention;
use crate::snapshot::SnapshotMeta;
use crate::snapshot_transfer::SnapshotTransfer;
use crate::trials::Trials;
pub use faults::SoleLog;
pub use reading::TermReport;

/// One replica of a shard.
pub struct Shard {
    raft: RaftNode,
    peers: Peers,
    election: Election,
    outbox: Outbox,
    flow: FlowControl,

    durability: Durability,
    retention: Retention,
    disks: Disks,
    snapshots: SnapshotTransfer,

    time: LogTime,
    in_flight: InFlight,
    applier: Applier,
    prefetch: Prefetch,
    trials: Trials,

    reads: Reads,
    follower_reads: FollowerReads,

    damage: DamageTracker,
    caretaker: Caretaker,
    tail: LostTail,
    lost_voters: LostVoters,
}

/// The state from which a replica starts, besides its log.
#[derive(Default)]
pub(crate) struct Start {
    /// The index of the last entry that the keyspace holds.
    pub(crate) applied: u64,
    /// The latest timestamp of the keyspace and of the log's entries.
    pub(crate) stamp: Timestamp,
    pub(crate) map: Option<ClusterMap>,
    pub(crate) term_starts: TermStarts,
    pub(crate) maxmemory: usize,
    /// Records that the log must get before any others.
    pub(crate) records: Vec<Body<'static>>,
    pub(crate) is_restart: bool,
}

impl Shard {
    /// Creates an empty replica, which waits for a snapshot from the leader.
    pub fn empty(config: Config, now: Duration) -> Shard {
        let log = LogStore::new(0, 0, Membership::default());
        Shard::start(config, log, Start::default(), now)
    }

    /// Creates an initial voter of a new shard from a durable snapshot of `bytes` bytes.
    ///
    /// A sole voter leads at once, in the term after the snapshot's. A restart never leads in that term again: see
    /// [`Recovery::settle`](crate::Recovery::settle).
    pub fn initial(config: Config, snapshot: &SnapshotMeta, bytes: u64, now: Duration) -> Shard {
        let (term, index) = (snapshot.term, snapshot.index);
        let log = LogStore::new(index, term, snapshot.membership.clone());
        let start = Start {
            applied: index,
            records: vec![Body::Snapshot { term, index }, Body::Purge { index }],
            ..Start::default()
        };
        let mut shard = Shard::start(config, log, start, now);
        shard.note_snapshot(snapshot, bytes);
        shard
    }

    pub(crate) fn start(config: Config, log: LogStore, start: Start, now: Duration) -> Shard {
        let last_index = log.last();
        let raft = RaftNode::new(config, log, start.applied, now);
        Shard {
            peers: Peers::default(),
            election: Election::new(&config, now),
            outbox: Outbox::default(),
            flow: FlowControl::new(Shard::CATCH_UP_BYTES),
            durability: Durability::new(start.records, start.maxmemory),
            retention: Retention::new(Shard::CATCH_UP_BYTES),
            disks: Disks::default(),
            snapshots: SnapshotTransfer::default(),
            time: LogTime::new(start.stamp, now),
            in_flight: InFlight::default(),
            applier: Applier::new(
                &raft,
                start.applied,
                last_index,
                start.term_starts,
                start.map,
            ),
            prefetch: Prefetch::default(),
            trials: Trials::default(),
            reads: Reads::default(),
            follower_reads: FollowerReads::default(),
            damage: DamageTracker::default(),
            caretaker: Caretaker::default(),
            tail: match start.is_restart {
                true => LostTail::after_restart(raft.term()),
                false => LostTail::default(),
            },
            lost_voters: LostVoters::default(),
            raft,
        }
    }

    /// The id of the shard.
    pub fn id(&self) -> ShardId {
        self.raft.config().shard
    }

    /// The id of this replica.
    pub fn replica(&self) -> ReplicaId {
        self.raft.replica()
    }

    /// Whether this replica leads the shard and serves requests.
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    /// The leader, as far as this replica knows.
    pub fn leader(&self) -> Option<Member> {
        self.raft.leader()
    }

    /// The current Raft term.
    pub fn term(&self) -> u64 {
        self.raft.term()
    }

    /// The replica that this one has voted for in the current term.
    pub fn vote(&self) -> Option<ReplicaId> {
        Some(ReplicaId(self.raft.raft.vote)).filter(|vote| vote.0 != 0)
    }

    /// The commit index.
    pub fn committed(&self) -> u64 {
        self.raft.committed()
    }

    /// The index of the last entry of the log, persisted or not.
    pub fn last_index(&self) -> u64 {
        self.raft.last_index()
    }

    /// The index of the last entry that is durable here, in the sense of `storage.fsync`.
    pub fn persisted_index(&self) -> u64 {
        self.raft.persisted_index()
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applier.index()
    }

    /// The term of the last applied entry; 0 until an entry is applied after startup. No entry of an earlier term can follow it.
    pub fn applied_term(&self) -> u64 {
        self.applier.term()
    }

    /// The term and index of the last entry that produced no [`Effects`] here, because a snapshot or the replay at startup covered it.
    pub fn skipped(&self) -> (u64, u64) {
        self.applier.skipped()
    }

    /// The first index of each term, among the applied entries.
    pub fn term_starts(&self) -> &TermStarts {
        self.applier.term_starts()
    }

    /// The replicas as of the last applied entry.
    pub fn membership(&self) -> &Membership {
        self.raft.membership()
    }

    /// The cluster map as of the last applied entry. Only shard 0 has one.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.applier.map()
    }

    /// The term and the payload of an entry that is still in memory; for tests that compare logs.
    pub fn entry(&self, index: u64) -> Option<(u64, &[u8])> {
        let entry = self.raft.store().get(index)?;
        Some((entry.term, entry::payload(entry)))
    }

    /// Advances the timers. Call it at least about twice per heartbeat interval.
    pub fn tick(&mut self, now: Duration, effects: &mut Effects) {
        self.raft.set_now(now);
        self.time.tick(now);
        self.note_role(effects);
        self.applier.tick(&self.raft, &self.durability);
        if self.raft.replicates() {
            self.tick_leader(now);
        } else {
            self.tick_election(now);
        }
        self.tick_recovery();
        self.caretaker
            .tick(&mut self.raft, &self.peers, &mut self.lost_voters);
        self.outbox.tick();
        self.record_standby_commit(effects);
        let can_commit = self.is_leader() && !self.disks.awaits_space(&self.raft, &self.peers);
        // The outcome of a proposal will also become known while a job is applying or values are being fetched, because the proposal's
        // entry may already be committed and queued behind that work.
        let will_learn = can_commit || self.is_applying() || self.awaits_values();
        self.in_flight
            .tick(now, will_learn, self.raft.config().patience, effects);
    }

    fn tick_leader(&mut self, now: Duration) {
        if self.raft.take_due_heartbeat() {
            if self.outbox.grace(now).is_zero() && self.election.expects_answers(now) {
                self.raft.tick();
            } else {
                // Heartbeats without the quorum check.
                self.raft.ping();
            }
            // Each heartbeat begins a round of confirmation, in which the followers renew their promise not to vote for another candidate.
            if self.is_leader() && !self.raft.is_sole_voter() {
                self.begin_read_round();
            }
        }
        self.snapshots.offer_again(&mut self.raft);
        self.retention.tick(&self.raft, &self.peers);
    }

    fn tick_election(&mut self, now: Duration) {
        self.election
            .note_persisted(now, self.durability.persisted());
        let delay = self.peers.campaign_delay(&self.raft);
        if self.election.is_due(now.saturating_sub(delay))
            && (self.raft.is_voter() || self.lost_voters.is_recovering())
            && self.may_campaign()
        {
            self.tail.begin_campaign();
            // Raft refuses while a committed membership change is not applied yet.
            drop(self.raft.campaign());
        }
    }

    /// Whether Raft may be asked to campaign. A quarantined replica, whose state may differ from the majority's, campaigns only to become a
    /// caretaker: a leader that replicates its log but serves no requests.
    ///
    /// Before it campaigns, Raft scans the committed, unapplied entries for membership changes, and panics if they are compacted. Those
    /// entries are compacted from the time when Raft restores a snapshot until the keyspace holds that snapshot.
    fn may_campaign(&self) -> bool {
        let can_scan_log = self.raft.store().base() <= self.raft.applied_and_persisted();
        // A sole voter would win without waiting for its log to be durable.
        let waits = self.membership().voter_count() == 1 && !self.durability.covers(&self.raft);
        !waits
            && self.has_state()
            && (!self.is_quarantined() || self.caretaker.is_needed(&self.raft))
            && can_scan_log
    }

    /// Reports that the connection to a node is lost. If the leader is on that node, an election starts as soon as is safe.
    pub fn lost(&mut self, now: Duration, node: NodeId, effects: &mut Effects) {
        self.raft.set_now(now);
        self.record_standby_commit(effects);
        if self.raft.replicates() {
            let member = self.membership().of_node(node).map(|it| it.replica);
            if let Some(ReplicaId(follower)) = member.filter(|it| *it != self.replica()) {
                self.peers.forget_answer(follower);
                self.raft.report_unreachable(follower);
                self.snapshots.fail_offer(&mut self.raft, follower);
            }
        } else if let Some(leader) = self.leader().filter(|leader| leader.node == node) {
            let voters = self.membership().voters();
            let before = voters.filter(|voter| {
                voter.replica < self.raft.replica() && voter.replica != leader.replica
            });
            self.election.leader_lost(now, before.count());
        }
    }

    /// If the term or the role has changed, resets the state that belongs to the previous one.
    fn note_role(&mut self, effects: &mut Effects) {
        let Some(has_led) = self.raft.take_role_change() else {
            return;
        };
        let now = self.raft.now();
        if self.raft.replicates() {
            self.election.won(now);
            self.retention.purge_delay_mut().note_elected(now);
        } else if has_led {
            self.election.deposed(now);
        }
        self.snapshots.forget_offers(&self.raft);
        self.retention.abandon_catch_ups();
        self.outbox.batching_mut().forget_others();
        self.disks.forget_others(now);
        Self::refuse(self.reads.reset(), self.raft.not_leader(), effects);
    }

    /// Answers requests with a refusal.
    pub fn refuse(requests: Vec<Request>, refusal: Refusal, effects: &mut Effects) {
        in_flight::refuse(requests, refusal, effects);
    }

    /// Hands out the records to persist and the messages to send, and queues the entries that have become committed.
    pub fn advance(&mut self, effects: &mut Effects) {
        self.note_role(effects);
        self.repair_tail(effects);
        self.durability.record_startup(&self.raft, effects);
        while self.raft.has_ready() {
            let ready = self.raft.ready();
            self.handle_ready(ready, effects);
            self.note_role(effects);
        }
        if !self.is_installing() {
            self.queue_ahead(effects);
            let (is_full, mark) = (self.disks.is_full(), self.durability.handed_out());
            self.retention.purge(
                &mut self.raft,
                &self.peers,
                &self.flow,
                is_full,
                mark,
                effects,
            );
        }
        self.send(effects);
    }

    fn handle_ready(&mut self, mut ready: Ready, effects: &mut Effects) {
        effects.must_sync |= durability::must_sync(&self.raft, &ready);
        let recorded_before = effects.records.len();
        // A sole voter leads before its term is durable. After a crash it could lead in the same term again with other entries, so it
        // sends no entries until its first sync.
        let is_first = self.durability.persisted() == Mark(0);
        let mut messages = ready.take_messages();
        let mut held =
            Vec::from_iter(messages.extract_if(.., |it| is_first && !it.entries.is_empty()));
        self.outbox.push(messages);
        let installs = !ready.snapshot().is_empty();
        if installs {
            let index = self.snapshots.restore_log(&mut self.raft, effects);
            self.applier.restart_queue(index);
        }
        for stamp in ready.entries().iter().filter_map(entry::stamp) {
            self.time.note(stamp);
        }
        if let Some(hard_state) = ready.hs() {
            let before = self.raft.store().hard_state();
            let is_new = (hard_state.term, hard_state.vote) != (before.term, before.vote);
            if is_new && hard_state.vote != 0 && self.raft.raft.leader_id == 0 {
                self.election.voted(self.raft.now(), Mark(ready.number()));
            }
        }
        let commits_members = ready.committed_entries().iter().any(entry::is_of_members);
        self.durability
            .record_ready(&mut self.raft, &ready, commits_members, effects);
        flow_control::adjust_windows(&mut self.raft);
        for state in ready.take_read_states() {
            self.round_answered(&state);
        }
        held.extend(ready.take_persisted_messages());
        self.applier.queue_persisted(ready.take_committed_entries());
        let has_records = effects.records.len() > recorded_before;
        self.durability
            .finish_ready(&mut self.raft, ready, has_records, commits_members, effects);
        if installs {
            self.snapshots.restored(self.durability.handed_out());
        }
        self.outbox.push_after_sync(held, &self.durability);
    }

    /// Reports that all records up to `mark` are durable.
    pub fn persisted(&mut self, mark: Mark) {
        self.durability.note_persisted(&mut self.raft, mark);
        self.outbox.note_persisted(mark);
    }

    /// Shuts the replica down. Requests whose entries are in flight get an uncertain outcome.
    pub fn close(mut self, effects: &mut Effects) {
        self.in_flight.skip(u64::MAX, effects);
        effects.passed_over = true;
        self.trials.cancel(effects);
        let refusal = Refusal::NotLeader { leader: None };
        Self::refuse(self.reads.reset(), refusal, effects);
        notify_all_keys(self.applied(), REPLICA_GONE, effects);
    }
}
