//! Drives [`coordinator::sentinel`]: exchanges announcements and referrals with the other nodes, publishes `+switch-master`, and wakes
//! connections when the node is cut off.
//!
//! An *announcement* carries a node's addresses and health. A *referral* notifies a node that a Sentinel lookup has named it as master to a
//! client. A node is *cut off* once it has been unable to serve for an election timeout; it then disconnects the clients that were referred
//! to it, so that they look up another node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base::{Clock, lock};
use coordinator::message::{self, Message, Published};
use coordinator::sentinel::{Announcement, Discovery, Observation, Referrals, Transport};
use runtime::{Store, SystemClock};

use super::cluster_port::ClusterPort;
use crate::clients::Clients;
use crate::messaging::pubsub::{Kind, PubSub};
use crate::node::loading::Loading;
use crate::node::{Links, NodeFacts};

const TICK: Duration = Duration::from_millis(100);
/// An unchanged announcement is repeated this often, in case it was lost.
const REPEAT: Duration = Duration::from_secs(1);
/// The events that may wait for one subscriber on the Sentinel port.
const EVENT_BYTES_MAX: usize = 64 << 10;

/// The Sentinel discovery state of a node.
pub(crate) struct Sentinel {
    /// The master name.
    name: String,
    /// The cluster port, whose topology is derived from the announcements.
    pub(crate) cluster_port: Option<Arc<ClusterPort>>,
    discovery: Mutex<Discovery>,
    referrals: Mutex<Referrals>,
    is_cut_off: AtomicBool,
    /// The subscribers on the Sentinel port, who must not see applications' messages.
    pub(crate) events: Arc<PubSub>,
    store: Arc<Store>,
    links: Arc<Links>,
    loading: Arc<Loading>,
    pubsub: Arc<PubSub>,
}

impl Sentinel {
    pub(crate) fn new(
        facts: &NodeFacts,
        store: &Arc<Store>,
        links: &Arc<Links>,
        loading: &Arc<Loading>,
        pubsub: &Arc<PubSub>,
    ) -> Sentinel {
        let (config, endpoints) = (store.config(), facts.sentinel.endpoints.clone());
        let discovery = Discovery::new(
            config.node,
            facts.run_id.clone(),
            endpoints,
            config.election,
        );
        Sentinel {
            name: facts.sentinel.name.clone(),
            cluster_port: ClusterPort::new(&discovery),
            discovery: Mutex::new(discovery),
            referrals: Mutex::new(Referrals::new(facts.sentinel.is_behind_nat)),
            is_cut_off: AtomicBool::new(false),
            events: Arc::new(PubSub::new(EVENT_BYTES_MAX)),
            store: Arc::clone(store),
            links: Arc::clone(links),
            loading: Arc::clone(loading),
            pubsub: Arc::clone(pubsub),
        }
    }

    pub(crate) fn discovery(&self) -> MutexGuard<'_, Discovery> {
        lock(&self.discovery)
    }

    pub(crate) fn referrals(&self) -> MutexGuard<'_, Referrals> {
        lock(&self.referrals)
    }

    /// Records that a client on `host` is being referred to this node.
    pub(crate) fn expect_client(&self, host: IpAddr) {
        self.referrals().add(host, SystemClock.monotonic());
        self.discovery().note_named(self.store.config().node);
    }

    /// Records that a client on `host` is being given the list of replicas.
    pub(crate) fn expect_reader(&self, host: IpAddr) {
        self.referrals().add_reader(host, SystemClock.monotonic());
    }

    /// The master that this node claims to follow in its `ROLE` reply to a client on `host`. `None` unless another node is the master, and
    /// a Sentinel lookup has recently listed this node as a replica to that host.
    pub(crate) fn listed_under(&self, host: IpAddr, transport: Transport) -> Option<Announcement> {
        self.observe()
            .listed_under(&self.referrals(), host, transport, SystemClock.monotonic())
            .cloned()
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
    }

    /// Updates the discovery state from the node's current status, and returns it.
    pub(crate) fn observe(&self) -> MutexGuard<'_, Discovery> {
        let (cluster, store) = ((self.links.cluster)(), &self.store);
        let seen = Observation {
            is_running: !self.loading.is_on() && !cluster.is_stopping,
            is_sick: store.calls.is_sick(store.calls.node),
            has_quorum: matches!(cluster.state, "ok" | "degraded"),
            leaders: store.statuses().iter().map(|shard| shard.leader).collect(),
            reachable: store.calls.reachable().collect(),
            members: cluster.members,
        };
        let mut discovery = self.discovery();
        let now = SystemClock.monotonic();
        discovery.observe(now, &seen);
        // Update the flag now, not at the next tick. If the node has recovered, a lookup may name it at once, and a stale flag would
        // disconnect that client.
        self.is_cut_off
            .store(discovery.is_cut_off(now), Ordering::Relaxed);
        if let Some(port) = &self.cluster_port {
            port.observe(store, &self.pubsub, &mut discovery, &seen);
        }
        discovery
    }

    /// Chooses the master to name to a client on `host`. Another node is named only after it has confirmed the referral; otherwise this
    /// node names itself. A node that misses the referral, as when it has just been cut off, would not know that the client uses Sentinel,
    /// and would never disconnect it.
    pub(crate) async fn refer(&self, host: IpAddr, transport: Transport) -> Option<Announcement> {
        let store = &self.store;
        let master = self.observe().master(transport)?.clone();
        // Record this master as the published one now, so that the client gets a `+switch-master` even if the master fails before the next
        // tick.
        self.publish_switch(SystemClock.monotonic(), transport);
        if master.node != store.config().node {
            let (referral, timeout) = (Message::Referral(host), store.config().election / 2);
            let call = store.calls.call(master.node, &referral.encode(), timeout);
            if call.await == Ok(message::encode_done(true)) {
                self.discovery().note_named(master.node);
                return Some(master);
            }
        }
        let own = self.discovery().own().clone();
        if !own.serves(transport) {
            return None;
        }
        self.expect_client(host);
        if !own.was_named {
            // Announce that this node has been named as master before replying. The other nodes then publish `+switch-master` even if it
            // fails right away.
            let named = self.discovery().own().clone();
            self.broadcast(&Message::Announce(named)).await;
        }
        Some(own)
    }

    /// Announces to all nodes that a client on `host` may connect to them.
    pub(crate) async fn refer_to_all(&self, host: IpAddr) {
        self.expect_reader(host);
        self.broadcast(&Message::Listing(host)).await;
    }

    async fn broadcast(&self, message: &Message<'_>) {
        let answers = self.store.broadcast(&message.encode());
        // One unresponsive node must not fail the lookup.
        tokio::time::timeout(self.store.config().election / 2, answers)
            .await
            .ok();
    }

    /// Sends announcements and publishes `+switch-master` forever. Runs on one core.
    pub(crate) async fn run(&self, clients: &Clients) {
        let (mut last, mut repeat_at) = (None, Duration::ZERO);
        loop {
            let now = SystemClock.monotonic();
            let (own, is_cut_off) = {
                let discovery = self.observe();
                (discovery.own().clone(), self.is_cut_off())
            };
            let state = Some((
                own.clone(),
                is_cut_off,
                self.store.calls.reachable().collect::<BTreeSet<_>>(),
            ));
            if state != last || now >= repeat_at {
                (last, repeat_at) = (state, now + REPEAT);
                drop(self.store.broadcast(&Message::Announce(own).encode()));
                if is_cut_off {
                    clients
                        .list()
                        .iter()
                        .for_each(|client| client.wake_if_referred());
                }
            }
            for transport in [Transport::Plain, Transport::Tls] {
                self.publish_switch(now, transport);
            }
            tokio::time::sleep(TICK).await;
        }
    }

    fn publish_switch(&self, now: Duration, transport: Transport) {
        let Some(nodes) = self.discovery().take_switch(now, transport) else {
            return;
        };
        let [old, new] = nodes.map(|it| {
            format!(
                "{} {}",
                it.endpoints.host,
                it.port(transport).unwrap_or_default()
            )
        });
        let text = format!("{} {old} {new}", self.name);
        let event = Published {
            sharded: false,
            channel: b"+switch-master",
            text: text.as_bytes(),
        };
        self.events
            .delivery
            .deliver_if(event, |_, client| client.transport() == transport);
        // Only to channel subscribers: an application's `PSUBSCRIBE *` does not expect this event.
        self.pubsub.delivery.deliver_if(event, |kind, client| {
            kind == Kind::Channel && client.transport() == transport
        });
    }
}
