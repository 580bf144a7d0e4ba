//! Linearizable reads on any voter, after one round trip and without trusting a clock. See ADR 59.
//!
//! A reader needs the leader's [`ReadIndex`], and a majority of the voters that were still in the leader's term after the read arrived.
//! Its own replica is one of them, so a follower among three voters asks only the leader. Any other replica also asks the voters that were
//! fastest the last time, and the rest if those are late.
//!
//! The connections of a thread share one request per leader, for all shards that it leads. A connection joins a request only
//! before it is sent, so all answers are newer than the connection's commands.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use base::{Clock, NodeId, ShardId, Timestamp, varint};
use commands::{Command, Handler, ReadContext, Reply};
use keyspace::{LogPosition, Policy, ShardState};
use node::ReadView;
use shard::TermReport;

use crate::Freshness;
use crate::host::{InFlight, Timers, join_all, within};
use crate::message::Message;

/// How long reads wait for the replica here. Beyond that, the leader is faster.
const APPLY_WAIT: Duration = Duration::from_millis(5);
/// How long reads go to the leader after a follower lagged, and after any other failure.
const LAG_BACKOFF: Duration = Duration::from_millis(100);
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// How long a request waits for the fastest voters before it asks the rest.
const HEDGE_AFTER: Duration = Duration::from_millis(2);
/// One request in so many asks all voters, to find the fastest again.
const PROBE_EVERY: u32 = 32;
/// With so many batches of reads in flight on a thread, single reads share a request too.
const READERS_MIN: usize = 4;

/// What a read on a local replica needs of its node.
pub trait ReadHost: Timers {
    /// This node.
    fn node(&self) -> NodeId;
    /// Lets the other connections of this thread run.
    fn yield_now(&self) -> impl Future<Output = ()>;
    /// The interval between a leader's heartbeats.
    fn heartbeat(&self) -> Duration;
    /// Has a node [`answer`] a request. `None` if it certainly will not.
    fn ask(&self, node: NodeId, request: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>>;
    /// Resolves once the local replica has applied that entry. If it has not yet, it gets [`node::Order::ReadsWait`].
    fn applied(&self, shard: ShardId, index: u64) -> impl Future<Output = ()>;
}

/// The leader's applied position and time.
#[derive(Clone, Copy, Debug)]
pub struct ReadIndex {
    /// No client had seen a later entry, once this is confirmed.
    pub(crate) position: LogPosition,
    /// The time by which the leader judged expiry.
    pub(crate) now: Timestamp,
}

impl ReadIndex {
    /// `None` unless the lease holds.
    pub(super) fn leased<K, C>(view: &ReadView<'_, K, C>) -> Option<ReadIndex>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        let (position, now) = (view.position?, view.now());
        view.still_valid().then_some(ReadIndex { position, now })
    }

    /// The index that the voters are to confirm, if the view's report says that it leads.
    pub(super) fn unconfirmed<K, C>(
        view: &ReadView<'_, K, C>,
        report: &TermReport,
    ) -> Option<ReadIndex>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        let (position, now) = (view.position?, view.now());
        (report.leads && report.term == position.term).then_some(ReadIndex { position, now })
    }
}

/// A replica on this node that is to serve reads.
pub(super) struct Source {
    pub(super) shard: ShardId,
    /// `None` if this node leads, and has set the index itself.
    pub(super) leader: Option<NodeId>,
    /// Present while the voters have yet to confirm the index. It must be newer than the reads.
    pub(super) report: Option<TermReport>,
    /// The position of the replica before the index was requested, if the reader depends on its state then.
    pub(super) began: Option<LogPosition>,
    pub(super) index: Option<ReadIndex>,
}

impl Source {
    /// The read index, if the replica follows and may not have applied it.
    fn awaited_index(&self) -> Option<u64> {
        let index = self.leader.and(self.index)?.position.index;
        self.began
            .is_none_or(|it| it.index < index)
            .then_some(index)
    }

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

/// What a node reports of one shard in its answer to [`Message::Terms`].
///
/// It is encoded as varints: the shard, the term, the index or 0, the time, the number of voters, and their nodes.
#[derive(Clone, Debug)]
pub struct Statement {
    shard: ShardId,
    term: u64,
    /// From the leader.
    index: Option<ReadIndex>,
    /// A majority of them must confirm the index. There are none under a lease.
    voters: Arc<[NodeId]>,
}

impl Statement {
    fn leased(shard: ShardId, index: ReadIndex) -> Statement {
        Statement {
            shard,
            term: index.position.term,
            index: Some(index),
            voters: Arc::default(),
        }
    }

    /// That of a replica without a lease.
    fn of<K, C>(shard: ShardId, view: &ReadView<'_, K, C>) -> Statement
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        let report = view.report();
        Statement {
            shard,
            term: report.term,
            index: ReadIndex::unconfirmed(view, &report),
            voters: report.voters,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (index, now) = (self.index).map_or((0, 0), |it| (it.position.index, it.now.millis()));
        let voters = if index == 0 { &[][..] } else { &self.voters };
        let head = [
            self.shard.0.into(),
            self.term,
            index,
            now,
            voters.len() as u64,
        ];
        for number in head.into_iter().chain(voters.iter().map(|it| it.0)) {
            varint::put(out, number);
        }
    }

    /// The statements in an answer, up to the first malformed one.
    pub fn all_in(mut answer: &[u8]) -> impl Iterator<Item = Statement> {
        std::iter::from_fn(move || {
            let shard = take_shard(&mut answer)?;
            let mut number = || varint::take(&mut answer).ok();
            let (term, index, now) = (number()?, number()?, Timestamp::from_millis(number()?));
            let voters = (0..number()?).map(|_| number().map(NodeId));
            let position = LogPosition { term, index };
            Some(Statement {
                shard,
                term,
                index: (index > 0).then_some(ReadIndex { position, now }),
                voters: voters.collect::<Option<_>>()?,
            })
        })
    }
}

/// The answer to [`Message::Terms`]. `read` is [`Replicas::read`](crate::Replicas::read).
pub fn answer<'l, K, C>(
    shards: &[ShardId],
    read: impl Fn(ShardId, Freshness) -> Option<ReadView<'l, K, C>>,
) -> Vec<u8>
where
    K: Deref<Target = ShardState>,
    C: Clock,
{
    let mut out = Vec::new();
    for &shard in shards {
        let leased = read(shard, Freshness::Linearizable).and_then(|it| ReadIndex::leased(&it));
        let statement = match leased {
            Some(index) => Some(Statement::leased(shard, index)),
            None => read(shard, Freshness::Stale).map(|view| Statement::of(shard, &view)),
        };
        statement.iter().for_each(|it| it.encode(&mut out));
    }
    out
}

pub(crate) fn take_shard(bytes: &mut &[u8]) -> Option<ShardId> {
    varint::take(bytes).ok()?.try_into().ok().map(ShardId)
}

/// The state of local reads that the connections of one thread share.
pub struct ReadIndexes {
    /// See [`ReadIndexes::pays_for`].
    reads_min: usize,
    /// Has one more reference than there are batches of reads in flight.
    readers: Rc<()>,
    /// The newest request for each leader.
    requests: RefCell<BTreeMap<NodeId, Rc<Request>>>,
    /// For each leader, the nodes whose answers sufficed when all were last asked, and the number of requests since.
    fastest: RefCell<BTreeMap<NodeId, (BTreeSet<NodeId>, u32)>>,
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
            fastest: RefCell::default(),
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

    /// Confirms the sources that have no lease, and waits briefly until those that follow have applied their read indexes.
    pub(super) async fn reach(&self, host: &impl ReadHost, sources: &mut [Source]) {
        let mut senders = Vec::new();
        let join = |source: &mut Source| self.join(host.node(), source, &mut senders);
        let requests: Vec<_> = sources.iter_mut().map(join).collect();
        if !senders.is_empty() {
            host.yield_now().await;
            join_all(senders.into_iter().map(|sender| sender.send(host, self))).await;
        }
        for (source, request) in sources.iter_mut().zip(requests) {
            if let Some((request, position)) = request {
                source.index = request.index_at(position).await;
            }
        }
        if sources
            .iter()
            .any(|source| source.awaited_index().is_some())
        {
            let applied =
                |source: &Source| Some(host.applied(source.shard, source.awaited_index()?));
            within(
                host,
                APPLY_WAIT,
                join_all(sources.iter().filter_map(applied)),
            )
            .await;
        }
    }

    /// The nodes to ask first, if their answers can confirm all tallies.
    fn fastest_for(&self, leader: NodeId, tallies: &[Tally]) -> Option<BTreeSet<NodeId>> {
        let mut all = self.fastest.borrow_mut();
        let (nodes, requests) = all.get_mut(&leader)?;
        *requests += 1;
        let suffices = |it: &Tally| it.is_majority(|voter| nodes.contains(voter));
        (*requests < PROBE_EVERY && tallies.iter().all(suffices)).then(|| nodes.clone())
    }

    /// Adds a source to the next request for its leader, unless it has a lease. Returns the request and the position of its tally.
    /// The first to join gets the request's sender.
    fn join(
        &self,
        node: NodeId,
        source: &mut Source,
        senders: &mut Vec<Sender>,
    ) -> Option<(Rc<Request>, usize)> {
        let (report, leader) = (source.report.take()?, source.leader.unwrap_or(node));
        let mut requests = self.requests.borrow_mut();
        let request = requests.entry(leader).or_default();
        if request.tallies.borrow().is_empty() {
            *request = Rc::default();
            senders.push(Sender(leader, Rc::clone(request)));
        }
        let mut tallies = request.tallies.borrow_mut();
        let is_same = |it: &Tally| {
            (it.shard, it.term) == (source.shard, report.term) && it.voters == report.voters
        };
        let position = tallies.iter().position(is_same).unwrap_or_else(|| {
            tallies.push(Tally {
                shard: source.shard,
                term: report.term,
                index: None,
                voters: report.voters.clone(),
                agreed: vec![node],
                has_failed: false,
            });
            tallies.len() - 1
        });
        // If this node leads, the last reader has the latest index, which serves the others too.
        tallies[position].index = source.index.take();
        Some((Rc::clone(request), position))
    }
}

/// Counts the voters that confirm a shard's read index.
struct Tally {
    shard: ShardId,
    /// That of the replica here, after the readers had arrived.
    term: u64,
    index: Option<ReadIndex>,
    /// As the replica here knows them, until the leader has named its own.
    voters: Arc<[NodeId]>,
    /// The nodes that have reported this term.
    agreed: Vec<NodeId>,
    /// The leader has answered without an index of this term.
    has_failed: bool,
}

impl Tally {
    fn count(&mut self, (from, leader): (NodeId, NodeId), answer: &[Statement]) {
        let is_about = |it: &&Statement| (it.shard, it.term) == (self.shard, self.term);
        let statement = answer.iter().find(is_about);
        self.agreed.extend(statement.map(|_| from));
        if from == leader {
            match statement.filter(|it| it.index.is_some()) {
                Some(it) => (self.index, self.voters) = (it.index, Arc::clone(&it.voters)),
                None => self.has_failed = true,
            }
        }
    }

    /// Whether those who have agreed, and those for whom `will_agree` holds, are a majority.
    fn is_majority(&self, will_agree: impl Fn(&NodeId) -> bool) -> bool {
        let agrees = |it: &&NodeId| self.agreed.contains(it) || will_agree(it);
        self.voters.is_empty() || self.voters.iter().filter(agrees).count() > self.voters.len() / 2
    }

    fn confirmed_index(&self) -> Option<ReadIndex> {
        self.index.filter(|_| self.is_majority(|_| false))
    }

    fn is_open(&self) -> bool {
        !self.has_failed && self.confirmed_index().is_none()
    }
}

/// One question about the shards of one leader, and its result.
#[derive(Default)]
struct Request {
    /// Empty once it is sent or abandoned. No reader may join it then.
    tallies: RefCell<Vec<Tally>>,
    /// In the order of the tallies.
    indexes: OnceCell<Vec<Option<ReadIndex>>>,
    waiting: RefCell<Vec<Waker>>,
}

impl Request {
    /// `None` if the index was not confirmed in time.
    async fn index_at(&self, position: usize) -> Option<ReadIndex> {
        let indexes = poll_fn(|context| {
            let mut waiting = self.waiting.borrow_mut();
            if self.indexes.get().is_none() {
                waiting.push(context.waker().clone());
            }
            self.indexes.get().map_or(Poll::Pending, Poll::Ready)
        });
        *indexes.await.get(position)?
    }
}

/// Sends the request for a leader, which may be this node. Dropping it wakes the readers, with or without a result.
struct Sender(NodeId, Rc<Request>);

impl Sender {
    async fn send(self, host: &impl ReadHost, shared: &ReadIndexes) {
        let (leader, node, mut tallies) = (self.0, host.node(), self.1.tallies.take());
        let question = Message::Terms(tallies.iter().map(|it| it.shard).collect()).encode();
        let ask = |&to: &NodeId| {
            let answer = host.ask(to, question.clone());
            async move { (to, answer.await.unwrap_or_default()) }
        };
        let lacking = (tallies.iter()).filter(|it| !it.is_majority(|voter| *voter == leader));
        let voters = lacking.flat_map(|it| it.voters.iter().copied());
        let mut rest: BTreeSet<_> = voters.chain([leader]).filter(|it| *it != node).collect();
        let (mut calls, mut answered) = (InFlight::from_iter([]), BTreeSet::new());
        if let Some(fastest) = shared
            .fastest_for(leader, &tallies)
            .filter(|_| rest.len() > 1)
        {
            (rest.extract_if(.., |it| *it == leader || fastest.contains(it)))
                .for_each(|it| calls.push(ask(&it)));
            let counted = count(&mut calls, leader, &mut tallies, &mut answered);
            within(host, HEDGE_AFTER, counted).await;
        }
        if tallies.iter().any(Tally::is_open) {
            rest.iter().for_each(|it| calls.push(ask(it)));
            let counted = count(&mut calls, leader, &mut tallies, &mut answered);
            within(host, host.heartbeat(), counted).await;
            shared.fastest.borrow_mut().insert(leader, (answered, 0));
        }
        let indexes = tallies.iter().map(Tally::confirmed_index);
        self.1.indexes.get_or_init(|| indexes.collect());
    }
}

/// Counts answers until all tallies are decided, or no call is left. Adds the nodes that had a statement to `answered`.
async fn count(
    calls: &mut InFlight<impl Future<Output = (NodeId, Vec<u8>)>>,
    leader: NodeId,
    tallies: &mut [Tally],
    answered: &mut BTreeSet<NodeId>,
) {
    while !calls.is_empty() && tallies.iter().any(Tally::is_open) {
        for (from, answer) in calls.next().await {
            let answer: Vec<_> = Statement::all_in(&answer).collect();
            if !answer.is_empty() && tallies.iter().any(Tally::is_open) {
                answered.insert(from);
            }
            (tallies.iter_mut()).for_each(|it| it.count((from, leader), &answer));
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        let Sender(_, request) = self;
        request.tallies.take();
        request.indexes.get_or_init(Vec::new);
        request.waiting.take().into_iter().for_each(Waker::wake);
    }
}
