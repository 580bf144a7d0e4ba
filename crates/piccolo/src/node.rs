//! The wiring of a node.
//!
//! A node starts in this order, and each step is there before the next one needs it:
//!
//! 1. the log, from the configuration (`logging.rs`, before this module);
//! 2. the peer port, because it names the folder (`bind.rs`);
//! 3. the folder `node-<peer port>` (`folder.rs`), locked, and the identity in it, with the next incarnation on disk
//!    before anything is said to anybody; a copy of a running node's folder ends here;
//! 4. the port for clients, because other nodes are told where it is; nobody is let in yet;
//! 5. the cores, which serve clients: the first on the main thread, the others on threads of their own;
//! 6. recovery of what the node held, which logs its progress; if it takes long, clients can connect meanwhile (`loading.rs`);
//! 7. the peers: accepting and dialling;
//! 8. steering: founding or joining where there is no cluster, and from then on what
//!    concerns the node as a whole;
//! 9. on a new node, the data of a Redis in its directory (`redis_files.rs`);
//! 10. the line "ready to serve", with the command that talks to it, once the node votes where it is needed.
//!
//! To stop, it hands over what it leads, then ends the cores, the log and the peers.

use std::fs;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow};
use base::{Clock, NodeId};
use runtime::{Core, Helm, Steering, Store, SystemClock};
use server::{Arrivals, Links, Loader, NodeFacts, Server};
use tokio::runtime::{LocalOptions, LocalRuntime};
use tokio::sync::watch;
use tracing::{error, info, warn};
use wal::{DataDir, Identity};

use crate::bind::{self, Listener};
use crate::client_ports::ClientPorts;
use crate::config::{Config, Fsync, Reads};
use crate::folder::{self, Folder};
use crate::http;
use crate::links;
use crate::loading::Admission;
use crate::logging::{self, Output};
use crate::pid_file::PidFile;
use crate::redis_files::RedisFiles;
use crate::security::{self, Warnings};
use crate::signals::Stop;
use crate::systemd::{self, State};

/// So long clients of a node without a cluster wait at the port, in case it founds one, before they are
/// told that there is none.
const PATIENCE: Duration = Duration::from_secs(1);
/// So long others have to take over what this node leads when it stops.
const HAND_OVER: Duration = Duration::from_secs(2);
/// So long clients have to take their last replies when the node stops.
const GOODBYE: Duration = Duration::from_secs(2);
/// Writes in flight get this many election timeouts more, which outlasts a failover.
const GOODBYE_ELECTIONS: u32 = 6;
/// Both together, at most. Docker kills a container after 10 s.
const GOODBYE_MAX: Duration = Duration::from_secs(8);

/// Runs a node until `stop` says so, on that many threads or one for each processor.
///
/// # Errors
/// Whatever keeps the node from starting or from going on, told in full.
pub(crate) fn run(
    mut config: Config,
    certificates: Option<&tls::Certificates>,
    archive: Option<backup_store::Store>,
    threads: Option<NonZeroUsize>,
    config_file: String,
    stop: Stop,
) -> anyhow::Result<()> {
    let threads = match threads {
        Some(threads) => threads,
        None => thread::available_parallelism().context("cannot determine the number of CPUs")?,
    };
    let started = SystemClock.now();
    if crate::tiering::settings(&config)?
        .disk_limit_bytes
        .is_some()
    {
        let writers = 2 * u64::from(config.cluster.shards);
        server::reserve_files(runtime::tiering::OPEN_FILES as u64 + writers);
    }
    let allowed = server::allow_clients(config.redis.max_clients, threads.get());
    if allowed < config.redis.max_clients {
        warn!(
            "the open file limit is too low for redis.max_clients = {}: accepting at most {allowed} clients; \
             raise it (ulimit -n)",
            config.redis.max_clients
        );
        config.redis.max_clients = allowed;
    }
    if let Some(certificates) = certificates {
        certificates.watch().context("cannot watch the TLS files")?;
    }
    let wanted_port = config.discovery.bind_port;
    let (peer_listener, peer_address, folder, identity) = loop {
        let (listener, address) = bind::bind(
            Listener::Peer,
            &config.discovery.bind_host,
            &mut config.discovery.bind_port,
            config.node.strict_ports,
        )?;
        match folder::open(&config, wanted_port, address)? {
            Folder::Opened(folder, identity) => break (listener, address, folder, identity),
            Folder::Held(path) => {
                // Another node may want the port that this one has taken in its place.
                drop(listener);
                folder::outlast(&path)?;
                config.discovery.bind_port = wanted_port;
            }
        }
    };
    if config.standalone().is_some() {
        config.isolate(peer_address, format!("{:016x}{:016x}", draw(), draw()));
    }
    // It stays locked for as long as the port is taken.
    let folder = Arc::new(folder);
    let node_name = config.node_name(peer_address);
    info!(
        node_id = %identity.node,
        incarnation = identity.incarnation.0,
        name = node_name,
        folder = %folder.path().display(),
        threads,
        "this node"
    );

    let runtime = new_runtime()?;
    let (mut peer_config, local) =
        peer_settings(&config, certificates, &identity, &node_name, peer_address);
    if config.standalone().is_none() {
        runtime.block_on(folder::refuse_copy(
            &folder,
            &peer_config,
            &local,
            (&peer_listener, peer_address),
        ))?;
    }

    let (client_ports, ports) = ClientPorts::bind(&mut config, certificates)?;
    let redis_address = client_ports.address;
    let (http_listeners, http_address) = http::bind(&mut config)?.unzip();
    let _pid_file = config.node.pid_file.as_deref().and_then(PidFile::create);
    let redis_files = RedisFiles::find(&config, &folder, &identity, threads.get())?;
    let (failed, failure) = watch::channel(None);
    let store = Store::new(store_config(&config, identity.node, threads)?);
    if let Some((objects, url)) = archive.zip(config.backup.url.clone()) {
        let interval = Duration::from_secs(config.backup.interval_seconds.into());
        store.set_archive(objects, url, config.backup.retention_hours, interval);
    }
    let advertised = config.advertise(peer_address);
    if client_ports.is_exposed && config.redis.password.is_none() {
        let effect = match config.redis.protected_mode {
            true => "protected mode: redis.password is not set, so only local clients are accepted",
            false => {
                "protected mode is off and redis.password is not set, so anyone who can reach the port has full access"
            }
        };
        warn!(address = %redis_address, "{effect}");
    }
    let facts = NodeFacts {
        version: env!("CARGO_PKG_VERSION"),
        node_id: identity.node,
        node_name: node_name.clone(),
        run_id: identity.run.to_string(),
        peer_address: advertised.to_string(),
        redis_address,
        tls_address: client_ports.tls_address,
        sentinel: client_ports.sentinel_facts(&config, &advertised),
        unix_socket: client_ports.unix_socket.clone(),
        http_address,
        config_file,
        log_file: (config.log.file.as_ref()).map_or(String::new(), |it| it.display().to_string()),
        started,
    };
    let linked = Arc::default();
    let warnings = Warnings::new(
        &config,
        peer_address,
        certificates.cloned(),
        Arc::clone(&store),
    );
    let links = links::to(&linked, warnings, stop.clone());
    let server = new_server(&config, facts, &store, client_ports.is_exposed, links);
    peer_config.keyring = Some(security::peer_keyring(
        &config,
        server.clone(),
        Arc::clone(&store),
    ));
    let (end_cores, end) = watch::channel(false);
    let (admission, opened) = Admission::new(server.clone(), Arc::clone(&store));
    if redis_files.is_some() {
        server.expect_import();
    }
    let history = web::History::start(server.clone()).context("cannot start sampling the load")?;
    let http_stop = web::Stop::default();
    if let Some(listeners) = http_listeners {
        let settings = http::settings(&config, &advertised, certificates, &opened, threads.get());
        web::start(
            listeners,
            settings,
            server.clone(),
            history,
            http_stop.clone(),
        )
        .context("cannot start the HTTP server")?;
    }
    let (listener, arrivals) = server::Listener::new(ports, store.cores());
    let redis_files = redis_files.map(|files| (files, listener.loader()));
    let (first_core, cores) = start_cores(&store, &server, listener, arrivals, &opened, &end)?;

    let serving = runtime.spawn_local(first_core.serve());
    let load = {
        let control = control_config(&config, &identity, &node_name, peer_address, redis_address);
        let (store, folder) = (Arc::clone(&store), Arc::clone(&folder));
        let on_failure = move |failure: &str| drop(failed.send_replace(Some(failure.to_owned())));
        move || Steering::start(store, folder, identity, control, on_failure)
    };
    systemd::notify(State::Loading);
    let (steering, helm) = runtime.block_on(admission.load(stop.clone(), load))??;
    helm.hold_joins(redis_files.is_some());
    let peers = {
        let _entered = runtime.enter();
        let (listener, store) = (
            tokio::net::TcpListener::from_std(peer_listener)?,
            Arc::clone(&store),
        );
        peer::start(peer_config, local, listener, move |event| {
            store.on_peer_event(event);
        })?
    };
    store.set_peers(peers.clone());
    linked.get_or_init(|| (peers.clone(), helm.clone()));

    let stopping = note_stopping(stop.clone(), Arc::clone(&folder));
    let outcome = runtime.block_on(async {
        tokio::spawn(stopping);
        let ticks = tokio::spawn(tick(Arc::clone(&store), config.cluster.heartbeat / 2));
        let steered = steering.run(peers.clone(), config.cluster.heartbeat);
        let (mut steered, mut failed) = (pin!(steered), pin!(failure_of(failure)));
        let outcome = tokio::select! {
            outcome = live(&config, (&store, &server, &helm), &client_ports, &admission, redis_files, stop) => outcome,
            reason = &mut steered => Err(reason.into()),
            failure = &mut failed => return Err(anyhow!(failure)),
        };
        // The last requests of clients still need ticks, and news of leaders.
        end_cores.send_replace(true);
        let answered = async {
            serving.await?;
            tokio::time::timeout(GOODBYE, http_stop.finish_responses()).await.ok();
            tokio::task::spawn_blocking(|| join(cores)).await?
        };
        let outcome = tokio::select! {
            answered = answered => outcome.and(answered),
            reason = steered, if outcome.is_ok() => Err(reason.into()),
            failure = failed => Err(anyhow!(failure)),
        };
        ticks.abort();
        outcome
    });
    // After a failure there is nothing to put in order: what was acknowledged is on disk.
    if let Err(failure) = outcome {
        // Nor is there time to wait for whoever resolves a name.
        runtime.shutdown_background();
        return Err(failure);
    }
    info!("syncing the log");
    store.stop();
    runtime.block_on(peers.shutdown());
    runtime.shutdown_background();
    info!("stopped");
    Ok(())
}

/// Whoever starts this node again at once is to wait for its end.
async fn note_stopping(mut stop: Stop, folder: Arc<DataDir>) {
    if stop.wait_for(Option::is_some).await.is_ok()
        && let Ok(Err(error)) = tokio::task::spawn_blocking(move || folder.note_stopping()).await
    {
        warn!(%error, "cannot record the shutdown; an immediate restart may start a second node instead of waiting for this one");
    }
}

/// Opens the door to clients once they can be served or told why not, says that the node is ready, and
/// waits for the signal to stop. Then others take over what this node leads.
async fn live(
    config: &Config,
    (store, server, helm): (&Store, &Server, &Helm),
    ports: &ClientPorts,
    admission: &Admission,
    redis_files: Option<(RedisFiles, Loader)>,
    mut stop: Stop,
) -> anyhow::Result<()> {
    systemd::notify(State::Joining);
    let mut patience = pin!(tokio::time::sleep(PATIENCE));
    let (mut view, may_load) = (helm.view(), redis_files.is_some());
    let ready = async {
        view.wait_for(|view| view.is_ready)
            .await
            .context("the cluster control task has stopped")?;
        store.serving().await;
        server.settings_initialized().await;
        if let Some((files, loader)) = redis_files {
            if view.borrow().members == 1 {
                systemd::notify(State::Loading);
                admission.accept();
                files.load(loader).await?;
            } else {
                files.report(config, &ports.cli_address())?;
            }
            helm.hold_joins(false);
        }
        anyhow::Ok(())
    };
    let mut ready = pin!(ready);
    // A standalone node waits for no other, and serves only once its directives are in force.
    let (mut is_ready, mut has_waited) = (false, config.standalone().is_some());
    loop {
        tokio::select! {
            outcome = &mut ready, if !is_ready => {
                outcome?;
                is_ready = true;
                admission.open();
                tokio::spawn(systemd::notify_when_ready(server.clone()));
                info!("ready to serve: {}", ports.redis_cli());
                if config.redis_start.is_some() {
                    // Test fixtures wait for Redis's line.
                    logging::print(Output::Stdout, "* Ready to accept connections");
                    if config.log.file.is_some() {
                        info!("Ready to accept connections");
                    }
                }
            }
            () = &mut patience, if !has_waited => {
                has_waited = true;
                if may_load {
                    admission.accept();
                } else {
                    admission.open();
                }
            }
            signal = stop.wait_for(Option::is_some) => {
                signal.context("the signal handler has stopped")?;
                break;
            }
        }
    }
    systemd::notify(State::Stopping);
    let hand_over = tokio::time::timeout(HAND_OVER, store.hand_over());
    if tokio::join!(hand_over, server.drain()).0.is_err() {
        warn!("leadership transfer timed out; the remaining shards will elect new leaders");
    }
    Ok(())
}

async fn failure_of(mut failure: watch::Receiver<Option<String>>) -> String {
    match failure.wait_for(Option::is_some).await {
        Ok(failure) => failure.clone().unwrap_or_default(),
        // The node that could fail is gone, so it cannot fail any more.
        Err(_) => std::future::pending().await,
    }
}

async fn tick(store: Arc<Store>, period: Duration) {
    let mut ticks = runtime::ticks(period);
    loop {
        store.tick();
        ticks.tick().await;
    }
}

fn store_config(
    config: &Config,
    node: NodeId,
    threads: NonZeroUsize,
) -> anyhow::Result<runtime::Config> {
    // A request is copied several times on its way.
    let cap = runtime::MemoryLimit::detect(threads.get()).map_or(u64::MAX, |it| it.bytes / 4);
    Ok(runtime::Config {
        cores: threads.get(),
        fsync: match config.storage.fsync {
            Fsync::Always => runtime::Fsync::Always,
            Fsync::Everysec => runtime::Fsync::EverySec,
            Fsync::Never => runtime::Fsync::Never,
        },
        segment_size_bytes: config.storage.segment_size.bytes(),
        snapshot_every_bytes: config.storage.snapshot_every.map(|size| size.bytes()),
        node,
        heartbeat: config.cluster.heartbeat,
        election: config.cluster.election,
        patience: config.cluster.patience,
        lease: config.cluster.reads == Reads::Lease,
        forward_limit_bytes: config.cluster.request_limit.bytes().min(cap) as usize,
        catch_up_bytes: config.transfer.catch_up_log.bytes() as usize,
        transfer: runtime::TransferSettings {
            window: (config.transfer.window.bytes()
                / u64::from(runtime::TransferSettings::CHUNK_BYTES_MAX))
                as usize,
            bytes_per_second: config.transfer.rate_limit.map_or(0, |rate| rate.bytes()),
            ..runtime::TransferSettings::default()
        },
        tiering: crate::tiering::settings(config)?,
        random_seed: draw(),
    })
}

fn control_config(
    config: &Config,
    identity: &Identity,
    name: &str,
    peer: SocketAddr,
    redis: SocketAddr,
) -> runtime::ControlConfig {
    let advertised = config.advertise(peer);
    runtime::ControlConfig {
        local: runtime::Founder {
            node: identity.node,
            incarnation: identity.incarnation,
            lineage: identity.lineage,
            name: name.to_owned(),
            address: advertised.to_string(),
            redis: config.advertise_redis(redis, &advertised),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            formats: runtime::FORMATS,
            zone: config.node.zone.clone(),
        },
        hosts: config
            .discovery
            .hosts
            .iter()
            .map(ToString::to_string)
            .collect(),
        shards: config.cluster.shards,
        replicas: config.cluster.replicas,
        down_after: config.cluster.down_after,
        verify_interval: config.cluster.verify_interval,
        election: config.cluster.election,
        listens_first: listens_first(config, peer),
        places_libraries: config.redis.cluster_port.is_none(),
        seed: draw(),
        key: runtime::ClusterKey {
            bytes: security::random_key(),
        },
    }
}

/// How long a node that would found a cluster alone waits for one that knows its address: it may have lost its disk. Who tries
/// a first node on one machine need not wait.
fn listens_first(config: &Config, peer: SocketAddr) -> Duration {
    let own = config.node_dir(peer);
    let nodes_beside = fs::read_dir(&config.node.data_dir)
        .into_iter()
        .flatten()
        .flatten()
        .any(|entry| entry.path() != own && entry.path().is_dir());
    if config.standalone().is_some() || peer.ip().is_loopback() && !nodes_beside {
        Duration::ZERO
    } else {
        runtime::ControlConfig::LISTENING
    }
}

fn peer_settings(
    config: &Config,
    certificates: Option<&tls::Certificates>,
    identity: &Identity,
    name: &str,
    address: SocketAddr,
) -> (peer::Config, peer::LocalNode) {
    let settings = peer::Config {
        hosts: config.discovery.hosts.clone(),
        heartbeat: config.cluster.heartbeat,
        secret: security::peer_secret(config),
        keyring: None,
        tls: security::peer_tls(config, certificates),
    };
    let local = peer::LocalNode {
        node_id: identity.node,
        run_nonce: draw(),
        incarnation: identity.incarnation,
        lineage: identity.lineage,
        cluster_id: identity.cluster,
        name: name.to_owned(),
        advertised: config.advertise(address),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    (settings, local)
}

fn new_server(
    config: &Config,
    facts: NodeFacts,
    store: &Arc<Store>,
    is_exposed: bool,
    links: Links,
) -> Server {
    let password = config.redis.password.as_ref().map(|it| it.reveal());
    let settings = server::Config {
        max_clients: config.redis.max_clients as usize,
        password: password.map(str::to_owned),
        protected: is_exposed && config.redis.protected_mode,
        io_uring: config.redis.io_uring,
        query_limit_bytes: config.redis.query_buffer_limit.bytes() as usize,
        output_limit_bytes: config.redis.output_buffer_limit.bytes() as usize,
        pubsub_limit_bytes: config.redis.pubsub_buffer_limit.bytes() as usize,
        process_bytes: runtime::MemoryLimit::detect(store.cores())
            .map_or(0, |limit| limit.bytes as usize),
        initial_settings: server::InitialSettings::new(
            config.settings.clone(),
            password.filter(|_| config.redis.reset_password),
            config.standalone().map(|it| it.settings.clone()),
        ),
    };
    Server::new(settings, facts, Arc::clone(store), links)
}

/// The runtime of a thread that serves clients.
fn new_runtime() -> std::io::Result<LocalRuntime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
}

/// The first core, which is the main thread's, and the threads of the others. They end when `end` turns
/// true and their clients have their replies.
fn start_cores(
    store: &Arc<Store>,
    server: &Server,
    listener: server::Listener,
    arrivals: Vec<Arrivals>,
    opened: &watch::Receiver<bool>,
    end: &watch::Receiver<bool>,
) -> anyhow::Result<(ServingCore, Vec<JoinHandle<anyhow::Result<()>>>)> {
    let mut listener = Some(listener);
    let cores = arrivals.into_iter().enumerate();
    let mut cores = cores.map(|(index, arrivals)| ServingCore {
        index,
        store: Arc::clone(store),
        server: server.clone(),
        listener: listener.take(),
        arrivals,
        opened: opened.clone(),
        end: end.clone(),
    });
    let first = cores
        .next()
        .context("a node needs at least one worker thread")?;
    let mut threads = Vec::new();
    for core in cores {
        let thread = thread::Builder::new()
            .name(format!("core-{}", core.index))
            .spawn(|| {
                new_runtime()?.block_on(core.serve());
                Ok(())
            });
        threads.push(thread.context("cannot start a thread")?);
    }
    Ok((first, threads))
}

struct ServingCore {
    index: usize,
    store: Arc<Store>,
    server: Server,
    /// The first core accepts for all.
    listener: Option<server::Listener>,
    /// Turns true when clients may be let in; until then they wait at the port.
    opened: watch::Receiver<bool>,
    arrivals: Arrivals,
    end: watch::Receiver<bool>,
}

impl ServingCore {
    async fn serve(mut self) {
        let (core, server) = (Core::new(self.index, self.store), self.server);
        server::start_turns(&core);
        let listening = self.listener.map(|listener| {
            let server = server.clone();
            tokio::task::spawn_local(async move {
                // An error means that the node is gone, and the end comes anyway.
                drop(self.opened.wait_for(|opened| *opened).await);
                if let Err(error) = listener.run(&server).await {
                    error!(%error, "the client listener has stopped");
                }
            })
        });
        let serving = server::serve(self.arrivals, std::rc::Rc::clone(&core), server.clone());
        let serving = tokio::task::spawn_local(serving);
        // An error means that the node is gone, which is an end as well.
        drop(self.end.wait_for(|end| *end).await);
        if let Some(listening) = listening {
            listening.abort();
        }
        serving.abort();
        server.hang_up();
        let answered = async { tokio::join!(server.emptied(), core.finish_batches()) };
        let timeout = GOODBYE + GOODBYE_ELECTIONS * core.store().config().election;
        if tokio::time::timeout(timeout.min(GOODBYE_MAX), answered)
            .await
            .is_err()
        {
            warn!(
                clients = server.connected(),
                "some clients did not read their last replies"
            );
        }
    }
}

fn join(threads: Vec<JoinHandle<anyhow::Result<()>>>) -> anyhow::Result<()> {
    for thread in threads {
        match thread.join() {
            Ok(outcome) => outcome?,
            Err(_) => return Err(anyhow!("a worker thread panicked")),
        }
    }
    Ok(())
}

/// A random number that is not 0.
pub(crate) fn draw() -> u64 {
    loop {
        let number = getrandom::u64().expect("the system gives random numbers");
        if number != 0 {
            return number;
        }
    }
}
