//! Keyspace events: what keys go through, published on the channels that Redis has for it; the messages in the log; and what scripts call.
//!
//! They are delivered on each node to those who listen there, from what its own replicas apply, and from subscriptions to the
//! other shards ([`runtime::Store::want_notices`]).

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};

use base::{Slot, lock};
use commands::messages::{ORDERED, SHARDED};
use coordinator::cluster::Topology;
use coordinator::pubsub::Delivered;
use keyspace::{CLIENT_EVENT, Class, Classes, LOST, called_args};
use runtime::{Heard, Store, Topics};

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

/// Publishes what is wanted and what scripts publish, shows what those call, and tells clients of changes to what they have
/// read.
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
    /// Whether one subscribes to anything, or did a moment ago.
    wants_messages: AtomicBool,
    /// Held while one of them changes, until the shards know.
    changing: Mutex<()>,
}

impl KeyEvents {
    /// Those of a store, of which nothing is wanted at first.
    pub(crate) fn new(store: &Arc<Store>) -> Arc<KeyEvents> {
        let store = Arc::downgrade(store);
        Arc::new(KeyEvents {
            store,
            ..KeyEvents::default()
        })
    }

    /// Passes on what the shards report: events to `pubsub`, the calls of scripts to `called`, and all of one entry to `changed`.
    pub(crate) fn listen(
        self: Arc<Self>,
        store: &Store,
        pubsub: Arc<PubSub>,
        topology: impl Fn() -> Option<Arc<Topology>> + Send + Sync + 'static,
        called: impl Fn(&Heard<'_>) + Send + Sync + 'static,
        changed: impl Fn(&[Heard<'_>]) + Send + Sync + 'static,
    ) {
        store.set_notice_listener(move |heard| {
            self.publish(heard, &pubsub, topology().as_deref(), &called);
            if self.tracked.load(Ordering::Relaxed) {
                changed(heard);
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

    /// Sets one of the flags to what `is_needed` returns under the lock: others may change that meanwhile.
    pub(super) fn set(&self, flag: &AtomicBool, is_needed: impl FnOnce() -> bool) {
        let _changing = lock(&self.changing);
        let is_needed = is_needed();
        if flag.swap(is_needed, Ordering::Relaxed) != is_needed {
            self.want();
        }
    }

    /// Has messages, and the events of all shards, come to this node as long as a client subscribes to them.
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
        heard: &[Heard<'_>],
        pubsub: &PubSub,
        topology: Option<&Topology>,
        called: &impl Fn(&Heard<'_>),
    ) {
        let wanted = self.wanted();
        let mut channel = Vec::new();
        let mut deliver = |kind: &str, heard: &Heard<'_>, name: &[u8], text: &[u8]| {
            channel.clear();
            write!(channel, "__{kind}@{}__:", heard.db.number()).expect("memory takes all");
            channel.extend_from_slice(name);
            let audience = match topology.is_none_or(|it| it.answers_for(Slot::of_key(heard.key))) {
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
        for heard in heard {
            if heard.class.contains(Class::Published) {
                match heard.event {
                    ORDERED => {
                        let Some(store) = self.store.upgrade() else {
                            return;
                        };
                        let delivered =
                            delivered.get_or_insert_with(|| Arc::new(Delivered::new(&store.calls)));
                        let (delivered, tag) = (Arc::clone(delivered), heard.key.to_vec());
                        let done = move |counts: Vec<usize>| delivered.add(tag, counts.into_iter());
                        match self.wants_messages.load(Ordering::Relaxed) {
                            true => pubsub.delivery.deliver(
                                &Message::all(heard.text),
                                Audience::All,
                                done,
                            ),
                            false => done(Vec::new()),
                        }
                    }
                    LOST => pubsub.disconnect("messages", is_gapless),
                    event => {
                        pubsub.deliver(Message::new(event == SHARDED, heard.key, heard.text));
                    }
                }
                continue;
            }
            if heard.event == LOST && !wanted.classes().is_empty() {
                pubsub.disconnect("keyspace events", may_get_events);
            }
            if heard.class.contains(Class::Called) {
                if heard.event != CLIENT_EVENT {
                    called(heard);
                }
                continue;
            }
            if !wanted.classes().has_all(heard.class) {
                continue;
            }
            if heard.class.contains(Class::Fields) {
                publish_fields(wanted, heard, |kind, name, text| {
                    deliver(kind, heard, name, text);
                });
                continue;
            }
            if wanted.has(BY_KEY) {
                deliver("keyspace", heard, heard.key, heard.event.as_bytes());
            }
            if wanted.has(BY_EVENT) {
                deliver("keyevent", heard, heard.event.as_bytes(), heard.key);
            }
        }
    }
}

/// Calls `deliver` with the channel's kind, the rest of its name and the message, for each subkey channel that is wanted.
fn publish_fields(wanted: Wanted, heard: &Heard<'_>, mut deliver: impl FnMut(&str, &[u8], &[u8])) {
    let (key, event, fields) = (heard.key, heard.event.as_bytes(), called_args(heard.text));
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
