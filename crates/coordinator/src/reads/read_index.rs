//! Asks leaders how far a follower must have applied its log before it may serve a linearizable read. See ADR 37.
//!
//! The connections of a thread share one question per node, for all shards that it leads. A connection joins a question only
//! before that is sent, so the answer is younger than its commands.
//!
//! The answer to [`Message::ReadIndex`] has the id, term, index and time of each shard whose lease holds, as varints.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Deref;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use base::{Clock, NodeId, ShardId, Timestamp, varint};
use keyspace::{LogPosition, ShardState};
use node::ReadView;

use crate::host::{Timers, within};
use crate::message::Message;

/// How long reads wait for the replica here. Beyond that, the leader is faster.
pub(crate) const APPLY_WAIT: Duration = Duration::from_millis(5);
/// With so many batches of reads in flight on a thread, single reads share a question too.
const READERS_MIN: usize = 4;

/// What a follower read needs of its node.
pub trait ReadHost: Timers {
    /// Lets the other connections of this thread run.
    fn yield_now(&self) -> impl Future<Output = ()>;
    /// The interval between a leader's heartbeats.
    fn heartbeat(&self) -> Duration;
    /// Has a node [`answer`] a question. `None` if it certainly will not.
    fn ask(&self, node: NodeId, question: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>>;
    /// Resolves once the local replica has applied that entry. If it has not yet, it gets [`node::Order::ReadsWait`].
    fn applied(&self, shard: ShardId, index: u64) -> impl Future<Output = ()>;
}

/// How a shard stood at its leader.
#[derive(Clone, Copy, Debug)]
pub struct ReadIndex {
    /// No client had seen a later entry.
    pub(crate) position: LogPosition,
    /// The time by which the leader judged expiry.
    pub(crate) now: Timestamp,
}

impl ReadIndex {
    /// `view` is for linearizable reads.
    pub(crate) fn of<K, C>(view: &ReadView<'_, K, C>) -> Option<ReadIndex>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        let (position, now) = (view.position?, view.now());
        view.still_valid().then_some(ReadIndex { position, now })
    }

    /// Whether a replica has all that clients had seen. Equal terms rule out a log that has forked or was replaced.
    pub(crate) fn is_reached_by(self, state: &ShardState) -> bool {
        let LogPosition { term, index } = self.position;
        (state.position).is_some_and(|own| own.term == term && own.index >= index)
    }
}

/// The answer to a question. `read` gives a shard's view for linearizable reads.
pub fn answer<'l, K, C>(
    shards: &[ShardId],
    read: impl Fn(ShardId) -> Option<ReadView<'l, K, C>>,
) -> Vec<u8>
where
    K: Deref<Target = ShardState>,
    C: Clock,
{
    let mut out = Vec::new();
    for &shard in shards {
        if let Some(ReadIndex { position, now }) = read(shard).as_ref().and_then(ReadIndex::of) {
            for number in [shard.0.into(), position.term, position.index, now.millis()] {
                varint::put(&mut out, number);
            }
        }
    }
    out
}

/// The indexes in an answer, up to the first malformed one.
pub fn indexes_in(mut answer: &[u8]) -> impl Iterator<Item = (ShardId, ReadIndex)> {
    std::iter::from_fn(move || {
        let shard = take_shard(&mut answer)?;
        let mut number = || varint::take(&mut answer).ok();
        let (term, index, now) = (number()?, number()?, Timestamp::from_millis(number()?));
        let position = LogPosition { term, index };
        Some((shard, ReadIndex { position, now }))
    })
}

pub(crate) fn take_shard(bytes: &mut &[u8]) -> Option<ShardId> {
    varint::take(bytes).ok()?.try_into().ok().map(ShardId)
}

/// The state of follower reads that the connections of one thread share.
pub struct ReadIndexes {
    /// See [`ReadIndexes::pays_for`].
    reads_min: usize,
    /// Has one more reference than there are batches of reads in flight.
    readers: Rc<()>,
    unsent: RefCell<BTreeMap<NodeId, Rc<Question>>>,
    /// Shards whose reads go to the leader for now: since when, and for how long.
    suspended: RefCell<BTreeMap<ShardId, (Timestamp, Duration)>>,
}

impl Default for ReadIndexes {
    /// A lone read costs its leader little, and is answered sooner there if the follower's disk is slow.
    fn default() -> ReadIndexes {
        ReadIndexes::for_at_least(2)
    }
}

impl ReadIndexes {
    /// Followers serve batches of at least so many reads.
    pub fn for_at_least(reads_min: usize) -> ReadIndexes {
        ReadIndexes {
            reads_min,
            readers: Rc::default(),
            unsent: RefCell::default(),
            suspended: RefCell::default(),
        }
    }

    /// Counts a batch of reads as in flight, until the result is dropped.
    pub(crate) fn enter(&self) -> Rc<()> {
        Rc::clone(&self.readers)
    }

    /// Whether so many reads of one shard are worth a question. Otherwise they go to the leader.
    pub(crate) fn pays_for(&self, reads: usize) -> bool {
        reads >= self.reads_min || Rc::strong_count(&self.readers) > READERS_MIN
    }

    pub(crate) fn suspend(&self, shard: ShardId, now: Timestamp, time: Duration) {
        self.suspended.borrow_mut().insert(shard, (now, time));
    }

    /// A clock that is set back ends a suspension.
    pub(crate) fn is_suspended(&self, shard: ShardId, now: Timestamp) -> bool {
        let suspended = self.suspended.borrow();
        (suspended.get(&shard))
            .is_some_and(|&(since, time)| since <= now && now.since(since) < time)
    }

    /// Gets a shard's index from its leader, and gives the replica here a moment to reach it.
    pub(crate) async fn reach(
        &self,
        host: &impl ReadHost,
        leader: NodeId,
        shard: ShardId,
    ) -> Option<ReadIndex> {
        let mut begun = Vec::new();
        let question = self.join(leader, shard, &mut begun);
        if let Some(unsent) = begun.pop() {
            host.yield_now().await;
            unsent.send(host).await;
        }
        let index = question.index_of(shard).await?;
        within(host, APPLY_WAIT, host.applied(shard, index.position.index)).await;
        Some(index)
    }

    /// Adds a shard to the next question for its leader. The caller that begins a question must send it.
    pub(crate) fn join<'r>(
        &'r self,
        leader: NodeId,
        shard: ShardId,
        begun: &mut Vec<Unsent<'r>>,
    ) -> Rc<Question> {
        let mut unsent = self.unsent.borrow_mut();
        let question = unsent.entry(leader).or_insert_with(|| {
            let question = Rc::default();
            begun.push(Unsent {
                indexes: self,
                leader,
                question: Rc::clone(&question),
            });
            question
        });
        let mut shards = question.shards.borrow_mut();
        if !shards.contains(&shard) {
            shards.push(shard);
        }
        Rc::clone(question)
    }
}

/// One message to a leader, and its answer.
#[derive(Default)]
pub(crate) struct Question {
    shards: RefCell<Vec<ShardId>>,
    answer: OnceCell<Vec<(ShardId, ReadIndex)>>,
    waiting: RefCell<Vec<Waker>>,
}

impl Question {
    /// `None` if the node has no lease of the shard, or has not answered in time.
    pub(crate) async fn index_of(&self, shard: ShardId) -> Option<ReadIndex> {
        let answer = poll_fn(|context| {
            let mut waiting = self.waiting.borrow_mut();
            if self.answer.get().is_none() {
                waiting.push(context.waker().clone());
            }
            self.answer.get().map_or(Poll::Pending, Poll::Ready)
        });
        let found = answer.await.iter().find(|(other, _)| *other == shard);
        found.map(|(_, index)| *index)
    }
}

/// The duty to send a question. Dropping it wakes those who wait, with or without an answer.
pub(crate) struct Unsent<'r> {
    indexes: &'r ReadIndexes,
    leader: NodeId,
    question: Rc<Question>,
}

impl Unsent<'_> {
    pub(crate) async fn send(self, host: &impl ReadHost) {
        self.close();
        let bytes = Message::ReadIndex(self.question.shards.take()).encode();
        let answer = within(host, host.heartbeat(), host.ask(self.leader, bytes)).await;
        if let Some(answer) = answer.flatten() {
            (self.question.answer).get_or_init(|| indexes_in(&answer).collect());
        }
    }

    /// Later readers begin another question.
    fn close(&self) {
        let mut unsent = self.indexes.unsent.borrow_mut();
        if (unsent.get(&self.leader)).is_some_and(|next| Rc::ptr_eq(next, &self.question)) {
            unsent.remove(&self.leader);
        }
    }
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        self.close();
        self.question.answer.get_or_init(Vec::new);
        (self.question.waiting.take().into_iter()).for_each(Waker::wake);
    }
}
