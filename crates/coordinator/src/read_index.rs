//! Linearizable reads on any voter, after one round trip and without trusting a clock. See ADR 59.
//!
//! A reader needs the leader's [`ReadIndex`], and a majority of the voters that were still in the leader's term after the read arrived.
//! The module `confirmation` asks for both, and `proof` admits a replica's state once it has applied the confirmed index.

mod confirmation;
mod proof;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use base::{Clock, NodeId, ShardId, Timestamp, varint};
use engine::{Command, Handler, ReadContext, Reply};
use keyspace::{LogPosition, Policy, ShardState};
use node::ReadView;
use shard::TermReport;

use self::confirmation::Requests;
use self::proof::Stage;
pub(crate) use self::proof::{Fresh, ReadProof};
use crate::futures::{Timers, join_all, within};
use crate::message::take_shard;
use crate::replicas::Freshness;

/// How long reads wait for the local replica to apply the read index. Beyond that, asking the leader is faster.
const APPLY_WAIT: Duration = Duration::from_millis(5);
/// How long reads go to the leader after a follower lagged, and after any other failure.
const LAG_BACKOFF: Duration = Duration::from_millis(100);
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// With this many batches of reads in flight on a thread, even a single read is served by the local follower, since all share one request
/// for the read index.
const READERS_MIN: usize = 4;

/// The node services that a read on a local replica needs.
pub trait ReadHost: Timers {
    /// This node.
    fn node(&self) -> NodeId;
    /// Lets the other connections of this thread run.
    fn yield_now(&self) -> impl Future<Output = ()>;
    /// The interval between a leader's heartbeats.
    fn heartbeat(&self) -> Duration;
    /// Sends a request that the node serves with [`answer`]. Resolves to `None` if no answer will come.
    fn ask(&self, node: NodeId, request: Vec<u8>) -> impl Future<Output = Option<Vec<u8>>>;
    /// Resolves once the local replica has applied this index. If it is behind, it gets [`node::Order::ReadsWait`], so that its leader
    /// stops delaying entries for it.
    fn applied(&self, shard: ShardId, index: u64) -> impl Future<Output = ()>;
}

/// The leader's applied position and time.
#[derive(Clone, Copy, Debug)]
pub struct ReadIndex {
    /// Once confirmed, this covers every entry that any client had seen when the read arrived.
    position: LogPosition,
    /// The time by which the leader judged expiry.
    now: Timestamp,
}

impl ReadIndex {
    /// The view's read index, if its lease still holds.
    fn leased<K, C>(view: &ReadView<'_, K, C>) -> Option<ReadIndex>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        let (position, now) = (view.position?, view.now());
        view.still_valid().then_some(ReadIndex { position, now })
    }

    /// The view's read index, which the voters have yet to confirm. `None` unless `report` shows the replica as leader of the view's term.
    fn unconfirmed<K, C>(view: &ReadView<'_, K, C>, report: &TermReport) -> Option<ReadIndex>
    where
        K: Deref<Target = ShardState>,
        C: Clock,
    {
        let (position, now) = (view.position?, view.now());
        (report.leads && report.term == position.term).then_some(ReadIndex { position, now })
    }
}

/// Whether reads must go to the leader, because its eviction policy depends on the reads that it sees.
pub(crate) fn needs_leader(state: &ShardState) -> bool {
    matches!(state.eviction().policy, Policy::Lru(_) | Policy::Lfu(_))
}

/// Runs a command if it is a read.
#[inline]
pub(crate) fn execute<'s>(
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

/// The followers that have recently failed to serve a read, keyed by shard or by node. For a while, their reads go to the leader.
pub(crate) struct Backoff<K>(RefCell<BTreeMap<K, Range<Duration>>>);

impl<K: Copy + Ord> Backoff<K> {
    pub(crate) fn new() -> Backoff<K> {
        Backoff(RefCell::default())
    }

    pub(crate) fn start(&self, follower: K, now: Duration, lags: bool) {
        let time = if lags { LAG_BACKOFF } else { FAILURE_BACKOFF };
        self.0.borrow_mut().insert(follower, now..now + time);
    }

    /// Whether the follower is being avoided. A clock that is set back ends the backoff.
    pub(crate) fn is_active(&self, follower: K, now: Duration) -> bool {
        (self.0.borrow().get(&follower)).is_some_and(|it| it.contains(&now))
    }
}

/// A node's report on one shard, in its answer to [`Message::Terms`](crate::message::Message::Terms).
///
/// It is encoded as varints: the shard, the term, the index or 0, the time, the number of voters, and their nodes.
#[derive(Clone, Debug)]
pub struct Statement {
    pub(crate) shard: ShardId,
    pub(crate) term: u64,
    /// The read index, if the node is the leader.
    pub(crate) index: Option<ReadIndex>,
    /// The voters of which a majority must confirm the index. Empty under a lease.
    pub(crate) voters: Arc<[NodeId]>,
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

    /// The statement of a replica without a lease.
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

/// Answers a reader's `Message::Terms` with an encoded `Statement` for each of `shards`: this node's term, and its read index if it leads.
/// `read` opens a local replica's state, as `Replicas::read` does. A shard that it cannot open is omitted.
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

/// The state of local reads that the connections of one thread share.
pub struct ReadIndexes {
    /// The smallest batch that followers serve; see [`ReadIndexes::pays_for`].
    reads_min: usize,
    /// Counts the batches of reads in flight: each holds a clone of this `Rc`, in addition to this one.
    readers: Rc<()>,
    /// The confirmation requests, by leader.
    requests: RefCell<BTreeMap<NodeId, Rc<Requests>>>,
    pub(crate) backoff: Backoff<ShardId>,
    /// The size of the replies to reads that a leader has already run, and that are held back until a majority confirms its term.
    pub(crate) held_bytes: Cell<usize>,
}

impl Default for ReadIndexes {
    /// Followers serve batches of two or more reads. A lone read costs the leader little, and is answered sooner there if the follower's
    /// disk is slow.
    fn default() -> ReadIndexes {
        ReadIndexes::for_at_least(2)
    }
}

impl ReadIndexes {
    /// Creates a state in which followers serve batches of at least `reads_min` reads.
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

    /// Whether this many reads of one shard are worth a read index request. Otherwise they go to the leader.
    pub(crate) fn pays_for(&self, reads: usize) -> bool {
        reads >= self.reads_min || Rc::strong_count(&self.readers) > READERS_MIN
    }

    /// Has the voters confirm the pending proofs, and waits briefly until the local followers have applied their read indexes.
    pub(crate) async fn confirm(&self, host: &impl ReadHost, proofs: &mut [ReadProof]) {
        let (node, mut senders) = (host.node(), Vec::new());
        let join = |proof: &mut ReadProof| match std::mem::take(&mut proof.stage) {
            Stage::Pending(report, index) => {
                let (leader, mut all) = (proof.leader.unwrap_or(node), self.requests.borrow_mut());
                let requests = all.entry(leader).or_default();
                let (share, sender) = requests.join((node, leader), (proof.shard, report, index));
                senders.extend(sender);
                Some(share)
            }
            decided => {
                proof.stage = decided;
                None
            }
        };
        let shares: Vec<_> = proofs.iter_mut().map(join).collect();
        if !senders.is_empty() {
            host.yield_now().await;
            join_all(senders.into_iter().map(|sender| sender.send(host))).await;
        }
        for (proof, share) in proofs.iter_mut().zip(shares) {
            if let Some(share) = share {
                proof.stage = share.index().await.map_or(Stage::Failed, Stage::Confirmed);
            }
        }
        if proofs.iter().any(|proof| proof.awaited_index().is_some()) {
            let applied =
                |proof: &ReadProof| Some(host.applied(proof.shard, proof.awaited_index()?));
            within(
                host,
                APPLY_WAIT,
                join_all(proofs.iter().filter_map(applied)),
            )
            .await;
        }
    }
}
