//! The first step of a shutdown: blocking pops get no further elements, and all other commands still run.
//!
//! Connections stay open for a while because of job queues: after popping a job, an application's worker sends further commands to record
//! or acknowledge it, and may lose the job if these fail.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use base::Clock;
use runtime::SystemClock;

use super::Clients;

/// How long connections stay open after the last pop.
const GRACE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(crate) struct Draining {
    has_begun: AtomicBool,
    /// The end of the grace period, on the monotonic clock.
    until_ms: AtomicU64,
}

impl Draining {
    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::SeqCst)
    }

    /// Restarts the grace period. Call it when a blocking pop has returned an element, or when a batch contains a pop that may have.
    pub(crate) fn note_pop(&self) {
        let until = SystemClock.monotonic() + GRACE;
        self.until_ms
            .store(until.as_millis() as u64, Ordering::SeqCst);
    }
}

impl Clients {
    /// Withdraws all blocking pops, and waits for the end of the grace period. A pop in flight can double the wait.
    pub(crate) async fn drain(&self) {
        self.draining.has_begun.store(true, Ordering::SeqCst);
        let popping = || self.list().into_iter().filter(|it| it.blocked_call.pops());
        popping().for_each(|client| client.blocked_call.withdraw());
        let until = || Duration::from_millis(self.draining.until_ms.load(Ordering::SeqCst));
        let drained = async {
            while popping().next().is_some() || self.len() > 0 && SystemClock.monotonic() < until()
            {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::time::timeout(2 * GRACE, drained).await.ok();
    }
}
