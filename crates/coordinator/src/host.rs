//! The coordinator's interfaces to its node.

use std::future::poll_fn;
use std::ops::Deref;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base::spare::Spare;
use base::{Clock, Db, Format, NodeId, ShardId, SlotMap};
use commands::{Command, Reply};
use keyspace::{Settings, ShardState, TransactionId};
use node::{EraseError, EraseStep, Eraser, Fsync, Position, ReadView, SnapshotFailure};
use shard::{Commands, Response, TermReport};

use crate::calls::Endpoint;
use crate::read_index::{ReadHost, ReadIndexes};
use crate::{Batcher, Contenders, refusals};

/// The shard whose log orders cluster-wide state.
pub(crate) const META: ShardId = ShardId(0);

/// The guarantee that a local read needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The replica is the sole voter, or holds a lease.
    Linearizable,
    /// The replica may lag, but its data may be served (`READONLY`).
    Stale,
    /// None: the result is never shown to a client.
    Estimate,
}

/// A local keyspace, borrowed for reads.
pub type View<'r, R> = ReadView<'r, <R as Replicas>::Guard<'r>, <R as Replicas>::Clock>;

/// The state of this node that is available without waiting.
pub trait Replicas {
    /// Keeps writes away from a keyspace.
    type Guard<'r>: Deref<Target = ShardState>
    where
        Self: 'r;
    /// The clock of leases and expiry.
    type Clock: Clock;

    /// The number of shards; 0 until the node has joined a cluster.
    fn shards(&self) -> u32;
    /// The owners of the slots, as far as this node knows them. It takes no lock.
    fn slot_map(&self) -> Rc<SlotMap>;
    /// The reason why there are no shards.
    fn unavailable(&self) -> String;
    /// The format in use.
    fn format(&self) -> Format;
    /// Whether this node leads the shard.
    fn leads(&self, shard: ShardId) -> bool;
    /// The node that leads the shard, as far as this one knows.
    fn leader(&self, shard: ShardId) -> Option<NodeId>;
    /// Whether this node knows a leader of the shard.
    fn has_leader(&self, shard: ShardId) -> bool {
        self.leader(shard).is_some()
    }
    /// Whether the shard's leader answers requests with `BUSY`, as far as this node knows.
    fn is_busy(&self, _shard: ShardId) -> bool {
        false
    }
    /// Whether a slow command keeps the local replica from applying further entries.
    fn has_job(&self, _shard: ShardId) -> bool {
        false
    }
    /// The shard's keyspace, if the local replica can give that guarantee now.
    fn read(&self, shard: ShardId, freshness: Freshness) -> Option<View<'_, Self>>;
    /// A seed for a read that picks at random.
    fn random(&self) -> u64;
}

/// What happened to a request across shards, for metrics. No decision depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A transaction committed, or a read-only one was validated.
    Completed {
        /// The number of its commands.
        commands: usize,
        /// The number of its shards; 1 for a command that only queued for a lock.
        shards: usize,
    },
    /// An attempt of a transaction met a conflict.
    Conflict,
    /// Recovery found a transaction that outlived its timeout, and commits or aborts it.
    Recovered,
    /// A [`Cut`](crate::Cut) locks all shards.
    WritesPaused,
}

/// The time of the node.
pub trait Timers {
    /// The time since some fixed moment. It never goes back.
    fn monotonic(&self) -> Duration;
    /// Resolves after that time.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()>;
}

/// Carries requests to shards and messages to other nodes.
pub trait Host: Timers {
    /// Runs the commands at the shard's leader.
    fn submit(&self, shard: ShardId, commands: Commands) -> impl Future<Output = Response>;

    /// Runs one blocking command until it is served or `timeout` resolves; in the second case the response has no reply.
    /// Dropping the future cancels the command.
    fn wait(
        &self,
        shard: ShardId,
        commands: Commands,
        timeout: impl Future<Output = ()>,
    ) -> impl Future<Output = Response>;

    /// Sends an encoded [`Message`](crate::message::Message) to all connected nodes at once. Resolves to the answers that arrived.
    fn broadcast(&self, message: &[u8]) -> impl Future<Output = Vec<Vec<u8>>>;

    /// Puts settings in force on this node, unless it has newer ones.
    fn adopt_settings(&self, settings: Settings);

    /// The number of databases, as far as this node knows.
    fn db_count(&self) -> usize {
        Db::COUNT_MIN
    }

    /// The same as [`Replicas::slot_map`].
    fn routing(&self) -> Rc<SlotMap>;

    /// Merges what a shard has reported into this node's slot map.
    fn adopt_slots(&self, slots: &SlotMap);

    /// That of this thread.
    fn batcher(&self) -> &Batcher;

    /// The node's calls and the leader of a shard, if that can be called.
    fn leader_link(&self, _shard: ShardId) -> Option<(&Arc<Endpoint>, NodeId)> {
        None
    }

    /// The nodes of a shard's voters, as far as this one knows.
    fn voters(&self, _shard: ShardId) -> Vec<NodeId> {
        Vec::new()
    }

    /// The same as [`Replicas::has_leader`].
    fn is_led(&self, _shard: ShardId) -> bool {
        true
    }

    /// How long a request waits for a leader, if this host has a limit.
    fn leader_timeout(&self) -> Option<Duration> {
        None
    }

    /// Runs `work` on the local replica with a random number, if its data may be [served](Freshness::Stale).
    fn with_replica<T: 'static>(
        &self,
        _shard: ShardId,
        _work: impl Fn(&ShardState, u64) -> Option<T> + 'static,
    ) -> impl Future<Output = Option<T>> {
        async { None }
    }

    /// That of this node, if it is measured.
    fn spare(&self) -> Option<&Spare> {
        None
    }

    /// Those of this node, if it serves several clients.
    fn contenders(&self) -> Option<&Contenders> {
        None
    }

    /// Counts the event, if this host keeps metrics.
    fn note(&self, _event: Event) {}

    /// The number of the client, if this host wants to [see](Host::trace_transaction) its transactions.
    fn traced_client(&self) -> Option<usize> {
        None
    }

    /// Shows the commands of such a client, in their log encoding, before their transaction with writes can be decided.
    fn trace_transaction<'c>(
        &self,
        _id: TransactionId,
        _client: usize,
        _commands: impl Iterator<Item = &'c [u8]>,
    ) {
    }

    /// Measures a wait for locks until the result is dropped, if this host keeps metrics.
    fn time_lock_wait(&self) -> impl Sized {}
}

/// The replicas, log and snapshots of this node, for `WAIT`, `SAVE` and backups.
pub trait NodeHost: Host + ReadHost {
    /// The node's calls.
    fn calls(&self) -> &Arc<Endpoint>;
    /// How long a request waits for a leader.
    fn timeout(&self) -> Duration;
    /// When the log is synced.
    fn fsync(&self) -> Fsync;
    /// The same as [`Replicas::shards`].
    fn shard_count(&self) -> u32;
    /// The same as [`Replicas::leader`].
    fn leader_of(&self, shard: ShardId) -> Option<NodeId>;
    /// The last entry that the local replica has applied; 0 without one.
    fn applied_index(&self, shard: ShardId) -> u64;
    /// Those of this thread.
    fn read_indexes(&self) -> &ReadIndexes;
    /// The report of the local replica at some time after the call, if its data may be [served](Freshness::Stale).
    fn term_report(&self, shard: ShardId) -> impl Future<Output = Option<TermReport>>;
    /// The position of the local replica, if there is one, at some time after the call.
    fn position(&self, shard: ShardId) -> impl Future<Output = Option<Position>>;
    /// Waits until all that the log holds now is durable; false if the log has failed.
    fn sync_log(&self) -> impl Future<Output = bool>;
    /// Takes a snapshot at or after the index that is applied now. Resolves to its index once it is durable.
    fn snapshot(&self, shard: ShardId) -> impl Future<Output = Result<u64, SnapshotFailure>>;
    /// Runs [`Eraser::step`] on a thread that may block.
    fn erase_step(
        &self,
        eraser: Eraser,
    ) -> impl Future<Output = Result<(Eraser, EraseStep), EraseError>>;

    /// Runs a save, and records its outcome if this host keeps statistics.
    fn record_save<T, E>(
        &self,
        save: impl Future<Output = Result<T, E>>,
    ) -> impl Future<Output = Result<T, E>> {
        save
    }
}

/// The output of `future`, unless `over` resolves first.
pub(crate) async fn until<F: Future>(
    over: impl Future<Output = ()>,
    future: F,
) -> Option<F::Output> {
    let (mut future, mut over) = (pin!(future), pin!(over));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => over.as_mut().poll(context).map(|()| None),
    })
    .await
}

/// The output of `future`, unless `time` passes first.
pub(crate) async fn within<T>(
    host: &impl Timers,
    time: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    until(host.sleep(time), future).await
}

/// Runs one internal command. `args` lacks its name. A refusal becomes an error reply.
pub(crate) async fn call(
    host: &impl Host,
    shard: ShardId,
    command: &Command,
    args: &[&[u8]],
) -> Reply<'static> {
    let args = [&[command.spec.name.as_bytes()], args].concat();
    let commands = Commands::at_once(command, Db::default(), &args);
    match host.submit(shard, commands).await.outcome {
        Ok(mut replies) => replies.pop().unwrap_or(Reply::Null),
        Err(refusal) => refusals::reply(refusal),
    }
}

/// Futures that run concurrently while [`InFlight::next`] is awaited.
pub(crate) struct InFlight<F>(Vec<Pin<Box<F>>>);

impl<F: Future> FromIterator<F> for InFlight<F> {
    fn from_iter<I: IntoIterator<Item = F>>(futures: I) -> InFlight<F> {
        InFlight(futures.into_iter().map(Box::pin).collect())
    }
}

impl<F: Future> InFlight<F> {
    pub(crate) fn push(&mut self, future: F) {
        self.0.push(Box::pin(future));
    }

    /// The outputs of all that have ended, once one has; none if there are no futures.
    pub(crate) async fn next(&mut self) -> Vec<F::Output> {
        poll_fn(|context| self.poll_next(context)).await
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Vec<F::Output>> {
        let mut outputs = Vec::new();
        self.0.retain_mut(|future| {
            let polled = future.as_mut().poll(context);
            polled.map(|output| outputs.push(output)).is_pending()
        });
        match outputs.is_empty() && !self.0.is_empty() {
            true => Poll::Pending,
            false => Poll::Ready(outputs),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Runs two futures concurrently.
pub(crate) async fn join<A: Future, B: Future>(one: A, other: B) -> (A::Output, B::Output) {
    let (mut one, mut other, mut outputs) = (pin!(one), pin!(other), (None, None));
    poll_fn(|context| {
        if outputs.0.is_none()
            && let Poll::Ready(output) = one.as_mut().poll(context)
        {
            outputs.0 = Some(output);
        }
        if outputs.1.is_none()
            && let Poll::Ready(output) = other.as_mut().poll(context)
        {
            outputs.1 = Some(output);
        }
        match std::mem::take(&mut outputs) {
            (Some(one), Some(other)) => Poll::Ready((one, other)),
            partial => {
                outputs = partial;
                Poll::Pending
            }
        }
    })
    .await
}

/// Runs futures concurrently; the outputs are in the order of completion.
pub(crate) async fn join_all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let (mut pending, mut outputs) = (InFlight::from_iter(futures), Vec::new());
    while !pending.is_empty() {
        outputs.extend(pending.next().await);
    }
    outputs
}
