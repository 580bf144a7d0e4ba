//! Linearizable reads on any voter, after one round trip and without trusting a clock. See ADR 59.
//!
//! A reader needs the leader's [`ReadIndex`], and a majority of the voters that were still in the leader's term after the read arrived.
//! The module `confirmation` asks for both.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, NodeId, ShardId, Timestamp, varint};
use commands::{Command, Handler, ReadContext, Reply};
use keyspace::{LogPosition, Policy, ShardState};
use node::ReadView;
use shard::TermReport;

use super::confirmation::Requests;
use crate::Freshness;
use crate::host::{Timers, join_all, within};

/// How long reads wait for the replica here. Beyond that, the leader is faster.
const APPLY_WAIT: Duration = Duration::from_millis(5);
/// How long reads go to the leader after a follower lagged, and after any other failure.
const LAG_BACKOFF: Duration = Duration::from_millis(100);
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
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

/// What a node reports of one shard in its answer to [`Message::Terms`](crate::message::Message::Terms).
///
/// It is encoded as varints: the shard, the term, the index or 0, the time, the number of voters, and their nodes.
#[derive(Clone, Debug)]
pub struct Statement {
    pub(super) shard: ShardId,
    pub(super) term: u64,
    /// From the leader.
    pub(super) index: Option<ReadIndex>,
    /// A majority of them must confirm the index. There are none under a lease.
    pub(super) voters: Arc<[NodeId]>,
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

/// The answer to [`Message::Terms`](crate::message::Message::Terms). `read` is [`Replicas::read`](crate::Replicas::read).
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
    /// By leader.
    requests: RefCell<BTreeMap<NodeId, Rc<Requests>>>,
    pub(super) backoff: Backoff<ShardId>,
    /// The size of the replies that are [unconfirmed](crate::Unconfirmed).
    pub(super) held_bytes: Cell<usize>,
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
            held_bytes: Cell::new(0),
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
        let (node, mut senders) = (host.node(), Vec::new());
        let join = |source: &mut Source| {
            let (report, leader) = (source.report.take()?, source.leader.unwrap_or(node));
            let (mut all, shard) = (self.requests.borrow_mut(), source.shard);
            let requests = all.entry(leader).or_default();
            let (share, sender) =
                requests.join((node, leader), (shard, report, source.index.take()));
            senders.extend(sender);
            Some(share)
        };
        let shares: Vec<_> = sources.iter_mut().map(join).collect();
        if !senders.is_empty() {
            host.yield_now().await;
            join_all(senders.into_iter().map(|sender| sender.send(host))).await;
        }
        for (source, share) in sources.iter_mut().zip(shares) {
            if let Some(share) = share {
                source.index = share.index().await;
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
}
