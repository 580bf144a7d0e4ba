//! What the sessions of a node share, and what those of one core share.

pub(crate) mod listener;
pub(crate) mod local;
pub(crate) mod messages;
pub(crate) mod statistics;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::{Clock, ClusterId, Feature, NodeId, Timestamp};
use commands::Reply;
use coordinator::Pool;
use coordinator::acl::Users;
use coordinator::message::{self, Message};
use keyspace::{ScriptCalls, ShardState};
use resp::Limits;
use runtime::{Core, Store, SystemClock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::access::audit::Audit;
use crate::access::{self, AclLog, CATALOG, Confirmations, Departures};
use crate::clients::Clients;
use crate::clients::memory;
use crate::connection::{Connection, Moving};
use crate::messaging::key_events::{KeyEvents, Wanted};
use crate::node::admin::Admin;
use crate::node::loading::Loading;
use crate::ports::buffers::Buffers;
use crate::ports::cluster_port::ClusterPort;
use crate::server::listener::{Arrival, Cores};
use crate::server::local::Logins;
use crate::stats::latency::Latency;

use crate::clients::pause::Pause;
use crate::messaging::monitors::Monitors;
use crate::messaging::pubsub::{PubSub, Publications, Publisher};
use crate::messaging::tracking::Tracking;
use crate::ports::placement::Placement;
use crate::ports::port::Accepted;
use crate::ports::sentinel::{Sentinel, SentinelFacts};
use crate::ports::stream::Stream;
use crate::session::{Asked, Session};
use crate::settings::initial::InitialSettings;
use crate::settings::{Number, Settings, node_passwords};
use crate::stats::rate::Rate;
use crate::stats::slowlog::SlowLog;
use crate::stats::{Stats, Totals};

/// What a server is told at its start.
#[derive(Clone)]
pub struct Config {
    /// The clients that may be connected at once.
    pub max_clients: usize,
    /// What clients must show, if anything.
    pub password: Option<String>,
    /// Whether clients from other machines are refused while there is no password.
    pub protected: bool,
    /// The most bytes of one command.
    pub query_limit_bytes: usize,
    /// The most bytes of replies that wait for a connection at once; it is hung up on beyond.
    pub output_limit_bytes: usize,
    /// The most bytes of published messages that wait for a connection; it is hung up on beyond.
    pub pubsub_limit_bytes: usize,
    /// The memory limit of the process, from which the budget of all clients follows; 0 if unknown.
    pub process_bytes: usize,
    /// Values for the cluster settings that have none yet.
    pub initial_settings: InitialSettings,
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("max_clients", &self.max_clients)
            .field("password", &self.password.as_ref().map(|_| "(hidden)"))
            .field("protected", &self.protected)
            .field("query_limit_bytes", &self.query_limit_bytes)
            .field("output_limit_bytes", &self.output_limit_bytes)
            .field("pubsub_limit_bytes", &self.pubsub_limit_bytes)
            .field("process_bytes", &self.process_bytes)
            .finish()
    }
}

/// What `INFO` tells of the node and its peers.
#[derive(Clone, Debug)]
pub struct NodeFacts {
    /// Piccolo's version.
    pub version: &'static str,
    /// The node's identity.
    pub node_id: NodeId,
    /// The node's name.
    pub node_name: String,
    /// 40 hexadecimal digits that stay the same for the life of the data folder.
    pub run_id: String,
    /// Where peers connect.
    pub peer_address: String,
    /// Where clients connect.
    pub redis_address: SocketAddr,
    /// For Sentinel discovery.
    pub sentinel: SentinelFacts,
    /// The TLS port. It equals `redis_address` if plaintext is off.
    pub tls_address: Option<SocketAddr>,
    /// The path of the Unix socket.
    pub unix_socket: Option<PathBuf>,
    /// The HTTP listener, unless it is disabled.
    pub http_address: Option<SocketAddr>,
    /// The configuration file, if there is one.
    pub config_file: String,
    /// When the node started.
    pub started: Timestamp,
}

/// What `INFO` tells of one peer.
#[derive(Clone, Debug)]
pub struct PeerFacts {
    /// Its name.
    pub name: String,
    /// Where it is dialled.
    pub address: String,
    /// A word: `alive`, `lost`...
    pub state: String,
    /// Whether it can be talked to.
    pub alive: bool,
    /// The round trip in microseconds, once known.
    pub rtt_micros: Option<u64>,
}

/// What `INFO` and `WAIT` tell of the cluster.
#[derive(Clone, Debug)]
pub struct ClusterFacts {
    /// Which it is, once the node belongs to one.
    pub cluster_id: Option<ClusterId>,
    /// A word: `forming`, `ok`, `degraded` (a replica is missing, or a disk is full) or `no_quorum`.
    pub state: &'static str,
    /// The voters of the shard that has the fewest.
    pub voters: usize,
    /// The number of nodes in the cluster map.
    pub members: usize,
    /// Whether this node is shutting down.
    pub is_stopping: bool,
    /// Whether this node should get traffic, or why not.
    pub readiness: Result<(), &'static str>,
}

/// The ways from sessions to what the node's owner knows and does.
pub struct Links {
    /// Tells the present peers.
    pub peers: Box<dyn Fn() -> Vec<PeerFacts> + Send + Sync>,
    /// Tells how the cluster stands.
    pub cluster: Box<dyn Fn() -> ClusterFacts + Send + Sync>,
    /// Does what `PICCOLO` asks for.
    pub admin: Admin,
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links").finish_non_exhaustive()
    }
}

/// The Redis side of a node.
#[derive(Clone)]
pub struct Server {
    shared: Arc<Shared>,
}

/// What all sessions of a node share.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) settings: Arc<Settings>,
    pub(crate) users: Arc<Users>,
    pub(crate) departures: Arc<Departures>,
    pub(crate) confirmations: Arc<Confirmations>,
    pub(crate) first_survey: node_passwords::FirstSurvey,
    acl_log: Mutex<AclLog>,
    pub(crate) audit: Audit,
    tls_refusals: Arc<Semaphore>,
    max_clients: AtomicUsize,
    pub(crate) facts: NodeFacts,
    links: Links,
    pub(crate) clients: Arc<Clients>,
    pub(crate) pubsub: Arc<PubSub>,
    pub(crate) sentinel: Arc<Sentinel>,
    pub(crate) cluster_port: Option<Arc<ClusterPort>>,
    pub(crate) scans: std::sync::Mutex<coordinator::cluster::Scans>,
    pub(crate) key_events: Arc<KeyEvents>,
    placement: Placement,
    stats: Vec<Arc<Stats>>,
    /// The calls of this node's scripts that were forwarded or ran as transactions. Keyspaces count those of the others.
    pub(crate) script_calls: Mutex<ScriptCalls>,
    /// What had been counted when `CONFIG RESETSTAT` was last called.
    stats_reset: Mutex<Totals>,
    /// Of commands, of bytes that come in, and of bytes that go out.
    rates: Mutex<[Rate; 3]>,
    /// The most memory that the data was seen to take.
    memory_peak: AtomicU64,
    pub(crate) slowlog: SlowLog,
    pub(crate) latency: Latency,
    pub(crate) monitors: Arc<Monitors>,
    pub(crate) logins: Logins,
    pub(crate) pause: Pause,
    pub(crate) loading: Arc<Loading>,
    pub(crate) tracking: Arc<Tracking>,
    /// When the log last told of an attack, in milliseconds; 0 for never.
    attack_told: AtomicU64,
    store: Arc<Store>,
    clock: SystemClock,
}

/// What the sessions of one core share.
pub(crate) struct CoreServer {
    pub(crate) core: Rc<Core>,
    pub(crate) buffers: Buffers,
    pub(crate) stats: Arc<Stats>,
    shared: Arc<Shared>,
    cores: Cores,
    /// See [`Stream::handshake`].
    handshake_turn: Semaphore,
    pub(crate) pool: Pool,
    publisher: Publisher,
}

impl Server {
    /// A server of the store.
    pub fn new(config: Config, facts: NodeFacts, store: Arc<Store>, links: Links) -> Server {
        let stats = (0..store.cores()).map(|_| Arc::default()).collect();
        let rate = Rate::new(facts.started);
        let pubsub = Arc::new(PubSub::new(config.pubsub_limit_bytes));
        let clients = Arc::new(Clients::of(facts.node_id));
        let sentinel = Arc::new(Sentinel::new(&facts, &store));
        let cluster_port = ClusterPort::new(&sentinel.discovery());
        let tracking = Arc::<Tracking>::default();
        let changes = Tracking::listener(&tracking, &clients, &store, config.pubsub_limit_bytes);
        let monitors = Arc::<Monitors>::default();
        let called = Monitors::listener(&monitors, config.output_limit_bytes);
        let shared = Shared {
            settings: Arc::new(Settings::new(config.password.as_deref())),
            users: Arc::new(Users::new(&CATALOG)),
            departures: Arc::default(),
            confirmations: Arc::default(),
            first_survey: node_passwords::FirstSurvey::default(),
            acl_log: Mutex::default(),
            audit: Audit::default(),
            tls_refusals: Arc::new(Semaphore::new(TLS_REFUSALS_MAX)),
            max_clients: AtomicUsize::new(config.max_clients),
            config,
            facts,
            links,
            key_events: KeyEvents::of(&store, &pubsub, cluster_port.clone(), called, changes),
            clients,
            pubsub,
            sentinel,
            cluster_port,
            scans: std::sync::Mutex::default(),
            placement: Placement::new(store.cores()),
            stats,
            script_calls: Mutex::default(),
            stats_reset: Mutex::default(),
            rates: Mutex::new([rate; 3]),
            memory_peak: AtomicU64::new(0),
            slowlog: SlowLog::default(),
            latency: Latency::default(),
            monitors,
            logins: Logins::default(),
            pause: Pause::default(),
            loading: Arc::default(),
            tracking,
            attack_told: AtomicU64::new(0),
            store,
            clock: SystemClock,
        };
        shared.follow_settings();
        let shared = Arc::new(shared);
        let answerer = Arc::downgrade(&shared);
        shared.store.set_answerer(move |message| {
            (answerer.upgrade()).map_or_else(Vec::new, |shared| messages::answer(message, &shared))
        });
        Server { shared }
    }

    pub(crate) fn placement(&self) -> &Placement {
        self.shared.placement()
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// While the node loads its data, clients can connect and authenticate; commands on data get `LOADING`.
    pub fn set_loading(&self, is_loading: bool) {
        self.shared.loading.set(is_loading);
    }

    /// Ends all connections as soon as they wait for nothing but their sockets.
    pub fn hang_up(&self) {
        for client in self.shared.clients.list() {
            client.kill();
        }
    }

    /// Waits until no client is connected.
    pub async fn emptied(&self) {
        self.shared.clients.emptied().await;
    }

    /// Whether this node has caught up and can serve.
    ///
    /// # Errors
    /// Why not, without names or addresses.
    pub fn readiness(&self) -> Result<(), &'static str> {
        self.shared.readiness()
    }

    /// The JSON of `PICCOLO STATUS`, unless the node is loading or stopping.
    pub async fn cluster_status(&self) -> Option<String> {
        if self.shared.loading.is_on() {
            return None;
        }
        (self.shared.links.admin)(crate::AdminRequest::Status)
            .await
            .ok()
    }

    /// Waits until the initial settings are stored, or the first attempt has failed, and the node knows whether it inherits a password.
    pub async fn settings_initialized(&self) {
        self.shared.config.initial_settings.attempted().await;
        node_passwords::settle(&self.shared).await;
    }

    /// The number of connected clients.
    pub fn connected(&self) -> usize {
        self.shared.clients.len()
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("config", &self.shared.config)
            .finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// The time to within some milliseconds, for little.
    pub(crate) fn about_now(&self) -> Timestamp {
        let now = platform::coarse_unix_time();
        Timestamp::from_millis(now.as_secs() * 1000 + u64::from(now.subsec_millis()))
    }

    pub(crate) fn peers(&self) -> Vec<PeerFacts> {
        (self.links.peers)()
    }

    pub(crate) fn cluster(&self) -> ClusterFacts {
        (self.links.cluster)()
    }

    pub(crate) fn readiness(&self) -> Result<(), &'static str> {
        if self.loading.is_on() {
            return Err("the node is loading its data");
        }
        self.cluster().readiness?;
        // The other nodes stay ready, so that a load balancer still lets SCRIPT KILL through.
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

    pub(crate) fn acl_log(&self) -> MutexGuard<'_, AclLog> {
        self.acl_log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has this node go by the settings of the cluster, now and whenever they change.
    fn follow_settings(&self) {
        let (settings, key_events) = (Arc::clone(&self.settings), Arc::clone(&self.key_events));
        let (clients, store) = (Arc::clone(&self.clients), Arc::downgrade(&self.store));
        let (users, pubsub) = (Arc::clone(&self.users), Arc::clone(&self.pubsub));
        let (loading, departures) = (Arc::clone(&self.loading), Arc::clone(&self.departures));
        let confirmations = Arc::clone(&self.confirmations);
        let process_bytes = self.config.process_bytes;
        self.store.set_settings_follower(move |newer| {
            let (overruled, inherited) = (settings.overrules_file(), settings.inherits_password());
            settings.follow(newer);
            if settings.inherits_password() && !inherited {
                tracing::warn!(
                    "redis.password is not set on this node: clients need the cluster's password until it is removed \
                     from all nodes"
                );
            }
            let password = settings.password().map(|password| password.text());
            if let Some(before) = users.follow(newer, password.as_deref()) {
                access::revoke(&before, &users, &clients, &pubsub, &departures);
                if confirmations.note_change() {
                    for client in clients.list() {
                        if confirmations.is_outdated(&client, &users) {
                            departures.close(&clients, &client);
                        }
                    }
                }
                if loading.is_on() {
                    // They were admitted by outdated credentials.
                    clients.list().iter().for_each(|client| client.kill());
                }
            }
            if settings.overrules_file() && !overruled {
                tracing::warn!(
                    "redis.password in this node's configuration is ignored: CONFIG SET requirepass overrides it \
                     for the cluster"
                );
            }
            let (budget, maxmemory) = (settings.text_of("maxmemory-clients"), settings.number(Number::MaxMemory));
            let maxmemory = usize::try_from(maxmemory).unwrap_or(0);
            clients.memory.set_limit(memory::limit_bytes(&budget, maxmemory, process_bytes));
            let Some(store) = store.upgrade() else { return };
            let wanted = Wanted::parse(settings.text_of("notify-keyspace-events").as_bytes());
            key_events.set_wanted(wanted.unwrap_or_default(), &store);
        });
    }

    /// A client speaks HTTP, as a web page may make a browser do that can reach this port.
    pub(crate) fn note_attack(&self, address: SocketAddr) {
        let now = self.now().millis().max(1);
        let last = self.attack_told.load(Ordering::Relaxed);
        if now.saturating_sub(last) >= ATTACK_TOLD_EVERY_MS || last > now {
            self.attack_told.store(now, Ordering::Relaxed);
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

    /// Hangs up on clients that have said nothing for longer than the setting `timeout` allows, but for those that listen, watch or wait for a key.
    pub(crate) fn end_idle(&self, now: Timestamp) {
        let seconds = self.settings.number(Number::Timeout);
        let Some(seconds) = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0) else {
            return;
        };
        for client in self.clients.list() {
            let waits =
                client.is_blocked() || client.monitors() || client.subscriptions() != [0; 3];
            if now.since(client.active()).as_secs() > seconds && !waits {
                client.kill();
            }
        }
    }

    /// What was counted since the start or the last reset.
    pub(crate) fn totals(&self) -> Totals {
        let reset = self.stats_reset();
        self.all_totals().since(&reset)
    }

    /// Starts to count anew.
    pub(crate) fn reset_stats(&self) {
        self.stats.iter().for_each(|stats| stats.reset_errors());
        *self.stats_reset() = self.all_totals();
        self.store.reset_lazy_frees();
        self.store.reset_cross_shard_stats();
    }

    /// Commands a second, and bytes a second that come in and go out, lately.
    pub(crate) fn rates(&self) -> [u64; 3] {
        let now = self.now();
        let counts = Stats::traffic(self.stats.iter().map(|stats| &**stats));
        let mut rates = self.rates.lock().unwrap_or_else(PoisonError::into_inner);
        std::array::from_fn(|index| rates[index].sample(now, counts[index]))
    }

    fn all_totals(&self) -> Totals {
        let mut totals = Totals::of(self.stats.iter().map(|stats| &**stats));
        totals.evicted_clients = self.clients.memory.evicted();
        for keyspace in self.store().keyspace_metrics() {
            let lookups = keyspace.lookups;
            totals.hits += lookups.hits;
            totals.misses += lookups.misses;
            totals.expired += keyspace.expired_keys;
            totals.expired_fields += keyspace.expired_fields;
            totals.evicted += keyspace.evicted_keys;
            let calls = keyspace.script_calls.lock();
            totals.add_script_calls(&calls.unwrap_or_else(PoisonError::into_inner));
        }
        let calls = self.script_calls.lock();
        totals.add_script_calls(&calls.unwrap_or_else(PoisonError::into_inner));
        totals
    }

    /// The memory that the data takes, and the most that it was seen to take.
    pub(crate) fn memory_used(&self) -> (u64, u64) {
        let used = self
            .store()
            .keyspace_metrics()
            .map(|keyspace| keyspace.memory_used as u64)
            .sum();
        let peak = self.memory_peak.fetch_max(used, Ordering::Relaxed);
        (used, peak.max(used))
    }

    /// Whether writes that add data are certain to be refused now. Only the leader of all shards can know that, unless even
    /// an empty node is over the limit.
    pub(crate) fn is_over_maxmemory(&self) -> bool {
        let limit = self.settings.number(Number::MaxMemory).unsigned_abs();
        // The peak spares a node that never was at the limit the locks of its keyspaces.
        let peak = self.memory_peak.load(Ordering::Relaxed);
        limit > 0
            && peak.max(self.memory_at_start()) > limit
            && self.memory_used().0 > limit
            && self.settings.text_of("maxmemory-policy") == "noeviction"
            && (self.memory_at_start() > limit
                || self.store().statuses().iter().all(|shard| shard.led))
    }

    /// What the data takes while there is none.
    pub(crate) fn memory_at_start(&self) -> u64 {
        (size_of::<ShardState>() * self.store.shards()) as u64
    }

    pub(crate) fn placement(&self) -> &Placement {
        &self.placement
    }

    /// What is due every second.
    pub(crate) fn look_after(&self) {
        self.audit.renew();
        self.memory_used();
        self.rates();
        self.end_idle(self.about_now());
        self.limit_tracked_keys();
        self.follow_subscribers();
        messages::repeat(self);
    }

    /// Has the keyspace events of all shards come to this node as long as a client subscribes to them.
    pub(crate) fn follow_subscribers(&self) {
        self.key_events
            .follow_subscribers(&self.pubsub, &self.store);
    }

    /// Enforces `tracking-table-max-keys`.
    pub(crate) fn limit_tracked_keys(&self) {
        if let Ok(most @ 1..) = usize::try_from(self.settings.number(Number::TrackingTableMaxKeys))
        {
            self.tracking
                .forget_beyond(most, &self.clients, self.config.pubsub_limit_bytes);
        }
    }

    fn stats_reset(&self) -> MutexGuard<'_, Totals> {
        self.stats_reset
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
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
    pub(crate) fn new(core: Rc<Core>, server: &Server, cores: Cores) -> Rc<CoreServer> {
        let stats = Arc::clone(&server.shared.stats[core.index()]);
        Rc::new(CoreServer {
            core,
            buffers: Buffers::default(),
            stats,
            shared: Arc::clone(&server.shared),
            cores,
            handshake_turn: Semaphore::new(1),
            pool: Pool::default(),
            publisher: Publisher::default(),
        })
    }

    /// What all sessions of the node share.
    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// Has others find out, or do, what a command asks for.
    pub(crate) async fn ask(&self, asked: Asked) -> Reply<'static> {
        match asked {
            Asked::Admin(request) => match self.administer(request).await {
                Ok(text) => Reply::Bulk(text.into_bytes().into()),
                Err(text) => Reply::error(text),
            },
            Asked::Export(_) => Reply::error("ERR SYNC needs a connection of its own"),
            Asked::FanOut(_) => {
                Reply::error("ERR this command needs a connection to the cluster port")
            }
            Asked::Configure(change) => {
                // Or a change right after an election would close the connection that makes it.
                if !self.shared.confirmations.is_in_touch() {
                    Box::pin(access::confirm_logins(&self.shared, self.core.store())).await;
                }
                let reply = change.carry_out(self).await;
                self.shared.departures.wait().await;
                reply
            }
            Asked::Sentinel(lookup) => lookup.carry_out(self).await,
            Asked::Save => crate::session::handlers::save(&self.core).await,
            Asked::Shutdown(shutdown) => shutdown.carry_out(&self.core).await,
            Asked::Replicas(wait) => wait.carry_out(&self.core).await,
            Asked::Purge => {
                self.core.store().purge_memory().await;
                Reply::Ok
            }
            Asked::Sleep(time) => {
                tokio::time::sleep(time).await;
                Reply::Ok
            }
            Asked::PubSub(query) => self.shared.pubsub.find_out(query, self.core.store()).await,
            Asked::Client(action, id) => {
                let answers = self
                    .core
                    .store()
                    .broadcast(&Message::Client(action, id).encode());
                Reply::Integer(answers.await.contains(&message::encode_done(true)).into())
            }
            Asked::Clients(query) => query.carry_out(self.core.store()).await,
            Asked::Broadcast(message) => {
                self.core.store().broadcast(&message).await;
                Reply::Ok
            }
            Asked::Events(then) => {
                if let Some(subscribed) = self.core.store().subscribing() {
                    subscribed.await;
                }
                match *then {
                    Ok(reply) => reply,
                    Err(asked) => Box::pin(self.ask(asked)).await,
                }
            }
            Asked::Exec(exec) => Box::pin(exec.carry_out(self)).await,
        }
    }

    async fn administer(&self, mut request: crate::AdminRequest) -> Result<String, String> {
        let store = self.core.store();
        // Otherwise the request is refused.
        if let crate::AdminRequest::ShardResize { slot_bytes, .. } = &mut request
            && store.shards() > 0
            && store.format().has(Feature::Resize)
        {
            *slot_bytes = Box::pin(self.core.slot_sizes()).await?;
        }
        (self.shared.links.admin)(request).await
    }

    /// Hands messages to all who listen, on all nodes; how many each has reached.
    pub(crate) async fn publish(&self, publications: &Publications) -> Vec<i64> {
        let (pubsub, store) = (&self.shared.pubsub, self.core.store());
        self.publisher.publish(publications, pubsub, store).await
    }

    /// Serves a connection that was accepted, or tells its client why not.
    pub(crate) fn start(
        self: &Rc<Self>,
        accepted: Accepted,
        number: usize,
        permit: OwnedSemaphorePermit,
    ) {
        self.stats.note_connection();
        let shared = &self.shared;
        let Accepted {
            stream,
            address,
            local_address,
            descriptor,
        } = accepted;
        let stream = match stream.attach() {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, "cannot register a client's socket"),
        };
        let is_local =
            address.ip().to_canonical().is_loopback() || address.ip() == local_address.ip();
        if shared.config.protected && !is_local && !shared.needs_password() {
            return self.refuse(stream, DENIED, permit);
        }
        let most = shared.max_clients();
        let Some(client) =
            shared
                .clients
                .add(address, local_address, descriptor, shared.now(), most)
        else {
            return self.refuse(stream, b"-ERR max number of clients reached\r\n", permit);
        };
        let mut session = Session::new(Arc::clone(shared), client, Arc::clone(&self.stats));
        session.detect_origin();
        session.detect_cluster_port();
        if stream.is_encrypted() {
            session.client().note_encrypted();
            tokio::task::spawn_local(Rc::clone(self).serve_tls(stream, number, session));
        } else {
            self.serve(Connection::new(stream, number, session));
        }
    }

    /// During its handshake, the client already counts against `maxclients` and can be killed.
    async fn serve_tls(self: Rc<Self>, mut stream: Stream, number: usize, session: Session) {
        let client = session.client();
        tokio::select! {
            biased;
            () = client.killed() => {}
            outcome = stream.handshake(&self.handshake_turn) => match outcome {
                Ok(()) => return self.serve(Connection::new(stream, number, session)),
                Err(error) => self.shared.audit.handshake_failed(client.address(), &error),
            },
        }
        self.shared.clients.remove(client.id());
    }

    /// `permit` accounts for the open file. A TLS client may stall, so it must not hold one of the listener's.
    fn refuse(
        self: &Rc<Self>,
        stream: Stream,
        why: &'static [u8],
        mut permit: OwnedSemaphorePermit,
    ) {
        self.stats.note_rejected();
        if stream.is_encrypted() {
            let Ok(own) = Arc::clone(&self.shared.tls_refusals).try_acquire_owned() else {
                return;
            };
            permit = own;
        }
        let core = Rc::clone(self);
        tokio::task::spawn_local(async move {
            if let Err(error) = stream.refuse(why, &core.handshake_turn).await {
                tracing::debug!(%error, "cannot send a refused client the reason");
            }
            drop(permit);
        });
    }

    /// Serves a connection that another core served before.
    pub(crate) fn take_over(self: &Rc<Self>, moving: Moving) {
        let id = moving.client_id();
        match moving.arrive(Arc::clone(&self.stats)) {
            Ok(connection) => self.serve(connection),
            Err(error) => {
                tracing::warn!(client = id, %error, "lost a client while moving it to another thread");
                self.shared.clients.remove(id);
            }
        }
    }

    fn serve(self: &Rc<Self>, connection: Connection) {
        let core = Rc::clone(self);
        tokio::task::spawn_local(async move {
            let id = connection.client_id();
            let moved = match connection.serve(&core).await {
                None => false,
                Some(moving) => {
                    let target = &core.cores[core.shared.placement.core_of(moving.number())];
                    // The other end goes only when the node stops.
                    target.send(Arrival::Moved(Box::new(moving))).is_ok()
                }
            };
            if !moved {
                core.shared.clients.remove(id);
            }
        });
    }

    /// Whether another core is to serve the connection of that number.
    pub(crate) fn is_moved(&self, number: usize) -> bool {
        self.shared.placement.core_of(number) != self.core.index()
    }
}

/// Whoever attacks must not fill the log as well.
const ATTACK_TOLD_EVERY_MS: u64 = 60_000;

const DENIED: &[u8] = b"-DENIED Piccolo is in protected mode: it listens on a non-loopback address without a password, so it accepts \
    only local clients. Set redis.password, or set redis.bind_host to 127.0.0.1.\r\n";

/// So many TLS clients at a time get a handshake only to learn why they are refused. Further ones are disconnected.
const TLS_REFUSALS_MAX: usize = 8;
