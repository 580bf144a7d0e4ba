//! Tracks which nodes have Pub/Sub subscribers, from the announcements that [`Endpoint`]s exchange. [`crate::pubsub`] has the protocol.
//!
//! A *receipt* is a node's report to a publisher of how many subscribers got its messages. A slow node also announces a *table* of its
//! subscriptions, from which publishers count without waiting for it. A *sick* node is too slow to serve clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::{NodeId, lock};
use node::wire::Kind;

use super::Endpoint;
use super::subscriptions::Table;
use crate::message::Message;

/// A node receives messages for this many ticks after its last subscription, because their publishers may wait for its receipt.
const LINGER_TICKS: u8 = 10;

/// Which nodes have subscribers.
#[derive(Default)]
pub(crate) struct Listeners {
    pub(crate) peers: BTreeMap<NodeId, Option<Arc<Table>>>,
    pub(crate) own: Announced,
    /// The encoded table of this node, while it is slow.
    table: Option<Vec<u8>>,
    /// How often this node's announcement has become outdated; see `withdraw`.
    pub(crate) withdrawals: u64,
    /// The sequence number of the last log entry whose messages this node has begun to deliver (a [`Delivered`]). `unfinished` has the
    /// numbers of the deliveries still in progress.
    pub(crate) deliveries: u64,
    pub(crate) unfinished: BTreeSet<u64>,
    /// For how many more ticks this node receives messages.
    ticks_left: u8,
    /// This node is too far behind the log for publishers to wait for it.
    pub(crate) is_lagging: bool,
}

impl Listeners {
    /// Marks this node's last announcement as outdated. Peers may still count from its old table, so the next subscription must wait for a
    /// new announcement, and not for one that is already in flight.
    fn withdraw(&mut self) {
        self.withdrawals += 1;
        if self.own == Announced::Yes {
            self.own = Announced::InFlight;
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Announced {
    #[default]
    No,
    InFlight,
    Yes,
}

impl Endpoint {
    /// Encodes this node's announcement. A node that lags behind the log announces no subscribers, so that publishers do not wait for it. A
    /// sick node keeps announcing its table even then, since publishers never wait for it anyway.
    pub(crate) fn announcement(&self, listeners: &Listeners) -> Vec<u8> {
        let is_left_out = listeners.is_lagging && !self.is_sick(self.node);
        match &listeners.table {
            _ if listeners.own == Announced::No || is_left_out => Message::Listening(false),
            None => Message::Listening(true),
            Some(table) => Message::Subscriptions(table),
        }
        .encode()
    }

    /// Announces that this node has begun or ceased to lag. Returns whether that is a change.
    pub(crate) fn set_lagging(&self, is_lagging: bool) -> bool {
        let mut listeners = lock(&self.listeners);
        let has_changed = std::mem::replace(&mut listeners.is_lagging, is_lagging) != is_lagging;
        if has_changed {
            // The next subscription waits until the peers have the new announcement.
            listeners.withdraw();
            (self.peers().into_iter()).for_each(|peer| self.announce_to(peer, &listeners));
        }
        has_changed
    }

    /// Starts receiving messages, because a client is about to subscribe.
    pub fn expect_subscriber(&self) {
        lock(&self.listeners).ticks_left = LINGER_TICKS;
    }

    /// Whether this node needs the shards to send it Pub/Sub messages ([`Topics::MESSAGES`](node::wire::Topics::MESSAGES)).
    pub fn wants_messages(&self) -> bool {
        lock(&self.listeners).ticks_left > 0
    }

    /// Renews this node's table for the next announcement; `encode` is called only on a slow node. Returns whether the table has changed.
    pub fn renew_table(&self, encode: impl FnOnce() -> Option<Vec<u8>>) -> bool {
        let mut listeners = lock(&self.listeners);
        let is_needed = self.slowness(self.node).is_some();
        let old = std::mem::replace(&mut listeners.table, is_needed.then(encode).flatten());
        if old.is_some() && listeners.table.is_none() {
            listeners.withdraw();
        }
        old != listeners.table
    }

    /// Records a new subscription. Returns whether it must be [announced](crate::pubsub::announce) before the client gets its confirmation.
    pub fn note_subscription(&self) -> bool {
        let mut listeners = lock(&self.listeners);
        // The table lacks this subscription. Drop it until the next tick instead of announcing a new one: that costs one round trip,
        // however many subscriptions follow.
        if !self.is_sick(self.node) && listeners.table.take().is_some() {
            listeners.withdraw();
        }
        listeners.own != Announced::Yes
    }

    /// Repeats this node's announcement; call it once a second. `look` returns whether any client wants messages, and whether such a client
    /// has [caught up](crate::pubsub::catch_up): its wait for the delivery of earlier messages is over, so it counts as a subscriber.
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
            self.announce_to(peer, &listeners);
        }
    }

    pub(super) fn announce_on_connect(&self, peer: NodeId) {
        let listeners = lock(&self.listeners);
        if listeners.own != Announced::No {
            self.announce_to(peer, &listeners);
        }
    }

    /// Sends the announcement to a peer. No call has the id 0, so the answer is dropped.
    fn announce_to(&self, peer: NodeId, listeners: &Listeners) {
        let message = self.announcement(listeners);
        self.link.send(peer, Kind::Question, &[&[0; 8], &message]);
    }

    pub(super) fn note_table(&self, peer: NodeId, table: &[u8]) {
        let table = Table::decode(table).map(Arc::new);
        lock(&self.listeners).peers.insert(peer, table);
    }

    pub(super) fn note_listener(&self, peer: NodeId, has_subscribers: bool) {
        let peers = &mut lock(&self.listeners).peers;
        match has_subscribers {
            true => peers.insert(peer, None),
            false => peers.remove(&peer),
        };
    }
}
