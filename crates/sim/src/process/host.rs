//! The coordinator's [`Host`] in a simulated process: requests and responses pass through queues that the process serves.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use base::{NodeId, ShardId, SlotMap, Timestamp};
use coordinator::calls::{Endpoint, Link};
use coordinator::read_index::ReadIndexes;
use coordinator::{Batcher, Host, Timers, TransactionHost};
use engine::cross;
use keyspace::{Settings, TransactionId};
use node::{Cancellation, KnownSettings};
use shard::{Commands, Request, Response, Ticket};

use super::calls::Wire;
use super::follower_reads::ReadQueues;
use super::node_host::NodeState;
use crate::invariants::oracle::Proposals;

/// Shared by all futures of a process.
#[derive(Default)]
pub(super) struct Queues {
    pub(super) requests: Vec<(ShardId, Request)>,
    pub(super) responses: BTreeMap<u64, Response>,
    pub(super) settings: Vec<Settings>,
    pub(super) leaves: Vec<(ShardId, Cancellation)>,
    pub(super) proposals: Proposals,
    pub(super) is_stopping: bool,
    tickets: u64,
    /// For the tickets of [`Port::blocking`]: the shard at which each waits now.
    waiting_at: BTreeMap<u64, ShardId>,
    /// Those that were ended, and whether by hanging up.
    ended: BTreeMap<u64, bool>,
}

/// One user of the queues.
#[derive(Clone)]
pub(super) struct Port {
    pub(super) calls: Arc<Endpoint>,
    pub(super) wire: Wire,
    pub(super) node: Rc<RefCell<NodeState>>,
    pub(super) queues: Rc<RefCell<Queues>>,
    pub(super) reads: Rc<RefCell<ReadQueues>>,
    pub(super) read_indexes: Rc<ReadIndexes>,
    batcher: Rc<Batcher>,
    pub(super) known: Arc<KnownSettings>,
    contenders: Rc<coordinator::Contenders>,
    pub(super) spare: base::spare::Spare,
    pub(super) archive: Option<Rc<coordinator::archive::Archive<super::archive::Client>>>,
    /// The ticket of its blocking command, if the process ends that by an event.
    pub(super) blocking: Option<u64>,
    /// The number of its connection's multi-key work.
    pub(super) work: Option<usize>,
}

/// Tickets from here on are not those of blocking commands.
const NUMBERED: u64 = 1 << 40;

/// A blocking command, which is cancelled if this is dropped before its response.
struct Waiting<'p> {
    port: &'p Port,
    shard: ShardId,
    ticket: Ticket,
}

impl Waiting<'_> {
    fn leave(&self, is_gone: bool) {
        let leave = Cancellation {
            ticket: self.ticket,
            is_gone,
        };
        self.port
            .queues
            .borrow_mut()
            .leaves
            .push((self.shard, leave));
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.leave(true);
    }
}

impl Port {
    /// For a process that started at that time.
    pub(super) fn new(node: NodeId, started: Timestamp, known: &Arc<KnownSettings>) -> Port {
        let wire = Wire::default();
        Port {
            calls: Endpoint::new(node, started, wire.clone()),
            wire,
            node: Rc::default(),
            queues: Rc::default(),
            reads: Rc::default(),
            read_indexes: Rc::default(),
            // The workloads have short pipelines.
            batcher: Rc::new(Batcher::with_followers_from(2)),
            contenders: Rc::default(),
            // The requests of the workloads are small.
            spare: base::spare::Spare::granting(0),
            known: Arc::clone(known),
            archive: None,
            blocking: None,
            work: None,
        }
    }

    /// Ends a blocking command, also at the shards that it is sent to later. Returns the one at which it waits now.
    pub(super) fn end_wait(&self, ticket: u64, is_gone: bool) -> Option<ShardId> {
        let mut queues = self.queues.borrow_mut();
        *queues.ended.entry(ticket).or_default() |= is_gone;
        queues.waiting_at.get(&ticket).copied()
    }

    fn next_ticket(&self) -> u64 {
        let mut queues = self.queues.borrow_mut();
        queues.tickets += 1;
        NUMBERED + queues.tickets
    }

    fn send(
        &self,
        shard: ShardId,
        ticket: u64,
        commands: Commands,
    ) -> impl Future<Output = Response> {
        let request = Request {
            ticket: Ticket(ticket),
            commands,
        };
        self.queues.borrow_mut().requests.push((shard, request));
        poll_fn(move |_| {
            self.queues
                .borrow_mut()
                .responses
                .remove(&ticket)
                .map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl Timers for Port {
    fn monotonic(&self) -> Duration {
        self.wire.monotonic()
    }

    async fn sleep(&self, time: Duration) {
        self.wire.sleep(time).await;
    }
}

impl Host for Port {
    fn is_stopping(&self) -> bool {
        self.queues.borrow().is_stopping
    }

    fn submit(&self, shard: ShardId, commands: Commands) -> impl Future<Output = Response> {
        self.send(shard, self.next_ticket(), commands)
    }

    async fn wait(
        &self,
        shard: ShardId,
        commands: Commands,
        timeout: impl Future<Output = ()>,
    ) -> Response {
        let ticket = self.blocking.unwrap_or_else(|| self.next_ticket());
        let mut response = pin!(self.send(shard, ticket, commands));
        let waiting = Waiting {
            port: self,
            shard,
            ticket: Ticket(ticket),
        };
        self.queues.borrow_mut().waiting_at.insert(ticket, shard);
        let ended = || self.queues.borrow().ended.get(&ticket).copied();
        if let Some(is_gone) = ended() {
            waiting.leave(is_gone);
        }
        let (mut timeout, mut is_over) = (pin!(timeout), false);
        let response = poll_fn(|context| {
            let polled = response.as_mut().poll(context);
            if polled.is_pending() && !is_over && timeout.as_mut().poll(context).is_ready() {
                is_over = true;
                waiting.leave(false);
            }
            polled
        })
        .await;
        std::mem::forget(waiting);
        self.queues.borrow_mut().waiting_at.remove(&ticket);
        let mut replies = response.outcome.iter().flatten();
        if ended() == Some(true) && replies.any(|reply| reply.is_halted()) {
            // The server would have dropped this future.
            pending::<()>().await;
        }
        response
    }

    fn broadcast(&self, message: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> {
        self.calls.broadcast(message)
    }

    fn leader_link(&self, shard: ShardId) -> Option<(&Arc<Endpoint>, NodeId)> {
        let leader = *self.node.borrow().leaders.get(&shard)?;
        self.calls.reaches(leader).then_some((&self.calls, leader))
    }

    fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        self.known.voters(shard)
    }

    fn is_led(&self, shard: ShardId) -> bool {
        self.node.borrow().leaders.contains_key(&shard)
    }

    fn leader_timeout(&self) -> Option<Duration> {
        Some(self.node.borrow().timeout)
    }

    async fn with_replica<T: 'static>(
        &self,
        shard: ShardId,
        work: impl Fn(&keyspace::ShardState, u64) -> Option<T> + 'static,
    ) -> Option<T> {
        self.on_process(move |process, _, now| {
            let state = process.keyspace(shard);
            Some(state.and_then(|state| work(state, now.as_nanos() as u64)))
        })
        .await
    }

    fn spare(&self) -> Option<&base::spare::Spare> {
        Some(&self.spare)
    }

    fn traced_client(&self) -> Option<usize> {
        self.work
    }

    fn trace_transaction<'c>(
        &self,
        id: TransactionId,
        client: usize,
        commands: impl Iterator<Item = &'c [u8]>,
    ) {
        let words = |mut bytes| {
            let mut args = Vec::new();
            cross::decode(&mut bytes, &mut args).expect("the coordinator has encoded it");
            args.into_iter().map(Vec::from).collect()
        };
        let proposals = &mut self.queues.borrow_mut().proposals;
        proposals
            .entry(id)
            .or_default()
            .push((client, commands.map(words).collect()));
    }

    fn has_feature(&self, feature: base::Feature) -> bool {
        self.known.format().has(feature)
    }

    fn adopt_settings(&self, settings: Settings) {
        self.queues.borrow_mut().settings.push(settings);
    }

    fn routing(&self) -> Rc<SlotMap> {
        Rc::new(self.known.slots.get())
    }

    fn adopt_slots(&self, slots: &SlotMap) {
        self.known.slots.adopt(slots);
    }
}

impl TransactionHost for Port {
    fn batcher(&self) -> &Batcher {
        &self.batcher
    }

    fn contenders(&self) -> Option<&coordinator::Contenders> {
        Some(&self.contenders)
    }
}
