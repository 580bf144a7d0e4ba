//! Runs the cross-shard requests of one thread's connections together (format 3). See ADR 39.
//!
//! Connections add their commands to a `draft` as its `member`s. One batch of `writes` at a time collects its votes, and one of
//! `reads` is in flight. The `lane` of each kind decides when the next one begins.
//! Members with hot keys go to the `arbiter`, and then are `queued` together. Large batches of reads also go to `followers`.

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
use commands::cross::batch::Token;
use commands::cross::commit::DONE;
use keyspace::TransactionId;
use shard::{Commands, HangUp};

use self::arbiter::Contention;
use self::draft::Draft;
use self::lane::Lane;
use super::commit::with_ids;
use super::{contenders, send_all};
use crate::Host;
use crate::host::InFlight;
use crate::reads::remote::Followers;

/// A shard learns of finished transactions with the next one, or after this time.
const DONE_DELAY: Duration = Duration::from_millis(100);

/// The pause between two looks of [`Batcher::close`], in which the last answers leave.
const CLOSING_PAUSE: Duration = Duration::from_millis(5);

/// See the module. [`Batcher::run`] must be polled for as long as the thread has connections.
#[derive(Default)]
pub struct Batcher {
    pub(super) writes: Lane,
    pub(super) reads: Lane,
    pub(super) contention: Contention,
    followers: Followers,
    generations: receipt::Generations,
    /// The highest epoch that a shard has asked any transaction of this thread for.
    pub(super) epoch: Cell<u64>,
    /// The time of the last batch of writes.
    time: Cell<Timestamp>,
    /// Each shard's answer to the last batch of reads.
    tokens: RefCell<BTreeMap<ShardId, Token>>,
    /// The transactions whose decisions each shard may drop, and since when.
    done: RefCell<BTreeMap<ShardId, (Duration, Vec<TransactionId>)>>,
    is_flushing: Cell<bool>,
    /// They go next once the thread's transaction has left the queues of locks.
    waiters: RefCell<Vec<queued::Waiter>>,
    is_queued: Cell<bool>,
    /// Until then, a transaction that only reads begins by taking locks, because a slow one has read in vain.
    pub(super) reads_lock_until: Cell<Duration>,
    /// The silent shards to probe for the members of other threads, and whether that has begun.
    probes: RefCell<BTreeMap<ShardId, bool>>,
    /// Those that have not begun.
    tasks: RefCell<VecDeque<contenders::Task>>,
    /// The number of batches of writes that have begun and not ended.
    running: Cell<usize>,
    /// It takes no more members from other threads.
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
    /// One that asks followers from so many reads of a shard on.
    pub fn with_followers_from(commands_min: usize) -> Batcher {
        let mut batcher = Batcher::default();
        batcher.followers.commands_min = commands_min;
        batcher
    }

    /// Sends the batches of this host's [`Host::batcher`].
    pub async fn run(host: &impl Host) -> ! {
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
                impatient(&mut probe);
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

    /// Answers [`Message::Batch`](crate::message::Message::Batch). A receipt is its epoch and the digest of its routing.
    pub async fn arbitrate(
        host: &impl Host,
        terms: (u64, u64),
        receipt: Option<(u64, u64)>,
        commands: &[u8],
    ) -> Vec<u8> {
        let (batcher, shards) = (host.batcher(), (0..host.routing().shards()).map(ShardId));
        // This thread may have no client of its own that would notice when they are back.
        for shard in shards.filter(|it| batcher.writes.silence.is_silent(*it)) {
            batcher.probes.borrow_mut().entry(shard).or_default();
            batcher.wake();
        }
        arbiter::serve(host, terms, receipt, commands).await
    }

    /// For a node that stops: refuses further requests to the arbiter, and waits until the others are answered and hold no locks.
    pub async fn close(host: &impl Host) {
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

    /// Runs a task for blocked clients, which must outlive each of them.
    pub(super) fn start(&self, task: contenders::Task) {
        self.tasks.borrow_mut().push_back(task);
        self.wake();
    }

    fn wake(&self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// A request of that kind has succeeded.
    #[inline]
    pub(super) fn note_answer(&self, shard: ShardId, has_writes: bool) {
        self.reads.silence.set(shard, false);
        if has_writes {
            self.writes.silence.set(shard, false);
        }
    }

    /// All these shards have run the transaction, and their replies are here.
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

    /// If the request that carries them fails, recovery drops the decisions.
    pub(super) fn take_done(&self, shard: ShardId) -> Vec<TransactionId> {
        self.done.borrow_mut().remove(&shard).unwrap_or_default().1
    }

    async fn flush(&self, host: &impl Host) {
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

/// Makes a request of many clients give up soon if its shard has no leader. Each of them then waits by itself, as long as it is connected.
fn impatient(commands: &mut Commands) {
    let hang_up = HangUp::default();
    hang_up.set();
    commands.set_hang_up(&hang_up);
}
