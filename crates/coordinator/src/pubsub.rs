//! Publishing and subscribing through the log of shard 0 (format 3). See ADR 44.
//!
//! The log delivers the messages. The calls here only count their receivers: nodes announce whether they have subscribers, and a
//! publisher waits for a *receipt* from each that has. That also holds it back while a node lags. A slow node announces its [`Table`]
//! too, and is waited for only if that has receivers. A sick one never is, and is counted from its table.

mod batched;
mod receipts;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::{Db, Feature, Format, NodeId, ShardId, lock};
use commands::Reply;
use commands::messages::{BARRIER, PUBLISH};
use keyspace::EntryId;
use node::Order;
use node::wire::Kind;
use shard::{Commands, Refusal};

pub(crate) use self::batched::Messages;
pub(crate) use self::receipts::await_receipts;
pub use self::receipts::{Delivered, Receipts};
pub use self::table::Table;
use crate::archive::ArchiveHost;
use crate::calls::Endpoint;
use crate::host::{META, join, join_all, within};
use crate::message::Message;
use crate::{Host, NodeHost};

/// After this, a publisher asks a node whether its receipt is still to come.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `SUBSCRIBE` waits for its node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long it waits for the other nodes to take note of this one's first subscriber.
const ANNOUNCE_HEARTBEATS: u32 = 3;
/// A node receives messages for this many ticks after its last subscription, because their publishers may wait for its receipt.
const LINGER_TICKS: u8 = 10;

/// Which nodes have subscribers.
#[derive(Default)]
pub(crate) struct Listeners {
    peers: BTreeMap<NodeId, Option<Arc<Table>>>,
    own: Announced,
    /// The encoded table of this node, while it is slow.
    table: Option<Vec<u8>>,
    /// How often it was withdrawn.
    withdrawals: u64,
    /// Whether the cluster had [`Feature::LateCounts`] at the last tick.
    has_late_counts: bool,
    /// The number of the last [`Delivered`], and of those that exist.
    deliveries: u64,
    unfinished: BTreeSet<u64>,
    /// For how many more ticks this node receives messages.
    ticks_left: u8,
}

impl Listeners {
    /// Peers may still have the table, so the next subscription needs a later announcement than those in flight.
    fn withdraw(&mut self) {
        self.withdrawals += 1;
        if self.own == Announced::Yes {
            self.own = Announced::InFlight;
        }
    }

    fn announcement(&self) -> Vec<u8> {
        match (self.own, &self.table) {
            (Announced::No, _) => Message::Listening(false).encode(),
            (_, None) => Message::Listening(true).encode(),
            (_, Some(table)) => Message::Subscriptions(table).encode(),
        }
    }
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

    /// Renews this node's table for the next announcement; `encode` is called only on a slow node. Returns whether the table has changed.
    pub fn renew_table(&self, encode: impl FnOnce() -> Option<Vec<u8>>) -> bool {
        let mut listeners = lock(&self.listeners);
        let is_needed = listeners.has_late_counts && self.slowness(self.node).is_some();
        let old = std::mem::replace(&mut listeners.table, is_needed.then(encode).flatten());
        if old.is_some() && listeners.table.is_none() {
            listeners.withdraw();
        }
        old != listeners.table
    }

    /// A client has subscribed. Returns whether that must be [announced](announce) before it is confirmed.
    pub fn note_subscription(&self) -> bool {
        let mut listeners = lock(&self.listeners);
        // Withdrawing the table until the next tick costs one round trip, however many subscriptions follow.
        if !self.is_sick(self.node) && listeners.table.take().is_some() {
            listeners.withdraw();
        }
        listeners.own != Announced::Yes
    }

    /// Call it once a second. `look` returns whether any client wants messages, and whether one of these has [caught up](catch_up).
    pub fn tick_listeners(&self, format: Format, look: impl FnOnce() -> (bool, bool)) {
        let mut listeners = lock(&self.listeners);
        let (is_wanted, has_subscribers) = look();
        listeners.has_late_counts = format.has(Feature::LateCounts);
        listeners.ticks_left = match is_wanted {
            true => LINGER_TICKS,
            false => listeners.ticks_left.saturating_sub(1),
        };
        if !has_subscribers {
            listeners.own = Announced::No;
        }
        for peer in self.peers() {
            self.tell(peer, &listeners);
        }
    }

    pub(crate) fn greet_publisher(&self, peer: NodeId) {
        let listeners = lock(&self.listeners);
        if listeners.own != Announced::No {
            self.tell(peer, &listeners);
        }
    }

    /// No call has the id 0, so the answer is dropped.
    fn tell(&self, peer: NodeId, listeners: &Listeners) {
        let message = listeners.announcement();
        self.link.send(peer, Kind::Question, &[&[0; 8], &message]);
    }

    pub(crate) fn note_table(&self, peer: NodeId, table: &[u8]) {
        let table = Table::decode(table).map(Arc::new);
        lock(&self.listeners).peers.insert(peer, table);
    }

    pub(crate) fn note_listener(&self, peer: NodeId, has_subscribers: bool) {
        let peers = &mut lock(&self.listeners).peers;
        match has_subscribers {
            true => peers.insert(peer, None),
            false => peers.remove(&peer),
        };
    }
}

/// Has the publishers of all nodes count the subscribers of this one. It waits for no sick node.
pub async fn announce(host: &impl NodeHost) {
    let calls = host.calls();
    let withdrawals = lock(&calls.listeners).withdrawals;
    let answers = {
        let mut listeners = lock(&calls.listeners);
        if listeners.own == Announced::No {
            listeners.own = Announced::InFlight;
        }
        let (message, timeout) = (
            listeners.announcement(),
            ANNOUNCE_HEARTBEATS * host.heartbeat(),
        );
        let call = |peer| {
            let answer = calls.call(peer, &message, timeout);
            (!calls.is_sick(peer)).then_some(answer)
        };
        Vec::from_iter(calls.peers().into_iter().filter_map(call))
    };
    join_all(answers.into_iter()).await;
    let mut listeners = lock(&calls.listeners);
    if listeners.own == Announced::InFlight && listeners.withdrawals == withdrawals {
        listeners.own = Announced::Yes;
    }
}

/// Waits until this node has delivered the messages that were published before the call, and if asked the keyspace events too. A
/// subscription that begins afterwards gets none of them. The node's topics must include them already.
///
/// Returns false if a leader cannot be reached, if this node is sick and stuck, or after `CATCH_UP_TIMEOUT`.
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
            // Its replica has stopped applying, and the client should try another node.
            Ok(_) if host.calls().is_sick(host.calls().node) => return false,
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
    Ok(receipts.counts(host, batch, len).await)
}

/// Carries out [`node::Outputs::relay`].
pub async fn relay(host: &impl Host, (commands, last): (Commands, EntryId)) -> Order {
    let outcome = host.submit(META, commands).await.outcome;
    Order::Relayed(matches!(outcome.as_deref(), Ok([Reply::Ok])).then_some(last))
}
