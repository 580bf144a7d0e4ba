//! When clients are accepted. Most starts are short, and clients wait at the port until they can be served. During a long
//! one they are accepted early and see that the node is loading.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use runtime::Store;
use server::Server;
use tokio::sync::{oneshot, watch};

use crate::signals::Stop;

/// So long clients wait at the port for the end of the load.
const QUIET: Duration = Duration::from_secs(1);
/// The loading thread outlives the load by this much.
const LINGER: Duration = Duration::from_secs(3);

/// See the module.
pub(crate) struct Admission {
    server: Server,
    store: Arc<Store>,
    accepting: watch::Sender<bool>,
}

impl Admission {
    /// Marks the server as loading. The receiver turns true when the listener is to accept clients.
    pub(crate) fn new(server: Server, store: Arc<Store>) -> (Admission, watch::Receiver<bool>) {
        server.set_loading(true);
        let (accepting, accepts) = watch::channel(false);
        (
            Admission {
                server,
                store,
                accepting,
            },
            accepts,
        )
    }

    /// Runs `load` on a thread of its own. A signal during a long load ends the process, which is as safe as `kill -9`.
    ///
    /// # Errors
    /// The thread could not be started, or has panicked.
    pub(crate) async fn load<T: Send + 'static>(
        &self,
        mut stop: Stop,
        load: impl FnOnce() -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let (done, loaded) = oneshot::channel();
        let store = Arc::clone(&self.store);
        let work = move || {
            let (loaded, purges) = (load(), store.subscribe_to_purges());
            drop((store, done.send(loaded)));
            // Once it has ended, each new thread adopts a part of its heap. Purges do not visit all that the node starts now.
            purges.serve_for(LINGER);
        };
        std::thread::Builder::new()
            .name("loading".into())
            .spawn(work)
            .context("cannot start a thread")?;
        let stopped = async {
            tokio::time::sleep(QUIET).await;
            // Without its stored map the node knows no passwords until the load ends.
            self.accepting.send_replace(self.store.knows_settings());
            stop.wait_for(Option::is_some).await.is_ok()
        };
        tokio::select! {
            loaded = loaded => loaded.context("the loading thread panicked"),
            true = stopped => {
                tracing::info!("stopped before loading finished");
                crate::logging::flush();
                std::process::exit(0)
            }
        }
    }

    /// Clients can connect from now on, and see that the node is loading.
    pub(crate) fn accept(&self) {
        self.accepting.send_replace(true);
    }

    /// Clients are served from now on.
    pub(crate) fn open(&self) {
        self.server.set_loading(false);
        self.accept();
    }
}
