//! The HTTP side of a node. It runs on a thread of its own, so that probes are answered however busy the cores are.

mod listener;
mod probes;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use server::Server;

/// The settings of the HTTP listener.
pub struct Config {
    /// Further connections wait in the listen backlog.
    pub max_connections: usize,
}

/// What all requests share.
struct App {
    config: Config,
    server: Server,
}

/// Serves a bound, non-blocking listener until the process ends.
///
/// # Errors
/// The thread or its runtime could not be created.
pub fn start(listener: TcpListener, config: Config, server: Server) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener = {
        let _entered = runtime.enter();
        tokio::net::TcpListener::from_std(listener)?
    };
    let app = Arc::new(App { config, server });
    let serve = move || runtime.block_on(listener::run(listener, routes(&app), app));
    std::thread::Builder::new()
        .name("http".into())
        .spawn(serve)?;
    Ok(())
}

fn routes(app: &Arc<App>) -> Router {
    Router::new()
        .route("/livez", get(probes::live))
        .route("/readyz", get(probes::ready))
        .with_state(Arc::clone(app))
}
