//! Linearizable reads on a follower: get the leader's read index, apply the log up to it, and read at the leader's time. See ADR 37.
//!
//! The connections of a thread share one request per node, for all shards that it leads. A connection joins a request only
//! before it is sent, so the index is newer than the connection's commands.
//!
//! The answer to [`Message::ReadIndex`] has the id, term, index and time of each shard whose lease holds, as varints.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use base::{Clock, NodeId, ShardId, Timestamp, varint};
use commands::{Command, Handler, ReadContext, Reply};
use keyspace::{LogPosition, Policy, ShardState};
use node::ReadView;

use crate::host::{Timers, join_all, within};
use crate::message::Message;

/// How long reads wait for the replica here. Beyond that, the leader is faster.
const APPLY_WAIT: Duration = Duration::from_millis(5);
/// How long reads go to the leader after a follower lagged, and after any other failure.
const LAG_BACKOFF: Duration = Duration::from_millis(100);
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// With so many batches of reads in flight on a thread, single reads share a request too.
const READERS_MIN: usize = 4;

/// What a follower read needs of its node.
pub trait ReadHost: Timers {
    /// Lets the other connections of this thread run.
    fn yield_now(&self) -> impl Future<Output = ()>;
    /// The interval between a leader's heartbeats.
    fn heartbeat(&self) -> Duration;
    /// Has a node [`answer`] a request. `None` if it certainly will not.
    fn ask(&self, node: NodeId, request: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>>;
    /// Resolves once the local replica has applied that entry. If it has not yet, it gets [`node::Order::ReadsWait`].
    fn applied(&self, shard: ShardId, index: u64) -> impl Future<Output = ()>;
}

/// The leader's applied position and time, taken under its lease.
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
}

/// A replica on this node that is to serve reads.
pub(super) struct Source {
    pub(super) shard: ShardId,
    /// `None` if this node leads, and has set the index itself.
    pub(super) leader: Option<NodeId>,
    /// The position of the replica before the index was requested, if the reader depends on its state then.
    pub(super) began: Option<LogPosition>,
    pub(super) index: Option<ReadIndex>,
}

impl Source {
    /// Whether the replica has applied the read index. Equal terms rule out a log that has forked or was replaced.
    pub(super) fn is_reached(&self, state: &ShardState) -> bool {
        (self.index.zip(state.position)).is_some_and(|(wanted, own)| {
            let LogPosition { term, index } = wanted.position;
            own.term == term && own.index >= index && self.began.is_none_or(|it| it.term == term)
        })
    }
}

/// Whether followers may serve no reads, because the leader evicts by the reads that it has seen.
pub(super) fn needs_leader(state: &ShardState) -> bool {
    matches!(state.eviction().policy, Policy::Lru(_) | Policy::Lfu(_))
}

/// Runs a command if it is a read.
#[inline]
pub(super) fn execute<'s>(
    state: &'s ShardState,
    command: &Command,
    args: &[&'s [u8]],
    context: ReadContext,
) -> Option<Reply<'s>> {
    let Handler::Read(read) = command.handler else {
        return None;
    };
    Some(read(state, args, context))
}

/// The followers, by shard or by node, whose reads go to the leader after a failure.
pub(super) struct Backoff<K>(RefCell<BTreeMap<K, Range<Duration>>>);

impl<K: Copy + Ord> Backoff<K> {
    pub(super) fn new() -> Backoff<K> {
        Backoff(RefCell::default())
    }

    pub(super) fn start(&self, follower: K, now: Duration, lags: bool) {
        let time = if lags { LAG_BACKOFF } else { FAILURE_BACKOFF };
        self.0.borrow_mut().insert(follower, now..now + time);
    }

    /// A clock that is set back ends it.
    pub(super) fn is_active(&self, follower: K, now: Duration) -> bool {
        (self.0.borrow().get(&follower)).is_some_and(|it| it.contains(&now))
    }
}

/// The answer to a request. `read` gives a shard's view for linearizable reads.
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
    /// The newest request for each leader.
    requests: RefCell<BTreeMap<NodeId, Rc<Request>>>,
    pub(super) backoff: Backoff<ShardId>,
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
            requests: RefCell::default(),
            backoff: Backoff::new(),
        }
    }

    /// Counts a batch of reads as in flight, until the result is dropped.
    pub(crate) fn enter(&self) -> Rc<()> {
        Rc::clone(&self.readers)
    }

    /// Whether so many reads of one shard are worth a request. Otherwise they go to the leader.
    pub(crate) fn pays_for(&self, reads: usize) -> bool {
        reads >= self.reads_min || Rc::strong_count(&self.readers) > READERS_MIN
    }

    /// Gets the read indexes of the sources that follow, and waits briefly until they have applied them.
    pub(super) async fn reach(&self, host: &impl ReadHost, sources: &mut [Source]) {
        let mut senders = Vec::new();
        let join = |source: &Source| Some(self.join(source.leader?, source.shard, &mut senders));
        let requests: Vec<_> = sources.iter().map(join).collect();
        if !senders.is_empty() {
            host.yield_now().await;
            join_all(senders.into_iter().map(|sender| sender.send(host))).await;
        }
        for (source, request) in sources.iter_mut().zip(requests) {
            if let Some(request) = request {
                source.index = request.index_of(source.shard).await;
            }
        }
        let behind = sources.iter().filter_map(|source| {
            let index = source.index?.position.index;
            let lags = source.leader.is_some() && source.began.is_none_or(|it| it.index < index);
            lags.then(|| host.applied(source.shard, index))
        });
        within(host, APPLY_WAIT, join_all(behind)).await;
    }

    /// Adds a shard to the next request for its leader. The first to join gets the request's sender.
    fn join(&self, leader: NodeId, shard: ShardId, senders: &mut Vec<Sender>) -> Rc<Request> {
        let mut requests = self.requests.borrow_mut();
        let request = requests.entry(leader).or_default();
        if request.shards.borrow().is_empty() {
            *request = Rc::default();
            senders.push(Sender(leader, Rc::clone(request)));
        }
        let mut shards = request.shards.borrow_mut();
        if !shards.contains(&shard) {
            shards.push(shard);
        }
        Rc::clone(request)
    }
}

/// One message to a leader, and its answer.
#[derive(Default)]
struct Request {
    /// Empty once it is sent or abandoned. No reader may join it then.
    shards: RefCell<Vec<ShardId>>,
    answer: OnceCell<Vec<(ShardId, ReadIndex)>>,
    waiting: RefCell<Vec<Waker>>,
}

impl Request {
    /// `None` if the node has no lease of the shard, or has not answered in time.
    async fn index_of(&self, shard: ShardId) -> Option<ReadIndex> {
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

/// Sends a request to a leader. Dropping it wakes the readers, with or without an answer.
struct Sender(NodeId, Rc<Request>);

impl Sender {
    async fn send(self, host: &impl ReadHost) {
        let Sender(leader, request) = &self;
        let bytes = Message::ReadIndex(request.shards.take()).encode();
        if let Some(Some(answer)) = within(host, host.heartbeat(), host.ask(*leader, bytes)).await {
            request.answer.get_or_init(|| indexes_in(&answer).collect());
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        let Sender(_, request) = self;
        request.shards.take();
        request.answer.get_or_init(Vec::new);
        request.waiting.take().into_iter().for_each(Waker::wake);
    }
}
