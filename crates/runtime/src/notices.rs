//! Delivers the keyspace notifications and published messages of all shards to the server's front end. Each shard selects the ones that
//! this node needs, in `node::turn::events`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use base::ShardId;
use keyspace::Classes;
use node::wire::{EventRef, Topics};
use node::{Outputs, SharedInterest};
use tokio::sync::Notify;
use tracing::debug;

use crate::store::Store;

/// The notifications that this node's clients want, and the listener that receives them.
#[derive(Default)]
pub(crate) struct Notices {
    wanted: AtomicU32,
    pub(crate) interest: SharedInterest,
    /// Notified when a shard confirms this node's subscription to its events.
    pub(crate) confirmed: Notify,
    listener: OnceLock<Listener>,
}

type Listener = Box<dyn Fn(&[EventRef<'_>]) + Send + Sync>;

impl Store {
    /// Sets the listener for notifications; only the first call has an effect. Any thread may call the listener, so it must be quick.
    pub fn set_notice_listener(&self, listener: impl Fn(&[EventRef<'_>]) + Send + Sync + 'static) {
        if self.notices.listener.set(Box::new(listener)).is_err() {
            debug!("an event listener is already registered");
        }
    }

    /// Subscribes to keyspace notifications of these `classes` from this node's replicas, and to `topics` from the other shards. A topic is
    /// a kind of event: key changes for tracking clients, keyspace notifications, script calls for `MONITOR`, or Pub/Sub messages.
    pub fn want_notices(&self, classes: Classes, topics: Topics) {
        self.notices.interest.set(topics);
        self.notices.wanted.store(classes.bits(), Ordering::Relaxed);
        self.order_notices();
    }

    /// Returns `None` if all shards have confirmed this node's latest subscription to their events (see `want_notices`). Otherwise returns
    /// a future that waits for the confirmations, for at most `cluster.patience_ms`. A client with `CLIENT TRACKING` may cache values only
    /// afterwards, or it could miss an invalidation.
    pub fn subscribing(&self) -> Option<impl Future<Output = ()>> {
        let Notices {
            interest,
            confirmed,
            ..
        } = &self.notices;
        let version = interest.get().version;
        let is_done = move || {
            let shards = (0..).take(self.shards()).map(ShardId);
            let mut cells = shards.filter_map(|shard| self.cell_of(shard));
            cells.all(|cell| cell.subscribed.load(Ordering::Acquire) >= version)
        };
        if is_done() {
            interest.note_caches();
            return None;
        }
        Some(async move {
            let deadline = tokio::time::Instant::now() + self.config().patience;
            loop {
                let changed = tokio::time::timeout_at(deadline, confirmed.notified());
                if is_done() || changed.await.is_err() {
                    return interest.note_caches();
                }
            }
        })
    }

    /// Passes the wanted classes of notifications to all shards.
    pub(crate) fn order_notices(&self) {
        let classes = Classes::of_bits(self.notices.wanted.load(Ordering::Relaxed));
        self.for_each_cell(|cell| {
            cell.keyspace.want_notices(classes);
            // A shard without a replica here subscribes in its next turn, and a client is waiting for that.
            cell.note_work();
        });
    }

    /// Delivers the notifications of a turn.
    pub(crate) fn hand_out_notices(&self, shard: ShardId, out: &mut Outputs) {
        if let Some(commands) = out.relay.take() {
            self.spawn_beside(ShardId(0), async move |core| {
                let order = coordinator::pubsub::relay(core, *commands).await;
                core.store().order(shard, order);
            });
        }
        for events in out.events.drain(..) {
            self.notices.deliver(&EventRef::decode_all(&events));
        }
        for (_, notices) in &out.notices {
            let events: Vec<EventRef<'_>> = notices.iter().map(EventRef::of).collect();
            self.notices.deliver(&events);
        }
        out.notices.clear();
    }
}

impl Notices {
    fn deliver(&self, events: &[EventRef<'_>]) {
        if let Some(listener) = self.listener.get() {
            crate::core::watchdog::as_work(|| listener(events));
        }
    }
}
