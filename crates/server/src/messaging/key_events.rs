//! Passes the notifications of shards to their consumers: keyspace events, logged Pub/Sub messages, script calls and invalidations.
//!
//! Each node delivers to its own subscribers. The notifications come from the entries that its replicas apply, and from subscriptions to the
//! other shards ([`runtime::Store::want_notices`]).

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};

use base::{Slot, lock};
use coordinator::cluster::Topology;
use coordinator::pubsub::Delivered;
use engine::messages::{ORDERED, SHARDED};
use keyspace::{CLIENT_EVENT, Class, Classes, LOST, called_args};
use runtime::{EventRef, Store, Topics};

use crate::messaging::pubsub::{Audience, Kind, Message, PubSub, is_gapless};
use crate::settings::events::{
    BY_EVENT, BY_FIELD, BY_KEY, FIELDS_BY_BOTH, FIELDS_BY_EVENT, FIELDS_BY_KEY, Wanted,
};

/// Whether a subscription to this channel or pattern can receive keyspace events.
pub(crate) fn may_get_events(kind: Kind, name: &[u8]) -> bool {
    let wildcard = name.iter().position(|byte| b"*?[\\".contains(byte));
    let is_match = |prefix: &[u8]| match (kind, wildcard) {
        (Kind::Shard, _) => false,
        (Kind::Pattern, Some(at)) if at < prefix.len() => prefix.starts_with(&name[..at]),
        _ => name.starts_with(prefix),
    };
    is_match(b"__key") || is_match(b"__subkey")
}

/// Requests from the shards the notifications that this node's clients need, and publishes them.
#[derive(Default)]
pub(crate) struct KeyEvents {
    /// Weak, because the store holds the listener.
    pub(super) store: Weak<Store>,
    wanted: AtomicU32,
    /// Whether all changes are needed for CLIENT TRACKING.
    pub(super) tracked: AtomicBool,
    /// Whether calls of scripts are needed for MONITOR.
    pub(super) monitored: AtomicBool,
    /// Whether a client of this node subscribes to keyspace events.
    subscribed: AtomicBool,
    /// Whether this node needs Pub/Sub messages: one of its clients subscribes to any channel, or did a moment ago.
    wants_messages: AtomicBool,
    /// Held while a flag changes, until the shards have been informed.
    changing: Mutex<()>,
}

impl KeyEvents {
    /// Starts with no notifications enabled.
    pub(crate) fn new(store: &Arc<Store>) -> Arc<KeyEvents> {
        let store = Arc::downgrade(store);
        Arc::new(KeyEvents {
            store,
            ..KeyEvents::default()
        })
    }

    /// Registers the listener for the shards' notifications. It passes keyspace events and messages to `pubsub`, and each command that a
    /// script has called to `called`. While a client has tracking on, it also passes all notifications of a log entry together to
    /// `changed`.
    pub(crate) fn listen(
        self: Arc<Self>,
        store: &Store,
        pubsub: Arc<PubSub>,
        topology: impl Fn() -> Option<Arc<Topology>> + Send + Sync + 'static,
        called: impl Fn(&EventRef<'_>) + Send + Sync + 'static,
        changed: impl Fn(&[EventRef<'_>]) + Send + Sync + 'static,
    ) {
        store.set_notice_listener(move |notifications| {
            self.publish(notifications, &pubsub, topology().as_deref(), &called);
            if self.tracked.load(Ordering::Relaxed) {
                changed(notifications);
            }
        });
    }

    pub(crate) fn wanted(&self) -> Wanted {
        Wanted(self.wanted.load(Ordering::Relaxed))
    }

    pub(crate) fn set_wanted(&self, wanted: Wanted) {
        let _changing = lock(&self.changing);
        self.wanted.store(wanted.0, Ordering::Relaxed);
        self.want();
    }

    /// Sets a flag to the result of `is_needed`, and informs the shards if that changes it. `is_needed` is called under the `changing`
    /// lock, so that a stale result cannot overwrite the newer one of another thread.
    pub(super) fn set(&self, flag: &AtomicBool, is_needed: impl FnOnce() -> bool) {
        let _changing = lock(&self.changing);
        let is_needed = is_needed();
        if flag.swap(is_needed, Ordering::Relaxed) != is_needed {
            self.want();
        }
    }

    /// Requests messages and the events of all shards for this node, as long as a client subscribes to them.
    pub(crate) fn follow_subscribers(&self, pubsub: &PubSub) {
        self.set(&self.subscribed, || pubsub.has_event_subscribers());
        let wants_messages = || {
            self.store
                .upgrade()
                .is_some_and(|it| it.calls.wants_messages())
        };
        self.set(&self.wants_messages, wants_messages);
    }

    fn want(&self) {
        let Some(store) = self.store.upgrade() else {
            return;
        };
        let of_keys = match self.tracked.load(Ordering::Relaxed) {
            true => Classes::EVERY.and(self.wanted().classes()),
            false => self.wanted().classes(),
        };
        let classes = match self.monitored.load(Ordering::Relaxed) {
            true => of_keys.with(Class::Called),
            false => of_keys,
        };
        let topics = Topics::default()
            .and_if(self.tracked.load(Ordering::Relaxed), Topics::CHANGES)
            .and_if(self.subscribed.load(Ordering::Relaxed), Topics::EVENTS)
            .and_if(
                self.wants_messages.load(Ordering::Relaxed),
                Topics::MESSAGES,
            )
            .and_if(self.monitored.load(Ordering::Relaxed), Topics::CALLS);
        store.want_notices(classes, topics);
    }

    fn publish(
        &self,
        notifications: &[EventRef<'_>],
        pubsub: &PubSub,
        topology: Option<&Topology>,
        called: &impl Fn(&EventRef<'_>),
    ) {
        let wanted = self.wanted();
        let mut channel = Vec::new();
        let mut deliver = |kind: &str, notification: &EventRef<'_>, name: &[u8], text: &[u8]| {
            channel.clear();
            write!(channel, "__{kind}@{}__:", notification.db.number()).expect("memory takes all");
            channel.extend_from_slice(name);
            let audience =
                match topology.is_none_or(|it| it.answers_for(Slot::of_key(notification.key))) {
                    true => Audience::All,
                    false => Audience::OutsideClusterPort,
                };
            let message = Message {
                sharded: false,
                channel: &channel,
                text,
            };
            pubsub.delivery.deliver_one(message, audience);
        };
        let mut delivered = None;
        for notification in notifications {
            if notification.class.contains(Class::Published) {
                match notification.event {
                    ORDERED => {
                        let Some(store) = self.store.upgrade() else {
                            return;
                        };
                        let delivered =
                            delivered.get_or_insert_with(|| Arc::new(Delivered::new(&store.calls)));
                        let (delivered, tag) = (Arc::clone(delivered), notification.key.to_vec());
                        let done = move |counts: Vec<usize>| delivered.add(tag, counts.into_iter());
                        match self.wants_messages.load(Ordering::Relaxed) {
                            true => pubsub.delivery.deliver(
                                &Message::all(notification.text),
                                Audience::All,
                                done,
                            ),
                            false => done(Vec::new()),
                        }
                    }
                    LOST => pubsub.disconnect("messages", is_gapless),
                    event => {
                        pubsub.deliver(Message::new(
                            event == SHARDED,
                            notification.key,
                            notification.text,
                        ));
                    }
                }
                continue;
            }
            if notification.event == LOST && !wanted.classes().is_empty() {
                pubsub.disconnect("keyspace events", may_get_events);
            }
            if notification.class.contains(Class::Called) {
                if notification.event != CLIENT_EVENT {
                    called(notification);
                }
                continue;
            }
            if !wanted.classes().has_all(notification.class) {
                continue;
            }
            if notification.class.contains(Class::Fields) {
                publish_fields(wanted, notification, |kind, name, text| {
                    deliver(kind, notification, name, text);
                });
                continue;
            }
            if wanted.has(BY_KEY) {
                deliver(
                    "keyspace",
                    notification,
                    notification.key,
                    notification.event.as_bytes(),
                );
            }
            if wanted.has(BY_EVENT) {
                deliver(
                    "keyevent",
                    notification,
                    notification.event.as_bytes(),
                    notification.key,
                );
            }
        }
    }
}

/// Calls `deliver` with the channel's kind, the rest of its name and the message, for each subkey channel that is wanted.
fn publish_fields(
    wanted: Wanted,
    notification: &EventRef<'_>,
    mut deliver: impl FnMut(&str, &[u8], &[u8]),
) {
    let (key, event, fields) = (
        notification.key,
        notification.event.as_bytes(),
        called_args(notification.text),
    );
    let sized = |name: &[u8]| [format!("{}:", name.len()).as_bytes(), name].concat();
    let list: Vec<_> = fields.iter().map(|field| sized(field)).collect();
    let list = list.join(&b',');
    if wanted.has(FIELDS_BY_KEY) {
        deliver("subkeyspace", key, &[event, &list].join(&b'|'));
    }
    if wanted.has(FIELDS_BY_EVENT) {
        deliver("subkeyevent", event, &[&sized(key)[..], &list].join(&b'|'));
    }
    // A newline in the key would make the channel's name ambiguous.
    if wanted.has(BY_FIELD) && !key.contains(&b'\n') {
        for field in fields {
            deliver("subkeyspaceitem", &[key, field].join(&b'\n'), event);
        }
    }
    if wanted.has(FIELDS_BY_BOTH) {
        deliver("subkeyspaceevent", &[event, key].join(&b'|'), &list);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_subscriptions_can_get_events() {
        for pattern in ["*", "_?key*", "__k*", "__keyspace@0__:*", "__subkey*"] {
            assert!(may_get_events(Kind::Pattern, pattern.as_bytes()));
        }
        for pattern in ["news.*", "__", "__redis__:*"] {
            assert!(!may_get_events(Kind::Pattern, pattern.as_bytes()));
        }
        assert!(may_get_events(Kind::Channel, b"__keyevent@0__:set"));
        assert!(!may_get_events(Kind::Channel, b"*"));
        assert!(!may_get_events(Kind::Shard, b"__keyevent@0__:set"));
    }
}
