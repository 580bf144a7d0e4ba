//! The HTTP side of a node. It runs on a thread of its own, so that probes are answered however busy the cores are. That thread
//! also runs single reads of one key, as the server's side core.
//!
//! A request for data passes through:
//! 1. `listener`: TLS, and the limits on connections and headers;
//! 2. `origin`: the `Host` and `Origin` checks that keep other web pages out;
//! 3. `login`: the `Authorization` header opens a [`server::LocalClient`];
//! 4. `api`: JSON becomes RESP, which that client runs like any connection, and the replies become JSON.
//!
//! This crate decides no permissions and executes no commands. `probes` and the files of `dashboard` skip steps 2 to 4.

mod api;
mod dashboard;
mod failure;
mod history;
mod listener;
mod login;
mod metrics;
mod origin;
mod probes;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use server::Server;
use tokio::runtime::{LocalOptions, LocalRuntime};
use tokio::sync::{Semaphore, watch};

use history::Dashboard;
pub use history::History;

/// The settings of the HTTP listener.
pub struct Config {
    /// Further connections wait in the listen backlog.
    pub max_connections: usize,
    /// The names that `Host` may carry, besides `localhost` and IP addresses; `*` allows all.
    pub allowed_hosts: Vec<String>,
    /// The origins of other web pages that may call the API.
    pub allowed_origins: Vec<String>,
    /// Whether `/metrics` needs the permission to run `INFO`.
    pub metrics_auth: bool,
    /// The node's certificates, whichever ports use them.
    pub certificates: Option<tls::Certificates>,
    /// Whether this port uses them.
    pub tls: bool,
    /// Turns true once the node knows its users and passwords. No login succeeds before.
    pub accepts_clients: watch::Receiver<bool>,
}

/// What all requests share.
struct App {
    config: Config,
    server: Server,
    /// One permit per API request or subscription. There are fewer than connections, so that probes get through.
    requests: Arc<Semaphore>,
    /// One permit per byte of the request bodies in memory.
    body_bytes: Semaphore,
    /// The bytes of large replies, until they are sent.
    reply_bytes: Arc<AtomicUsize>,
    responses: metrics::Responses,
    history: History,
    stop: Stop,
}

/// Ends the connections of a server. Each of them holds a receiver.
#[derive(Clone, Default)]
pub struct Stop(tokio::sync::watch::Sender<bool>);

impl Stop {
    /// Closes each connection after its response in flight, and waits for that.
    pub async fn finish_responses(&self) {
        self.0.send_replace(true);
        self.0.closed().await;
    }
}

/// Serves bound, non-blocking listeners until the process ends.
///
/// # Errors
/// The thread or its runtime could not be created.
///
/// # Panics
/// If [`Config::tls`] is set without certificates.
pub fn start(
    listeners: Vec<TcpListener>,
    config: Config,
    server: Server,
    history: History,
    stop: Stop,
) -> io::Result<()> {
    assert!(
        !config.tls || config.certificates.is_some(),
        "HTTPS needs a certificate"
    );
    let bound = listeners.iter().map(TcpListener::local_addr);
    let (bound, facts) = (bound.collect::<io::Result<Vec<_>>>()?, server.facts());
    let own = Dashboard::new(&facts.node_name, &facts.peer_address, &bound, config.tls);
    history.announce(own);
    let app = Arc::new(App {
        requests: Arc::new(Semaphore::new(config.max_connections * 3 / 4)),
        body_bytes: Semaphore::new(api::ALL_BODIES_BYTES),
        reply_bytes: Arc::default(),
        responses: metrics::Responses::default(),
        history,
        stop,
        config,
        server,
    });
    let (report, started) = std::sync::mpsc::sync_channel(1);
    let serve = move || match new_runtime(listeners) {
        Ok((runtime, listeners)) => runtime.block_on(async {
            app.server.start_side_core();
            drop(report.send(Ok(())));
            listener::run(listeners, routes(&app), app).await;
        }),
        Err(error) => drop(report.send(Err(error))),
    };
    std::thread::Builder::new()
        .name("http".into())
        .spawn(serve)?;
    started.recv().expect("a panic ends the process")
}

/// Creates the runtime of the calling thread, and registers the listeners with it.
fn new_runtime(
    listeners: Vec<TcpListener>,
) -> io::Result<(LocalRuntime, Vec<tokio::net::TcpListener>)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("http-worker")
        .max_blocking_threads(1)
        .build_local(LocalOptions::default())?;
    let listeners = {
        let _entered = runtime.enter();
        let listeners = listeners.into_iter().map(tokio::net::TcpListener::from_std);
        listeners.collect::<io::Result<_>>()?
    };
    Ok((runtime, listeners))
}

/// A new path outside `/dashboard/` must also be listed in [`is_routed`].
fn routes(app: &Arc<App>) -> Router {
    let check_origin = from_fn_with_state(Arc::clone(app), origin::check);
    Router::new()
        .route("/metrics", get(metrics::scrape))
        .route("/dashboard/login", get(login::need))
        .route("/dashboard/history", get(history::of_node))
        .route("/dashboard/cluster", get(history::of_cluster))
        .route("/dashboard/others", get(history::other_dashboards))
        .route(api::save::PATH, post(api::serve))
        .route(api::save::DIGEST_PATH, post(api::serve))
        .route("/", any(api::serve))
        .fallback(api::serve)
        .layer(check_origin)
        .route("/", get(dashboard::index))
        .route("/dashboard/{*file}", get(dashboard::file))
        .route("/livez", get(probes::live))
        .route("/readyz", get(probes::ready))
        .route("/servez", get(probes::serving))
        .with_state(Arc::clone(app))
}

/// Whether [`routes`] may have another handler than the data API. Other requests skip the router, which costs more than most commands.
fn is_routed(request: &Request) -> bool {
    match request.uri().path() {
        "/" => request.method() != Method::POST,
        "/metrics" | "/livez" | "/readyz" | "/servez" => true,
        path => path.starts_with("/dashboard/"),
    }
}

/// Serves a request. Counts each response, and keeps browsers from caching, sniffing or framing it.
async fn respond(app: Arc<App>, routes: Router, request: Request) -> Response {
    let mut response = if is_routed(&request) {
        let Ok(response) = TowerToHyperService::new(routes).call(request).await;
        response
    } else {
        let serve = |request| api::serve(State(Arc::clone(&app)), request);
        origin::guard(&app, request, serve).await.into_response()
    };
    app.responses.count(response.status());
    let headers = response.headers_mut();
    headers.insert(
        header::CACHE_CONTROL,
        const { HeaderValue::from_static("no-store") },
    );
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        const { HeaderValue::from_static(dashboard::POLICY) },
    );
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        const { HeaderValue::from_static("nosniff") },
    );
    response
}

impl App {
    /// Reads the server's statistics off this thread: they take keyspace locks, which a long write may hold.
    async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Server) -> T + Send + 'static,
    ) -> T {
        let server = self.server.clone();
        let reading = tokio::task::spawn_blocking(move || read(&server));
        reading.await.expect("a panic ends the process")
    }
}
