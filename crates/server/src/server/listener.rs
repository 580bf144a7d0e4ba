//! Accepting clients and spreading them over the cores.

use std::future::poll_fn;
use std::io;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use runtime::Core;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tracing::{debug, info, warn};

use super::{Server, local, messages};
use crate::connection::acceptor::{Acceptor, Arrival, Cores};
use crate::ports::port::{Accepted, Port};
use crate::settings::{Number, initial};
use crate::shared::{CoreServer, Shared};

/// The listener of clients.
#[derive(Debug)]
pub struct Listener {
    ports: Vec<Port>,
    cores: Cores,
}

/// The limit of connections that are accepted but not yet counted against `maxclients`: a burst must not use up the open files.
const UNCOUNTED: usize = 32;

/// The delay after a transient accept error, such as too many open files.
const PAUSE: Duration = Duration::from_millis(100);

/// How often the node checks its clients and samples its metrics.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The connections that come to one core.
#[derive(Debug)]
pub struct Arrivals {
    arrivals: UnboundedReceiver<Arrival>,
    cores: Cores,
}

/// Connects the importer with which a new node loads the data of a Redis. Its connections are served while other clients get
/// `LOADING`. They have no address, so only this process can make one.
#[derive(Debug)]
pub struct Loader(Cores);

impl Loader {
    /// A blocking connection that is logged in as the default user.
    ///
    /// # Errors
    /// The process has too many open files, or the node has stopped.
    pub fn connect(&self) -> io::Result<UnixStream> {
        let (client, served) = UnixStream::pair()?;
        served.set_nonblocking(true)?;
        let sent = self.0[0].send(Arrival::Loader(Accepted::unix(served)));
        sent.or(Err(io::ErrorKind::ConnectionRefused))?;
        Ok(client)
    }
}

impl Listener {
    /// A handle that connects the in-process importer.
    pub fn loader(&self) -> Loader {
        Loader(self.cores.clone())
    }

    /// Takes ownership of the ports. Also returns the [`Arrivals`] to pass to [`serve`] on each core, in core order.
    pub fn new(ports: Vec<Port>, cores: usize) -> (Listener, Vec<Arrivals>) {
        let (cores, receivers): (Cores, Vec<_>) = (0..cores).map(|_| unbounded_channel()).unzip();
        let arrivals = receivers
            .into_iter()
            .map(|arrivals| Arrivals {
                arrivals,
                cores: cores.clone(),
            })
            .collect();
        (Listener { ports, cores }, arrivals)
    }

    /// Accepts connections and hands them to the cores that serve clients, until the cores are gone.
    /// Runs inside a runtime.
    ///
    /// # Errors
    /// A port cannot be registered with the runtime.
    pub async fn run(self, server: &Server) -> io::Result<()> {
        let mut ports = self
            .ports
            .into_iter()
            .map(Port::open)
            .collect::<Result<Vec<_>, _>>()?;
        let mut number = 0;
        // The number of consecutive accept errors.
        let mut failures = 0_u64;
        let uncounted = Arc::new(Semaphore::new(UNCOUNTED));
        loop {
            let permit = Arc::clone(&uncounted).acquire_owned().await;
            let permit = permit.expect("the semaphore is never closed");
            // So that a busy port does not starve the others.
            ports.rotate_left(1);
            let accepted = poll_fn(|context| {
                let keepalive = server
                    .shared
                    .settings
                    .number(Number::TcpKeepalive)
                    .unsigned_abs();
                let mut polls = ports
                    .iter()
                    .map(|port| port.poll_accept(context, keepalive));
                polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
            });
            let accepted = match accepted.await {
                Ok(None) => continue,
                Ok(Some(accepted)) => {
                    if failures > 0 {
                        info!(failures, "accepting clients again");
                        failures = 0;
                    }
                    accepted
                }
                Err(error) => {
                    if failures == 0 {
                        warn!(%error, "cannot accept clients; trying again every {PAUSE:?}");
                    } else {
                        debug!(%error, failures, "still cannot accept clients");
                    }
                    failures += 1;
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
            };
            let core = &self.cores[server.shared.placement.core_of(number)];
            if core.send(Arrival::New(accepted, number, permit)).is_err() {
                return Ok(());
            }
            number = number.wrapping_add(1);
        }
    }
}

/// Starts [`Core::run`] on this thread. It is spawned here to avoid duplicate code: a future is compiled in the crate that polls it, and
/// this crate already contains the code of transactions.
pub fn start_turns(core: &Rc<Core>) {
    tokio::task::spawn_local(Rc::clone(core).run());
}

/// Serves the connections of one core, forever. Runs on that core's thread.
pub async fn serve(arrivals: Arrivals, core: Rc<Core>, server: Server) {
    let Arrivals {
        mut arrivals,
        cores,
    } = arrivals;
    let (index, logins) = (core.index(), server.logins);
    server.shared.placement.note_thread(index);
    let server = CoreServer::new(core, &server.shared);
    // Aborted with this task, when the node stops.
    let mut accepting = tokio::task::JoinSet::new();
    if index == 0 {
        start_tasks(&server);
        accepting.spawn_local(local::accept(Rc::clone(&server), logins));
    }
    let acceptor = Acceptor::new(server, cores);
    while let Some(arrival) = arrivals.recv().await {
        match arrival {
            Arrival::New(accepted, number, permit) => acceptor.start(accepted, number, permit),
            Arrival::Loader(accepted) => acceptor.start_loader(accepted),
            Arrival::Moved(moving) => acceptor.take_over(*moving),
        }
    }
}

/// Starts the tasks that a node needs once.
fn start_tasks(server: &Rc<CoreServer>) {
    fn spawn(server: &Rc<CoreServer>, task: impl AsyncFnOnce(&Shared, &Core) + 'static) {
        let server = Rc::clone(server);
        tokio::task::spawn_local(async move { task(&server.shared, &server.core).await });
    }
    spawn(server, async |shared, _| {
        let changed = |active| shared.store().set_active_cores(active);
        shared.placement.follow_load(changed).await;
    });
    spawn(server, async |shared, _| run_maintenance(shared).await);
    spawn(server, async |shared, _| follow_memory(shared).await);
    spawn(server, async |shared, _| {
        shared.sentinel.run(&shared.clients).await;
    });
    spawn(server, async |shared, core| {
        let logins = &shared.confirmations;
        logins.poll_leader(core.store(), &shared.links).await;
    });
    spawn(server, async |shared, core| {
        shared.password_survey.run(core, &shared.links).await;
    });
    tokio::task::spawn_local(runtime::repair_libraries(Rc::clone(&server.core)));
    let (loading, core) = (Arc::clone(&server.shared.loading), Rc::clone(&server.core));
    tokio::task::spawn_local(async move {
        loading.import_over().await;
        runtime::run_archiver(core).await;
    });
    tokio::task::spawn_local(runtime::run_resizes(Rc::clone(&server.core)));
    tokio::task::spawn_local(runtime::recover_transactions(Rc::clone(&server.core)));
    spawn(server, async |shared, core| {
        initial::initialize(
            &shared.config.initial_settings,
            core,
            &shared.links,
            async || (shared.confirmations.confirm(core.store(), &shared.links)).await,
            &shared.settings,
            &shared.users,
        )
        .await;
    });
}

/// Runs the once-a-second maintenance forever.
async fn run_maintenance(shared: &Shared) {
    loop {
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        shared.audit.renew();
        shared.metrics.memory_used();
        shared.metrics.rates();
        shared.end_idle(shared.coarse_now());
        shared.end_slow_readers();
        shared.limit_tracked_keys();
        shared.pubsub.tick(shared.store());
        shared.key_events.follow_subscribers(&shared.pubsub);
        messages::repeat(shared);
    }
}

/// Reports the resident memory of the process to the accounting of client buffers, which lowers their budget (`maxmemory-clients`) as the
/// process nears its memory limit.
async fn follow_memory(shared: &Shared) {
    let limit = shared.config.process_bytes;
    let report = |resident| shared.clients.memory.note_resident(resident, limit);
    shared.store().watch_memory(limit, report).await;
}
