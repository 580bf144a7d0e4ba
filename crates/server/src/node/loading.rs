//! The loading state of a node, in which most commands are refused.
//!
//! Handshakes work, so that a client library can connect, poll `INFO` for `loading:0` and keep its connection. Users and
//! passwords are those of the stored cluster map; if the log turns out to have newer ones, all clients are disconnected.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::Reply;
use tokio::sync::Notify;

/// Client libraries recognize the `LOADING` prefix and retry.
pub(crate) const LOADING: Reply<'static> = Reply::Error(Cow::Borrowed(
    "LOADING the node is loading its data, try again soon",
));

/// Whether the node is loading.
#[derive(Default)]
pub(crate) struct Loading {
    is_on: AtomicBool,
    /// Whether loading may include an import from Redis. The continuous backup then waits for its end, so that it never stores partly
    /// imported data.
    has_import: AtomicBool,
    changed: Notify,
}

impl Loading {
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Release);
        self.changed.notify_waiters();
    }

    pub(crate) fn expect_import(&self) {
        self.has_import.store(true, Ordering::Release);
    }

    /// Waits until the node is not loading, if loading may include an import from Redis. Otherwise returns at once.
    pub(crate) async fn import_over(&self) {
        if self.has_import.load(Ordering::Acquire) {
            self.over().await;
        }
    }

    /// Waits until the node is not loading.
    pub(crate) async fn over(&self) {
        // Registered before the check, so that the end is not missed.
        let changed = self.changed.notified();
        if self.is_on() {
            changed.await;
        }
    }
}
