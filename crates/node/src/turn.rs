//! The event loop of one shard on this node: it drives the local replica, if there is one, and routes requests to the leader.
//!
//! A *turn* is one iteration of that loop. A driver collects [`Inputs`], calls [`Turn::run`] and performs the [`Outputs`]. The turn
//! reaches the log, the keyspace, the clock and the RNG through [`Environment`].
//!
//! The life of a request:
//! 1. It arrives from a local session in [`Inputs::requests`], or from another node as [`FromPeer::Forward`](crate::FromPeer::Forward).
//! 2. If the local replica is the leader, a write is proposed in a batch with other writes, and a read waits until the leadership is
//!    confirmed. The response goes to [`Outputs::responses`], or back to the forwarding node.
//! 3. Otherwise, a forwarded request is refused with a hint at the leader, and a local request is forwarded: see `routes`.
//!
//! A blocking command is retried until it finds data: see `waits`.
//!
//! Slow reads and writes run on a worker thread as a job ([`Outputs::job`]). Ticks, messages and appends continue meanwhile. Requests that
//! need the keyspace wait without a timeout, and their forwarding nodes get a keep-alive at each tick. For a script, that wait has a
//! limit: see `worker`.
//!
//! Invariants:
//! - Each request of a session gets one response.
//! - A write is proposed again only if the earlier attempt certainly has no effect.

mod admission;
mod cold_writes;
mod environment;
mod events;
mod hand_over;
mod hot_keys;
mod indexes;
mod inputs;
mod memory;
mod orders;
mod outcomes;
mod peers;
mod remote_requests;
mod report;
mod requests;
mod responses;
mod routes;
mod shard_log;
mod silence;
#[cfg(test)]
mod tests;
mod upkeep;
mod waits;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use base::{Format, NodeId, ReplicaId, ShardId};
use cluster_map::ReplicaStatus;
use shard::{Commands, Effects, JobDone, Shard};

use crate::log::LogNumber;
use crate::memory::NodeMemory;
use admission::Admission;
use environment::Context;
pub use environment::{Environment, Outputs};
use events::Events;
use hand_over::HandOver;
use hot_keys::Warming;
use indexes::Indexing;
pub use inputs::{Cancellation, Inputs, Order};
use memory::Memory;
use outcomes::Outcomes;
use remote_requests::RemoteRequests;
use report::Report;
use routes::Routes;
use shard_log::{LogFailed, ShardLog};
use silence::Silence;
use upkeep::Upkeep;
use waits::Waits;
pub use worker::BusyThreshold;
use worker::Worker;

/// Replicating entries of this size may outlast the timeout of the nodes that forwarded their writes, so those nodes get keep-alives.
const SLOW_REPLICATION_BYTES: usize = 4 << 20;
/// One call of [`Turn::advance`] proposes at most this many entries that only delete expired keys.
const SWEEPS: u32 = 32;
/// The retry interval of reads and entries that wait for memory.
const MEMORY_RETRY: Duration = Duration::from_millis(1);

/// The configuration of a [`Turn`].
#[derive(Clone, Debug)]
pub struct TurnConfig {
    /// The id of the shard.
    pub shard: ShardId,
    /// The id of this node.
    pub node: NodeId,
    /// How long a request that no leader has accepted waits for a leader.
    pub request_timeout: Duration,
    /// The Raft heartbeat interval.
    pub heartbeat: Duration,
    /// The minimum election timeout.
    pub election: Duration,
    /// Whether reads may be served under a lease; otherwise a round of messages confirms them.
    pub lease: bool,
    /// The hash seed for the keyspaces of replicas that are created on this node.
    pub hash_seed: u64,
    /// The format that the cluster uses; [`Order::Format`] raises it.
    pub format: Format,
    /// Reads that may scan more bytes than this run as a job.
    pub short_read_bytes: usize,
    /// Committed commands are applied within the turn up to this [cost](engine::cost). Costlier ones are applied by a job.
    pub apply_allowance: usize,
    /// A script that needs more interpreter steps than this is rolled back when its entry is applied. It then runs again as a
    /// [`Trial`](shard::Trial): on the leader alone, before it is logged.
    pub slice_steps: u64,
    /// So many vectors that wait for their graph are linked on another thread. Fewer are linked within turns.
    pub task_backlog: usize,
    /// The limit, for all shards of the node together, on local requests that wait for a leader or its response. Requests that other nodes
    /// have forwarded here have a separate limit of the same size. Further requests are refused.
    pub forward_limit_bytes: usize,
    /// The limit on the log entries that are kept in memory for replicas that catch up by snapshot.
    pub catch_up_bytes: usize,
}

/// One shard on this node: its replica, if the node has one, and the requests for it.
pub struct Turn {
    config: TurnConfig,
    shard: Option<Shard>,
    /// The highest replica id that this node has hosted since it started.
    newest_replica: ReplicaId,
    /// The outputs of the replica that are not passed on yet.
    effects: Effects,
    log: ShardLog,
    worker: Worker,
    memory: Memory,
    admission: Admission,
    routes: Routes,
    remotes: RemoteRequests,
    outcomes: Outcomes,
    waits: Waits,
    events: Events,
    silence: Silence,
    hand_over: HandOver,
    upkeep: Upkeep,
    warming: Warming,
    indexing: Indexing,
    report: Report,
}

impl Turn {
    /// Creates a shard without a local replica.
    pub fn new(config: TurnConfig) -> Turn {
        Turn {
            shard: None,
            newest_replica: ReplicaId(0),
            effects: Effects::default(),
            log: ShardLog::default(),
            worker: Worker::default(),
            memory: Memory::new(Arc::new(NodeMemory::new(1)), config.shard),
            admission: Admission::new(&config),
            routes: Routes::new(&config),
            remotes: RemoteRequests::default(),
            outcomes: Outcomes::default(),
            waits: Waits::default(),
            events: Events::default(),
            silence: Silence::default(),
            hand_over: HandOver::default(),
            upkeep: Upkeep::default(),
            warming: Warming::default(),
            indexing: Indexing::default(),
            report: Report::default(),
            config,
        }
    }

    /// Takes one turn. Returns whether work is left, so that the next turn should follow soon. Requests that cannot be admitted
    /// now stay among the inputs.
    pub fn run(
        &mut self,
        inputs: &mut Inputs,
        env: &mut impl Environment,
        out: &mut Outputs,
    ) -> bool {
        (self.run_steps(inputs, &mut Context::new(env, out))).unwrap_or(false)
    }

    #[inline]
    fn run_steps(
        &mut self,
        inputs: &mut Inputs,
        cx: &mut Context<'_, impl Environment>,
    ) -> Result<bool, LogFailed> {
        cx.out.next_turn = None;
        if let Some(done) = inputs.job.take() {
            self.finish_job(done, cx.env)?;
        }
        if self.log.has_failed() {
            return Err(LogFailed);
        }
        let tick = std::mem::take(&mut inputs.tick);
        self.observe_node(tick, cx);
        self.receive_all(inputs, cx);
        self.catch_up_after_job(cx)?;
        self.execute_all(&mut inputs.orders, cx);
        self.note_leader();
        if self.upkeep.begin(tick, self.shard.as_ref()) {
            self.run_upkeep(cx);
        }
        self.admit_requests(tick, inputs, cx);
        self.advance(tick, cx)?;
        if self.shard.as_ref().is_some_and(Shard::has_reads) && !self.is_applying() {
            self.read(cx.env, cx.out);
            self.advance(false, cx)?;
        }
        self.note_leader();
        // A replica that has dropped its state to load a snapshot keeps its last memory figures, because the snapshot needs that memory.
        if self.shard.as_ref().is_none_or(is_readable) {
            let is_due = self.upkeep.finish();
            self.account_memory(is_due, cx.env);
        }
        self.emit_effects(cx);
        if !self.waits.is_empty()
            || !inputs.cancellations.is_empty()
            || !self.effects.touched.is_empty()
        {
            self.serve_waits(tick, inputs, cx);
        }
        self.exchange_inquiries(cx);
        self.forward(cx);
        self.schedule(tick, cx);
        Ok(self.worker.end_turn() || self.can_admit_more(&inputs.requests, cx))
    }

    fn finish_job(&mut self, done: JobDone, env: &mut impl Environment) -> Result<(), LogFailed> {
        let shard = self.shard.as_mut().expect("a replica outlives its job");
        if done.is_open() {
            shard.hold_trial(done, &mut self.effects);
            return self.log.check_replica(shard, env);
        }
        self.worker.finish_job();
        env.write_keyspace(|keyspace| shard.finish_job(done, keyspace, &mut self.effects));
        self.routes.learn(shard, &mut self.effects);
        // Update the accounting now, because another job may take the keyspace before the end of the turn.
        self.account_memory(self.upkeep.is_due(), env);
        Ok(())
    }

    /// Passes the node's state on to the fields of the `Turn`: queue sizes, client subscriptions, the durable log position and the
    /// clocks.
    #[inline]
    fn observe_node(&mut self, tick: bool, cx: &mut Context<'_, impl Environment>) {
        self.admission.update_limit(&self.config, cx.env);
        self.events.follow(cx.env.interest(), self.config.shard);
        (self.log).note_durable(cx.env.durable(), self.shard.as_mut(), cx.out);
        if tick {
            self.tick(cx.now().monotonic, cx.out);
        }
        if let Some(shard) = &mut self.shard {
            shard_log::report_space(shard, cx.env);
            shard.set_majority_clock(cx.env.majority_clock());
            if shard.holds_back_until().is_some() {
                shard.release(cx.now().monotonic);
            }
        }
    }

    /// Advances all timers. While a job, the disk or large entries delay requests, sends keep-alives to the nodes that forwarded them.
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
        let awaits_disk = is_fetching || self.admission.is_fetching() || self.memory.is_throttled();
        if !self.worker.is_idle() || awaits_disk || in_flight > SLOW_REPLICATION_BYTES {
            for node in self.remotes.nodes() {
                out.outbox.put_working(node, self.config.shard);
            }
        }
        if self.is_applying() || self.memory.holds_apply() {
            self.routes.wait_for_apply(now);
        }
        self.worker.tick(now);
        self.waits.expire_reservations(now);
        self.events.tick(now, &self.routes, &self.config);
        self.outcomes
            .expire(now, 2 * self.routes.write_timeout() + Commands::OUTAGE);
        let has_replica = self.shard.is_some();
        self.routes.tick(now, has_replica, &mut out.responses);
    }

    /// Applies the entries that were committed during a job, unless a snapshot waits for the keyspace.
    #[inline]
    fn catch_up_after_job(
        &mut self,
        cx: &mut Context<'_, impl Environment>,
    ) -> Result<(), LogFailed> {
        if self.worker.is_done() && !cx.env.is_keyspace_wanted() {
            self.worker.begin_catch_up();
            self.advance(false, cx)?;
            self.worker.end_catch_up();
        }
        Ok(())
    }

    #[inline]
    fn note_leader(&mut self) {
        if let Some(shard) = &self.shard {
            self.routes.follow(shard);
        }
    }

    /// The work after each tick that needs the keyspace.
    fn run_upkeep(&mut self, cx: &mut Context<'_, impl Environment>) {
        if let Some(shard) = &mut self.shard {
            let (log, effects) = (&self.log, &mut self.effects);
            self.upkeep.adopt_settings(shard, log, effects, cx);
            if log.is_open() && !cx.env.is_full() {
                shard.propose_check();
            }
            (self.memory).evict(&[], shard, log, effects, &self.config, cx);
        }
        self.report.refresh_as_leader(self.leads(), cx.env);
        if let Some(shard) = &self.shard {
            self.events.note_last_messages(shard, cx.env);
        }
        cx.env.read_keyspace(|state| {
            self.routes.find_pops(state);
            if let Some(shard) = &mut self.shard {
                shard.find_pops(state);
                shard.follow_tier(state);
                shard.check_for_damage(state);
            }
        });
        let shard = self.shard.as_ref();
        (self.warming).share(shard, &self.memory, &self.config, cx.env, cx.out);
        self.report.refresh_log_end(shard, cx.env);
    }

    /// Steps Raft, appends its records and applies committed entries, until none of these makes progress.
    fn advance(
        &mut self,
        tick: bool,
        cx: &mut Context<'_, impl Environment>,
    ) -> Result<(), LogFailed> {
        let mut sweeps = 0;
        // If the log is full, appending is retried only once per tick.
        let mut retries = tick;
        loop {
            let effects = &mut self.effects;
            let (mut has_progress, mut may_apply) = (false, false);
            if let Some(shard) = &mut self.shard {
                if self.upkeep.wants_sweep(tick)
                    && shard.is_idle()
                    && sweeps < SWEEPS
                    && !self.worker.awaits_trial()
                {
                    sweeps += u32::from(self.upkeep.sweep(shard, &self.log, effects, cx));
                }
                may_apply = self.worker.is_idle() && !self.memory.check_spilling(shard, cx.env);
                let waits = !may_apply || shard.is_prefetching();
                shard.defer_apply(waits && !shard.is_applying());
                shard.advance(effects);
                if shard.wants_prefetch() {
                    (cx.env).read_keyspace(|state| shard.prefetch(state, effects));
                }
                if let Some(job) = shard.settle_trial(effects) {
                    cx.out.job = Some(job);
                }
                has_progress = shard.has_committed() && !shard.awaits_values() && may_apply;
            }
            if !effects.records.is_empty() && (self.log.is_open() || retries) {
                let is_appended = self.log.append(self.shard.as_mut(), effects, cx.env)?;
                has_progress |= is_appended;
                retries &= is_appended;
            }
            if !has_progress {
                return Ok(());
            }
            if may_apply {
                self.apply(cx)?;
            }
        }
    }

    /// Applies the committed entries. A slow one becomes a job.
    #[inline]
    fn apply(&mut self, cx: &mut Context<'_, impl Environment>) -> Result<(), LogFailed> {
        let Some(shard) = self.shard.as_mut().filter(|it| it.has_committed()) else {
            return Ok(());
        };
        let (routes, effects) = (&mut self.routes, &mut self.effects);
        let (allowance, subscribed) = (
            self.config.apply_allowance,
            self.events.subscribed_classes(),
        );
        cx.out.job = cx.env.apply(|keyspace| {
            let own = keyspace.events.wanted();
            keyspace.events.want(own.and(subscribed));
            let job = shard.apply(keyspace, allowance, |id| routes.commands_of(id), effects);
            if job.is_none() {
                keyspace.events.want(own);
            }
            job
        });
        if cx.out.job.is_some() {
            self.worker.begin_job(cx.now().monotonic);
        }
        self.log.check_replica(shard, cx.env)?;
        routes.learn(shard, effects);
        Ok(())
    }

    #[inline]
    fn account_memory(&mut self, tick: bool, env: &mut impl Environment) {
        if tick && !self.worker.has_job() {
            self.memory.free_unused(&mut self.effects, env);
        }
        (self.memory).account(tick, self.shard.as_ref(), env);
    }

    /// Starts background work, which is disk reads and a slice of indexing, and sets the time of the next turn.
    #[inline]
    fn schedule(&mut self, tick: bool, cx: &mut Context<'_, impl Environment>) {
        if !self.effects.fetches.is_empty() {
            cx.out.fetches.append(&mut self.effects.fetches);
        }
        let shard = self.shard.as_ref();
        cx.out.next_turn = shard.and_then(Shard::holds_back_until);
        if shard.is_some_and(|it| {
            it.has_queued_reads() || self.memory.holds_apply() && it.has_committed()
        }) {
            let retry_at = cx.now().monotonic + MEMORY_RETRY;
            cx.out.wake_by(retry_at);
        }
        if tick || self.indexing.has_work(&self.effects) {
            let is_free = self.worker.is_free() && shard.is_some_and(is_readable);
            (self.indexing).maintain(
                tick,
                is_free,
                self.config.task_backlog,
                &mut self.effects,
                cx,
            );
        }
        if self.worker.has_job() {
            (self.worker).wake_at_threshold(cx.now().monotonic, &self.config, cx.out);
        }
    }

    /// Makes the shard share `node`, the memory accounting of all shards on this node. Call it before the first turn.
    pub fn share_memory(&mut self, node: Arc<NodeMemory>) {
        self.memory = Memory::new(node, self.config.shard);
        self.memory.find_tiers(&self.config, None, Duration::ZERO);
    }

    /// The current configuration.
    pub fn config(&self) -> &TurnConfig {
        &self.config
    }

    /// Starts the local replica. Its state must be in the driver's keyspace already.
    ///
    /// # Panics
    /// If the shard already has a local replica.
    pub fn set_replica(&mut self, mut shard: Shard) {
        assert!(self.shard.is_none(), "a node has one replica of a shard");
        shard.set_catch_up_bytes(self.config.catch_up_bytes);
        shard.raise_format(self.config.format);
        self.newest_replica = self.newest_replica.max(shard.replica());
        shard.set_slice_steps(self.worker.slice_steps(&self.config));
        self.shard = Some(shard);
        self.routes.begin_log();
    }

    /// Whether a local or forwarded request that this node has accepted is still unanswered.
    pub fn owes_answers(&self) -> bool {
        !self.remotes.is_empty()
            || self.events.holds_replies()
            || self.shard.as_ref().is_some_and(|shard| !shard.is_idle())
    }

    /// The driver must run a turn once the log is durable up to this number.
    pub fn awaited_of_log(&self) -> Option<LogNumber> {
        self.log.awaited()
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
        self.routes.is_removed()
    }

    /// Whether a job is applying an entry, so that the keyspace must not be used.
    pub fn is_applying(&self) -> bool {
        self.shard.as_ref().is_some_and(Shard::is_applying)
    }

    /// Whether a job runs, so that no further entry is applied.
    pub fn has_job(&self) -> bool {
        self.worker.has_job()
    }

    /// The last known leader.
    pub fn leader(&self) -> Option<NodeId> {
        match self.leads() {
            true => Some(self.config.node),
            false => self.routes.leader(),
        }
    }

    /// The replica's status, for gossip to the other nodes.
    pub fn status(&self) -> Option<ReplicaStatus> {
        let shard = self.shard.as_ref()?;
        let (is_busy, data_bytes) = (self.is_busy(), self.memory.data_bytes());
        Some(
            self.report
                .status(shard, is_busy, data_bytes, self.indexing.status()),
        )
    }

    /// Whether this replica leads, and its script has exceeded `busy-reply-threshold`.
    pub fn is_busy(&self) -> bool {
        self.worker.is_overdue()
    }

    /// Whether the leader answers requests with `BUSY`, as far as is known here.
    pub fn refuses_as_busy(&self) -> bool {
        self.worker.refuses_as_busy(self.shard.as_ref())
    }

    /// The limit on data that applies without `maxmemory`, derived from the memory of the shard's nodes. `None` without a replica, or
    /// while no node has reported its memory.
    pub fn memory_guard_bytes(&self) -> Option<usize> {
        self.memory.guard_bytes()
    }

    /// Whether, at the last tick, this replica led and a memory limit made it refuse writes that add data.
    pub fn refuses_for_memory(&self) -> bool {
        self.memory.refuses()
    }

    /// The newest [version](crate::Interest::version) of the node's subscriptions for which this shard delivers events. The version grows
    /// whenever the kinds of events that the node's clients listen to change.
    pub fn subscribed_version(&self) -> u64 {
        (self.events).subscribed_version(self.shard.as_ref())
    }
}

/// Whether the replica has a state, and no job is applying entries to it.
#[inline]
fn is_readable(shard: &Shard) -> bool {
    !shard.is_applying() && shard.has_state()
}
