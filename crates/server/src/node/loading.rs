//! What clients may do while the node loads its data.
//!
//! Handshakes work, so that a client library can connect, poll `INFO` for `loading:0` and keep its connection. Users and
//! passwords are those of the stored cluster map; if the log turns out to have newer ones, all clients are disconnected.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use commands::Reply;
use tokio::sync::Notify;

/// Client libraries know the first word, and try again.
pub(crate) const LOADING: Reply<'static> = Reply::Error(Cow::Borrowed(
    "LOADING the node is loading its data, try again soon",
));

/// Whether the node is loading.
#[derive(Default)]
pub(crate) struct Loading {
    is_on: AtomicBool,
    /// The load may include an import, whose partial data must not become a restore point.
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

    /// As [`Loading::over`] if an import is expected.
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
