//! Keyspace events: what keys go through, published on the channels that Redis has for it; and what scripts publish and call.
//!
//! They are delivered on each node to those who listen there, from what its own replicas apply; see
//! [`runtime::Store::set_notice_listener`] for nodes without one.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use keyspace::{Class, Classes};
use runtime::{Heard, Store};

use crate::pubsub::{Message, PubSub};

/// `K`: published by key.
const BY_KEY: u32 = 1 << 16;
/// `E`: published by event.
const BY_EVENT: u32 = 1 << 17;

/// The letters of `notify-keyspace-events`, in the order in which Redis prints them, but for `A`, `K` and `E`. Those of
/// what is never published here are kept: `d` is of modules, and `m` of reads that find nothing, which leave no entry.
const LETTERS: [(u8, u32); 12] = [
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
    (b'm', 1 << 20),
    (b'n', Class::New as u32),
];

/// What `A` stands for: all but `m` and `n`.
const ALL: u32 = Classes::ALL.bits() as u32 | 1 << 19;

/// The setting `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted(u32);

impl Wanted {
    /// Reads letters; none if one of them means nothing.
    pub(crate) fn parse(letters: &[u8]) -> Option<Wanted> {
        let flag = |letter: &u8| match letter {
            b'A' => Some(ALL),
            b'K' => Some(BY_KEY),
            b'E' => Some(BY_EVENT),
            letter => {
                let found = LETTERS.iter().find(|(known, _)| known == letter);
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
        match self.0 & (BY_KEY | BY_EVENT) {
            0 => Classes::default(),
            _ => Classes::of_bits(self.0 as u16),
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
        for (letter, flag) in [('K', BY_KEY), ('E', BY_EVENT)] {
            if self.has(flag) {
                write!(f, "{letter}")?;
            }
        }
        Ok(())
    }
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
    /// Held while one of them changes, until the shards know.
    changing: Mutex<()>,
}

impl KeyEvents {
    /// Those of a store, of which nothing is wanted at first.
    pub(crate) fn of(
        store: &Store,
        pubsub: &Arc<PubSub>,
        called: impl Fn(&Heard<'_>) + Send + Sync + 'static,
        changed: impl Fn(&[Heard<'_>]) + Send + Sync + 'static,
    ) -> Arc<KeyEvents> {
        let events = Arc::<KeyEvents>::default();
        let (own, pubsub) = (Arc::clone(&events), Arc::clone(pubsub));
        store.set_notice_listener(move |heard| {
            own.publish(heard, &pubsub, &called);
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
            true => Classes::EVERY,
            false => self.wanted().classes(),
        };
        store.want_notices(match self.monitored.load(Ordering::Relaxed) {
            true => of_keys.with(Class::Called),
            false => of_keys,
        });
    }

    fn publish(&self, heard: &[Heard<'_>], pubsub: &PubSub, called: &impl Fn(&Heard<'_>)) {
        let wanted = self.wanted();
        let mut channel = Vec::new();
        let mut deliver = |kind: &str, heard: &Heard<'_>, name: &[u8], text: &[u8]| {
            channel.clear();
            write!(channel, "__{kind}@{}__:", heard.db.number()).expect("memory takes all");
            channel.extend_from_slice(name);
            pubsub.deliver(Message {
                sharded: false,
                channel: &channel,
                text,
            });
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
                called(heard);
                continue;
            }
            if !wanted.classes().has_all(heard.class) {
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
            ("KEAmn", "AmnKE"),
            ("Ex", "xE"),
            ("g", "g"),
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
    fn nothing_is_noticed_that_is_not_published() {
        let classes = |letters: &str| Wanted::parse(letters.as_bytes()).map(Wanted::classes);
        assert_eq!(classes("g$"), Some(Classes::default()));
        assert_eq!(classes("Kx"), Some(Classes::default().with(Class::Expired)));
        assert_eq!(classes("AE"), Some(Classes::ALL));
        assert_eq!(classes("EnAm"), Some(Classes::ALL.with(Class::New)));
    }
}
