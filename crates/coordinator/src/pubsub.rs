//! Publishing and subscribing through the log of shard 0 (format 3). See ADR 44.
//!
//! The log delivers the messages. The calls here only count their receivers: nodes announce whether they have subscribers, and a
//! publisher waits for a *receipt* from each that has. That also holds it back while a node lags.

use std::collections::BTreeSet;
use std::future::ready;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use base::layout::{Layout, Pair, Plain, Repeated};
use base::{Db, Feature, NodeId, ShardId, lock};
use commands::Reply;
use commands::messages::{BARRIER, PUBLISH};
use keyspace::EntryId;
use node::Order;
use node::wire::Kind;
use shard::{Commands, Refusal};

use crate::archive::ArchiveHost;
use crate::calls::{CallError, Endpoint};
use crate::host::{META, join, join_all, until, within};
use crate::message::{Message, add_counts, encode_counts};
use crate::{Host, NodeHost, Timers};

/// After this, `PUBLISH` returns without the subscribers of a node in its count.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `SUBSCRIBE` waits for its node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it waits for the other nodes to take note of this one's first subscriber.
const ANNOUNCE_HEARTBEATS: u32 = 3;
/// A node receives messages for this many ticks after its last subscription, because their publishers may wait for its receipt.
const LINGER_TICKS: u8 = 10;

/// The publisher's node, and for each node that owes a receipt the id of the call that it answers.
type Tag = (Plain, Repeated<Pair>);

/// Which nodes have subscribers.
#[derive(Default)]
pub(crate) struct Listeners {
    peers: BTreeSet<NodeId>,
    own: Announced,
    /// For how many more ticks this node receives messages.
    ticks_left: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Announced {
    #[default]
    No,
    InFlight,
    Yes,
}

impl Endpoint {
    /// A client is about to subscribe.
    pub fn expect_subscriber(&self) {
        lock(&self.listeners).ticks_left = LINGER_TICKS;
    }

    /// Whether this node needs [`Topics::MESSAGES`](node::wire::Topics::MESSAGES).
    pub fn wants_messages(&self) -> bool {
        lock(&self.listeners).ticks_left > 0
    }

    /// Whether there is no need to [`announce`] a subscriber.
    pub fn has_announced(&self) -> bool {
        lock(&self.listeners).own == Announced::Yes
    }

    /// Call it once a second. `look` returns whether any client wants messages, and whether one of these has [caught up](catch_up).
    pub fn tick_listeners(&self, look: impl FnOnce() -> (bool, bool)) {
        let mut listeners = lock(&self.listeners);
        let (is_wanted, has_subscribers) = look();
        listeners.ticks_left = match is_wanted {
            true => LINGER_TICKS,
            false => listeners.ticks_left.saturating_sub(1),
        };
        if !has_subscribers {
            listeners.own = Announced::No;
        }
        for peer in self.peers() {
            self.tell(peer, listeners.own != Announced::No);
        }
    }

    pub(crate) fn greet_publisher(&self, peer: NodeId) {
        let listeners = lock(&self.listeners);
        if listeners.own != Announced::No {
            self.tell(peer, true);
        }
    }

    /// No call has the id 0, so the answer is dropped.
    fn tell(&self, peer: NodeId, has_subscribers: bool) {
        let message = Message::Listening(has_subscribers).encode();
        self.link.send(peer, Kind::Question, &[&[0; 8], &message]);
    }

    pub(crate) fn note_listener(&self, peer: NodeId, has_subscribers: bool) {
        let peers = &mut lock(&self.listeners).peers;
        match has_subscribers {
            true => peers.insert(peer),
            false => peers.remove(&peer),
        };
    }
}

/// Has the publishers of all nodes count the subscribers of this one.
pub async fn announce(host: &impl NodeHost) {
    let calls = host.calls();
    let answers = {
        let mut listeners = lock(&calls.listeners);
        if listeners.own == Announced::Yes {
            return;
        }
        listeners.own = Announced::InFlight;
        calls.broadcast(&Message::Listening(true).encode())
    };
    until(
        async { host.sleep(ANNOUNCE_HEARTBEATS * host.heartbeat()).await },
        answers,
    )
    .await;
    let mut listeners = lock(&calls.listeners);
    if listeners.own == Announced::InFlight {
        listeners.own = Announced::Yes;
    }
}

/// Waits until this node has delivered the messages that were published before the call, and if asked the keyspace events too. A
/// subscription that begins afterwards gets none of them. The node's topics must include them already.
///
/// Returns false if a leader cannot be reached, or after `CATCH_UP_TIMEOUT`.
pub async fn catch_up(host: &impl NodeHost, with_events: bool) -> bool {
    let pass = async |shard| loop {
        let barrier = Commands::at_once(&BARRIER, Db::default(), &[b"barrier"]);
        match host
            .submit(ShardId(shard), barrier)
            .await
            .outcome
            .as_deref()
        {
            Ok([Reply::Integer(_)]) => return true,
            _ if shard >= host.shard_count() => return true,
            Ok(_) | Err(Refusal::Busy | Refusal::ScriptBusy) => host.sleep(host.heartbeat()).await,
            Err(_) => return false,
        }
    };
    let shards = if with_events { host.shard_count() } else { 1 };
    let passed = within(host, CATCH_UP_TIMEOUT, join_all((0..shards).map(&pass))).await;
    passed.is_some_and(|all| !all.contains(&false))
}

/// Has all nodes with subscribers [catch up](catch_up), before new shards get keys or emptied ones are removed. A node that does not
/// answer in time may have to disconnect them.
pub async fn catch_up_all(host: &impl ArchiveHost) {
    join(
        host.broadcast(&Message::CatchUp.encode()),
        catch_up_subscribers(host),
    )
    .await;
}

pub(crate) async fn catch_up_subscribers(host: &impl ArchiveHost) {
    if host.calls().wants_messages()
        && host
            .cluster()
            .is_some_and(|it| it.1.has(Feature::ResumedEvents))
    {
        within(host, RECEIPT_TIMEOUT, catch_up(host, true)).await;
    }
}

/// Publishes a batch of so many messages, and returns the number of receivers of each.
///
/// # Errors
/// As for any write.
pub async fn publish(host: &impl NodeHost, batch: &[u8], len: usize) -> Result<Vec<i64>, Refusal> {
    let receipts = Receipts::new(host.calls());
    let args = [PUBLISH.spec.name.as_bytes(), &receipts.tag, batch];
    let commands = Commands::at_once(&PUBLISH, Db::default(), &args);
    host.submit(META, commands).await.outcome?;
    Ok(receipts.counts(host, len).await)
}

/// Carries out [`node::Outputs::relay`].
pub async fn relay(host: &impl Host, (commands, last): (Commands, EntryId)) -> Order {
    let outcome = host.submit(META, commands).await.outcome;
    Order::Relayed(matches!(outcome.as_deref(), Ok([Reply::Ok])).then_some(last))
}

type Awaited = Pin<Box<dyn Future<Output = Result<Vec<u8>, CallError>> + Send>>;

/// What a publisher waits for.
pub struct Receipts {
    /// For all of its batches, which must be in one entry.
    pub tag: Vec<u8>,
    calls: Arc<Endpoint>,
    awaited: Vec<(NodeId, Awaited)>,
}

impl Receipts {
    /// Call it just before the messages are submitted.
    pub fn new(calls: &Arc<Endpoint>) -> Receipts {
        let mut nodes = Vec::from_iter(lock(&calls.listeners).peers.iter().copied());
        nodes.extend(calls.wants_messages().then_some(calls.node));
        let begin = |node| {
            let (id, call) = calls.begin(node, Duration::MAX, &|_| true);
            ((node, id), (node, Box::pin(call) as Awaited))
        };
        let (ids, awaited): (Vec<_>, _) = nodes.into_iter().map(begin).unzip();
        Receipts {
            tag: Tag::encode(&(calls.node, ids)),
            calls: Arc::clone(calls),
            awaited,
        }
    }

    /// The number of receivers of each of so many committed messages.
    pub async fn counts(self, host: &impl Timers, len: usize) -> Vec<i64> {
        let (mut counts, mut is_late) = (vec![0; len], false);
        let mut timeout = pin!(async { host.sleep(RECEIPT_TIMEOUT).await });
        for (node, call) in self.awaited {
            let may_lag =
                node == self.calls.node && lock(&self.calls.listeners).own == Announced::No;
            let receipt = match is_late || may_lag {
                true => until(ready(()), call).await,
                false => until(&mut timeout, call).await,
            };
            is_late |= receipt.is_none() && !may_lag;
            if let Some(Ok(receipt)) = receipt {
                add_counts(&receipt, &mut counts);
            }
        }
        counts
    }
}

/// Gathers the receipts for the batches of one entry.
#[derive(Default)]
pub struct Delivered<'t>(Vec<(&'t [u8], Vec<u8>)>);

impl<'t> Delivered<'t> {
    /// The messages of a batch have reached so many subscribers each.
    pub fn add(&mut self, tag: &'t [u8], counts: impl Iterator<Item = usize>) {
        let counts = encode_counts(counts);
        match self.0.last_mut() {
            _ if tag.is_empty() => {}
            Some((last, all)) if *last == tag => all.extend(counts),
            _ => self.0.push((tag, counts)),
        }
    }

    /// Sends those that publishers wait for.
    pub fn report(self, calls: &Endpoint) {
        for (tag, counts) in self.0 {
            let tag: Option<(NodeId, Vec<(NodeId, u64)>)> = Tag::decode(tag, "tag").ok();
            if let Some((publisher, ids)) = tag
                && let Some((_, id)) = ids.into_iter().find(|(node, _)| *node == calls.node)
            {
                calls.answer(publisher, id, &counts);
            }
        }
    }
}
