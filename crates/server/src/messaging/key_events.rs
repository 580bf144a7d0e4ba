//! Keyspace events: what keys go through, published on the channels that Redis has for it; and what scripts publish and call.
//!
//! They are delivered on each node to those who listen there, from what its own replicas apply, and from subscriptions to the
//! other shards ([`runtime::Store::want_notices`]).

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::Slot;
use coordinator::cluster::Topology;
use keyspace::{CLIENT_EVENT, Class, Classes, called_args};
use runtime::{Heard, Store, Topics};

use crate::messaging::pubsub::{Audience, Kind, Message, PubSub};
use crate::ports::cluster_port::ClusterPort;

/// `K`: published by key.
const BY_KEY: u32 = 1 << 16;
/// `E`: published by event.
const BY_EVENT: u32 = 1 << 17;
/// `m`: reads that find nothing. They leave no entry, so this is never published.
const MISSES: u32 = 1 << 20;
/// `S`: published by key, with the fields of a hash.
const FIELDS_BY_KEY: u32 = 1 << 24;
/// `T`: likewise by event.
const FIELDS_BY_EVENT: u32 = 1 << 25;
/// `I`: published by key and field.
const BY_FIELD: u32 = 1 << 26;
/// `V`: published by event and key, with the fields.
const FIELDS_BY_BOTH: u32 = 1 << 27;

/// The letters that choose channels, in the order in which Redis prints them.
const CHANNELS: [(u8, u32); 6] = [
    (b'K', BY_KEY),
    (b'E', BY_EVENT),
    (b'S', FIELDS_BY_KEY),
    (b'T', FIELDS_BY_EVENT),
    (b'I', BY_FIELD),
    (b'V', FIELDS_BY_BOTH),
];

/// The letters of `notify-keyspace-events`, in the order in which Redis prints them, but for `A`, the channels and `m`.
/// `d` is of modules, and never published.
const LETTERS: [(u8, u32); 13] = [
    (b'g', Class::Generic as u32),
    (b'$', Class::String as u32),
    (b'l', Class::List as u32),
    (b's', Class::Set as u32),
    (b'h', Class::Hash as u32),
    (b'z', Class::SortedSet as u32),
    (b'x', Class::Expired as u32),
    (b'e', Class::Evicted as u32),
    (b't', Class::Stream as u32),
    (b'd', 1 << 19),
    (b'n', Class::New as u32),
    (b'o', Class::Overwritten as u32),
    (b'c', Class::TypeChanged as u32),
];

/// What `A` stands for: all but `m`, `n`, `o` and `c`.
const ALL: u32 = Classes::ALL.bits() as u32 | 1 << 19;

/// The setting `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted(u32);

impl Wanted {
    /// Reads letters; none if one of them means nothing.
    pub(crate) fn parse(letters: &[u8]) -> Option<Wanted> {
        let flag = |letter: &u8| match letter {
            b'A' => Some(ALL),
            b'm' => Some(MISSES),
            letter => {
                let found = LETTERS
                    .iter()
                    .chain(&CHANNELS)
                    .find(|(known, _)| known == letter);
                found.map(|(_, flag)| *flag)
            }
        };
        let mut flags = letters.iter().map(flag);
        let sum = flags.try_fold(0, |sum, flag| Some(sum | flag?))?;
        Some(Wanted(sum))
    }

    fn has(self, flag: u32) -> bool {
        self.0 & flag == flag
    }

    /// What has to be noticed for it; nothing unless it is published on some channel.
    fn classes(self) -> Classes {
        let of_keys = match self.0 & (BY_KEY | BY_EVENT) {
            0 => Classes::default(),
            _ => Classes::of_bits(self.0 as u16),
        };
        let of_fields = self.0 & (FIELDS_BY_KEY | FIELDS_BY_EVENT | BY_FIELD | FIELDS_BY_BOTH);
        match of_fields != 0 && self.has(Class::Hash as u32) {
            true => of_keys.with(Class::Fields),
            false => of_keys,
        }
    }
}

/// As Redis prints it.
impl std::fmt::Display for Wanted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let all = self.has(ALL);
        if all {
            f.write_str("A")?;
        }
        for (letter, flag) in LETTERS {
            if self.has(flag) && !(all && ALL & flag != 0) {
                write!(f, "{}", char::from(letter))?;
            }
        }
        for (letter, flag) in CHANNELS.into_iter().chain([(b'm', MISSES)]) {
            if self.has(flag) {
                write!(f, "{}", char::from(letter))?;
            }
        }
        Ok(())
    }
}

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
    wanted: AtomicU32,
    /// Whether all changes are needed for CLIENT TRACKING.
    tracked: AtomicBool,
    /// Whether calls of scripts are needed for MONITOR.
    monitored: AtomicBool,
    /// Whether a client of this node subscribes to keyspace events.
    subscribed: AtomicBool,
    /// Held while one of them changes, until the shards know.
    changing: Mutex<()>,
}

impl KeyEvents {
    /// Those of a store, of which nothing is wanted at first.
    pub(crate) fn of(
        store: &Store,
        pubsub: &Arc<PubSub>,
        cluster_port: Option<Arc<ClusterPort>>,
        called: impl Fn(&Heard<'_>) + Send + Sync + 'static,
        changed: impl Fn(&[Heard<'_>]) + Send + Sync + 'static,
    ) -> Arc<KeyEvents> {
        let events = Arc::<KeyEvents>::default();
        let (own, pubsub) = (Arc::clone(&events), Arc::clone(pubsub));
        store.set_notice_listener(move |heard| {
            let topology = cluster_port.as_ref().map(|port| port.topology());
            own.publish(heard, &pubsub, topology.as_deref(), &called);
            if own.tracked.load(Ordering::Relaxed) {
                changed(heard);
            }
        });
        events
    }

    pub(crate) fn wanted(&self) -> Wanted {
        Wanted(self.wanted.load(Ordering::Relaxed))
    }

    pub(crate) fn set_wanted(&self, wanted: Wanted, store: &Store) {
        let _changing = self.lock();
        self.wanted.store(wanted.0, Ordering::Relaxed);
        self.want(store);
    }

    /// All changes are needed from now on, or no longer: as that says, which others may change meanwhile.
    pub(crate) fn set_tracked(&self, is_tracked: impl FnOnce() -> bool, store: &Store) {
        let _changing = self.lock();
        let tracked = is_tracked();
        if self.tracked.swap(tracked, Ordering::Relaxed) != tracked {
            self.want(store);
        }
    }

    /// Follows whether any subscription can receive keyspace events.
    pub(crate) fn follow_subscribers(&self, pubsub: &PubSub, store: &Store) {
        let _changing = self.lock();
        let subscribed = pubsub.has_event_subscribers();
        if self.subscribed.swap(subscribed, Ordering::Relaxed) != subscribed {
            self.want(store);
        }
    }

    /// Whether calls of scripts are needed.
    pub(crate) fn set_monitored(&self, monitored: bool, store: &Store) {
        let _changing = self.lock();
        if self.monitored.swap(monitored, Ordering::Relaxed) != monitored {
            self.want(store);
        }
    }

    fn lock(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn want(&self, store: &Store) {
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
            pubsub.deliver_to(message, audience);
        };
        for heard in heard {
            if heard.class.contains(Class::Published) {
                pubsub.deliver(Message {
                    sharded: heard.event == "spublish",
                    channel: heard.key,
                    text: heard.text,
                });
                continue;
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
    fn letters_are_read_and_printed_as_redis_does() {
        for (letters, printed) in [
            ("", ""),
            ("KEA", "AKE"),
            ("Kg$lshzxetd", "AK"),
            ("Elg", "glE"),
            ("KEAmn", "AnKEm"),
            ("cEo", "ocE"),
            ("Ex", "xE"),
            ("g", "g"),
            ("VhIKTS", "hKSTIV"),
        ] {
            let wanted = Wanted::parse(letters.as_bytes());
            assert_eq!(
                wanted.map(|wanted| wanted.to_string()).as_deref(),
                Some(printed)
            );
        }
        assert_eq!(Wanted::parse(b"KEq"), None);
    }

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

    #[test]
    fn nothing_is_noticed_that_is_not_published() {
        let classes = |letters: &str| Wanted::parse(letters.as_bytes()).map(Wanted::classes);
        assert_eq!(classes("g$"), Some(Classes::default()));
        assert_eq!(classes("Kx"), Some(Classes::default().with(Class::Expired)));
        assert_eq!(classes("gS"), Some(Classes::default()));
        assert_eq!(classes("hT"), Some(Classes::default().with(Class::Fields)));
        assert_eq!(classes("AE"), Some(Classes::ALL));
        assert_eq!(classes("EnAm"), Some(Classes::ALL.with(Class::New)));
    }
}
