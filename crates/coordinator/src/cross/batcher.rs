//! Commits the cross-shard requests of one thread's connections together. See ADR 39.
//!
//! - `draft` is a batch under construction. A `member` is one connection's share of it, and each command or MULTI is an atomic *unit*.
//! - `writes` and `reads` run a batch. At most one batch of each kind waits for the shards' answers at a time, and the `lane` of that kind
//!   decides when the next one begins.
//! - `arbiter` forwards members with hot keys to one node, the *arbiter*, and `receipt` recovers their outcome if that node fails.
//! - `queued` lets commands that keep conflicting queue for their locks together.
//!
//! Large batches of reads may also go to followers.

pub(crate) mod arbiter;
mod draft;
mod lane;
pub(super) mod member;
pub(super) mod queued;
mod reads;
mod receipt;
mod writes;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use base::{ShardId, Timestamp};
use engine::cross::batch::Token;
use engine::cross::commit::DONE;
use keyspace::TransactionId;
use shard::{Commands, HangUp};

use self::arbiter::Contention;
use self::draft::Draft;
use self::lane::Lane;
use super::commit::with_ids;
use super::{contenders, send_all};
use crate::cross::TransactionHost;
use crate::futures::InFlight;
use crate::reads::remote::Followers;

/// The ids of finished transactions go to a shard with the next commit there, or in a `DONE` request of their own after this time.
const DONE_DELAY: Duration = Duration::from_millis(100);

/// The polling interval of [`Batcher::close`], which also gives the last answers time to be sent.
const CLOSING_PAUSE: Duration = Duration::from_millis(5);

/// The batches of one thread. [`Batcher::run`] must be polled for as long as the thread has connections.
#[derive(Default)]
pub struct Batcher {
    pub(super) writes: Lane,
    pub(super) reads: Lane,
    pub(super) contention: Contention,
    followers: Followers,
    generations: receipt::Generations,
    /// The epoch for this thread's transaction ids: the highest that any shard has required. A shard raises its epoch when recovery aborts
    /// a transaction, and refuses ids with an older one, so that a delayed request cannot commit that transaction.
    pub(super) epoch: Cell<u64>,
    /// The timestamp at which the last batch of writes ran its commands.
    time: Cell<Timestamp>,
    /// For each shard, the token that identifies its state when it answered the last batch of reads. The next batch sends it back, so that
    /// the shard can report the keys that have changed since.
    tokens: RefCell<BTreeMap<ShardId, Token>>,
    /// For each shard, the finished transactions whose commit records (*decisions*) it may drop, and when the first of them was added.
    done: RefCell<BTreeMap<ShardId, (Duration, Vec<TransactionId>)>>,
    is_flushing: Cell<bool>,
    /// The commands that will queue for their locks together, in the next transaction of `queued`. That transaction begins once the current
    /// one has its locks.
    waiters: RefCell<Vec<queued::Waiter>>,
    is_queued: Cell<bool>,
    /// Until this time, a read-only transaction takes locks first, because a slow optimistic read has failed validation.
    pub(super) reads_lock_until: Cell<Duration>,
    /// The unresponsive shards that this thread must probe because it is the arbiter for others. The value is true once the probe was sent.
    probes: RefCell<BTreeMap<ShardId, bool>>,
    /// The tasks for blocked clients that have not begun.
    tasks: RefCell<VecDeque<contenders::Task>>,
    /// The number of batches of writes that have begun and not ended.
    running: Cell<usize>,
    /// Set when the node stops. Members from other threads are then refused.
    is_closed: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

enum Job {
    Write(Draft),
    Read(Draft),
    Queue(Vec<queued::Waiter>),
    Contend(contenders::Task),
    Probe(ShardId),
    Flush,
}

impl Batcher {
    /// Creates a batcher that uses followers once a batch has `commands_min` reads for a shard.
    pub fn with_followers_from(commands_min: usize) -> Batcher {
        let mut batcher = Batcher::default();
        batcher.followers.commands_min = commands_min;
        batcher
    }

    /// Sends the batches of this host's [`TransactionHost::batcher`].
    pub async fn run(host: &impl TransactionHost) -> ! {
        let batcher = host.batcher();
        let run = async |job| match job {
            Job::Write(draft) => {
                batcher.running.update(|it| it + 1);
                writes::run(host, draft).await;
                batcher.running.update(|it| it - 1);
            }
            Job::Queue(waiters) => Box::pin(queued::run(host, waiters)).await,
            Job::Read(draft) => reads::run(host, draft).await,
            Job::Contend(task) => Box::pin(task.run(host)).await,
            Job::Probe(shard) => {
                let mut probe = with_ids(&DONE, []);
                fail_fast(&mut probe);
                drop(batcher.writes.silence.ask(host, shard, probe).await);
                batcher.probes.borrow_mut().remove(&shard);
            }
            Job::Flush => batcher.flush(host).await,
        };
        let mut jobs = InFlight::from_iter([]);
        poll_fn(|context| {
            loop {
                // Earlier batches go first, so that their keys are free when the next one arrives.
                let _ended = jobs.poll_next(context);
                let Some(job) = batcher.next_job() else {
                    batcher.waker.replace(Some(context.waker().clone()));
                    return Poll::Pending;
                };
                jobs.push(run(job));
            }
        })
        .await
    }

    /// Answers [`Message::Batch`](crate::message::Message::Batch) as the arbiter. `terms` has a random seed, and the client's number plus 1
    /// if the simulator traces it, or else 0. `receipt` is set if the sender wants the shards to record the outcome under an id. It has the
    /// epoch of that id, and a hash of the shards to which the sender routes the keys.
    pub async fn arbitrate(
        host: &impl TransactionHost,
        terms: (u64, u64),
        receipt: Option<(u64, u64)>,
        commands: &[u8],
    ) -> Vec<u8> {
        let (batcher, shards) = (host.batcher(), (0..host.routing().shards()).map(ShardId));
        // This thread may have no client of its own that would notice when an unresponsive shard recovers.
        for shard in shards.filter(|it| batcher.writes.silence.is_silent(*it)) {
            batcher.probes.borrow_mut().entry(shard).or_default();
            batcher.wake();
        }
        arbiter::serve(host, terms, receipt, commands).await
    }

    /// Prepares for shutdown: refuses further requests to the arbiter, and waits until the accepted ones are answered and hold no locks.
    pub async fn close(host: &impl TransactionHost) {
        let batcher = host.batcher();
        batcher.is_closed.set(true);
        while batcher.running.get() > 0 || !batcher.writes.drafts.borrow().is_empty() {
            host.sleep(CLOSING_PAUSE).await;
        }
    }

    /// Whether a connection has given [`Batcher::run`] something to do since it was polled.
    pub fn has_work(&self) -> bool {
        self.waker.borrow().is_none()
    }

    fn next_job(&self) -> Option<Job> {
        let flushes = || !self.done.borrow().is_empty() && !self.is_flushing.replace(true);
        let queues = || !self.waiters.borrow().is_empty() && !self.is_queued.replace(true);
        let probe = |(shard, has_begun): (&ShardId, &mut bool)| {
            (!std::mem::replace(has_begun, true)).then_some(Job::Probe(*shard))
        };
        (self.writes.next().map(Job::Write))
            .or_else(|| queues().then(|| Job::Queue(queued::take(&mut self.waiters.borrow_mut()))))
            .or_else(|| self.reads.next().map(Job::Read))
            .or_else(|| self.tasks.borrow_mut().pop_front().map(Job::Contend))
            .or_else(|| self.probes.borrow_mut().iter_mut().find_map(probe))
            .or_else(|| flushes().then_some(Job::Flush))
    }

    /// Runs a task that serves a queue of blocked clients. It runs here, so that it goes on when one of those clients disconnects.
    pub(super) fn start(&self, task: contenders::Task) {
        self.tasks.borrow_mut().push_back(task);
        self.wake();
    }

    fn wake(&self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Marks a shard as responsive to reads, and with `has_writes` to writes too.
    #[inline]
    pub(super) fn note_answer(&self, shard: ShardId, has_writes: bool) {
        self.reads.silence.set(shard, false);
        if has_writes {
            self.writes.silence.set(shard, false);
        }
    }

    /// Records that all these shards have run the transaction and replied, so they may drop its decision.
    pub(super) fn note_done(
        &self,
        id: TransactionId,
        shards: impl Iterator<Item = ShardId>,
        now: Duration,
    ) {
        let mut done = self.done.borrow_mut();
        for shard in shards {
            done.entry(shard).or_insert((now, Vec::new())).1.push(id);
        }
        if !self.is_flushing.get() {
            self.wake();
        }
    }

    /// Takes the ids of the decisions that a shard may drop. If the request that carries them fails, recovery drops the decisions.
    pub(super) fn take_done(&self, shard: ShardId) -> Vec<TransactionId> {
        self.done.borrow_mut().remove(&shard).unwrap_or_default().1
    }

    async fn flush(&self, host: &impl TransactionHost) {
        host.sleep(DONE_DELAY).await;
        let now = host.monotonic();
        let requests = (self.done.borrow_mut())
            .extract_if(.., |_, (since, _)| *since + DONE_DELAY <= now)
            .map(|(shard, (_, ids))| (shard, with_ids(&DONE, ids)))
            .collect();
        self.is_flushing.set(false);
        send_all(host, requests).await;
    }
}

/// Makes a request shared by many clients fail fast if its shard has no leader. Each client then waits on its own, as long as it is
/// connected.
fn fail_fast(commands: &mut Commands) {
    let hang_up = HangUp::default();
    hang_up.set();
    commands.set_hang_up(&hang_up);
}
