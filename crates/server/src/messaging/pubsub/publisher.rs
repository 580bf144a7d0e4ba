//! Batches the messages that clients publish without other commands: those of one pipeline, and then those of all connections of a thread.
//!
//! Whatever its size, a batch costs one request to shard 0, and one receipt from each node with subscribers, which reports the number of
//! receivers. A connection runs no further command until its messages are answered, so batching does not reorder its messages, either among
//! themselves or relative to its writes.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use coordinator::Refusal;
use runtime::{Core, Store};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::task::unconstrained;

use super::{Message, PubSub};

/// A connection's batch takes no further message once it has reached either limit.
const PIPELINE_MESSAGES: usize = 4096;
const PIPELINE_BYTES: usize = 1 << 20;
/// The limit of a batch that connections share.
const SHARED_BYTES: usize = 256 << 10;
/// Publishers wait while their node has this many bytes in flight, so that no queue between nodes overflows.
pub(super) const WINDOW_BYTES: usize = 8 << 20;

/// The number of receivers of each message.
pub(crate) type Counts = Result<Vec<i64>, Refusal>;

/// How messages reach their subscribers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    /// Through the log of shard 0.
    Log,
    /// Directly, because the node has no peers.
    Local,
    /// The node has not joined a cluster, or not started its shards.
    None,
}

impl Path {
    pub(crate) fn of(store: &Store) -> Path {
        if store.shards() == 0 {
            Path::None
        } else if store.is_alone() {
            Path::Local
        } else {
            Path::Log
        }
    }
}

/// Messages that are to be published, in order.
#[derive(Default)]
pub(crate) struct Publications {
    pub(crate) batch: Vec<u8>,
    /// For each message, whether it gets no reply.
    pub(crate) silences: Vec<bool>,
}

impl Publications {
    pub(crate) fn len(&self) -> usize {
        self.silences.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.silences.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= PIPELINE_MESSAGES || self.batch.len() >= PIPELINE_BYTES
    }

    pub(crate) fn push(&mut self, message: Message<'_>) {
        message.put(&mut self.batch);
        self.silences.push(false);
    }

    /// Suppresses the reply to the last message.
    pub(crate) fn silence_last(&mut self) {
        if let Some(last) = self.silences.last_mut() {
            *last = true;
        }
    }

    async fn send(&self, path: Path, pubsub: &PubSub, core: &Core) -> Counts {
        match path {
            Path::Log => {
                let _permit = pubsub
                    .window
                    .acquire_many(self.batch.len().min(WINDOW_BYTES) as u32)
                    .await;
                // Boxed, so that it does not enlarge every connection's future.
                Box::pin(coordinator::pubsub::publish(core, &self.batch, self.len())).await
            }
            Path::Local => {
                let delivered = unconstrained(pubsub.deliver_all(&Message::all(&self.batch)));
                let counts = delivered.await.or(Err(Refusal::Uncertain))?;
                Ok(counts.into_iter().map(|count| count as i64).collect())
            }
            Path::None => Err(Refusal::Unreachable),
        }
    }
}

impl PubSub {
    /// Reserves `bytes` of the window for messages that are batched with other commands, and adds them to `permit`. Returns false if they do
    /// not fit.
    pub(crate) fn reserve(&self, bytes: usize, permit: &mut Option<OwnedSemaphorePermit>) -> bool {
        let acquire = || Arc::clone(&self.batched_window).try_acquire_many_owned(bytes as u32);
        match ((bytes <= PIPELINE_BYTES).then(acquire), permit) {
            (Some(Ok(more)), Some(permit)) => permit.merge(more),
            (Some(Ok(more)), permit) => *permit = Some(more),
            _ => return false,
        }
        true
    }
}

/// Publishes for the connections of one thread.
#[derive(Default)]
pub(crate) struct Publisher(Rc<RefCell<SharedBatch>>);

#[derive(Default)]
struct SharedBatch {
    publications: Publications,
    /// The connections, each with the number of its messages.
    waiters: Vec<(usize, oneshot::Sender<Counts>)>,
}

impl Publisher {
    /// Delivers the messages on all nodes.
    pub(crate) async fn publish(
        &self,
        own: &Publications,
        path: Path,
        pubsub: &Arc<PubSub>,
        core: &Rc<Core>,
    ) -> Counts {
        if path == Path::Log
            && let Some(counts) = self.join(own, pubsub, core)
        {
            return counts.await.unwrap_or(Err(Refusal::Uncertain));
        }
        own.send(path, pubsub, core).await
    }

    /// Adds the messages to the shared batch, if they fit.
    fn join(
        &self,
        own: &Publications,
        pubsub: &Arc<PubSub>,
        core: &Rc<Core>,
    ) -> Option<oneshot::Receiver<Counts>> {
        let shared = &mut *self.0.borrow_mut();
        let all = &mut shared.publications;
        if all.batch.len() + own.batch.len() > SHARED_BYTES {
            return None;
        }
        all.batch.extend_from_slice(&own.batch);
        all.silences.extend_from_slice(&own.silences);
        if shared.waiters.is_empty() {
            // The task runs after the connections that are ready now.
            let (shared, pubsub, core) = (Rc::clone(&self.0), Arc::clone(pubsub), Rc::clone(core));
            tokio::task::spawn_local(async move { shared.take().publish(&pubsub, &core).await });
        }
        let (waiter, counts) = oneshot::channel();
        shared.waiters.push((own.len(), waiter));
        Some(counts)
    }
}

impl SharedBatch {
    async fn publish(self, pubsub: &PubSub, core: &Core) {
        let mut counts = self
            .publications
            .send(Path::Log, pubsub, core)
            .await
            .map(Vec::into_iter);
        for (messages, waiter) in self.waiters {
            let own = counts.as_mut().map(|all| all.take(messages).collect());
            // The connection may have ended.
            drop(waiter.send(own.map_err(|refusal| *refusal)));
        }
    }
}
