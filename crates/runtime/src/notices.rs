//! Hands the events of all shards to the front end. The turns decide which ones (`node::turn::events`).
//!
//! Before format 3, the messages that scripts publish need no subscription: the leader sends them to all nodes without a replica, which drop
//! those of an entry that they have seen. In format 1, keyspace events take that way too.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, OnceLock};

use base::{Feature, NodeId, ShardId, lock};
use commands::messages::is_ordered;
use coordinator::message::{decode_events, encode_events};
use keyspace::{Class, Classes, Notice};
use node::wire::{Heard, Kind, Outbox, Topics};
use node::{Outputs, SharedInterest};
use tokio::sync::Notify;
use tracing::debug;

use crate::store::Store;

/// Who wants notices, and what was told already.
#[derive(Default)]
pub(crate) struct Notices {
    wanted: AtomicU32,
    pub(crate) interest: SharedInterest,
    /// Notified when the subscription of a shard is confirmed.
    pub(crate) confirmed: Notify,
    listener: OnceLock<Listener>,
    /// Of each shard without a replica here: the last entry that was told.
    told: Mutex<BTreeMap<ShardId, u64>>,
}

type Listener = Box<dyn Fn(&[Heard<'_>]) + Send + Sync>;

impl Store {
    /// Who hears of what keys go through; to be set once. It is called by any thread and must be short.
    pub fn set_notice_listener(&self, hear: impl Fn(&[Heard<'_>]) + Send + Sync + 'static) {
        if self.notices.listener.set(Box::new(hear)).is_err() {
            debug!("an event listener is already registered");
        }
    }

    /// From now on notices of those classes are wanted of the replicas here, and those topics of the other shards.
    pub fn want_notices(&self, classes: Classes, topics: Topics) {
        self.notices.interest.set(topics);
        self.notices.wanted.store(classes.bits(), Ordering::Relaxed);
        self.order_notices();
    }

    /// `None` if the wanted events of all shards arrive here. Otherwise a future that waits for that, at most for
    /// `cluster.patience_ms`. Clients may cache values once this is done.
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

    /// Tells the shards which notices are wanted.
    pub(crate) fn order_notices(&self) {
        let classes = Classes::of_bits(self.notices.wanted.load(Ordering::Relaxed));
        self.for_each_cell(|cell| {
            cell.keyspace.want_notices(classes);
            // A shard without a replica here subscribes in its next turn, for which a client waits.
            cell.note_work();
        });
    }

    /// Hands out what a turn had to tell.
    pub(crate) fn hand_out_notices(&self, shard: ShardId, out: &mut Outputs) {
        if let Some(commands) = out.relay.take() {
            self.spawn_beside(ShardId(0), async move |core| {
                let order = coordinator::pubsub::relay(core, *commands).await;
                core.store().order(shard, order);
            });
        }
        for events in out.events.drain(..) {
            self.notices.hear(&Heard::decode_all(&events));
        }
        if out.notices.is_empty() {
            return;
        }
        for (_, notices) in &out.notices {
            let heard: Vec<Heard<'_>> = notices.iter().map(Heard::of).collect();
            self.notices.hear(&heard);
        }
        if !out.noticed_by.is_empty() {
            self.tell_others(shard, &out.noticed_by, &out.notices);
        }
        out.notices.clear();
    }

    fn tell_others(&self, shard: ShardId, members: &[NodeId], all: &[(u64, Vec<Notice>)]) {
        let format = self.format();
        let is_sent = |notice: &&Notice| match format.lacks(Feature::RemoteEvents) {
            true => notice.class != Class::Called && !is_ordered(notice),
            false => notice.class == Class::Published && !is_ordered(notice),
        };
        let mut outbox = Outbox::default();
        for (index, notices) in all {
            if !notices.iter().any(|notice| is_sent(&notice)) {
                continue;
            }
            let connected = self.calls.peers().into_iter();
            for node in connected.filter(|node| !members.contains(node)) {
                outbox.put(node, Kind::Notices, |out| {
                    let sent = notices.iter().filter(is_sent).map(Heard::of);
                    encode_events(out, (shard, *index), sent);
                });
            }
        }
        self.traffic.send_all(&mut outbox);
    }

    /// A leader tells of an entry of a shard.
    pub(crate) fn told(&self, bytes: &[u8]) {
        let Some((shard, index, mut heard)) = decode_events(bytes) else {
            return;
        };
        let has_replica = self
            .cell_of(shard)
            .is_some_and(|cell| cell.replica_status().is_some());
        if !has_replica && self.notices.is_news(shard, index) {
            if self.format().has(Feature::RemoteEvents) {
                // The leader may not have learnt of the format yet.
                heard.retain(|heard| heard.class.contains(Class::Published));
            }
            self.notices.hear(&heard);
        }
    }
}

impl Notices {
    fn hear(&self, heard: &[Heard<'_>]) {
        if let Some(listener) = self.listener.get() {
            crate::core::watchdog::as_work(|| listener(heard));
        }
    }

    /// Whether that entry was not told yet; it is from now on.
    fn is_news(&self, shard: ShardId, index: u64) -> bool {
        let mut told = lock(&self.told);
        let last = told.entry(shard).or_default();
        let is_news = index > *last;
        *last = index.max(*last);
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_told_is_told_once() {
        let notices = Notices::default();
        let (one, other) = (ShardId(1), ShardId(2));
        assert!(notices.is_news(one, 5));
        assert!(!notices.is_news(one, 5));
        assert!(!notices.is_news(one, 4));
        assert!(notices.is_news(other, 4));
        assert!(notices.is_news(one, 6));
    }
}
