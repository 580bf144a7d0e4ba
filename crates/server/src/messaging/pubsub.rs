//! The subscriptions of this node's clients.
//!
//! Messages arrive as events of shard 0 ([`coordinator::pubsub`]). A subscriber that may have missed one is disconnected.
//!
//! Messages are queued in the subscriber's [`Client`], and a subscriber that exceeds the limit is disconnected. Expensive deliveries run on
//! a separate thread ([`delivery`]).

mod delivery;
mod publisher;
mod topics;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError};

use coordinator::message::{self, Message as ToPeers};
pub(crate) use coordinator::message::{Published as Message, TopicKind as Kind};
use coordinator::pubsub::Table;
use engine::{Reply, glob};
use runtime::Store;
use tokio::sync::{Semaphore, oneshot};

use crate::clients::Client;
use crate::messaging::key_events::may_get_events;

pub(crate) use self::delivery::Audience;
use self::delivery::Delivery;
pub(crate) use self::publisher::{Counts, Path, Publications, Publisher};
use self::topics::Topics;

/// A `PUBSUB` query, which covers all nodes.
pub(crate) enum Query {
    /// The channels that have subscribers and match the pattern, if one is given.
    Names {
        kind: Kind,
        pattern: Option<Vec<u8>>,
    },
    /// The number of subscribers of each channel.
    CountSubscribers { kind: Kind, names: Vec<Vec<u8>> },
    /// The number of distinct patterns.
    CountPatterns,
}

/// All subscriptions on this node.
pub(crate) struct PubSub {
    pub(crate) delivery: Arc<Delivery>,
    /// The sum of [`subscription_bytes`].
    memory_bytes: AtomicUsize,
    /// The number of subscriptions that can receive keyspace events.
    of_events: AtomicUsize,
    /// The number of subscriptions that [are gapless](is_gapless).
    gapless: AtomicUsize,
    /// The number of [`Joining`] clients.
    joining: AtomicUsize,
    /// The *publish window*: one permit for each byte of published messages that this node may have in flight.
    window: Semaphore,
    /// A second window, for messages that share a batch with other commands. Such a batch may take long, so publishers never wait for this
    /// window: if it is full, the messages are published separately.
    batched_window: Arc<Semaphore>,
}

/// Whether a subscription is *gapless*: it is confirmed only once the node has caught up with the log, and its client is disconnected if
/// the node may have missed a message. All subscriptions are, except those to Sentinel's event channels and to the invalidation channel.
/// The node produces those messages itself, even while it is cut off from the cluster.
pub(crate) fn is_gapless(kind: Kind, name: &[u8]) -> bool {
    let is_of_node = match name {
        [b'+' | b'-', event @ ..] => matches!(
            event,
            b"switch-master"
                | b"sentinel"
                | b"slave"
                | b"sdown"
                | b"odown"
                | b"slave-reconf-done"
                | b"replica-reconf-done"
        ),
        _ => name == b"__redis__:invalidate",
    };
    kind != Kind::Channel || !is_of_node
}

/// A guard that makes the node receive messages while a client is about to subscribe.
pub(crate) struct Joining {
    all: Arc<PubSub>,
    pub(crate) with_events: bool,
}

impl Drop for Joining {
    fn drop(&mut self) {
        self.all.joining.fetch_sub(1, Ordering::SeqCst);
        (self.all.of_events).fetch_sub(self.with_events.into(), Ordering::Relaxed);
    }
}

/// The estimated memory of one subscription: its name is kept for the client and for the topic, each in a tree.
pub(crate) fn subscription_bytes(name: &[u8]) -> usize {
    2 * name.len() + 256
}

impl PubSub {
    /// `limit_bytes` is the limit of queued messages for one subscriber.
    pub(crate) fn new(limit_bytes: usize) -> PubSub {
        PubSub {
            delivery: Arc::new(Delivery::new(limit_bytes)),
            memory_bytes: AtomicUsize::new(0),
            of_events: AtomicUsize::new(0),
            gapless: AtomicUsize::new(0),
            joining: AtomicUsize::new(0),
            window: Semaphore::new(publisher::WINDOW_BYTES),
            batched_window: Arc::new(Semaphore::new(publisher::WINDOW_BYTES)),
        }
    }

    pub(crate) fn join(self: &Arc<Self>, with_events: bool) -> Joining {
        self.joining.fetch_add(1, Ordering::SeqCst);
        self.of_events
            .fetch_add(with_events.into(), Ordering::Relaxed);
        Joining {
            all: Arc::clone(self),
            with_events,
        }
    }

    /// The encoded [`Table`] of this node: the number of subscribers of each channel and pattern.
    pub(crate) fn table(&self) -> Option<Vec<u8>> {
        let topics = &*self.delivery.topics();
        let rows = |kind| {
            topics
                .names(kind)
                .map(move |name| (kind, name, topics.count(kind, name)))
        };
        Table::encode(Kind::ALL.into_iter().flat_map(rows))
    }

    /// Announces again to the other nodes whether this node has subscribers. Call it once a second.
    pub(crate) fn tick(&self, store: &Store) {
        store.calls.renew_table(|| self.table());
        store.calls.tick_listeners(|| {
            let is_wanted = self.joining.load(Ordering::SeqCst) > 0 || self.memory_bytes() > 0;
            (is_wanted, self.gapless.load(Ordering::Relaxed) > 0)
        });
    }

    /// Disconnects the clients with a subscription that may have missed something.
    pub(crate) fn disconnect(&self, missed: &str, is_affected: fn(Kind, &[u8]) -> bool) {
        let mut clients = BTreeSet::new();
        for kind in Kind::ALL {
            self.for_each_of(kind, |client, name| {
                if is_affected(kind, name) && clients.insert(client.id) {
                    client.evict();
                }
            });
        }
        if !clients.is_empty() {
            tracing::warn!(
                clients = clients.len(),
                "disconnecting subscribers: this node may have missed {missed}, as after a move of a replica, a snapshot, a stall of its disk or a loss of contact with a leader"
            );
        }
    }

    pub(crate) fn has_event_subscribers(&self) -> bool {
        self.of_events.load(Ordering::Relaxed) > 0
    }

    /// The estimated memory of all subscriptions on this node.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    /// An empty set of subscriptions for `client`.
    pub(crate) fn subscriptions(self: &Arc<Self>, client: Arc<Client>) -> Subscriptions {
        Subscriptions {
            all: Arc::clone(self),
            client,
            mine: Default::default(),
        }
    }

    /// Delivers a message on this node, once for each matching subscription.
    pub(crate) fn deliver(&self, message: Message<'_>) {
        self.delivery.deliver_one(message, Audience::All);
    }

    /// Delivers several messages on this node, in order. Resolves to the number of receivers of each.
    fn deliver_all(&self, messages: &[Message<'_>]) -> oneshot::Receiver<Vec<usize>> {
        let (done, counts) = oneshot::channel();
        // The publisher may have gone.
        self.delivery
            .deliver(messages, Audience::All, |counts| drop(done.send(counts)));
        counts
    }

    /// The names of this kind with subscribers on this node, except those that are known not to match the pattern.
    pub(crate) fn names(&self, kind: Kind, pattern: Option<&[u8]>) -> BTreeSet<Vec<u8>> {
        let topics = self.delivery.topics();
        let names = topics.names(kind);
        let matching = names.filter(|name| {
            pattern.is_none_or(|pattern| glob::matches(pattern, name) != Some(false))
        });
        matching.map(<[u8]>::to_vec).collect()
    }

    /// Calls `show` with the client and the name of each subscription of this kind.
    pub(crate) fn for_each_of(&self, kind: Kind, mut show: impl FnMut(&Arc<Client>, &[u8])) {
        let topics = self.delivery.topics();
        for name in topics.names(kind) {
            let listeners = topics.listeners(kind, name);
            listeners.for_each(|client| show(client, name));
        }
    }

    /// The number of subscribers of `name` on this node.
    pub(crate) fn count(&self, kind: Kind, name: &[u8]) -> usize {
        self.delivery.topics().count(kind, name)
    }

    /// The number of distinct channels or patterns of this kind on this node.
    pub(crate) fn len(&self, kind: Kind) -> usize {
        self.delivery.topics().names(kind).count()
    }

    /// Answers a query for all nodes.
    pub(crate) async fn query_cluster(&self, query: Query, store: &Store) -> Reply<'static> {
        let question = match &query {
            Query::Names { kind, pattern } => ToPeers::Names(*kind, pattern.as_deref()),
            Query::CountPatterns => ToPeers::Names(Kind::Pattern, None),
            Query::CountSubscribers { kind, names } => {
                ToPeers::Counts(*kind, names.iter().map(Vec::as_slice).collect())
            }
        };
        let answers = store.ask_all(&question.encode());
        match answers.await {
            Ok(answers) => self.answer(query, &answers),
            Err(silent) => silent.read_refusal(),
        }
    }

    /// Answers a query for this node, and for those that have sent `answers`.
    pub(crate) fn answer(&self, query: Query, answers: &[Vec<u8>]) -> Reply<'static> {
        let bulk = |name: Vec<u8>| Reply::Bulk(name.into());
        let all_names = |kind, pattern| {
            let mut names = self.names(kind, pattern);
            for answer in answers {
                message::add_names(answer, &mut names);
            }
            names.into_iter()
        };
        match query {
            Query::Names { kind, ref pattern } => {
                let names = all_names(kind, pattern.as_deref());
                // If matching a name takes too long, a node includes the name in its answer anyway. So filter again.
                let names = match pattern {
                    Some(pattern) => glob::filter(pattern, names, |name| name),
                    None => Ok(names.collect()),
                };
                match names {
                    Ok(names) => Reply::Array(names.into_iter().map(bulk).collect()),
                    Err(refusal) => refusal,
                }
            }
            Query::CountPatterns if answers.is_empty() => self.len(Kind::Pattern).into(),
            Query::CountPatterns => all_names(Kind::Pattern, None).len().into(),
            Query::CountSubscribers { kind, names } => {
                let counts = names.iter().map(|name| self.count(kind, name) as i64);
                let mut counts: Vec<i64> = counts.collect();
                for answer in answers {
                    message::add_counts(answer, &mut counts);
                }
                let pairs = names.into_iter().zip(counts);
                let flat = pairs.flat_map(|(name, count)| [bulk(name), Reply::Integer(count)]);
                Reply::Array(flat.collect())
            }
        }
    }
}

impl Drop for PubSub {
    fn drop(&mut self) {
        self.delivery.stop();
    }
}

/// The subscriptions of one client. Dropping this unsubscribes from all.
pub(crate) struct Subscriptions {
    all: Arc<PubSub>,
    client: Arc<Client>,
    mine: [BTreeSet<Vec<u8>>; 3],
}

impl Subscriptions {
    /// Whether the client has no subscription.
    pub(crate) fn is_empty(&self) -> bool {
        self.mine.iter().all(BTreeSet::is_empty)
    }

    /// The subscription count that the reply to a subscribe or unsubscribe command of this kind reports. Channels and patterns are counted
    /// together.
    pub(crate) fn count(&self, kind: Kind) -> usize {
        match kind {
            Kind::Shard => self.of(Kind::Shard).len(),
            Kind::Channel | Kind::Pattern => {
                self.of(Kind::Channel).len() + self.of(Kind::Pattern).len()
            }
        }
    }

    pub(crate) fn add(&mut self, kind: Kind, name: &[u8]) {
        if self.mine[kind as usize].insert(name.to_vec()) {
            self.all
                .memory_bytes
                .fetch_add(subscription_bytes(name), Ordering::Relaxed);
            let of_events = may_get_events(kind, name).into();
            self.all.of_events.fetch_add(of_events, Ordering::Relaxed);
            (self.all.gapless).fetch_add(is_gapless(kind, name).into(), Ordering::Relaxed);
            self.change(|topics, client| topics.add(kind, name, client));
        }
    }

    pub(crate) fn remove(&mut self, kind: Kind, name: &[u8]) {
        if self.mine[kind as usize].remove(name) {
            self.leave(kind, name);
        }
    }

    fn leave(&self, kind: Kind, name: &[u8]) {
        self.all
            .memory_bytes
            .fetch_sub(subscription_bytes(name), Ordering::Relaxed);
        let of_events = may_get_events(kind, name).into();
        self.all.of_events.fetch_sub(of_events, Ordering::Relaxed);
        (self.all.gapless).fetch_sub(is_gapless(kind, name).into(), Ordering::Relaxed);
        self.change(|topics, client| topics.remove(kind, name, client));
    }

    /// The subscribed names of this kind.
    pub(crate) fn of(&self, kind: Kind) -> &BTreeSet<Vec<u8>> {
        &self.mine[kind as usize]
    }

    /// Unsubscribes from everything.
    pub(crate) fn clear(&mut self) {
        for kind in Kind::ALL {
            for name in std::mem::take(&mut self.mine[kind as usize]) {
                self.leave(kind, &name);
            }
        }
    }

    fn change(&self, change: impl FnOnce(&mut Topics, &Arc<Client>)) {
        let mut topics = self
            .all
            .delivery
            .topics
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        change(&mut topics, &self.client);
        let counts = Kind::ALL.map(|kind| self.of(kind).len());
        self.client.note_subscriptions(counts);
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        if !self.is_empty() {
            self.clear();
        }
    }
}
