//! The state that the sessions of a node share, and the state that those of one core share. It connects the parts of the lower layers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use base::{Clock, NodeId, Timestamp};
use coordinator::Pool;
use coordinator::acl::{Catalog, Users};
use coordinator::cluster::Scans;
use coordinator::key_counts::RemoteCounts;
use resp::Limits;
use runtime::{Core, EventRef, Store, SystemClock};
use tokio::sync::Semaphore;

use crate::access::audit::Audit;
use crate::access::log::AclLog;
use crate::access::revoke::revoke;
use crate::clients::blocked::RevokedCalls;
use crate::clients::logins::Confirmations;
use crate::clients::memory::Class;
use crate::clients::pause::Pause;
use crate::clients::{Clients, memory};
use crate::messaging::key_events::KeyEvents;
use crate::messaging::monitors::Monitors;
use crate::messaging::pubsub::{Counts, Path, PubSub, Publications, Publisher};
use crate::messaging::tracking::Tracking;
use crate::node::loading::Loading;
use crate::node::{ClusterFacts, Links, NodeFacts};
use crate::ports::buffers::Buffers;
use crate::ports::placement::Placement;
use crate::ports::sentinel::Sentinel;
use crate::settings::events::Wanted;
use crate::settings::initial::InitialSettings;
use crate::settings::node_passwords::PasswordSurvey;
use crate::settings::output_limits::{Limit, NORMAL_BYTES_MIN};
use crate::settings::{Number, Settings};
use crate::stats::Stats;
use crate::stats::latency::Latency;
use crate::stats::metrics::Metrics;
use crate::stats::slowlog::SlowLog;

/// Cross-protocol attacks, in which a client sends an HTTP request, are logged at most this often, so that an attacker cannot flood the
/// log.
const ATTACK_LOGGED_EVERY_MS: u64 = 60_000;

/// The limit of concurrent TLS handshakes that only deliver a refusal. Further refused clients are disconnected without one.
const TLS_REFUSALS_MAX: usize = 8;

/// The configuration of a server. It has no `Debug`, because it holds the password.
#[derive(Clone)]
pub struct Config {
    /// The maximum number of connected clients.
    pub max_clients: usize,
    /// The password that clients need, if any.
    pub password: Option<String>,
    /// Whether clients from other machines are refused while there is no password.
    pub protected: bool,
    /// Whether replies are sent in batches where the system allows it.
    pub io_uring: bool,
    /// The maximum size of one command.
    pub query_limit_bytes: usize,
    /// The limit of a connection's unsent replies.
    pub output_limit_bytes: usize,
    /// The limit of a connection's queued messages. Beyond it the client is disconnected.
    pub pubsub_limit_bytes: usize,
    /// The memory limit of the process; 0 if unknown. It caps the query and output limits, and sets the default of `maxmemory-clients`, the
    /// limit on the buffers of all clients together.
    pub process_bytes: usize,
    /// Values for the cluster settings that have none yet.
    pub initial_settings: InitialSettings,
}

impl Config {
    /// The caps on one request and on one client's output. They are far below the process limit, because both are copied several times.
    pub(crate) fn caps_bytes(&self) -> (usize, usize) {
        match self.process_bytes {
            0 => (usize::MAX, usize::MAX),
            bytes => (bytes / 8, bytes / 5),
        }
    }
}

/// The state that all sessions of a node share.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) facts: NodeFacts,
    pub(crate) links: Arc<Links>,
    pub(crate) loading: Arc<Loading>,
    store: Arc<Store>,
    pub(crate) settings: Settings,
    pub(crate) password_survey: PasswordSurvey,
    pub(crate) clients: Arc<Clients>,
    max_clients: AtomicUsize,
    pub(crate) pause: Pause,
    pub(crate) revoked_calls: RevokedCalls,
    pub(crate) half_closed: coordinator::HalfClosed,
    pub(crate) confirmations: Confirmations,
    pub(crate) metrics: Metrics,
    pub(crate) slowlog: SlowLog,
    pub(crate) latency: Latency,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) key_events: Arc<KeyEvents>,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) tracking: Arc<Tracking>,
    catalog: &'static Catalog,
    pub(crate) users: Users,
    pub(crate) acl_log: Mutex<AclLog>,
    pub(crate) audit: Audit,
    /// When an attack was last logged, in milliseconds; 0 for never.
    attack_logged: AtomicU64,
    pub(crate) sentinel: Sentinel,
    pub(crate) scans: Mutex<Scans>,
    pub(crate) remote_counts: RemoteCounts,
    /// The latest sample of its load that each other node has sent, until [`Server::exchange_load`](crate::Server::exchange_load) takes
    /// them.
    pub(crate) peer_loads: Mutex<BTreeMap<NodeId, Vec<u8>>>,
    pub(crate) placement: Placement,
    pub(crate) tls_refusals: Arc<Semaphore>,
}

/// The state that the sessions of one core share.
pub(crate) struct CoreServer {
    pub(crate) core: Rc<Core>,
    pub(crate) buffers: Buffers,
    pub(crate) stats: Arc<Stats>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) pool: Pool,
    publisher: Publisher,
}

impl Shared {
    /// `catalog` has the commands that ACL rules can name.
    pub(crate) fn new(
        mut config: Config,
        facts: NodeFacts,
        store: Arc<Store>,
        links: Links,
        catalog: &'static Catalog,
    ) -> Arc<Shared> {
        let (request_cap, output_cap) = config.caps_bytes();
        config.query_limit_bytes = config.query_limit_bytes.min(request_cap);
        config.output_limit_bytes = config.output_limit_bytes.min(output_cap);
        let (links, loading) = (Arc::new(links), Arc::default());
        let settings = Settings::new(config.password.as_deref());
        let clients = Arc::new(Clients::of(facts.node_id));
        let pubsub = Arc::new(PubSub::new(config.pubsub_limit_bytes));
        let events = KeyEvents::new(&store);
        let shared = Arc::new(Shared {
            password_survey: PasswordSurvey::new(facts.node_name.clone(), &settings),
            max_clients: AtomicUsize::new(config.max_clients),
            pause: Pause::default(),
            revoked_calls: RevokedCalls::default(),
            half_closed: coordinator::HalfClosed::default(),
            confirmations: Confirmations::default(),
            metrics: Metrics::new(&store, &clients.memory, facts.started),
            slowlog: SlowLog::default(),
            latency: Latency::default(),
            monitors: Monitors::new(
                Arc::clone(&events),
                config.output_limit_bytes,
                store.spare.clone(),
            ),
            tracking: Tracking::new(
                Arc::clone(&events),
                Arc::clone(&clients),
                config.pubsub_limit_bytes,
            ),
            key_events: events,
            catalog,
            users: Users::new(catalog),
            acl_log: Mutex::default(),
            audit: Audit::default(),
            peer_loads: Mutex::default(),
            attack_logged: AtomicU64::new(0),
            sentinel: Sentinel::new(&facts, &store, &links, &loading, &pubsub),
            scans: Mutex::default(),
            remote_counts: RemoteCounts::default(),
            placement: Placement::new(store.cores()),
            tls_refusals: Arc::new(Semaphore::new(TLS_REFUSALS_MAX)),
            config,
            facts,
            links,
            loading,
            store,
            settings,
            clients,
            pubsub,
        });
        shared.follow_store();
        shared
    }

    /// Subscribes to the store's events and settings. Neither callback may keep the store alive.
    fn follow_store(self: &Arc<Self>) {
        let port = self.sentinel.cluster_port.clone();
        let (monitors, tracking) = (Arc::clone(&self.monitors), Arc::clone(&self.tracking));
        Arc::clone(&self.key_events).listen(
            &self.store,
            Arc::clone(&self.pubsub),
            move || port.as_ref().map(|port| port.topology()),
            move |call: &EventRef<'_>| monitors.show_applied(call),
            move |changes: &[EventRef<'_>]| tracking.receive(changes),
        );
        let shared = Arc::downgrade(self);
        self.store.defrag.configure(self.settings.defrag());
        self.store.set_settings_follower(move |newer| {
            if let Some(shared) = shared.upgrade() {
                shared.follow_settings(newer);
            }
        });
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn now(&self) -> Timestamp {
        SystemClock.now()
    }

    /// The current time from a cheaper clock, accurate to a few milliseconds.
    pub(crate) fn coarse_now(&self) -> Timestamp {
        let now = SystemClock.correct(platform::coarse_unix_time());
        Timestamp::from_millis(now.as_secs() * 1000 + u64::from(now.subsec_millis()))
    }

    pub(crate) fn cluster(&self) -> ClusterFacts {
        (self.links.cluster)()
    }

    pub(crate) fn message_path(&self) -> Path {
        Path::of(&self.store)
    }

    pub(crate) fn readiness(&self) -> Result<(), &'static str> {
        if self.loading.is_on() {
            return Err("the node is loading its data");
        }
        self.cluster().readiness?;
        // Only the node that leads the busy shard reports this. The other nodes stay ready, so that a load balancer still lets
        // `SCRIPT KILL` through.
        if self.store.leads_busy_shard() {
            return Err("the node is busy running a script");
        }
        match self.config.initial_settings.is_pending() {
            true => Err("the node is storing its initial settings"),
            false => Ok(()),
        }
    }

    pub(crate) fn needs_password(&self) -> bool {
        !self.users.default_user().is_open()
    }

    /// Applies newer cluster settings to this node and its clients.
    fn follow_settings(&self, newer: &Arc<keyspace::Settings>) {
        let Shared {
            settings,
            users,
            clients,
            revoked_calls,
            ..
        } = self;
        let (overruled, inherited) = (settings.overrules_file(), settings.inherits_password());
        settings.follow(newer);
        self.store.defrag.configure(settings.defrag());
        if settings.inherits_password() && !inherited {
            tracing::warn!(
                "redis.password is not set on this node: clients need the cluster's password until it is removed \
                 from all nodes"
            );
        }
        users.set_has_configured(settings.has_configured_password());
        let password = settings.password().map(|password| password.text());
        if let Some(before) = users.follow(newer, password.as_deref()) {
            revoke(
                &before,
                users,
                self.catalog,
                clients,
                &self.pubsub,
                revoked_calls,
            );
            if self.confirmations.note_change() {
                for client in clients.list() {
                    if self.confirmations.is_outdated(&client, users) {
                        revoked_calls.close(clients, &client);
                    }
                }
            }
            if self.loading.is_on() {
                // These clients were admitted with outdated credentials.
                clients.list().iter().for_each(|client| client.kill());
            }
        }
        if settings.overrules_file() && !overruled {
            tracing::warn!(
                "redis.password in this node's configuration is ignored: CONFIG SET requirepass or ACL SETUSER \
                 has overridden it for the cluster"
            );
        }
        let budget = settings.text_of("maxmemory-clients");
        let maxmemory = usize::try_from(settings.number(Number::MaxMemory)).unwrap_or(0);
        let limit = memory::limit_bytes(&budget, maxmemory, self.config.process_bytes);
        clients.memory.set_limit(limit);
        let [normal, _, pubsub] = settings
            .output_limits()
            .0
            .map(|it| it.map(Limit::max_bytes));
        let (_, output_cap) = self.config.caps_bytes();
        let normal = normal.map(|bytes| bytes.min(output_cap).max(NORMAL_BYTES_MIN));
        clients.memory.set_class_limit(Class::Normal, normal);
        clients.memory.set_class_limit(Class::PubSub, pubsub);
        let wanted = Wanted::parse(settings.text_of("notify-keyspace-events").as_bytes());
        self.key_events.set_wanted(wanted.unwrap_or_default());
    }

    /// Logs that a client has sent HTTP, which a web page can make a browser do.
    pub(crate) fn note_attack(&self, address: SocketAddr) {
        let now = self.now().millis().max(1);
        let last = self.attack_logged.load(Ordering::Relaxed);
        if now.saturating_sub(last) >= ATTACK_LOGGED_EVERY_MS || last > now {
            self.attack_logged.store(now, Ordering::Relaxed);
            tracing::warn!(
                %address,
                "possible attack: a client sent POST or Host: as a command, as a web page can make a \
                 browser do (cross-protocol scripting); its connection was closed"
            );
        }
    }

    pub(crate) fn max_clients(&self) -> usize {
        self.max_clients.load(Ordering::Relaxed)
    }

    pub(crate) fn set_max_clients(&self, most: usize) {
        self.max_clients.store(most, Ordering::Relaxed);
    }

    /// Closes connections that have been idle for longer than `timeout`. Subscribers, monitors and blocked clients are exempt.
    pub(crate) fn end_idle(&self, now: Timestamp) {
        let seconds = self.settings.number(Number::Timeout);
        let Some(seconds) = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0) else {
            return;
        };
        for client in self.clients.list() {
            let waits = client.is_blocked_or_starting()
                || client.flags.monitoring.get()
                || client.flags.is_loader.get()
                // Predis never returns to a Sentinel that has closed its connection.
                || client.flags.looks_up.get()
                || client.subscriptions() != [0; 3];
            if now.since(client.active()).as_secs() > seconds && !waits {
                client.kill();
            }
        }
    }

    /// The most bytes of replies that may wait for a connection.
    #[inline]
    pub(crate) fn output_limit_bytes(&self) -> usize {
        self.clients
            .memory
            .class_limit(Class::Normal, self.config.output_limit_bytes)
    }

    /// Enforces the soft limits of `client-output-buffer-limit`. To be called once a second.
    pub(crate) fn end_slow_readers(&self) {
        let [normal, _, pubsub] = self.settings.output_limits().0;
        if normal.or(pubsub).is_none() {
            return;
        }
        for client in self.clients.list() {
            let bytes = client.waiting_bytes() + client.account.droppable_bytes();
            let limit = match client.subscriptions() {
                _ if client.flags.on_sentinel_port.get() => None,
                [0, 0, 0] => normal,
                _ => pubsub,
            };
            match limit.and_then(|it| it.seconds_for(bytes)) {
                None => client.over_soft_limit.set(0),
                Some(seconds) if client.over_soft_limit.get() <= seconds => {
                    client.over_soft_limit.add(1);
                }
                Some(_) => {
                    tracing::warn!(
                        client = client.id,
                        address = %client.address,
                        bytes,
                        "disconnecting a client: its output stays above the soft client-output-buffer-limit"
                    );
                    client.evict();
                }
            }
        }
    }

    /// Whether writes that add data are certain to be refused for `maxmemory` now. Each shard's leader decides that, so this returns true
    /// only if this node leads all shards, or if the limit is so low that even empty shards exceed it.
    pub(crate) fn is_over_maxmemory(&self) -> bool {
        let limit = self.settings.number(Number::MaxMemory).unsigned_abs();
        // The peak is checked first, so that a node that was never at the limit does not lock its keyspaces.
        let peak = self.metrics.memory_peak.load(Ordering::Relaxed);
        limit > 0
            && peak.max(self.metrics.memory_at_start()) > limit
            && self.store().pinned_bytes().is_none_or(|it| it > limit)
            && self.metrics.memory_used().0 > limit
            && self.settings.text_of("maxmemory-policy") == "noeviction"
            && (self.metrics.memory_at_start() > limit
                || self.store().statuses().iter().all(|shard| shard.led))
    }

    /// Enforces `tracking-table-max-keys`.
    pub(crate) fn limit_tracked_keys(&self) {
        if let Ok(most @ 1..) = usize::try_from(self.settings.number(Number::TrackingTableMaxKeys))
        {
            self.tracking.evict_beyond(most);
        }
    }

    pub(crate) fn limits(&self, authenticated: bool) -> Limits {
        if authenticated {
            Limits {
                query_bytes: self.config.query_limit_bytes,
                ..Limits::default()
            }
        } else {
            Limits::unauthenticated()
        }
    }
}

impl CoreServer {
    pub(crate) fn new(core: Rc<Core>, shared: &Arc<Shared>) -> Rc<CoreServer> {
        let stats = Arc::clone(&shared.metrics.cores[core.index()]);
        shared.store.local_hits.get_or_init(|| {
            let cores = shared.metrics.cores.clone();
            Box::new(move || cores.iter().map(|it| it.hits()).sum())
        });
        Rc::new(CoreServer {
            core,
            buffers: Buffers::default(),
            stats,
            shared: Arc::clone(shared),
            pool: Pool::default(),
            publisher: Publisher::default(),
        })
    }

    /// That of the [side core](Core::side).
    pub(crate) fn side(shared: &Arc<Shared>) -> Rc<CoreServer> {
        CoreServer::new(Core::side(Arc::clone(&shared.store)), shared)
    }

    /// Publishes messages on all nodes, and returns the number of receivers of each.
    pub(crate) async fn publish(&self, publications: &Publications) -> Counts {
        let (path, pubsub) = (self.shared.message_path(), &self.shared.pubsub);
        self.publisher
            .publish(publications, path, pubsub, &self.core)
            .await
    }

    /// Whether the connection with this sequence number must move to another core.
    pub(crate) fn is_moved(&self, number: usize) -> bool {
        self.shared.placement.core_of(number) != self.core.index()
    }
}
