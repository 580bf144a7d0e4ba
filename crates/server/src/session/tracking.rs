//! The session's part of `CLIENT TRACKING`: records the keys that its commands read.
//! [`crate::messaging::tracking`] sends the invalidations.

use std::sync::Arc;

use coordinator::Batch;
use engine::{Categories, Flags, Role, Traits};
use resp::Protocol;

use super::Session;
use super::handlers::called;
use crate::clients::Client;
use crate::messaging::tracking::{InvalidationBatch, Tracked, TrackingOptions};

impl Session {
    /// Sets the options of client-side caching, or turns it off.
    pub(crate) fn track(
        &mut self,
        options: Option<TrackingOptions>,
        redirect: Option<Arc<Client>>,
    ) {
        let (caller, client) = (&mut self.state.caller, &self.client);
        caller.marks_writes = options.as_ref().filter(|it| it.no_loop).map(|_| client.id);
        caller.tracks = options.as_ref().is_some_and(|it| it.prefixes.is_none());
        let (old, tracking) = (self.tracked.take(), &self.shared.tracking);
        self.tracked = options.map(|it| Tracked::begin(old, tracking, client, it, redirect));
        if self.tracked.is_none() {
            client.flags.reading.set(false);
        }
    }

    /// If the batch is one command on several shards, merges the invalidations that those shards report, so that tracking clients get them
    /// as they would from a single Redis. The caller must keep the result until the batch has run.
    #[inline]
    pub(crate) fn batch_invalidations(&self, batch: &mut Batch) -> Option<InvalidationBatch> {
        (self.shared.tracking.any() && batch.mark_transaction(self.client.id))
            .then(|| InvalidationBatch::begin(&self.shared.tracking, self.client.id))
    }

    /// Records the keys that the command is about to read, so that the client is notified when they change.
    #[cold]
    pub(super) fn note_keys(&mut self, args: &[&[u8]]) {
        let in_transaction = self.in_transaction();
        let (Some(tracked), Some(spec)) = (&mut self.tracked, called(args)) else {
            return;
        };
        let tracked = &mut tracked.options;
        let notes = tracked.notes();
        // CLIENT CACHING applies to one command, or to one transaction.
        let spares_it = spec.has(Traits::KEEPS_CACHING);
        let is_over = !in_transaction || matches!(spec.role, Role::Exec | Role::Discard);
        if !spares_it && is_over {
            tracked.caching = false;
        }
        // A queued CLIENT CACHING runs only at EXEC, but the keys of the following commands are recorded now.
        if in_transaction && spec.role == Role::Caching {
            tracked.caching |= tracked.takes_caching(args[2]);
        }
        let keys = || spec.keys_of(args).map(|(place, _)| args[place]);
        if notes && spec.categories.contains(Categories::SCRIPTING) {
            self.client.flags.reading.set(true);
            self.observe_scripts().add();
        } else if notes && spec.flags.contains(Flags::READONLY) {
            self.shared.tracking.note(&self.client, keys());
        }
    }

    /// Call it when all commands are answered. In a transaction, the reads stay in flight until `EXEC`.
    pub(crate) fn note_answered(&self) {
        if self.tracked.is_some() && !self.in_transaction() {
            self.client.flags.reading.set(false);
            if self.scripts.as_ref().is_some_and(|scripts| scripts.clear()) {
                self.shared.tracking.record_changes(&self.client, false);
            }
            self.shared.limit_tracked_keys();
        }
    }

    /// Whether the client may receive messages without a request.
    pub(crate) fn gets_pushes(&self) -> bool {
        !self.subscriptions.is_empty()
            || self.monitoring.is_some()
            || self.tracked.is_some()
            // A client that came through a Sentinel lookup is woken when the node can no longer serve, so that its connection can close.
            || matches!(self.origin, super::Origin::Referred)
            // Another client may redirect its invalidations here.
            || self.replies.protocol == Protocol::Resp3
    }
}
