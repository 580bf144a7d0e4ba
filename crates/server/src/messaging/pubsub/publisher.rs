//! Batches the messages that clients publish: those of one pipeline, and then those of all connections of a thread.
//!
//! A call to the other nodes costs several wake-ups and system calls, whatever it carries. A connection takes no further
//! command until its messages are answered, so batching changes neither their order nor that relative to its writes.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use runtime::Store;
use tokio::sync::oneshot;

use super::{Message, PubSub};

/// A connection's batch takes no further message once it has reached either limit.
const PIPELINE_MESSAGES: usize = 256;
const PIPELINE_BYTES: usize = 1 << 20;
/// The limits of a batch that connections share.
const SHARED_MESSAGES: usize = 1024;
const SHARED_BYTES: usize = 256 << 10;

/// Messages that are to be published, in order.
#[derive(Default)]
pub(crate) struct Publications {
    /// The channel and the payload of each.
    bytes: Vec<u8>,
    headers: Vec<Header>,
}

#[derive(Clone, Copy)]
struct Header {
    channel_len: usize,
    text_len: usize,
    sharded: bool,
    /// The client wants no reply.
    silent: bool,
}

impl Publications {
    pub(crate) fn len(&self) -> usize {
        self.headers.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.headers.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= PIPELINE_MESSAGES || self.bytes.len() >= PIPELINE_BYTES
    }

    pub(crate) fn push(&mut self, message: Message<'_>) {
        self.bytes
            .reserve(message.channel.len() + message.text.len());
        self.bytes.extend_from_slice(message.channel);
        self.bytes.extend_from_slice(message.text);
        self.headers.push(Header {
            channel_len: message.channel.len(),
            text_len: message.text.len(),
            sharded: message.sharded,
            silent: false,
        });
    }

    /// The last message gets no reply.
    pub(crate) fn silence_last(&mut self) {
        if let Some(last) = self.headers.last_mut() {
            last.silent = true;
        }
    }

    /// For each message, whether it gets no reply.
    pub(crate) fn silences(&self) -> impl Iterator<Item = bool> {
        self.headers.iter().map(|header| header.silent)
    }

    pub(super) fn messages(&self) -> Vec<Message<'_>> {
        let mut rest = &self.bytes[..];
        let mut take = |len| rest.split_off(..len).expect("each header has its bytes");
        let message = |header: &Header| Message {
            sharded: header.sharded,
            channel: take(header.channel_len),
            text: take(header.text_len),
        };
        self.headers.iter().map(message).collect()
    }
}

/// Publishes for the connections of one thread.
#[derive(Default)]
pub(crate) struct Publisher(Rc<RefCell<SharedBatch>>);

#[derive(Default)]
struct SharedBatch {
    publications: Publications,
    /// The connections, each with the number of its messages.
    waiters: Vec<(usize, oneshot::Sender<Vec<i64>>)>,
}

impl Publisher {
    /// Delivers the messages on all nodes, and returns the number of receivers of each.
    pub(crate) async fn publish(
        &self,
        publications: &Publications,
        pubsub: &Arc<PubSub>,
        store: &Arc<Store>,
    ) -> Vec<i64> {
        if store.has_peers()
            && let Some(counts) = self.join(publications, pubsub, store)
        {
            // The task is dropped only with the thread's runtime, and this one with it.
            return counts.await.unwrap_or_default();
        }
        pubsub.publish(publications, store).await
    }

    /// Adds the messages to the shared batch, if they fit.
    fn join(
        &self,
        own: &Publications,
        pubsub: &Arc<PubSub>,
        store: &Arc<Store>,
    ) -> Option<oneshot::Receiver<Vec<i64>>> {
        let batch = &mut *self.0.borrow_mut();
        let all = &mut batch.publications;
        if all.len() + own.len() > SHARED_MESSAGES
            || all.bytes.len() + own.bytes.len() > SHARED_BYTES
        {
            return None;
        }
        all.bytes.extend_from_slice(&own.bytes);
        all.headers.extend_from_slice(&own.headers);
        if batch.waiters.is_empty() {
            // The task runs after the connections that are ready now.
            let (batch, pubsub, store) =
                (Rc::clone(&self.0), Arc::clone(pubsub), Arc::clone(store));
            tokio::task::spawn_local(async move { batch.take().publish(&pubsub, &store).await });
        }
        let (waiter, counts) = oneshot::channel();
        batch.waiters.push((own.len(), waiter));
        Some(counts)
    }
}

impl SharedBatch {
    async fn publish(self, pubsub: &PubSub, store: &Store) {
        let mut counts = pubsub.publish(&self.publications, store).await.into_iter();
        for (messages, waiter) in self.waiters {
            // The connection may have ended.
            drop(waiter.send(counts.by_ref().take(messages).collect()));
        }
    }
}
