//! What clients may do while the node loads its data.
//!
//! Handshakes work, so that a client library can connect, poll `INFO` for `loading:0` and keep its connection. Users and
//! passwords are those of the stored cluster map; if the log turns out to have newer ones, all clients are disconnected.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};

use commands::{Reply, Traits};
use tokio::sync::Notify;

use crate::session::handlers;

/// Client libraries know the first word, and try again.
pub(crate) const LOADING: Reply<'static> = Reply::Error(Cow::Borrowed(
    "LOADING the node is loading its data, try again soon",
));

/// Whether the node is loading.
#[derive(Default)]
pub(crate) struct Loading {
    is_on: AtomicBool,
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

    /// Waits until the node is not loading.
    pub(crate) async fn over(&self) {
        // Registered before the check, so that the end is not missed.
        let changed = self.changed.notified();
        if self.is_on() {
            changed.await;
        }
    }
}

/// Whether a call waits for the end of the load.
#[cold]
pub(crate) fn delays(args: &[&[u8]]) -> bool {
    let command = args.first().and_then(|name| handlers::by_name(name));
    command.is_some_and(|command| {
        let called = command.spec.called(args).unwrap_or(&command.spec);
        command.spec.has(Traits::AWAITS_LOAD) && !called.has(Traits::RUNS_WHILE_LOADING)
    })
}
