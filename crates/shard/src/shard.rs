//! The shard itself: from requests to records and messages, from committed entries to replies.

mod apply_ahead;
mod caretaker;
mod damage;
mod disks;
mod filling;
mod follower_reads;
mod leadership;
mod lost_tail;
mod lost_voters;
mod members;
mod messages;
mod prefetch;
mod proposals;
mod purge_delay;
mod reading;
mod slow_nodes;
mod snapshots;
mod standby;
mod stored;
#[cfg(test)]
mod tests;
mod thrift;
mod trials;
mod unloading;
mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use base::layout::Versioned;
use base::{Format, Moment, NodeId, ReplicaId, ShardId, Timestamp};
use commands::watch::Watch;
use keyspace::{Classes, REPLICA_GONE, ShardState};
use meta::{Change, ClusterMap, Member, Membership, Outcome, Rejected, ReplicaDigest, Role};
use raft::eraftpb::{HardState, Message};
use raft::{NO_LIMIT, RawNode, StateRole};
use wal::{Body, Record};

use crate::apply::{ApplyQueue, Batch, tell_all};
use crate::check::Check;
use crate::config::Config;
use crate::effects::{Effects, Mark};
use crate::election::Election;
use crate::entry::{self, Content};
use crate::in_flight::{InFlight, Waiting};
use crate::job::{Done, Job, JobDone, LongApply};
use crate::log_store::LogStore;
use crate::log_time::LogTime;
use crate::pacing::Pacing;
use crate::reads::Reads;
use crate::request::{Commands, Refusal, Request};
use crate::snapshot::SnapshotMeta;
pub use disks::Priority;
pub use leadership::TermReport;
pub use lost_voters::Survivors;
pub(crate) use lost_voters::restore_settings;
pub(crate) use members::change as change_membership;
pub use members::{ChangeRefused, Progress};
pub use snapshots::Incoming;
pub use standby::SoleLog;
pub use stored::{LogError, WantedEntries};

/// After entries that free this much, the commit index is recorded at once. A restart then applies them before the
/// entries of other shards that reuse the memory.
const FREED_BYTES: usize = 4 << 20;

/// One replica of a shard.
pub struct Shard {
    config: Config,
    raft: RawNode<LogStore>,
    committed: ApplyQueue,
    ahead: apply_ahead::ApplyAhead,
    applied: u64,
    /// See [`Shard::applied_term`]; reads need it to be the present one.
    applied_term: u64,
    /// See [`Shard::skipped`].
    skipped: (u64, u64),
    term_starts: meta::TermStarts,
    in_flight: InFlight,
    reads: Reads,
    follower_reads: follower_reads::FollowerReads,
    /// The term in which the replica last led or not, and whether it did.
    led: (u64, bool),
    /// The last term in which the leadership was offered to another: no lease in it.
    offered_in: u64,
    time: LogTime,
    /// The format of the entries that this replica proposes.
    format: Format,
    /// Their [slice](commands::Scripting::slice_steps).
    slice_steps: u64,
    trial: trials::Stage,
    watch: Watch,
    check: Check,
    /// See [`Shard::quarantine`].
    is_quarantined: bool,
    damaged: damage::Damaged,
    prefetch: prefetch::Prefetch,
    caretaker: caretaker::Caretaker,
    tail: lost_tail::LostTail,
    /// During a [recovery](Shard::recover).
    lost_voters: Option<Box<lost_voters::LostVoters>>,
    /// What was last handed out to be persisted, and what of it is.
    handed_out: Mark,
    persisted: Mark,
    /// Whether the commit index moved since a hard state was last recorded.
    commit_unrecorded: bool,
    /// As of the last applied entry. A change records the commit index at once, because a start checks the data against it.
    pub(crate) maxmemory: usize,
    /// With it durable, so is that the last change of members was committed.
    members_recorded: Mark,
    /// Messages that must not leave before what they speak of is durable.
    held: VecDeque<(Mark, Vec<Message>)>,
    /// Messages that may leave.
    outgoing: Vec<Message>,
    thrift: thrift::Thrift,
    pacing: Pacing,
    election: Election,
    /// When a leader sends its next heartbeat.
    next_beat: Duration,
    /// The latest time that was handed in.
    now: Duration,
    /// Where replicas are that sent messages; some are no members.
    routes: BTreeMap<u64, NodeId>,
    /// When other members last answered this replica, while it led.
    answered: BTreeMap<u64, Duration>,
    /// The learner that is promoted if it answers before that time.
    promoting: Option<(ReplicaId, Duration)>,
    /// The replica of the last membership change that this one has proposed.
    last_changed: Option<ReplicaId>,
    /// For how long they refuse their votes, as they told.
    elections: BTreeMap<u64, Duration>,
    snapshots: snapshots::Snapshots,
    unloaded: Option<unloading::Unloaded>,
    filling: filling::Filling,
    purge_delay: purge_delay::PurgeDelay,
    /// What may be kept of the log on the disk for those that are being filled.
    catch_up_bytes: usize,
    disks: disks::Disks,
    /// See [`Shard::set_slow_nodes`].
    slow: meta::SlowNodes,
    unfit: Vec<NodeId>,
    /// Whether the log has room for entries that a leader sends.
    takes_entries: bool,
    /// The same for entries that the leader marks as needing the reserve.
    takes_marked_entries: bool,
    /// No entry can be made, not even to judge expiry.
    is_stopped: bool,
    /// Entries are being read from the disk for followers.
    reads_entries: bool,
    /// The follower for which they were read last.
    last_read_for: u64,
    /// By follower.
    paces: BTreeMap<u64, window::Pace>,
    /// See [`Shard::keep_log`].
    archived: Option<u64>,
    map: Option<ClusterMap>,
    /// Whether the map changed and nobody was told yet.
    map_changed: bool,
}

impl Shard {
    /// A replica that has nothing yet: it waits for a leader to send it a snapshot.
    pub fn empty(config: Config, now: Duration) -> Shard {
        let log = LogStore::new(0, 0, Membership::default());
        Shard::start(config, log, 0, Timestamp::ZERO, None, now)
    }

    /// An initial voter of a new shard, whose snapshot is durable and takes so many bytes.
    ///
    /// A sole voter leads at once, in the term after the snapshot's. No restart leads in that one: see
    /// [`Recovery::settle`](crate::Recovery::settle).
    pub fn initial(config: Config, snapshot: &SnapshotMeta, bytes: u64, now: Duration) -> Shard {
        let (term, index) = (snapshot.term, snapshot.index);
        let log = LogStore::new(index, term, snapshot.membership.clone());
        let mut shard = Shard::start(config, log, index, Timestamp::ZERO, None, now);
        shard.note_untold(vec![Body::Snapshot { term, index }, Body::Purge { index }]);
        shard.note_snapshot(snapshot, bytes);
        shard
    }

    /// Starts from what recovery found; a sole voter becomes the leader at once.
    pub(crate) fn start(
        config: Config,
        log: LogStore,
        applied: u64,
        stamp: Timestamp,
        map: Option<ClusterMap>,
        now: Duration,
    ) -> Shard {
        let sole_voter = is_sole_voter(log.membership(), config.replica);
        let settings = raft::Config {
            id: config.replica.0,
            election_tick: config.election_ticks(),
            heartbeat_tick: 1,
            applied,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: window::WINDOW_MESSAGES,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: NO_LIMIT,
            max_committed_size_per_ready: NO_LIMIT,
            ..raft::Config::default()
        };
        let silent = slog::Logger::root(slog::Discard, slog::o!());
        let mut raft = RawNode::new(&settings, log, &silent)
            .expect("the settings are valid and the log store does not fail");
        let found = raft.raft.raft_log.last_index();
        if sole_voter {
            raft.campaign().expect("a voter may campaign");
        }
        Shard {
            skipped: (
                raft.raft.raft_log.term(applied).unwrap_or(u64::MAX),
                applied,
            ),
            raft,
            committed: ApplyQueue::new(if found > applied { found } else { 0 }),
            ahead: apply_ahead::ApplyAhead::after(applied),
            applied,
            applied_term: 0,
            term_starts: meta::TermStarts::default(),
            in_flight: InFlight::default(),
            reads: Reads::default(),
            follower_reads: follower_reads::FollowerReads::default(),
            led: (0, false),
            offered_in: 0,
            time: LogTime::new(stamp, now),
            format: Format::FIRST,
            slice_steps: 0,
            trial: trials::Stage::None,
            watch: Watch::default(),
            check: Check::default(),
            is_quarantined: false,
            damaged: damage::Damaged::default(),
            prefetch: prefetch::Prefetch::default(),
            caretaker: caretaker::Caretaker::default(),
            tail: lost_tail::LostTail::default(),
            lost_voters: None,
            handed_out: Mark(0),
            persisted: Mark(0),
            commit_unrecorded: false,
            maxmemory: 0,
            members_recorded: Mark(0),
            held: VecDeque::new(),
            outgoing: Vec::new(),
            thrift: thrift::Thrift::default(),
            pacing: Pacing::default(),
            election: Election::new(&config, now),
            next_beat: now,
            now,
            routes: BTreeMap::new(),
            answered: BTreeMap::new(),
            promoting: None,
            last_changed: None,
            elections: BTreeMap::new(),
            snapshots: snapshots::Snapshots::default(),
            unloaded: None,
            filling: filling::Filling::default(),
            purge_delay: purge_delay::PurgeDelay::default(),
            catch_up_bytes: Shard::CATCH_UP_BYTES,
            disks: disks::Disks::default(),
            slow: meta::SlowNodes::new(),
            unfit: Vec::new(),
            takes_entries: true,
            takes_marked_entries: true,
            is_stopped: false,
            reads_entries: false,
            last_read_for: 0,
            paces: BTreeMap::new(),
            archived: None,
            map_changed: map.is_some(),
            map,
            config,
        }
    }

    /// Whether this replica leads the shard.
    pub fn is_leader(&self) -> bool {
        self.replicates() && !self.is_quarantined
    }

    /// Whom this replica believes to lead, with where that is.
    pub fn leader(&self) -> Option<Member> {
        if self.is_quarantined && self.replicates() {
            return None;
        }
        let replica = ReplicaId(self.raft.raft.leader_id);
        if let Some(member) = self.membership().get(replica) {
            return Some(*member);
        }
        // One that lags behind may not know its leader as a member yet.
        let node = *self.routes.get(&replica.0)?;
        Some(Member {
            replica,
            node,
            role: Role::Voter,
        })
    }

    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The term of the last applied entry; zero until one was applied since the start. No entry of an earlier term can
    /// follow it.
    pub fn applied_term(&self) -> u64 {
        self.applied_term
    }

    /// The term and index of the last entry that had no [`Effects`] here, because it came with a snapshot or a restart.
    pub fn skipped(&self) -> (u64, u64) {
        self.skipped
    }

    /// The index of the last entry that is known to be committed.
    pub fn committed(&self) -> u64 {
        self.raft.raft.raft_log.committed
    }

    /// The present term.
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// The replica that got this one's vote in the present term, if any did.
    pub fn vote(&self) -> Option<ReplicaId> {
        Some(ReplicaId(self.raft.raft.vote)).filter(|vote| vote.0 != 0)
    }

    /// The index of the last entry of the log, persisted or not.
    pub fn last_index(&self) -> u64 {
        self.raft.raft.raft_log.last_index()
    }

    /// Which shard this is.
    pub fn id(&self) -> ShardId {
        self.config.shard
    }

    /// Which replica this is.
    pub fn replica(&self) -> ReplicaId {
        self.config.replica
    }

    /// The replicas as of the last applied entry.
    pub fn membership(&self) -> &Membership {
        self.raft.store().membership()
    }

    /// The map as of the last applied entry; none but in shard 0.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    /// The bytes of the requests that were proposed here and are not applied yet.
    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight.bytes()
    }

    /// Whether an entry that was proposed here waits for other replicas.
    pub fn awaits_others(&self) -> bool {
        !self.in_flight.is_empty() && !is_sole_voter(self.membership(), self.config.replica)
    }

    /// The term and the payload of an entry that is still in memory; for tests that compare logs.
    pub fn entry(&self, index: u64) -> Option<(u64, &[u8])> {
        let entry = self.raft.store().get(index)?;
        Some((entry.term, entry::payload(entry)))
    }

    /// Time has passed. To be called about every half heartbeat; more often does no harm.
    pub fn tick(&mut self, now: Duration, effects: &mut Effects) {
        self.now = now;
        self.time.tick(now);
        self.note_role(effects);
        self.watch_syncs();
        if !self.replicates() {
            self.election.note_persisted(now, self.persisted);
        }
        if self.replicates() {
            if now >= self.next_beat {
                self.next_beat = self.config.beat_after(now);
                if self.pacing.grace(now).is_zero() && self.election.expects_answers(now) {
                    self.raft.tick();
                } else {
                    // Heartbeats without the quorum check.
                    self.raft.ping();
                }
                self.begin_round();
            }
            self.offer_snapshots_again();
            self.watch_filling();
        } else if self
            .election
            .is_due(now.saturating_sub(self.campaign_delay()))
            && (self.is_voter() || self.lost_voters.is_some())
            && self.may_campaign()
        {
            self.tail.ballot.clear();
            // Raft refuses while a change of members that is committed is yet to be applied.
            drop(self.raft.campaign());
        }
        self.stand_in_for_lost();
        self.end_caretaking();
        self.pacing.tick();
        self.record_standby_commit(effects);
        // Entries behind a long apply may well be committed.
        let can_commit = self.is_leader() && !self.awaits_space();
        let will_learn = can_commit || self.is_applying() || self.awaits_values();
        self.in_flight
            .tick(now, will_learn, self.config.patience, effects);
    }

    /// The connection to a node is gone: if the leader is there, another is elected as soon as may be.
    pub fn lost(&mut self, now: Duration, node: NodeId, effects: &mut Effects) {
        self.now = now;
        self.record_standby_commit(effects);
        if self.replicates() {
            self.lost_follower(node);
        } else if let Some(leader) = self.leader().filter(|leader| leader.node == node) {
            let voters = self.membership().voters();
            let before = voters.filter(|voter| {
                voter.replica < self.config.replica && voter.replica != leader.replica
            });
            self.election.leader_lost(now, before.count());
        }
    }

    fn is_voter(&self) -> bool {
        let own = self.membership().get(self.config.replica);
        own.is_some_and(|own| own.role == Role::Voter)
    }

    /// Notices that this replica began or ceased to lead since the last look.
    fn note_role(&mut self, effects: &mut Effects) {
        let role = (self.term(), self.replicates());
        if role == self.led {
            return;
        }
        let (_, led) = std::mem::replace(&mut self.led, role);
        if led && !role.1 {
            self.election.deposed(self.now);
        }
        if role.1 {
            self.election.won(self.now);
            self.purge_delay.elected_at = self.now;
            self.next_beat = self.config.beat_after(self.now);
        }
        self.forget_offers();
        self.thrift.forget_others();
        self.disks.forget_others(self.now);
        Self::refuse(self.reads.reset(), self.not_leader(), effects);
    }

    /// Answers requests with a refusal.
    pub fn refuse(requests: Vec<Request>, refusal: Refusal, effects: &mut Effects) {
        Waiting::Requests(requests).refuse(refusal, effects);
    }

    fn not_leader(&self) -> Refusal {
        let leader = self.leader().map(|leader| leader.node);
        Refusal::NotLeader {
            leader: leader.filter(|_| !self.is_leader()),
        }
    }

    /// Gathers what is to be persisted and sent, and what became committed.
    pub fn advance(&mut self, effects: &mut Effects) {
        self.note_role(effects);
        self.repair_tail(effects);
        self.tell_untold(effects);
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            effects.must_sync |= self.must_sync(&ready);
            let recorded_before = effects.records.len();
            // A sole voter leads before its term is durable. After a crash it could lead in the same term again, with other entries.
            let is_early = |it: &mut Message| self.persisted == Mark(0) && !it.entries.is_empty();
            let mut messages = ready.take_messages();
            let mut held = Vec::from_iter(messages.extract_if(.., is_early));
            self.outgoing.extend(messages);
            let installs = !ready.snapshot().is_empty();
            if installs {
                self.restore(effects);
            }
            for entry in ready.entries() {
                if let Some(stamp) = entry::stamp(entry) {
                    self.time.note(stamp);
                }
                let payload = entry::payload_bytes(entry);
                let record = self.record_of(Body::Entry {
                    term: entry.term,
                    index: entry.index,
                    payload,
                });
                effects.records.push_shared(&record, payload);
            }
            if let Some(hard_state) = ready.hs() {
                let before = self.raft.store().hard_state();
                let is_new = (hard_state.term, hard_state.vote) != (before.term, before.vote);
                if is_new && hard_state.vote != 0 && self.raft.raft.leader_id == 0 {
                    self.election.voted(self.now, Mark(ready.number()));
                }
                self.raft.mut_store().set_hard_state(hard_state.clone());
                self.commit_unrecorded = true;
            }
            // A commit index alone can wait: it is found again from the entries, with the votes of those who
            // are members. One who is removed is asked for nothing any more, so that must not be forgotten.
            let members = ready.committed_entries().iter().any(entry::is_of_members);
            if self.commit_unrecorded && (ready.must_sync() || installs || members) {
                self.record_hard_state(effects);
            }
            self.raft.mut_store().append(ready.entries());
            self.adjust_windows();
            for state in ready.take_read_states() {
                self.round_answered(&state);
            }
            held.extend(ready.take_persisted_messages());
            self.queue_persisted(ready.take_committed_entries());
            let number = ready.number();
            self.raft.advance_append_async(ready);
            if effects.records.len() > recorded_before {
                self.handed_out = Mark(number);
                effects.mark = Some(self.handed_out);
            } else if self.persisted == self.handed_out {
                self.raft.on_persist_ready(number);
            }
            if installs {
                self.snapshots.restored(self.handed_out);
            }
            if members {
                self.members_recorded = self.handed_out;
            }
            self.hold(held);
            self.note_role(effects);
        }
        self.queue_ahead(effects);
        self.purge(effects);
        self.send(effects);
    }

    /// All records up to `mark` are durable.
    pub fn persisted(&mut self, mark: Mark) {
        debug_assert!(mark <= self.handed_out);
        self.persisted = mark;
        self.raft.on_persist_ready(mark.0);
        while let Some((_, messages)) = self.held.pop_front_if(|(held, _)| *held <= mark) {
            self.outgoing.extend(messages);
        }
    }

    /// Whether [`Shard::apply`] has something to do.
    pub fn has_committed(&self) -> bool {
        !self.committed.is_empty() && self.has_state()
            || self.snapshots.is_durable(self.persisted)
            || matches!(self.trial, trials::Stage::Ready(..))
    }

    /// Whether a [`Job::Apply`] is outstanding, or a trial. The keyspace is in the middle of an entry then and must not be used.
    pub fn is_applying(&self) -> bool {
        self.committed.is_suspended
    }

    /// The size of the committed entries that wait to be applied.
    pub fn unapplied_bytes(&self) -> usize {
        self.committed.bytes()
    }

    /// From now on [`Effects::touched`] lists the keys with events of these classes.
    pub fn heed(&mut self, classes: Classes) {
        self.committed.heeded = classes;
    }

    /// Runs the committed entries on the keyspace, which is this shard's own. `forwarded` gives the commands of a request
    /// of a session here that was forwarded under that id, if it is still to be answered.
    ///
    /// Once the [cost](commands::cost) of the commands exceeds `allowance`, returns the rest of the current entry as a
    /// job. With `usize::MAX` it does so only for a value that is not in memory.
    ///
    /// # Panics
    /// If a committed entry cannot be read: the shard must not go on with a state that differs from
    /// its log.
    pub fn apply<'c>(
        &mut self,
        keyspace: &mut ShardState,
        mut allowance: usize,
        forwarded: impl Fn(u64) -> Option<&'c Commands>,
        effects: &mut Effects,
    ) -> Option<Job> {
        assert!(!self.is_applying(), "entries are applied in order");
        self.finish_install(keyspace, effects);
        keyspace.events.heed(self.committed.heeded);
        self.thrift.is_watched =
            keyspace.events.wanted() != Classes::default() || self.has_waiting_reads();
        keyspace.metrics.answers_clients = self.is_leader();
        let data_bytes = keyspace.data_bytes();
        let mut job = None;
        if keyspace.tier.is_on() {
            allowance = allowance.min(crate::apply::UNLIMITED - 1);
        }
        while !self.awaits_values()
            && let Some(entry) = self.committed.pop()
        {
            let waiting = self.in_flight.take(entry.index, entry.term, effects);
            match entry::content(&entry) {
                Content::Nothing => {
                    if let Some(waiting) = waiting {
                        // Raft puts nothing in the place of what it may not take.
                        waiting.refuse(Refusal::NotLeader { leader: None }, effects);
                    }
                }
                Content::Batch(origins, bytes) => {
                    let requests = match waiting {
                        Some(Waiting::Requests(requests)) => requests,
                        _ => Vec::new(),
                    };
                    let kept = if requests.is_empty() {
                        origins.kept()
                    } else {
                        Vec::new()
                    };
                    let awaited = origins.awaited(&kept, self.config.node, &forwarded);
                    let own = || awaited.iter().copied();
                    let answered = effects.responses.len();
                    let mut batch = Batch::begin(entry.index, bytes, requests, keyspace);
                    let finished = batch.run(bytes, own(), &mut allowance, keyspace, effects);
                    if finished.is_none() {
                        let own = own().map(|(before, id, all)| (before, id, all.without_writes()));
                        batch.watch = Some(self.watch.clone());
                        job = Some(Job::Apply(Box::new(LongApply {
                            forwarded: own.collect(),
                            entry,
                            batch,
                            effects: Effects {
                                responses: effects.responses.split_off(answered),
                                discarded: std::mem::take(&mut effects.discarded),
                                ..Effects::default()
                            },
                            data_bytes: keyspace.data_bytes(),
                        })));
                        break;
                    }
                    self.map_changed |= follow_settings(self.map.as_mut(), keyspace);
                }
                Content::Members(change) => self.apply_members(change),
                Content::Check(step) => {
                    self.check.apply(entry.index, step, keyspace);
                    effects.discarded.extend(keyspace.take_discarded());
                }
                Content::Meta(bytes) => {
                    let outcome = self.apply_change(entry.index, bytes, keyspace);
                    if let Some(Waiting::Change(ticket)) = waiting {
                        effects.changes.push((ticket, Ok(outcome)));
                    }
                }
            }
            self.applied = entry.index;
            self.applied_term = entry.term;
            self.term_starts.note(entry.index, entry.term);
        }
        let job = job.or_else(|| self.begin_trial(effects));
        self.committed.is_suspended = job.is_some();
        self.note_applied(data_bytes, keyspace, effects);
        job
    }

    /// Takes the result of the outstanding job. One that [is open](JobDone::is_open) goes to [`Shard::hold_trial`] instead.
    pub fn finish_job(&mut self, done: JobDone, keyspace: &mut ShardState, effects: &mut Effects) {
        let mut data_bytes = keyspace.data_bytes();
        match done.0 {
            Done::Read(reads) => {
                self.long_reads_done(reads, effects);
                return self.watch.reset(false);
            }
            Done::Apply(job) => {
                data_bytes = job.data_bytes;
                self.finish_apply(*job, keyspace, effects);
            }
            Done::Tried(trial) => self.finish_trial(trial, effects),
            Done::Damaged(..) => unreachable!("it is open"),
            Done::Undone(mut discarded) => effects.discarded.append(&mut discarded),
        }
        self.watch.reset(false);
        self.committed.is_suspended = false;
        self.note_applied(data_bytes, keyspace, effects);
    }

    fn finish_apply(&mut self, mut job: LongApply, keyspace: &ShardState, effects: &mut Effects) {
        if self.is_quarantined {
            for response in &mut job.effects.responses {
                response.outcome = Err(Refusal::Uncertain);
            }
        }
        effects.responses.append(&mut job.effects.responses);
        effects.learnt.append(&mut job.effects.learnt);
        effects.kept.append(&mut job.effects.kept);
        effects.discarded.append(&mut job.effects.discarded);
        effects.notices.append(&mut job.effects.notices);
        self.map_changed |= follow_settings(self.map.as_mut(), keyspace);
        (self.applied, self.applied_term) = (job.entry.index, job.entry.term);
    }

    /// Follows up on applied entries, before which the data took `data_bytes`.
    fn note_applied(
        &mut self,
        data_bytes: usize,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) {
        let maxmemory = keyspace.eviction().limit_bytes;
        let has_new_limit = std::mem::replace(&mut self.maxmemory, maxmemory) != maxmemory;
        if self.commit_unrecorded
            && (has_new_limit || keyspace.data_bytes() + FREED_BYTES < data_bytes)
        {
            self.record_hard_state(effects);
            effects.mark = Some(self.handed_out);
        }
        if keyspace.tier.is_on() {
            self.read_ahead(keyspace, effects);
            if let Some(damage) = keyspace.tier.damage.take() {
                self.note_applied_damage(damage.cause, effects);
            }
        }
        if self.is_quarantined {
            // Replies computed from this state must not reach a client.
            effects.learnt.clear();
            effects.passed_over = true;
        }
        self.committed
            .drop_repeated_notices(self.applied, self.last_index(), keyspace, effects);
        if !effects.notices.is_empty() {
            self.thrift.note_notices(self.now, &effects.notices);
        }
        effects.touched.append(&mut keyspace.events.take_touched());
        effects.has_index_work |= keyspace::indexes::Indexes::is_due(keyspace);
        effects.swapped |= keyspace.events.take_swapped();
        self.time.follow(keyspace, self.now);
        keyspace.position = self.readable_position();
        self.report_applied();
        effects.map_changed |= std::mem::take(&mut self.map_changed);
    }

    fn apply_change(
        &mut self,
        index: u64,
        bytes: &[u8],
        state: &mut ShardState,
    ) -> Result<Outcome, Rejected> {
        let map = self
            .map
            .as_mut()
            .unwrap_or_else(|| panic!("log entry {index} changes a map, and there is none"));
        let outcome = apply_change(map, index, bytes, state);
        self.map_changed |= outcome.is_ok();
        outcome
    }

    /// This replica's result of the last consistency check that it completed.
    pub fn digest(&self) -> Option<ReplicaDigest> {
        self.check.last()
    }

    /// The state differs from the majority's. The replica steps down, never leads again and computes no replies.
    /// It still votes, stores entries and passes them on (`caretaker.rs`), so the shard keeps its quorum until the replica is replaced.
    pub fn quarantine(&mut self, effects: &mut Effects) {
        self.is_quarantined = true;
        if let Some(report) = &mut self.damaged.report {
            report.sound_index = 0;
        }
        if self.raft.raft.state != StateRole::Follower {
            let term = self.term();
            self.raft.raft.become_follower(term, 0);
        }
        self.in_flight.skip(u64::MAX, effects);
        self.note_role(effects);
    }

    /// Whether the state must not be served: see [`Shard::quarantine`].
    pub fn is_quarantined(&self) -> bool {
        self.is_quarantined
    }

    /// Whether no request waits for its entry.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && !self.is_applying() && !self.has_trial()
    }

    /// Whether an entry should be proposed only to sweep expired keys.
    pub fn wants_sweep(&self, keyspace: &ShardState, now: Moment) -> bool {
        self.is_leader()
            && self.in_flight.is_empty()
            && (keyspace.can_sweep(self.time.next(now).0) || self.wants_correction(keyspace, now))
    }

    /// Whether an entry should be proposed only to [correct the time](ShardState::correct_time).
    pub fn wants_correction(&self, keyspace: &ShardState, now: Moment) -> bool {
        self.time.can_correct(keyspace, now)
    }

    /// The state of the keyspace right now is that after this entry. None from when Raft has gone on from a
    /// snapshot until the keyspace follows: the log no longer knows the entry then. None during a long apply too,
    /// without a state, and until a quarantine for damage is durable.
    pub fn snapshot_meta(&self) -> Option<SnapshotMeta> {
        if self.is_installing() || self.is_applying() || !self.has_state() {
            return None;
        }
        if self.withholds_snapshots() {
            return None;
        }
        let log = self.raft.store();
        let term =
            raft::Storage::term(log, self.applied).expect("the applied entry's term is kept");
        Some(SnapshotMeta {
            term,
            index: self.applied,
            membership: log.membership().clone(),
            map: self.map.clone(),
            term_starts: self.term_starts.clone(),
        })
    }

    /// Whether a snapshot made now would hold more than the newest one.
    pub fn has_outgrown_snapshot(&self) -> bool {
        let newest = self.raft.store().snapshot_offer();
        newest.is_none_or(|newest| newest.index < self.applied) && !self.withholds_snapshots()
    }

    /// The last entry that the newest snapshot covers; 0 without one.
    pub fn snapshot_index(&self) -> u64 {
        let newest = self.raft.store().snapshot_offer();
        newest.map_or(0, |newest| newest.index)
    }

    /// The replica goes away, and those who wait are told: what became of their entries is uncertain.
    pub fn close(mut self, effects: &mut Effects) {
        self.in_flight.skip(u64::MAX, effects);
        effects.passed_over = true;
        self.cancel_trial(effects);
        let refusal = Refusal::NotLeader { leader: None };
        Self::refuse(self.reads.reset(), refusal, effects);
        tell_all(self.applied, REPLICA_GONE, effects);
    }

    fn record_hard_state(&mut self, effects: &mut Effects) {
        let HardState {
            term, vote, commit, ..
        } = *self.raft.store().hard_state();
        self.record(Body::HardState { term, vote, commit }, effects);
        self.commit_unrecorded = false;
    }

    fn record(&self, body: Body<'_>, effects: &mut Effects) {
        effects.records.push(&self.record_of(body));
    }

    fn record_of<'b>(&self, body: Body<'b>) -> Record<'b> {
        Record {
            shard: self.config.shard,
            replica: self.config.replica,
            body,
        }
    }
}

pub(crate) fn is_sole_voter(membership: &Membership, replica: ReplicaId) -> bool {
    let mut voters = membership.voters();
    voters.next().is_some_and(|voter| voter.replica == replica) && voters.next().is_none()
}

/// Has the map tell the settings of shard 0 as they are now; whether they are others than before.
pub(crate) fn follow_settings(map: Option<&mut ClusterMap>, keyspace: &ShardState) -> bool {
    let settings = keyspace.settings();
    let Some(map) = map.filter(|map| map.settings.version != settings.version()) else {
        return false;
    };
    map.set_settings(settings.version(), settings.encoded().clone());
    true
}

/// Runs a change on the map.
///
/// # Panics
/// If it cannot be read.
pub(crate) fn apply_change(
    map: &mut ClusterMap,
    index: u64,
    bytes: &[u8],
    state: &mut ShardState,
) -> Result<Outcome, Rejected> {
    let change = Change::decode(bytes)
        .unwrap_or_else(|error| panic!("log entry {index} cannot be applied: {error}"));
    let outcome = map.apply(&change);
    if restore_settings(&change, state) {
        follow_settings(Some(map), state);
    }
    outcome
}
