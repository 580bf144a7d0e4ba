//! Work that dispatched commands have left for a later step of their connection.

use coordinator::LocalCall;
use tokio::sync::OwnedSemaphorePermit;

use super::blocking_tail::BlockingTail;
use super::deferred::{Awaited, Deferred};
use super::edits::Edits;
use super::transaction::PendingExec;
use crate::messaging::pubsub::{Joining, Publications};
use crate::shared::CoreServer;

/// The work that the dispatched commands have left for a later step.
#[derive(Default)]
pub(crate) struct Pending {
    /// The reads that this node has run as leader before a majority confirmed its term. Their replies are already in the output, which is
    /// not sent until `Step::Confirm` has that confirmation.
    pub(super) early: Option<Box<super::early_reads::EarlyReplies>>,
    /// Set by a command that is deferred. Its handler's reply is discarded.
    pub(super) deferred: Option<Deferred>,
    /// The latest consecutive `FT` writes. They run before any other command is dispatched.
    pub(super) edits: Option<Box<Edits>>,
    /// The number of writes in the [`Deferred::Edits`] in flight.
    pub(super) deferred_edits: usize,
    /// Set by a command that must not reply before this node receives the events of all shards.
    pub(super) awaits_events: bool,
    /// Set by a subscription whose reply must wait until the other nodes know of it, so that their `PUBLISH` replies count the subscriber.
    pub(super) announces: bool,
    /// Set if a client that already has subscriptions adds one while messages wait for the delivery thread. Those messages go only to its
    /// earlier subscriptions, and would be lost if it ended these now. So its next unsubscribe first waits for them in a
    /// [`Step::Join`](super::Step::Join).
    pub(super) awaits_backlog: bool,
    /// Requests a `Step::Join`, which precedes a subscription: it waits until the node receives published messages and has caught up with
    /// the log. The value is whether the subscription needs keyspace events.
    pub(super) joins: Option<bool>,
    /// The result of `Step::Join`, with whether the node has caught up with the log. It lasts for one pass over the connection's input.
    pub(super) joined: Option<(Joining, bool)>,
    /// Requests a `Step::Prepare`, which registers the queued `FT.*` searches of a transaction at the shards before its `EXEC` runs.
    pub(super) prepares: bool,
    /// The permits that the `PUBLISH` commands of the batch in flight hold, one per byte. They count against the node's limit on messages
    /// in flight.
    pub(super) publish_permit: Option<OwnedSemaphorePermit>,
    /// The messages of the latest consecutive `PUBLISH` and `SPUBLISH` commands. They join the batch, or are published before any other
    /// command runs.
    pub(super) publications: Publications,
    /// The session commands of the `EXEC` in flight.
    pub(super) calls: Vec<LocalCall>,
    /// The deferred commands of an `EXEC`, which [`Session::finish`](super::Session::finish) awaits. If `awaits_freeing` is set, `finish`
    /// also waits until the data of a synchronous `FLUSHALL` or `FLUSHDB` has been freed.
    pub(super) exec: Option<Box<PendingExec>>,
    pub(super) awaits_freeing: bool,
    /// Set if the first command of the batch in flight flushes database 0 while that has search indexes.
    pub(super) begins_with_flush: bool,
    /// Set once that flush has succeeded. `Session::finish` then drops the indexes.
    pub(super) drops_indexes: bool,
    /// Present while the batch in flight has a blocking command among others.
    pub(super) blocking_tail: Option<Box<BlockingTail>>,
}

impl Pending {
    /// Whether commands outside the batch wait for their replies.
    pub(super) fn has_collected(&self) -> bool {
        !self.publications.is_empty() || self.edits.is_some()
    }

    /// Takes the confirmations that the reply of the current command must wait for.
    pub(super) fn take_awaited(&mut self, server: &CoreServer) -> Option<Awaited> {
        let store = server.core.store();
        let events = std::mem::take(&mut self.awaits_events) && store.subscribing().is_some();
        let announcement = std::mem::take(&mut self.announces);
        (events || announcement).then_some(Awaited {
            events,
            announcement,
        })
    }
}
