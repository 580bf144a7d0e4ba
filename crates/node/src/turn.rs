//! The turns that a shard takes on this node: its replica, if it has one, and the way to the leader.
//!
//! A driver gathers [`Inputs`] and calls [`Turn::run`]; what is to be done elsewhere is in [`Outputs`],
//! and log, keyspace, clock and chance are reached through [`Outside`].
//!
//! The life of a request:
//! 1. A session of this node has it in [`Inputs::requests`], or another node forwarded it:
//!    [`FromPeer::Forward`].
//! 2. If the replica here leads, it is proposed with all others that came, or waits there for its confirmation
//!    if it only reads. Its answer is in [`Outputs::responses`], or goes back to the node
//!    that it came from.
//! 3. If not, one of another node is refused: that node is told who leads. One of a session here goes to
//!    that leader; the rules are those of `routes`.
//!
//! A command that waits for a key is one that is tried until it finds something: see `waits`.
//!
//! Slow reads and writes leave the turn as a job ([`Outputs::job`]). Ticks, messages and appends go on meanwhile. Requests
//! that need the keyspace wait without a timeout, and the nodes that forwarded some are notified at each tick. For a script, that
//! wait has a limit: see `long_scripts`.
//!
//! Invariants:
//! - Each request of a session gets one response.
//! - A request that writes is handed to a log again only where it is certain that what was done before has no effect.
//!   That is never guessed.

mod catch_up;
mod cold_writes;
mod events;
mod guests;
mod hand_over;
mod hot_keys;
mod indexes;
mod inputs;
mod log_state;
mod long_scripts;
mod memory;
mod orders;
mod outcomes;
mod outside;
mod reads;
mod requests;
mod routes;
mod settings;
mod silence;
#[cfg(test)]
mod tests;
mod waiting;
mod waits;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use base::{Feature, Format, NodeId, ReplicaId, ShardId};
use commands::cross::commit::keys_in_doubt;
use keyspace::Settings;
use meta::{ReplicaProgress, ReplicaStatus};
use shard::{
    Commands, Effects, JobDone, Mark, Origin, Priority, Refusal, Request, Response, Shard,
};
use wal::WalError;

use crate::control::imports::unfinished_imports;
use crate::control::recovery::log_end;
use crate::transfer::Wanted;
use crate::wire::{Inquiry, WaitNews};
use events::{Relay, Subscribers, Subscription};
use guests::{Guests, is_guest};
use hand_over::HandOver;
pub use inputs::{FromPeer, Inputs, Leave, Order};
use log_state::LogState;
pub use long_scripts::BusyThreshold;
use long_scripts::LongScripts;
use outcomes::Outcomes;
use outside::TurnClock;
pub use outside::{LogNumber, Outputs, Outside};
use routes::Routes;
use silence::Silence;
use waits::Waits;

/// With less spare memory than this, a full queue may drop the replies to forwarded reads.
const QUEUED_REPLY_BYTES: usize = 64 << 20;

/// What a turn is told when it is made.
#[derive(Clone, Debug)]
pub struct TurnConfig {
    /// Which shard this is.
    pub shard: ShardId,
    /// The node that this is.
    pub node: NodeId,
    /// So long a request waits for a leader, as long as it is certain that it was not taken.
    pub patience: Duration,
    /// The heartbeat of replicas.
    pub heartbeat: Duration,
    /// The least election timeout.
    pub election: Duration,
    /// Whether reads may be served under a lease; otherwise a round of messages confirms them.
    pub lease: bool,
    /// The seed of the hash of the keyspaces of replicas that are created here.
    pub hash_seed: u64,
    /// The format that the cluster uses; [`Order::Format`] raises it.
    pub format: Format,
    /// Reads that may look at more of the data are run elsewhere.
    pub short_read_bytes: usize,
    /// Committed commands are applied in the turn up to this [cost](commands::cost), and elsewhere beyond it.
    pub apply_allowance: usize,
    /// A script that needs more steps leaves the log for a trial.
    pub slice_steps: u64,
    /// Requests of sessions that wait for the leader, or for its answer, may take so many bytes, all shards of the node
    /// together, and those that other nodes forwarded here as many again; above that requests are refused.
    pub forward_limit_bytes: usize,
    /// So much of the log may be kept in memory for replicas that are being filled by a snapshot.
    pub catch_up_bytes: usize,
}

/// One shard on this node.
pub struct Turn {
    config: TurnConfig,
    shard: Option<Shard>,
    /// The highest id of a replica that was here since the node started.
    newest_replica: ReplicaId,
    effects: Effects,
    /// What was handed to the log and is not known to be durable, oldest first.
    unpersisted: VecDeque<Unpersisted>,
    /// Replicas that are gone and whose records that say so are not handed to the log yet.
    forgotten: Vec<ReplicaId>,
    log_state: LogState,
    /// Expired keys wait to be swept.
    sweeping: bool,
    memory: memory::Memory,
    cold_writes: cold_writes::ColdWrites,
    /// What matters to data of the newest settings that this node knows.
    settings: Option<Arc<Settings>>,
    worker: Worker,
    scripts: LongScripts,
    /// A tick came while the keyspace was away, so expiry, eviction and checks are still to be done.
    upkeep_is_due: bool,
    /// What other shards leave of the bytes that requests may take.
    limit_bytes: usize,
    routes: Routes,
    silence: Silence,
    guests: Guests,
    outcomes: Outcomes,
    waits: Waits,
    subscribers: Subscribers,
    subscription: Subscription,
    relay: Relay,
    hand_over: HandOver,
    warming: hot_keys::Warming,
    indexing: indexes::Indexing,
    /// When requests were last proposed.
    proposed_at: Duration,
    /// While writes wait for a replica that is being filled: since when those at the front do, and how many.
    held: Option<(Duration, usize)>,
    /// Whom the replica believed to lead when it was last asked, and in which term.
    seen: Option<(Option<NodeId>, u64)>,
    /// See [`ReplicaStatus::keys_in_doubt`]; as of the last tick.
    keys_in_doubt: Vec<String>,
    /// The same for [`ReplicaStatus::imports`].
    imports: Vec<meta::ImportStatus>,
    /// See [`ReplicaStatus::end`]; likewise.
    log_end: Option<meta::LogEnd>,
}

struct Unpersisted {
    number: LogNumber,
    mark: Option<Mark>,
    forgotten: Vec<ReplicaId>,
}

/// The cycle of a job. The two states after it keep a series of jobs from starving other users of the keyspace.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Worker {
    /// Committed entries are applied in this state only.
    Idle,
    /// A job is outstanding.
    Busy,
    /// The job is done. A snapshot that waited for it goes first, then the entries committed meanwhile.
    Done,
    /// Those are applied. The rest of the turn serves reads, blocked clients and upkeep.
    CaughtUp,
}

/// A follower takes no entries while committed ones of this size wait to be applied.
const UNAPPLIED_BYTES: usize = 256 << 20;

/// Replicating entries of this size may take longer than a forwarding node waits in silence.
const SLOW_REPLICATION_BYTES: usize = 4 << 20;

/// A leader may have sent so much before it hears that a disk is full.
const ON_ITS_WAY_BYTES: usize = 4 << 20;

/// At most this many entries that only sweep are made in one turn.
const SWEEPS: u32 = 32;

impl Turn {
    /// A shard of which this node has no replica yet.
    pub fn new(config: TurnConfig) -> Turn {
        Turn {
            routes: Routes::new(&config),
            limit_bytes: config.forward_limit_bytes,
            shard: None,
            newest_replica: ReplicaId(0),
            effects: Effects::default(),
            unpersisted: VecDeque::new(),
            forgotten: Vec::new(),
            log_state: LogState::Takes,
            sweeping: false,
            memory: memory::Memory::new(Arc::new(crate::NodeMemory::new(1)), config.shard),
            cold_writes: cold_writes::ColdWrites::default(),
            settings: None,
            worker: Worker::Idle,
            scripts: LongScripts::default(),
            upkeep_is_due: false,
            silence: Silence::default(),
            guests: Guests::default(),
            outcomes: Outcomes::default(),
            waits: Waits::default(),
            subscribers: Subscribers::default(),
            subscription: Subscription::default(),
            relay: Relay::default(),
            hand_over: HandOver::default(),
            warming: hot_keys::Warming::default(),
            indexing: indexes::Indexing::default(),
            proposed_at: Duration::ZERO,
            held: None,
            seen: None,
            keys_in_doubt: Vec::new(),
            imports: Vec::new(),
            log_end: None,
            config,
        }
    }

    /// What it was told when it was made.
    pub fn config(&self) -> &TurnConfig {
        &self.config
    }

    /// The replica of this node comes up; its state is the keyspace outside.
    ///
    /// # Panics
    /// If there is one already.
    pub fn set_replica(&mut self, mut shard: Shard) {
        assert!(self.shard.is_none(), "a node has one replica of a shard");
        shard.set_catch_up_bytes(self.config.catch_up_bytes);
        shard.raise_format(self.config.format);
        self.newest_replica = self.newest_replica.max(shard.replica());
        self.shard = Some(shard);
        self.routes.begin_log();
        self.seen = None;
        self.adjust_slice();
    }

    /// Whether anybody waits, here or elsewhere, for what this node has taken on.
    pub fn owes_answers(&self) -> bool {
        !self.guests.is_empty()
            || self.relay.holds_replies()
            || self.shard.as_ref().is_some_and(|shard| !shard.is_idle())
    }

    /// Once the log is durable up to there, a turn is to come.
    pub fn awaited_of_log(&self) -> Option<LogNumber> {
        let first = self.unpersisted.front()?;
        (self.log_state != LogState::Failed).then_some(first.number)
    }

    /// The replica of this node, if it has one.
    pub fn shard(&self) -> Option<&Shard> {
        self.shard.as_ref()
    }

    /// Whether the replica of this node leads.
    pub fn leads(&self) -> bool {
        self.shard.as_ref().is_some_and(Shard::is_leader)
    }

    /// Whether a resize has removed the shard.
    pub fn is_removed(&self) -> bool {
        self.routes.is_removed
    }

    /// Whether a job is applying an entry, so that the keyspace must not be used.
    pub fn is_applying(&self) -> bool {
        self.shard.as_ref().is_some_and(Shard::is_applying)
    }

    /// Whether a job runs, so that no further entry is applied.
    pub fn has_job(&self) -> bool {
        self.worker == Worker::Busy
    }

    /// The node that leads, as far as is known here.
    pub fn leader(&self) -> Option<NodeId> {
        match self.leads() {
            true => Some(self.config.node),
            false => self.routes.leader(),
        }
    }

    /// What other nodes are told of the replica.
    pub fn status(&self) -> Option<ReplicaStatus> {
        let shard = self.shard.as_ref()?;
        let leads = shard.is_leader();
        let progress = shard.progress().into_iter();
        Some(ReplicaStatus {
            shard: self.config.shard,
            replica: shard.replica(),
            leads,
            leader: shard.leader().map(|leader| leader.replica),
            term: shard.term(),
            last: shard.last_index(),
            commit: shard.committed(),
            applied: shard.applied(),
            membership: leads.then(|| shard.membership().clone()),
            progress: progress
                .map(|progress| ReplicaProgress {
                    replica: progress.replica,
                    matched: progress.matched,
                    active: progress.active,
                })
                .collect(),
            change_pending: leads && shard.change_pending(),
            digest: shard.digest(),
            quarantined: shard.is_quarantined(),
            forked: shard.has_forked(),
            busy: self.is_busy(),
            data_bytes: self.memory.data_bytes as u64,
            keys_in_doubt: self.keys_in_doubt.clone(),
            imports: self.imports.clone(),
            term_starts: match leads {
                true => shard.term_starts().clone(),
                false => meta::TermStarts::default(),
            },
            end: self.log_end,
            damage: shard.damage().cloned(),
            indexing: self.indexing.status,
        })
    }

    /// Takes one turn. Tells whether there is more to do; then another is to come soon. Requests that
    /// cannot be taken now stay among the inputs.
    pub fn run(
        &mut self,
        inputs: &mut Inputs,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) -> bool {
        out.next_turn = None;
        if let Some(done) = inputs.job.take() {
            self.finish_job(done, outside);
        }
        if self.log_state == LogState::Failed {
            return false;
        }
        self.limit_bytes =
            (self.config.forward_limit_bytes).saturating_sub(outside.waiting_elsewhere());
        let mut clock = TurnClock::default();
        let tick = std::mem::take(&mut inputs.tick);
        self.subscription
            .follow(outside.interest(), self.config.shard);
        self.note_durable(outside.durable(), out);
        if tick {
            self.tick(clock.now(outside).monotonic, out);
        }
        if let Some(shard) = &mut self.shard {
            let is_full = outside.is_full();
            let lowest = if !is_full || outside.has_room(ON_ITS_WAY_BYTES, Priority::Freeing) {
                Priority::Data
            } else if outside.has_room(0, Priority::Freeing) {
                Priority::Freeing
            } else {
                Priority::Recovery
            };
            shard.note_disk(is_full, lowest);
            shard.set_majority_clock(outside.majority_clock());
            if shard.holds_back_until().is_some() {
                shard.release(clock.now(outside).monotonic);
            }
        }
        if !inputs.from_peers.is_empty() {
            let now = clock.now(outside).monotonic;
            let unapplied = self.shard.as_ref().map_or(0, Shard::unapplied_bytes);
            let keeps_up = unapplied <= self.memory.buffer_bytes(UNAPPLIED_BYTES);
            let takes = keeps_up && self.log_state == LogState::Takes && !outside.is_congested();
            let mut size = 0;
            for news in inputs.from_peers.drain(..) {
                if let (FromPeer::Raft { bytes, .. }, Some(shard)) = (&news, &mut self.shard) {
                    // One message is taken whatever its size: what has no room has the log cut, if that helps.
                    let fits = outside.has_room(size, Priority::Freeing);
                    size += bytes.len();
                    let fits_reserve = fits || outside.has_room(size, Priority::Recovery);
                    shard.take_entries(takes && fits, takes && fits_reserve);
                }
                self.hear(news, now, &mut inputs.requests, &inputs.leaves, out);
            }
        }
        if self.worker == Worker::Done && !outside.is_keyspace_wanted() {
            self.worker = Worker::Idle;
            if !self.settle(false, &mut clock, outside, out) {
                return false;
            }
            if self.worker == Worker::Idle {
                self.worker = Worker::CaughtUp;
            }
        }
        let is_free = matches!(self.worker, Worker::Idle | Worker::CaughtUp);
        if !inputs.orders.is_empty() {
            self.obey_all(&mut inputs.orders, is_free, &mut clock, outside, out);
        }
        self.note_leader();
        self.upkeep_is_due |= tick;
        if self.upkeep_is_due && !self.is_applying() {
            // A long apply has hidden the tick from `settle`.
            self.sweeping |= !tick;
            self.adopt_settings(&mut clock, outside);
            if let Some(shard) = &mut self.shard
                && self.log_state == LogState::Takes
                && !outside.is_full()
            {
                shard.propose_check();
            }
            self.make_room(&[], &mut clock, outside);
            (self.keys_in_doubt, self.imports) = match self.leads() {
                true => outside.read_keyspace(|it| (keys_in_doubt(it), unfinished_imports(it))),
                false => Default::default(),
            };
            self.note_last_messages(outside);
            outside.read_keyspace(|state| {
                self.routes.find_pops(state);
                if let Some(shard) = &mut self.shard {
                    shard.find_pops(state);
                    shard.follow_tier(state);
                    shard.check_for_damage(state);
                }
            });
            self.share_hot_keys(outside, out);
            self.log_end = (self.shard.as_ref()).and_then(|shard| log_end(shard, outside));
        }
        if self.routes.has_waiting() && self.takes_routed(&mut clock, outside) {
            self.routes
                .drop_abandoned(clock.now(outside).monotonic, &mut out.responses);
            self.routes.give_to_replica(&mut inputs.requests);
        }
        self.watch_script(&mut inputs.requests, &mut clock, outside, out);
        if !inputs.requests.is_empty() {
            let Inputs {
                leaves, requests, ..
            } = inputs;
            self.end_gone(leaves, requests, &mut clock, outside, out);
            self.take_requests(&mut inputs.requests, &mut clock, outside, out);
        }
        if inputs.requests.is_empty() {
            self.held = None;
            self.memory.waits_since = None;
            if tick {
                self.cold_writes.release();
            }
        }
        if !self.settle(tick, &mut clock, outside, out) {
            return false;
        }
        if self.shard.as_ref().is_some_and(Shard::has_reads) && !self.is_applying() {
            self.read(outside, out);
            if !self.settle(false, &mut clock, outside, out) {
                return false;
            }
        }
        self.note_leader();
        // The memory of a dropped state stays accounted, for the one that is being loaded.
        if (self.shard.as_ref()).is_none_or(|it| !it.is_applying() && it.has_state()) {
            let is_due = std::mem::take(&mut self.upkeep_is_due);
            self.account_memory(is_due, outside);
        }
        self.hand_out(&mut clock, outside, out);
        if !self.waits.is_empty() || !inputs.leaves.is_empty() || !self.effects.touched.is_empty() {
            let Inputs {
                leaves, requests, ..
            } = inputs;
            self.serve_waits(leaves, requests, tick, &mut clock, outside, out);
        }
        if self.routes.may_inquire() {
            let (now, leader) = (clock.now(outside).monotonic, self.leader());
            self.routes
                .inquire(now, leader, &mut self.outcomes.questions, &mut out.outbox);
        }
        if !self.outcomes.questions.is_empty() {
            self.answer_inquiries(clock.now(outside).monotonic, out);
        }
        self.routes.refuse_if_removed(&mut out.responses);
        if self.routes.is_due() && !self.leads() {
            let now = clock.now(outside).monotonic;
            self.routes.drop_abandoned(now, &mut out.responses);
            let is_following = |shard: &&Shard| {
                self.config.format.lacks(Feature::Inquiries)
                    || shard.applied() > 0
                        && shard.has_state()
                        && shard.incoming().is_none()
                        && !shard.is_quarantined()
            };
            let followed = self.shard.as_ref().filter(is_following).map(|shard| {
                let leader = shard.leader().map(|leader| leader.node);
                (shard.term(), leader)
            });
            self.routes
                .send(now, followed, || outside.draw(), &mut out.outbox);
        }
        if !self.effects.fetches.is_empty() {
            out.fetches.append(&mut self.effects.fetches);
        }
        out.next_turn = self.shard.as_ref().and_then(Shard::holds_back_until);
        let awaits_memory =
            |it: &Shard| it.has_queued_reads() || self.memory.holds_apply && it.has_committed();
        if self.shard.as_ref().is_some_and(awaits_memory) {
            let retry = clock.now(outside).monotonic + reads::MEMORY_RETRY;
            out.next_turn = out.next_turn.into_iter().chain([retry]).min();
        }
        if tick || self.effects.has_index_work || self.indexing.due_at.is_some() {
            self.maintain_indexes(tick, &mut clock, outside, out);
        }
        if self.worker == Worker::Busy {
            self.await_threshold(clock.now(outside).monotonic, out);
        }
        if self.worker == Worker::CaughtUp {
            self.worker = Worker::Idle;
            return true;
        }
        self.has_more(&inputs.requests, &mut clock, outside, out)
    }

    fn finish_job(&mut self, done: JobDone, outside: &mut impl Outside) {
        let shard = self.shard.as_mut().expect("a replica outlives its job");
        if done.is_open() {
            shard.hold_trial(done, &mut self.effects);
            return self.log_state.check_replica(shard, outside);
        }
        self.worker = Worker::Done;
        outside.write_keyspace(|keyspace| shard.finish_job(done, keyspace, &mut self.effects));
        self.routes.learn(shard, &mut self.effects);
        // The next job may begin before the end of the turn.
        self.account_memory(self.upkeep_is_due, outside);
    }

    /// Whether another turn would do something that this one has not.
    fn has_more(
        &mut self,
        requests: &[Request],
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) -> bool {
        if self.routes.has_waiting() && self.takes_routed(clock, outside) {
            return true;
        }
        if requests.is_empty() || self.must_wait(clock, outside) || self.holds(requests) {
            return false;
        }
        let holds = |shard| self.cold_writes.holds(shard, requests);
        if self.waits_for_script(requests) || self.shard.as_ref().is_some_and(holds) {
            return false;
        }
        if self.memory.waits_since.is_some() {
            let retry = clock.now(outside).monotonic + memory::BURST_RETRY;
            out.next_turn = out.next_turn.into_iter().chain([retry]).min();
            return false;
        }
        let gathers = self.gathers(requests, clock, outside);
        let until = gathers.then(|| self.gathers_until());
        out.next_turn = out.next_turn.into_iter().chain(until).min();
        !gathers
    }

    fn note_durable(&mut self, durable: LogNumber, out: &mut Outputs) {
        let mut persisted = None;
        while let Some(first) = self
            .unpersisted
            .pop_front_if(|first| first.number <= durable)
        {
            persisted = first.mark.or(persisted);
            out.destroyed.extend(first.forgotten);
        }
        if let (Some(mark), Some(shard)) = (persisted, &mut self.shard) {
            shard.persisted(mark);
        }
    }

    fn tick(&mut self, now: Duration, out: &mut Outputs) {
        if self.silence.tick(now) >= self.config.election
            && let Some(leader) = self.routes.leader()
        {
            self.routes.working(leader, now);
        }
        if let Some(shard) = &mut self.shard
            && (shard.is_leader()
                || shard.leader().is_none()
                || !self.silence.is_own_fault(now, &self.config))
        {
            shard.tick(now, &mut self.effects);
            self.hand_over.tick(shard, &self.config, now);
        }
        let in_flight = self.shard.as_ref().map_or(0, Shard::in_flight_bytes);
        let is_fetching = self
            .shard
            .as_ref()
            .is_some_and(|it| it.awaits_values() || it.has_slow_reads());
        (self.memory).find_tiers(&self.config, self.shard.as_ref(), now);
        let awaits_disk =
            is_fetching || self.cold_writes.is_fetching() || self.memory.is_throttled();
        if self.worker != Worker::Idle || awaits_disk || in_flight > SLOW_REPLICATION_BYTES {
            for node in self.guests.nodes() {
                out.outbox.put_working(node, self.config.shard);
            }
        }
        if self.is_applying() || self.memory.holds_apply {
            self.routes.wait_for_apply(now);
        }
        self.scripts.doubted_until.take_if(|until| *until <= now);
        self.waits.expire_reservations(now);
        self.tick_backlog(now);
        self.outcomes
            .expire(now, 2 * self.routes.silence + Commands::OUTAGE);
        let has_replica = self.shard.is_some();
        self.routes.tick(now, has_replica, &mut out.responses);
    }

    fn hear(
        &mut self,
        news: FromPeer,
        now: Duration,
        requests: &mut Vec<Request>,
        leaves: &[Leave],
        out: &mut Outputs,
    ) {
        match news {
            FromPeer::Stalled { from, leads } => {
                if let Some(shard) = &mut self.shard {
                    shard.excuse(now, from, leads);
                }
                if leads {
                    self.silence.end(now);
                    self.routes.working(from, now);
                }
            }
            FromPeer::Raft { from, bytes } => {
                if self.routes.leader() == Some(from) {
                    self.silence.end(now);
                }
                if let Some(shard) = &mut self.shard
                    && let Err(error) = shard.step(now, from, &bytes)
                {
                    out.complaints.push((from, error));
                }
            }
            FromPeer::Forward { from, id, .. }
            | FromPeer::Waiting {
                from,
                id,
                news: WaitNews::Accepted { .. },
            } if self.outcomes.is_fenced(Origin { node: from, id }) => {
                let refusal = Err(Refusal::NotLeader { leader: None });
                out.outbox
                    .put_forwarded(from, self.config.shard, id, &refusal);
            }
            FromPeer::Inquiry { from, id, inquiry } => match inquiry {
                Inquiry::Question { .. } => self
                    .outcomes
                    .questions
                    .push((Origin { node: from, id }, inquiry)),
                answer => self.routes.take_answer(id, answer, now, &mut out.responses),
            },
            FromPeer::Forward {
                from,
                id,
                last_term,
                commands,
                has_waited,
            } => {
                if let Some(shard) = self.shard.as_mut().filter(|_| commands.has_writes()) {
                    shard.note_forward(from, now);
                }
                let limit = self.limit_bytes;
                let origin = Origin { node: from, id };
                match self
                    .guests
                    .admit(origin, last_term, commands, limit, self.config.format)
                {
                    Ok(request) => {
                        if has_waited {
                            self.guests.note_waited(request.ticket);
                        }
                        requests.push(request);
                    }
                    Err(refusal) => {
                        let shard = self.config.shard;
                        out.outbox.put_forwarded(from, shard, id, &Err(refusal));
                    }
                }
            }
            FromPeer::Forwarded { from, id, outcome } => {
                self.routes.note_answer(from, now);
                if outcome.is_ok() {
                    self.routes.note_served(from, id);
                }
                self.receive_outcome((from, id), outcome, now, out);
            }
            FromPeer::Piece { from, id, piece } => {
                if let Some(outcome) =
                    self.routes
                        .join((from, id), piece, now, &self.memory.node.spare)
                {
                    self.receive_outcome((from, id), outcome, now, out);
                }
            }
            FromPeer::Feed { from, message } => self.receive_feed(from, message, now, out),
            FromPeer::HotKeys(keys) => self.warming.received = keys,
            FromPeer::Working { from } => self.routes.working(from, now),
            FromPeer::Waiting { from, id, news } => {
                self.hear_of_wait(Origin { node: from, id }, news, now, requests, leaves, out);
            }
            FromPeer::Unsent { to, forwards } => self.routes.unsent(to, forwards),
            FromPeer::Lost(node) => {
                if let Some(shard) = &mut self.shard {
                    shard.lost(now, node, &mut self.effects);
                }
                self.lose_waits(node, requests, out);
                self.subscribers.remove(node);
                self.subscription.lost(node);
                self.routes.lost(node, &mut out.responses);
            }
            FromPeer::Greeted(_) => {
                // The leader may be there: whom the replica follows is to be looked at anew.
                self.seen = None;
                self.routes.greeted();
                self.subscription.greeted();
            }
        }
    }

    /// Whom the replica here follows now is news for those who wait.
    fn note_leader(&mut self) {
        let Some(shard) = &self.shard else { return };
        let leader = match shard.is_leader() {
            true => Some(self.config.node),
            false => shard.leader().map(|leader| leader.node),
        };
        let seen = Some((leader, shard.term()));
        if self.seen != seen {
            self.seen = seen;
            self.routes.believe(leader);
            if shard.is_leader() {
                self.routes.recall_reads(self.config.node);
            }
        }
    }

    /// Has the replica do all that it can, and the log take what there is for it. Tells whether things
    /// may go on.
    fn settle(
        &mut self,
        tick: bool,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) -> bool {
        let effects = &mut self.effects;
        let mut sweeps = 0;
        let mut retries = tick;
        loop {
            let (mut has_committed, mut may_apply) = (false, false);
            if let Some(shard) = &mut self.shard {
                // A look at each tick finds expired keys; from then on it goes on until none is left, a
                // limited number at a time.
                let may_sweep = (tick || self.sweeping)
                    && shard.is_idle()
                    && sweeps < SWEEPS
                    && !self.scripts.awaits_trial;
                if may_sweep && self.log_state.admits(0, Priority::Freeing, shard, outside) {
                    let now = clock.now(outside);
                    self.sweeping =
                        outside.read_keyspace(|keyspace| shard.wants_sweep(keyspace, now));
                    if self.sweeping {
                        sweeps += 1;
                        shard.propose(now, outside.draw(), Vec::new(), |_| None, effects);
                    }
                }
                may_apply =
                    self.worker == Worker::Idle && !self.memory.check_spilling(shard, outside);
                let waits = !may_apply || shard.is_prefetching();
                shard.defer_apply(waits && !shard.is_applying());
                shard.advance(effects);
                if shard.wants_prefetch() {
                    outside.read_keyspace(|state| shard.prefetch(state, effects));
                }
                if let Some(job) = shard.settle_trial(effects) {
                    out.job = Some(job);
                }
                has_committed = shard.has_committed() && !shard.awaits_values() && may_apply;
            }
            if !effects.records.is_empty() && (self.log_state == LogState::Takes || retries) {
                match outside.append(&mut effects.records) {
                    Ok((mut number, mut is_durable)) => {
                        if std::mem::take(&mut effects.must_sync) {
                            (number, is_durable) = (outside.request_sync(), false);
                        }
                        // Records count as persisted in order, so these wait for an earlier sync.
                        is_durable &= self.unpersisted.is_empty();
                        self.log_state = LogState::Takes;
                        let unpersisted = Unpersisted {
                            number,
                            mark: effects.mark.take(),
                            forgotten: std::mem::take(&mut self.forgotten),
                        };
                        match (is_durable, unpersisted.mark, &mut self.shard) {
                            (true, Some(mark), Some(shard)) if unpersisted.forgotten.is_empty() => {
                                shard.persisted(mark);
                            }
                            _ => self.unpersisted.push_back(unpersisted),
                        }
                        has_committed = true;
                    }
                    Err(WalError::NoRoom { .. }) => {
                        // The next tick tries again.
                        self.log_state = LogState::Full;
                        retries = false;
                    }
                    Err(failure) => {
                        self.log_state = LogState::Failed;
                        outside.fail(&failure);
                        return false;
                    }
                }
            }
            if !has_committed {
                return true;
            }
            if let Some(shard) = &mut self.shard
                && shard.has_committed()
                && may_apply
            {
                let routes = &mut self.routes;
                let allowance = self.config.apply_allowance;
                let subscribed = self.subscribers.classes();
                out.job = outside.apply(|keyspace| {
                    let own = keyspace.events.wanted();
                    keyspace.events.want(own.and(subscribed));
                    let job =
                        shard.apply(keyspace, allowance, |id| routes.commands_of(id), effects);
                    if job.is_none() {
                        keyspace.events.want(own);
                    }
                    job
                });
                if out.job.is_some() {
                    self.worker = Worker::Busy;
                    self.scripts.since = clock.now(outside).monotonic;
                }
                self.log_state.check_replica(shard, outside);
                if self.log_state == LogState::Failed {
                    return false;
                }
                routes.learn(shard, effects);
            }
        }
    }

    /// Empties the effects.
    fn hand_out(&mut self, clock: &mut TurnClock, outside: &mut impl Outside, out: &mut Outputs) {
        let shard = self.config.shard;
        self.hand_out_events(clock, outside, out);
        for (to, message, tail) in self.effects.messages.drain(..) {
            out.outbox.put_raft_with_tail(to, shard, message, tail);
        }
        for (origin, confirmed, replies, trace) in std::mem::take(&mut self.effects.kept) {
            self.keep_replies(origin, confirmed, &replies, &trace);
        }
        if !self.effects.responses.is_empty() {
            let mut responses = std::mem::take(&mut self.effects.responses);
            for response in responses
                .drain(..)
                .filter(|it| it.ticket != shard::Ticket::ANSWERED)
            {
                if self.waits.has(response.ticket) {
                    self.tried(response, clock.now(outside).monotonic, out);
                } else if is_guest(response.ticket) {
                    self.answer_guest(response, out);
                } else {
                    self.answer(response, clock, outside, out);
                }
            }
            self.effects.responses = responses;
        }
        if !self.subscription.is_idle() {
            self.pass_barriers(clock.now(outside).monotonic, out);
        }
        out.discarded.append(&mut self.effects.discarded);
        if !self.effects.replaced.is_empty() {
            out.replaced.append(&mut self.effects.replaced);
        }
        out.changes.append(&mut self.effects.changes);
        out.wants_snapshot = false;
        out.fetch = None;
        out.purged = self.effects.purged.take().or(out.purged);
        if let Some(shard) = &mut self.shard {
            out.entries = shard.wanted_entries();
            out.wants_snapshot = shard.wants_snapshot();
            out.fetch = shard
                .incoming()
                .map(|incoming| Wanted::new(shard, incoming));
            if std::mem::take(&mut self.effects.map_changed) {
                out.map = shard.map().cloned();
            }
        }
    }

    /// The replica is done with a request of a session here.
    fn answer(
        &mut self,
        mut response: Response,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        let is_certain = matches!(response.outcome, Err(Refusal::NotLeader { .. }));
        if is_certain && !response.commands.is_empty() {
            let request = Request {
                ticket: response.ticket,
                commands: response.commands,
            };
            let now = clock.now(outside).monotonic;
            self.routes.take_back(request, now);
            return;
        }
        self.routes.answered_here(response.ticket);
        if matches!(response.outcome, Err(refusal) if refusal != Refusal::DiskFull) {
            response.commands.clear();
        }
        out.responses.push(response);
    }

    /// The replica is done with a request of another node.
    fn answer_guest(&mut self, response: Response, out: &mut Outputs) {
        let mut traces = Vec::new();
        if let Some((Origin { node, id }, scripts)) = self.guests.scripts(response.ticket) {
            for message in scripts.take(id) {
                out.outbox.put_feed(node, self.config.shard, &message);
                if let crate::wire::Feed::Counts { trace, .. } = message {
                    traces = trace;
                }
            }
        }
        let Some(origin) = self.guests.leave(response.ticket) else {
            return;
        };
        let (shard, format) = (self.config.shard, self.routes.format);
        let refusal = match response.outcome {
            Ok(replies) => {
                if let Some(confirmed) = response.commands.confirmed() {
                    self.keep_replies(origin, confirmed, &replies, &traces);
                }
                // A read can be sent again, but only after a timeout.
                let is_owed = response.commands.has_writes()
                    || self.memory.node.spare.covers(QUEUED_REPLY_BYTES);
                return (out.outbox).put_replies(origin, shard, replies, is_owed, format);
            }
            // What is known now may be more than what was known then.
            Err(Refusal::NotLeader { .. }) => Refusal::NotLeader {
                leader: self.leader(),
            },
            Err(refusal) => refusal,
        };
        (out.outbox)
            .put_forwarded(origin.node, shard, origin.id, &Err(refusal))
            .is_owed = true;
    }
}
