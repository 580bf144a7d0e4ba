//! Has a majority of the voters confirm read indexes. See ADR 59.
//!
//! The connections of a thread share one request per leader, for all shards that it leads. A connection joins a request only
//! before it is sent, so all answers are newer than the connection's commands.
//!
//! The reader's own replica counts towards the majority, so a follower among three voters asks only the leader. If more answers are needed,
//! the reader also asks the voters that were fastest the last time, and the rest if those are late.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use base::{NodeId, ShardId};
use shard::TermReport;

use super::{ReadHost, ReadIndex, Statement};
use crate::futures::{InFlight, within};
use crate::message::Message;

/// How long a request waits for the fastest voters before it asks the rest. Also limits the wait for the previous request.
const HEDGE_AFTER: Duration = Duration::from_millis(2);
/// Every nth request asks all voters, to find the fastest again.
const PROBE_EVERY: u32 = 32;
/// A link with a round trip below this is *near*. There a request costs more CPU time than it saves, so each waits for the previous one to
/// end, and more readers share it.
const NEAR_ROUND_TRIP: Duration = Duration::from_micros(250);

/// The requests of one thread for the shards of one leader, which may be this node.
#[derive(Default)]
pub(super) struct Requests {
    newest: RefCell<Rc<Request>>,
    /// The nodes whose answers sufficed when all were last asked, and the number of requests since.
    fastest: RefCell<(BTreeSet<NodeId>, u32)>,
    /// The link counts as [near](NEAR_ROUND_TRIP) for this many more requests.
    near_for: Cell<u32>,
}

/// A reader's part of a request.
pub(super) struct Share(Rc<Request>, usize);

impl Share {
    /// `None` if the index was not confirmed in time.
    pub(super) async fn index(&self) -> Option<ReadIndex> {
        *self.0.indexes().await.get(self.1)?
    }
}

impl Requests {
    /// Adds a shard to the next request. `report` comes from the local replica, and `index` is that replica's read index if it leads. The
    /// first reader to join gets the [`Sender`].
    pub(super) fn join(
        self: &Rc<Self>,
        (node, leader): (NodeId, NodeId),
        (shard, report, index): (ShardId, TermReport, Option<ReadIndex>),
    ) -> (Share, Option<Sender>) {
        let mut request = self.newest.borrow_mut();
        let is_first = request.tallies.borrow().is_empty();
        let sender = is_first.then(|| Sender {
            leader,
            requests: Rc::clone(self),
            previous: std::mem::take(&mut *request),
            request: Rc::clone(&request),
        });
        let mut tallies = request.tallies.borrow_mut();
        let is_same =
            |it: &Tally| (it.shard, it.term) == (shard, report.term) && it.voters == report.voters;
        let position = tallies.iter().position(is_same).unwrap_or_else(|| {
            tallies.push(Tally {
                shard,
                term: report.term,
                index: None,
                voters: report.voters.clone(),
                agreed: vec![node],
                has_failed: false,
            });
            tallies.len() - 1
        });
        // Keep the index of the last reader to join: it is the latest, and so is valid for the earlier readers too.
        tallies[position].index = index;
        (Share(Rc::clone(&request), position), sender)
    }

    /// The nodes to ask first, if their answers can confirm all tallies.
    fn fastest_for(&self, tallies: &[Tally]) -> Option<BTreeSet<NodeId>> {
        let (nodes, requests) = &mut *self.fastest.borrow_mut();
        *requests += 1;
        let suffices = |it: &Tally| it.is_majority(|voter| nodes.contains(voter));
        (*requests < PROBE_EVERY && tallies.iter().all(suffices)).then(|| nodes.clone())
    }

    /// Records a round trip. A busy thread sees answers late, so slow ones prove little, and one fast one marks the link as near for
    /// `PROBE_EVERY` requests.
    fn note_round_trip(&self, time: Duration) {
        self.near_for.set(match time < NEAR_ROUND_TRIP {
            true => PROBE_EVERY,
            false => self.near_for.get().saturating_sub(1),
        });
    }
}

/// One confirmation request for the shards of one leader, and its result.
#[derive(Default)]
struct Request {
    /// Emptied once the request is sent or abandoned. No reader may join after that.
    tallies: RefCell<Vec<Tally>>,
    /// In the order of the tallies.
    indexes: OnceCell<Vec<Option<ReadIndex>>>,
    waiting: RefCell<Vec<Waker>>,
}

impl Request {
    fn indexes(&self) -> impl Future<Output = &Vec<Option<ReadIndex>>> {
        poll_fn(|context| {
            if self.indexes.get().is_none() {
                self.waiting.borrow_mut().push(context.waker().clone());
            }
            self.indexes.get().map_or(Poll::Pending, Poll::Ready)
        })
    }
}

/// Sends a request. Dropping it wakes the readers, with or without a result.
pub(super) struct Sender {
    leader: NodeId,
    requests: Rc<Requests>,
    previous: Rc<Request>,
    request: Rc<Request>,
}

impl Sender {
    pub(super) async fn send(self, host: &impl ReadHost) {
        if self.requests.near_for.get() > 0 && self.previous.indexes.get().is_none() {
            within(host, HEDGE_AFTER, self.previous.indexes()).await;
            // Let the previous request's readers send their replies first. Reads that arrive meanwhile can still join this request.
            host.yield_now().await;
        }
        let (mut tallies, sent_at) = (self.request.tallies.take(), host.monotonic());
        self.ask(host, &mut tallies).await;
        (self.requests).note_round_trip(host.monotonic().saturating_sub(sent_at));
        let indexes = tallies.iter().map(Tally::confirmed_index);
        self.request.indexes.get_or_init(|| indexes.collect());
    }

    async fn ask(&self, host: &impl ReadHost, tallies: &mut [Tally]) {
        let (leader, node) = (self.leader, host.node());
        let question = Message::Terms(tallies.iter().map(|it| it.shard).collect()).encode();
        let ask = |&to: &NodeId| {
            let answer = host.ask(to, question.clone());
            async move { (to, answer.await.unwrap_or_default()) }
        };
        let lacking = (tallies.iter()).filter(|it| !it.is_majority(|voter| *voter == leader));
        let voters = lacking.flat_map(|it| it.voters.iter().copied());
        let mut rest: BTreeSet<_> = voters.chain([leader]).filter(|it| *it != node).collect();
        let (mut calls, mut answered) = (InFlight::from_iter([]), BTreeSet::new());
        if rest.len() > 1
            && let Some(fastest) = self.requests.fastest_for(tallies)
        {
            let first = rest.extract_if(.., |it| *it == leader || fastest.contains(it));
            first.for_each(|it| calls.push(ask(&it)));
            let counted = count(&mut calls, leader, tallies, &mut answered);
            within(host, HEDGE_AFTER, counted).await;
        }
        if tallies.iter().any(Tally::is_open) {
            rest.iter().for_each(|it| calls.push(ask(it)));
            let counted = count(&mut calls, leader, tallies, &mut answered);
            within(host, host.heartbeat(), counted).await;
            self.requests.fastest.replace((answered, 0));
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.request.tallies.take();
        self.request.indexes.get_or_init(Vec::new);
        (self.request.waiting.take().into_iter()).for_each(Waker::wake);
    }
}

/// Counts answers until all tallies are decided, or no call is left. Adds to `answered` the nodes that reported on some shard while a tally
/// was still undecided.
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

/// Counts the voters that confirm a shard's read index.
struct Tally {
    shard: ShardId,
    /// The local replica's term, read after the readers had arrived.
    term: u64,
    index: Option<ReadIndex>,
    /// The voters as the local replica knows them, until the leader reports its own list.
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

    /// Whether the voters that have agreed, plus those for which `will_agree` holds, are a majority.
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
