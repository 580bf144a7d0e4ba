//! The connections, timers and threads for the calls between nodes ([`coordinator::calls`]).

use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base::{Clock, NodeId, ShardId};
use coordinator::calls::{Link, own_item};
use coordinator::message::{Message, Pace};
use coordinator::read_index;
use node::wire::{Item, Kind, Outbox};

use crate::{Store, SystemClock};

/// Answers another node's query about this node's clients.
pub(crate) type Answerer = Box<dyn Fn(Message<'_>) -> Vec<u8> + Send + Sync>;

pub(crate) struct StoreLink(pub(crate) Weak<Store>);

impl Link for StoreLink {
    fn send(&self, to: NodeId, kind: Kind, parts: &[&[u8]]) -> bool {
        let Some(store) = self.0.upgrade() else {
            return false;
        };
        if to == store.config().node {
            store.receive_call(to, own_item(kind, &parts.concat()));
            return true;
        }
        let mut outbox = Outbox::default();
        outbox.put(to, kind, |out| parts.iter().for_each(|it| out.extend(*it)));
        store.traffic.send_all(&mut outbox)
    }

    fn monotonic(&self) -> Duration {
        SystemClock.monotonic()
    }

    fn sleep(&self, time: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(tokio::time::sleep(time))
    }
}

impl Store {
    /// Sets the function that answers other nodes' queries about clients. Call it before peers connect. [`Pace`] decides which thread
    /// runs it.
    pub fn set_answerer(&self, answer: impl Fn(Message<'_>) -> Vec<u8> + Send + Sync + 'static) {
        if self.answerer.set(Box::new(answer)).is_err() {
            tracing::debug!("a call handler is already registered");
        }
    }

    /// Whether this node is connected to another one.
    pub fn has_peers(&self) -> bool {
        !self.calls.peers().is_empty()
    }

    /// Whether the cluster map has another node. It takes no lock.
    #[inline]
    pub fn has_other_members(&self) -> bool {
        !self.known.is_alone()
    }

    /// Whether the cluster has no other node, and none is joining.
    pub fn is_alone(&self) -> bool {
        self.known.is_alone() && !self.has_peers()
    }

    /// Sends an encoded `Message` to all connected nodes, even if the future is dropped. Resolves to the answers that arrive in time.
    pub fn broadcast(&self, message: &[u8]) -> impl Future<Output = Vec<Vec<u8>>> + use<> {
        self.calls.broadcast(message)
    }

    /// As `broadcast`, but fails if a node does not answer in time. A node whose connection is lost counts as down, and is skipped.
    pub fn ask_all(
        &self,
        message: &[u8],
    ) -> impl Future<Output = Result<Vec<Vec<u8>>, coordinator::calls::Silent>> + use<> {
        self.calls.ask_all(message)
    }

    pub(crate) fn receive_call(self: &Arc<Self>, from: NodeId, item: Item<'_>) {
        let Some(request) = self.calls.receive(from, item, |it| self.answer(it)) else {
            return;
        };
        if request.pace == Pace::Blocking {
            let store = Arc::clone(self);
            let answer = move || request.answer(&store.calls, |it| store.answer(it));
            tokio::task::spawn_blocking(answer);
        } else {
            let shard = request.read_shard().unwrap_or(ShardId(0));
            self.spawn_beside(shard, async move |core| {
                coordinator::serve_call(request, core).await;
            });
        }
    }

    fn answer(&self, question: Message<'_>) -> Vec<u8> {
        if let Message::Terms(shards) = question {
            let read = |shard: ShardId, freshness| self.view(shard, freshness);
            return read_index::answer(&shards, read);
        }
        (self.answerer.get()).map_or_else(Vec::new, |answer| answer(question))
    }
}
