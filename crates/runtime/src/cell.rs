//! The state of one shard that the threads of a node share.
//!
//! A *core* is a thread that serves clients and runs the work of shards. A *job* is a slow read or write, which holds the shard's keyspace
//! while it runs on the shard's worker thread.

pub(crate) mod readers;
pub(crate) mod shared_keyspace;
pub(crate) mod worker;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::time::{Duration, Instant};

use base::{Clock, Moment, NodeId, Rng, ShardId, lock};
use cluster_map::ReplicaStatus;
use keyspace::ShardState;
use node::dispatch::Dispatched;
use node::{
    Cancellation, Environment, FromPeer, Inputs, Interest, Lease, LogNumber, Order, Outputs,
    Position, ReplayCost, Turn,
};
use platform::Stopwatch;
use shard::{Job, JobDone, Priority, Request, Shard};
use tokio::sync::{Notify, oneshot};
use wal::WalError;

use crate::cell::shared_keyspace::SharedKeyspace;
use crate::cell::worker::Worker;
use crate::clock::SystemClock;
use crate::log::LogWriter;
use crate::metrics::ShardObserver;
use crate::notices::Notices;

/// A shard's keyspace, which any core reads; its inbox; and its [`Turn`], which one thread at a time runs. A *turn* is one batch of the
/// shard's work: step Raft, propose, apply, reply.
///
/// A thread with work for the shard sets `work`, and then tries to lock the turn. If another thread holds the lock, that thread checks
/// `work` again after unlocking. So no work is missed, and no core ever waits for another core's turn. The snapshot thread does wait for
/// the lock, and schedules a turn of all shards after it has unlocked.
pub(crate) struct Cell {
    shard: ShardId,
    pub(crate) keyspace: SharedKeyspace,
    pub(crate) lease: Lease,
    /// [`Shard::promised_until`]: the time until which a majority has promised to elect no other leader. It only answers whether this node
    /// leads; reads of data rely on `lease` instead.
    pub(crate) promise: Lease,
    /// Whether the shard has a leader that serves requests, on this node or another.
    serves: AtomicBool,
    /// Notified when `serves` changes.
    began_to_serve: Notify,
    /// Whether this node leads the shard. This field and the other status fields are as of the last turn.
    led: AtomicBool,
    /// Whether this node leads the shard, or requests wait for entries that it has proposed.
    on_duty: AtomicBool,
    /// Notified when `on_duty` changes.
    duty_changed: Notify,
    /// The leader's node id; 0 if no leader is known.
    leader: AtomicU64,
    term: AtomicU64,
    applied: AtomicU64,
    /// Wakes the tasks that wait for `applied` to grow.
    has_applied: Notify,
    snapshot_index: AtomicU64,
    voters: AtomicUsize,
    quarantined: AtomicBool,
    /// Whether this node leads the shard and a script has exceeded `busy-reply-threshold`; and whether the leader, here or elsewhere,
    /// answers requests with `BUSY`.
    busy: AtomicBool,
    refuses_as_busy: AtomicBool,
    /// Whether a job runs, so that no further entry is applied.
    pub(crate) has_job: AtomicBool,
    caught_up_learners: AtomicUsize,
    keys: AtomicUsize,
    replica: Mutex<Option<ReplicaStatus>>,
    inbox: Mutex<Inbox>,
    ticked: AtomicBool,
    work: AtomicBool,
    /// A turn must run once the log is durable up to this `LogNumber`; `u64::MAX` if the shard waits for no sync.
    awaited_of_log: AtomicU64,
    turn: Mutex<Holder>,
    pub(crate) worker: Worker,
    /// The number of threads that wait for the end of a job.
    wanted: AtomicUsize,
    /// Whether a tiering task (spilling or compaction) has failed to get the keyspace since the last tick, because a job held it. The task
    /// will retry soon, so the next job is held back until then.
    pub(crate) is_tried: AtomicBool,
    /// The limit on data, in bytes, that applies without `maxmemory` ([`Turn::memory_guard_bytes`]); 0 for none.
    pub(crate) memory_guard: AtomicUsize,
    /// Whether this node leads the shard, and a memory limit makes it refuse writes that add data.
    pub(crate) refuses_for_memory: AtomicBool,
    /// The newest version of the node's event subscriptions (`Interest::version`) for which this shard delivers events.
    pub(crate) subscribed: AtomicU64,
    /// The time spent applying entries since the last snapshot began. This estimates how long a restart would take to replay them.
    replay_nanos: AtomicU64,
    /// The time since startup that the shard has spent in turns and jobs, and in applying entries. It is reported in
    /// [`SerialTimes`](crate::SerialTimes).
    pub(crate) turn_nanos: AtomicU64,
    pub(crate) apply_nanos: AtomicU64,
    /// The memory of the requests that wait at this shard.
    waiting: Share,
}

/// One shard's part of a byte count, together with the total of all shards on the node.
pub(crate) struct Share {
    all: Arc<AtomicUsize>,
    here: AtomicUsize,
}

impl Share {
    /// Creates an empty share of the total `all`.
    pub(crate) fn of(all: &Arc<AtomicUsize>) -> Share {
        Share {
            all: Arc::clone(all),
            here: AtomicUsize::new(0),
        }
    }

    fn note(&self, bytes: usize) {
        let before = self.here.load(Ordering::Relaxed);
        if before == bytes {
            return;
        }
        // Only the holder of the turn writes.
        self.here.store(bytes, Ordering::Relaxed);
        // For a decrease the difference wraps around, and adding it subtracts.
        let more = bytes.wrapping_sub(before);
        self.all.fetch_add(more, Ordering::Relaxed);
    }

    fn elsewhere(&self) -> usize {
        let here = self.here.load(Ordering::Relaxed);
        self.all.load(Ordering::Relaxed).saturating_sub(here)
    }
}

/// The inputs that have arrived since the last turn.
#[derive(Default)]
struct Inbox {
    inputs: Inputs,
    /// The result of a job, and the keyspace that the job returns.
    job: Option<(JobDone, Arc<ShardState>)>,
    /// Callers of [`Cell::position`].
    probes: Vec<oneshot::Sender<Position>>,
}

/// How often a snapshot checks whether a job has ended.
const JOB_POLL: Duration = Duration::from_millis(1);

/// The state that only the thread which runs the turn may access.
struct Holder {
    turn: Turn,
    random: Rng,
    /// The inputs that the last turn left unprocessed.
    inputs: Inputs,
    dispatched: Dispatched,
    observer: ShardObserver,
}

/// The result of an attempt to run a turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Taken {
    /// Whether this thread ran a turn.
    pub(crate) ran: bool,
    /// Whether work remains. The caller then tries again, after delivering the responses.
    pub(crate) more: bool,
}

/// The status of a shard on this node, as of its last turn.
#[derive(Clone, Copy, Debug)]
pub struct ShardStatus {
    /// Whether this node leads the shard.
    pub led: bool,
    /// The leader's node, if this node knows it.
    pub leader: Option<NodeId>,
    /// The Raft term of the replica here; 0 without one.
    pub term: u64,
    /// The applied index of this node's replica.
    pub applied: u64,
    /// The number of voters, as this node's replica knows it; 0 during a membership change.
    pub voters: usize,
    /// Whether the replica here differs from the majority, so that its state must not be served.
    pub quarantined: bool,
    /// Whether this node leads the shard, and a script has run for longer than `busy-reply-threshold`.
    pub busy: bool,
    /// The number of learners that had caught up at the last tick, if this node leads the shard.
    pub caught_up_learners: usize,
    /// The number of keys in this node's replica at the last tick.
    pub keys: usize,
}

impl Cell {
    pub(crate) fn new(turn: Turn, keyspace: ShardState, random: Rng, waiting: Share) -> Cell {
        Cell {
            shard: turn.config().shard,
            keyspace: SharedKeyspace::new(keyspace),
            lease: Lease::default(),
            promise: Lease::default(),
            serves: AtomicBool::new(false),
            began_to_serve: Notify::new(),
            led: AtomicBool::new(false),
            on_duty: AtomicBool::new(false),
            duty_changed: Notify::new(),
            leader: AtomicU64::new(0),
            term: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            has_applied: Notify::new(),
            snapshot_index: AtomicU64::new(0),
            voters: AtomicUsize::new(0),
            quarantined: AtomicBool::new(false),
            busy: AtomicBool::new(false),
            refuses_as_busy: AtomicBool::new(false),
            has_job: AtomicBool::new(false),
            caught_up_learners: AtomicUsize::new(0),
            keys: AtomicUsize::new(0),
            replica: Mutex::default(),
            inbox: Mutex::default(),
            ticked: AtomicBool::new(false),
            work: AtomicBool::new(true),
            awaited_of_log: AtomicU64::new(u64::MAX),
            turn: Mutex::new(Holder {
                turn,
                random,
                inputs: Inputs::default(),
                dispatched: Dispatched::default(),
                observer: ShardObserver::default(),
            }),
            worker: Worker::default(),
            wanted: AtomicUsize::new(0),
            is_tried: AtomicBool::new(false),
            memory_guard: AtomicUsize::new(0),
            refuses_for_memory: AtomicBool::new(false),
            subscribed: AtomicU64::new(0),
            replay_nanos: AtomicU64::new(0),
            turn_nanos: AtomicU64::new(0),
            apply_nanos: AtomicU64::new(0),
            waiting,
        }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Waits until the shard has a leader that serves requests.
    pub(crate) async fn serving(&self) {
        loop {
            // Register before checking, so that a change between the two steps is not missed.
            let began_to_serve = self.began_to_serve.notified();
            if self.serves.load(Ordering::Acquire) {
                return;
            }
            began_to_serve.await;
        }
    }

    /// Waits until the replica has applied the entry at `index`.
    pub(crate) async fn applied(&self, index: u64) {
        loop {
            let has_applied = self.has_applied.notified();
            if self.applied.load(Ordering::Acquire) >= index {
                return;
            }
            has_applied.await;
        }
    }

    /// Waits until this node no longer leads the shard and has answered its proposals. Returns at once if it is the only voter.
    pub(crate) async fn handed_over(&self) {
        loop {
            let duty_changed = self.duty_changed.notified();
            if !self.on_duty.load(Ordering::Acquire) || self.lease.is_unlimited() {
                return;
            }
            duty_changed.await;
        }
    }

    /// Runs short `work` with exclusive access to the keyspace. Waits for a running job, so cores must not call it.
    pub(crate) fn with_keyspace<R>(
        &self,
        log: &LogWriter,
        work: impl FnOnce(&mut ShardState) -> R,
    ) -> R {
        let (result, has_waited) = self.after_job(|| (), |(), keyspace| work(keyspace));
        if has_waited {
            log.wake_shards();
        }
        result
    }

    /// Runs `work` under the guard that `lock` returns, once no job holds the keyspace. Also returns whether it had to wait, in which
    /// case the caller must schedule a turn of the shard.
    fn after_job<G, R>(
        &self,
        lock: impl Fn() -> G,
        work: impl FnOnce(&G, &mut ShardState) -> R,
    ) -> (R, bool) {
        let mut work = Some(work);
        let mut attempt = || {
            let guard = lock();
            let work = |keyspace: &mut ShardState| Some(work.take()?(&guard, keyspace));
            self.keyspace.write(work, |_| false)?
        };
        if let Some(result) = attempt() {
            return (result, false);
        }
        self.wanted.fetch_add(1, Ordering::SeqCst);
        loop {
            // Poll without calling `lock`: it may take the turn's lock, which must stay free so that turns can send heartbeats.
            if self.keyspace.write(|_| (), |()| false).is_some()
                && let Some(result) = attempt()
            {
                self.wanted.fetch_sub(1, Ordering::SeqCst);
                return (result, true);
            }
            std::thread::sleep(JOB_POLL);
        }
    }

    /// Runs `work` between two turns, when the keyspace is exactly at the replica's applied index. Threads that try to run a turn
    /// meanwhile give up, so the caller must schedule a turn afterwards.
    pub(crate) fn between_turns<R>(
        &self,
        work: impl FnOnce(Option<&Shard>, &mut ShardState) -> R,
    ) -> R {
        let work = |holder: &MutexGuard<'_, Holder>, keyspace: &mut ShardState| {
            work(holder.turn.shard(), keyspace)
        };
        self.after_job(|| lock(&self.turn), work).0
    }

    /// The replay time that a snapshot of the replica would save, and the size of the data that it would write.
    pub(crate) fn replay_cost(&self) -> ReplayCost {
        ReplayCost {
            shard: self.shard,
            replay: Duration::from_nanos(self.replay_nanos.load(Ordering::Relaxed)),
            memory_bytes: self.keyspace.metrics().memory_used as u64,
        }
    }

    /// Adds the time that applying entries after the last snapshot has taken.
    pub(crate) fn add_replay_cost(&self, time: Duration) {
        self.replay_nanos
            .fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Resets the replay cost, because a snapshot of all applied entries begins.
    pub(crate) fn reset_replay_cost(&self) {
        self.replay_nanos.store(0, Ordering::Relaxed);
    }

    /// Runs `work`, which applies entries, and adds its time to the replay cost.
    pub(crate) fn count_replay_cost<R>(&self, work: impl FnOnce() -> R) -> R {
        let started = Instant::now();
        let result = work();
        let nanos = started.elapsed().as_nanos() as u64;
        self.replay_nanos.fetch_add(nanos, Ordering::Relaxed);
        self.apply_nanos.fetch_add(nanos, Ordering::Relaxed);
        result
    }

    /// Queues the result of a job, with its keyspace, for the next turn.
    pub(crate) fn end_job(&self, done: JobDone, keyspace: Arc<ShardState>) {
        self.inbox().job = Some((done, keyspace));
        self.note_work();
    }

    /// The shard's status as of its last turn.
    pub(crate) fn status(&self) -> ShardStatus {
        let leader = self.leader.load(Ordering::Relaxed);
        ShardStatus {
            led: self.led.load(Ordering::Relaxed),
            leader: (leader != 0).then_some(NodeId(leader)),
            term: self.term.load(Ordering::Relaxed),
            applied: self.applied.load(Ordering::Relaxed),
            voters: self.voters.load(Ordering::Relaxed),
            quarantined: self.quarantined.load(Ordering::Relaxed),
            busy: self.busy.load(Ordering::Relaxed),
            caught_up_learners: self.caught_up_learners.load(Ordering::Relaxed),
            keys: self.keys.load(Ordering::Relaxed),
        }
    }

    /// Whether the leader answers requests with `BUSY`, as far as is known here.
    pub(crate) fn refuses_as_busy(&self) -> bool {
        self.refuses_as_busy.load(Ordering::Relaxed)
    }

    /// The status of this node's replica at the last tick, which is sent to other nodes.
    pub(crate) fn replica_status(&self) -> Option<ReplicaStatus> {
        lock(&self.replica).clone()
    }

    /// The replica's position in the log after the next turn. Without a replica the channel is closed.
    pub(crate) fn position(&self) -> oneshot::Receiver<Position> {
        let (probe, position) = oneshot::channel();
        self.inbox().probes.push(probe);
        self.note_work();
        position
    }

    /// Notes that a durable snapshot covers the log up to `index`.
    pub(crate) fn note_snapshot(&self, index: u64) {
        self.snapshot_index.fetch_max(index, Ordering::Relaxed);
    }

    /// The number of applied entries that no snapshot covers.
    pub(crate) fn unsaved_entries(&self) -> u64 {
        let saved = self.snapshot_index.load(Ordering::Relaxed);
        self.applied.load(Ordering::Relaxed).saturating_sub(saved)
    }

    #[inline(always)]
    pub(crate) fn queue(&self, request: Request) {
        self.inbox().inputs.requests.push(request);
        self.note_work();
    }

    pub(crate) fn order(&self, order: Order) {
        self.inbox().inputs.orders.push(order);
        self.note_work();
    }

    pub(crate) fn leave(&self, leave: Cancellation) {
        self.inbox().inputs.cancellations.push(leave);
        self.note_work();
    }

    /// Queues a peer's message. If the inbox refuses it, returns the response to send back to the peer, if there is one.
    pub(crate) fn receive(&self, message: FromPeer) -> Option<node::wire::Envelope> {
        let refusal = self
            .inbox()
            .inputs
            .admit(self.shard, message, Inputs::PEER_BYTES);
        self.note_work();
        refusal
    }

    pub(crate) fn tick(&self) {
        self.is_tried.store(false, Ordering::SeqCst);
        self.ticked.store(true, Ordering::Relaxed);
        self.note_work();
    }

    pub(crate) fn note_work(&self) {
        self.work.store(true, Ordering::Release);
        // With this fence, either the thread that runs the turn sees `work` after unlocking, or this thread finds the turn unlocked.
        // Without a total order, each could miss the other's write.
        fence(Ordering::SeqCst);
    }

    /// Whether the shard waits for a log sync that has completed, now that the log is durable up to `durable`.
    ///
    /// The log thread checks this after it advances `durable`, and the thread that ran the last turn checks it after it stores
    /// `awaited_of_log`. Each has a memory fence between its write and the check, so at least one of them sees the other's write.
    pub(crate) fn awaits_log(&self, durable: LogNumber) -> bool {
        self.awaited_of_log.load(Ordering::Relaxed) <= durable.0
    }

    /// Runs one turn, unless another thread is running one. `carry_out` handles the turn's outputs before the next turn can begin. The
    /// responses stay in `out` for the caller.
    pub(crate) fn turn(
        &self,
        clock: &SystemClock,
        log: &LogWriter,
        notices: &Notices,
        out: &mut Outputs,
        carry_out: impl FnOnce(&mut Outputs, &mut Dispatched),
    ) -> Taken {
        let mut ran = false;
        match self.turn.try_lock() {
            Ok(mut holder) => {
                if self.work.swap(false, Ordering::AcqRel) {
                    let started = Stopwatch::start();
                    self.run(&mut holder, clock, log, notices, out);
                    let Holder { turn, observer, .. } = &mut *holder;
                    observer.after_turn(turn, started);
                    let version = holder.turn.subscribed_version();
                    if self.subscribed.load(Ordering::Relaxed) != version {
                        self.subscribed.store(version, Ordering::Release);
                        notices.confirmed.notify_waiters();
                    }
                    carry_out(out, &mut holder.dispatched);
                    self.turn_nanos
                        .fetch_add(started.nanos(), Ordering::Relaxed);
                    ran = true;
                }
            }
            Err(TryLockError::WouldBlock) => return Taken::default(),
            Err(TryLockError::Poisoned(_)) => unreachable!("a panic ends the process"),
        }
        // See `note_work`.
        fence(Ordering::SeqCst);
        if ran && self.awaits_log(log.durable()) {
            self.note_work();
        }
        let more = self.work.load(Ordering::Acquire);
        Taken { ran, more }
    }

    fn run(
        &self,
        holder: &mut Holder,
        clock: &SystemClock,
        log: &LogWriter,
        notices: &Notices,
        out: &mut Outputs,
    ) {
        let Holder {
            turn,
            random,
            inputs,
            ..
        } = holder;
        let probes = self.take_inputs(inputs);
        let tick = inputs.tick;
        let mut surroundings = Surroundings {
            cell: self,
            clock,
            log,
            notices,
            random,
        };
        if turn.run(inputs, &mut surroundings, out) {
            self.note_work();
        }
        let awaited = turn.awaited_of_log().map_or(u64::MAX, |number| number.0);
        self.awaited_of_log.store(awaited, Ordering::Relaxed);
        self.waiting.note(turn.waiting_bytes(inputs));
        self.publish(turn, tick);
        if let Some(shard) = turn.shard() {
            if tick {
                self.note_snapshot(shard.snapshot_index());
            }
            for probe in probes {
                // The caller may have gone.
                drop(probe.send(Position::of(shard, clock.monotonic())));
            }
        }
    }

    /// Appends the inbox to the unprocessed `inputs`, and returns the channels on which callers of `position` wait.
    fn take_inputs(&self, inputs: &mut Inputs) -> Vec<oneshot::Sender<Position>> {
        inputs.tick = self.ticked.swap(false, Ordering::Relaxed);
        let mut inbox = self.inbox();
        let arrived = &mut inbox.inputs;
        // The turn does not give the vector of requests back: it stays with their log entry. So reserve capacity in the inbox for the next
        // turn, which will likely get as many requests.
        let expected = arrived.requests.len().min(EXPECTED_REQUESTS_MAX);
        take(&mut arrived.requests, &mut inputs.requests);
        arrived.requests.reserve(expected);
        take(&mut arrived.cancellations, &mut inputs.cancellations);
        take(&mut arrived.from_peers, &mut inputs.from_peers);
        take(&mut arrived.orders, &mut inputs.orders);
        let (job, probes) = (inbox.job.take(), std::mem::take(&mut inbox.probes));
        // Release the inbox before locking the keyspace, because a reader of the keyspace may lock the inbox.
        drop(inbox);
        if let Some((done, keyspace)) = job {
            match done.is_open() {
                true => self.keyspace.park(keyspace),
                false => self.keyspace.restore(keyspace),
            }
            inputs.job = Some(done);
        }
        probes
    }

    /// Publishes the shard's status to the other threads.
    fn publish(&self, turn: &Turn, tick: bool) {
        let shard = turn.shard();
        let led = turn.leads();
        let leader = turn.leader();
        let promised_until = shard.map_or(Duration::ZERO, Shard::promised_until);
        (self.lease).publish(shard, shard.map_or(Duration::ZERO, Shard::lease_until));
        self.promise.set(promised_until);
        let lead_changed = self.led.swap(led, Ordering::AcqRel) != led;
        let voters = shard.map_or(0, Shard::settled_voters);
        let voters_changed = self.voters.swap(voters, Ordering::Relaxed) != voters;
        let on_duty = led || turn.owes_answers();
        if self.on_duty.swap(on_duty, Ordering::AcqRel) != on_duty {
            self.duty_changed.notify_waiters();
        }
        let leader_id = leader.map_or(0, |leader| leader.0);
        self.leader.store(leader_id, Ordering::Relaxed);
        self.term
            .store(shard.map_or(0, Shard::term), Ordering::Relaxed);
        let applied = shard.map_or(0, Shard::applied);
        if self.applied.swap(applied, Ordering::AcqRel) != applied {
            self.has_applied.notify_waiters();
        }
        self.quarantined
            .store(shard.is_some_and(Shard::is_quarantined), Ordering::Relaxed);
        let serves = match led {
            true => !promised_until.is_zero(),
            // A removed shard counts as serving, so that no caller waits for its leader.
            false => leader.is_some() || turn.is_removed(),
        };
        if self.serves.swap(serves, Ordering::AcqRel) != serves {
            self.began_to_serve.notify_waiters();
        }
        self.refuses_as_busy
            .store(turn.refuses_as_busy(), Ordering::Relaxed);
        self.has_job.store(turn.has_job(), Ordering::Relaxed);
        let busy_changed = self.busy.load(Ordering::Relaxed) != turn.is_busy();
        if tick || lead_changed || voters_changed || busy_changed {
            let guard = turn.memory_guard_bytes().unwrap_or(0);
            self.memory_guard.store(guard, Ordering::Relaxed);
            self.refuses_for_memory
                .store(turn.refuses_for_memory(), Ordering::Relaxed);
            let status = turn.status();
            let learners = status.as_ref().map_or(0, ReplicaStatus::caught_up_learners);
            self.caught_up_learners.store(learners, Ordering::Relaxed);
            if let Some(keyspace) = self.keyspace.read().filter(|it| !it.is_absent) {
                let keys = keyspace.dbs().map(|db| keyspace.len(db)).sum();
                self.keys.store(keys, Ordering::Relaxed);
            }
            *lock(&self.replica) = status;
            self.busy.store(turn.is_busy(), Ordering::Relaxed);
        }
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().expect("no holder of this lock panics")
    }
}

/// The most requests that a turn reserves capacity for.
const EXPECTED_REQUESTS_MAX: usize = 64;

/// Moves all of `from` to the end of `to`.
fn take<T>(from: &mut Vec<T>, to: &mut Vec<T>) {
    if to.is_empty() {
        std::mem::swap(from, to);
    } else {
        to.append(from);
    }
}

const NO_JOB: &str = "a turn leaves the keyspace to its job";

/// The clock, log, keyspace and RNG that a turn uses.
struct Surroundings<'t> {
    cell: &'t Cell,
    clock: &'t SystemClock,
    log: &'t LogWriter,
    notices: &'t Notices,
    random: &'t mut Rng,
}

impl Environment for Surroundings<'_> {
    fn now(&mut self) -> Moment {
        Moment {
            wall: self.clock.now(),
            monotonic: self.clock.monotonic(),
        }
    }

    fn is_clock_in_doubt(&self) -> bool {
        crate::clock::is_in_doubt()
    }

    fn majority_clock(&self) -> i64 {
        crate::clock::majority()
    }

    fn draw(&mut self) -> u64 {
        self.random.draw()
    }

    fn append(&mut self, records: &mut wal::Records) -> Result<(LogNumber, bool), WalError> {
        let (bytes, started) = (records.len(), Stopwatch::start());
        let (number, is_written) = self.log.append(records)?;
        if is_written {
            self.log.note_direct_write(bytes, started.elapsed());
        }
        Ok((number, is_written))
    }

    fn request_sync(&mut self) -> LogNumber {
        self.log.request_sync()
    }

    fn durable(&self) -> LogNumber {
        self.log.durable()
    }

    fn has_space(&self, bytes: usize, priority: Priority) -> bool {
        self.log.has_space(bytes, priority)
    }

    fn is_full(&self) -> bool {
        self.log.is_full()
    }

    fn waiting_elsewhere(&self) -> usize {
        self.cell.waiting.elsewhere()
    }

    fn is_congested(&self) -> bool {
        self.log.is_congested()
    }

    fn fail(&mut self, failure: &WalError) {
        self.log.fail(failure);
    }

    fn write_keyspace<R>(&mut self, work: impl FnOnce(&mut ShardState) -> R) -> R {
        self.cell.keyspace.write(work, |_| false).expect(NO_JOB)
    }

    fn apply(&mut self, work: impl FnOnce(&mut ShardState) -> Option<Job>) -> Option<Job> {
        let work = |keyspace: &mut ShardState| self.cell.count_replay_cost(|| work(keyspace));
        self.cell
            .keyspace
            .write(work, Option::is_some)
            .expect(NO_JOB)
    }

    fn is_keyspace_wanted(&self) -> bool {
        self.cell.wanted.load(Ordering::SeqCst) > 0 || self.cell.is_tried.load(Ordering::SeqCst)
    }

    fn interest(&self) -> Interest {
        self.notices.interest.get()
    }

    fn read_keyspace<R>(&mut self, work: impl FnOnce(&ShardState) -> R) -> R {
        work(&self.cell.keyspace.read().expect(NO_JOB))
    }
}
