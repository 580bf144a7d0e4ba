//! The messages by which a node follows the events of a shard without having a replica. `turn::events` has the protocol.

use base::{Db, varint};
use keyspace::{Class, Classes, Notice};

/// The kinds of events that the clients of a node subscribe to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Topics(pub(crate) u8);

impl Topics {
    /// Every change of a key, for client-side caches.
    pub const CHANGES: Topics = Topics(1);
    /// The events that `notify-keyspace-events` selects.
    pub const EVENTS: Topics = Topics(2);
    /// The calls of scripts, for `MONITOR`.
    pub const CALLS: Topics = Topics(4);
    /// Pub/Sub messages, which only shard 0 has.
    pub const MESSAGES: Topics = Topics(8);

    /// These topics, and `other` too if `is_wanted`.
    #[must_use]
    pub fn and_if(self, is_wanted: bool, other: Topics) -> Topics {
        Topics(if is_wanted { self.0 | other.0 } else { self.0 })
    }

    pub(crate) fn without(self, other: Topics) -> Topics {
        Topics(self.0 & !other.0)
    }

    pub(crate) fn has(self, topic: Topics) -> bool {
        self.0 & topic.0 != 0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// A message about one shard's events. It is encoded as a kind byte, the numeric fields as varints, and then any bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Feed {
    /// Kind 1: the sender wants these topics from now on. With no topics, its subscription ends.
    Subscribe {
        /// The [version](crate::Interest::version) of the sender's set of topics, which grows whenever that set changes.
        version: u64,
        /// The complete new set of topics.
        topics: Topics,
    },
    /// Kind 2, or 6 if `last_message` differs from `after`: the events of one entry. With no events, it is a heartbeat.
    Events {
        /// The version of the subscription that they were selected for.
        version: u64,
        /// No entry between the indexes `after` and `index` has events for the subscriber.
        after: u64,
        /// Like `after`, but for [`Topics::MESSAGES`] alone.
        last_message: u64,
        /// The log index of the entry.
        index: u64,
        /// The entry's events, in the encoding that [`EventRef::decode_all`] reads.
        events: Vec<u8>,
    },
    /// Kind 3, or 4 if `keys` is `None`: the keys that the scripts of a forwarded request have read. The request's outcome follows.
    Reads {
        /// The id of the request.
        id: u64,
        /// The length-prefixed keys; `None` if there are too many.
        keys: Option<Vec<u8>>,
    },
    /// Kind 5: how often the scripts of a forwarded request have called each command. The request's outcome follows.
    Counts {
        /// The id of the request.
        id: u64,
        /// The calls, in the encoding that [`engine::Traced::all`] reads.
        trace: Vec<u8>,
    },
    /// Kind 7: the subscriber has found a gap, and asks for the keyspace events and messages after this log index.
    Resume(u64),
}

impl Feed {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (kind, numbers, bytes): (u8, &[u64], &[u8]) = match self {
            Feed::Subscribe { version, topics } => (1, &[*version], &[topics.0]),
            Feed::Events {
                version,
                after,
                last_message,
                index,
                events,
            } => match last_message == after {
                true => (2, &[*version, *after, *index], events),
                false => (6, &[*version, *after, *last_message, *index], events),
            },
            Feed::Reads {
                id,
                keys: Some(keys),
            } => (3, &[*id], keys),
            Feed::Reads { id, keys: None } => (4, &[*id], &[]),
            Feed::Counts { id, trace } => (5, &[*id], trace),
            Feed::Resume(position) => (7, &[*position], &[]),
        };
        out.push(kind);
        numbers.iter().for_each(|number| varint::put(out, *number));
        out.extend_from_slice(bytes);
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Feed> {
        let (kind, mut bytes) = bytes.split_first()?;
        let first = varint::take(&mut bytes).ok()?;
        Some(match kind {
            1 => Feed::Subscribe {
                version: first,
                topics: Topics(*bytes.first()?),
            },
            2 | 6 => {
                let after = varint::take(&mut bytes).ok()?;
                Feed::Events {
                    version: first,
                    after,
                    last_message: if *kind == 6 {
                        varint::take(&mut bytes).ok()?
                    } else {
                        after
                    },
                    index: varint::take(&mut bytes).ok()?,
                    events: bytes.to_vec(),
                }
            }
            3 | 4 => Feed::Reads {
                id: first,
                keys: (*kind == 3).then(|| bytes.to_vec()),
            },
            5 => Feed::Counts {
                id: first,
                trace: bytes.to_vec(),
            },
            7 => Feed::Resume(first),
            _ => return None,
        })
    }
}

/// A keyspace event or Pub/Sub message, borrowed from a [`Notice`] or from a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventRef<'n> {
    /// The event's class, as a set with one member.
    pub class: Classes,
    /// The event's name in Redis.
    pub event: &'n str,
    /// The database of the key.
    pub db: Db,
    /// The key, or the channel of a message.
    pub key: &'n [u8],
    /// The text of a message, or the encoded arguments of a script's call, or encoded field names. Otherwise empty. See [`Notice::text`].
    pub text: &'n [u8],
}

impl<'n> EventRef<'n> {
    /// Borrows a notice.
    pub fn of(notice: &'n Notice) -> EventRef<'n> {
        EventRef {
            class: Classes::default().with(notice.class),
            event: notice.event,
            db: notice.db,
            key: &notice.key,
            text: &notice.text,
        }
    }

    /// Encodes an event that names no key, such as [`keyspace::LOST`].
    pub(crate) fn signal(class: Class, event: &str) -> Vec<u8> {
        let (class, mut out) = (Classes::default().with(class), Vec::new());
        let signal = EventRef {
            class,
            event,
            db: Db::default(),
            key: &[],
            text: &[],
        };
        signal.encode(&mut out);
        out
    }

    /// Writes the class as u16, the database, the length of the event name as u8, the lengths of key and text as u32, and then name, key
    /// and text. If the class's bit is not among the low 16, the class is written as a u32 instead, which begins with two zero bytes.
    /// Only the value types added in format 4 have such classes.
    ///
    /// # Panics
    /// If the name, key or text is too long for its length field.
    pub fn encode(self, out: &mut Vec<u8>) {
        let class = self.class.bits().to_le_bytes();
        out.extend_from_slice(&class[..if class[..2] == [0, 0] { 4 } else { 2 }]);
        out.push(self.db.number());
        out.push(u8::try_from(self.event.len()).expect("events have short names"));
        for part in [self.key, self.text] {
            let length = u32::try_from(part.len()).expect("nothing is as long as 4 GiB");
            out.extend_from_slice(&length.to_le_bytes());
        }
        out.extend_from_slice(self.event.as_bytes());
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.text);
    }

    /// Decodes the events that [`EventRef::encode`] wrote, up to the first malformed one.
    pub fn decode_all(mut bytes: &'n [u8]) -> Vec<EventRef<'n>> {
        std::iter::from_fn(|| {
            let wide = bytes.strip_prefix(&[0, 0]);
            let shift = wide.map_or(0, |_| 16);
            let (&[low, high, db, event], rest) = wide.unwrap_or(bytes).split_first_chunk()?;
            let (key, rest) = rest.split_first_chunk()?;
            let (text, rest) = rest.split_first_chunk()?;
            let (event, rest) = rest.split_at_checked(usize::from(event))?;
            let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key) as usize)?;
            let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*text) as usize)?;
            bytes = rest;
            Some(EventRef {
                class: Classes::of_bits(u32::from_le_bytes([low, high, 0, 0]) << shift),
                event: std::str::from_utf8(event).ok()?,
                db: Db::new(db),
                key,
                text,
            })
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_as_encoded() {
        let (version, topics) = (300, Topics::CALLS);
        let events = Feed::Events {
            version,
            after: 1 << 40,
            last_message: 5,
            index: 7,
            events: b"events".to_vec(),
        };
        let reads = [None, Some(vec![1, b'k'])].map(|keys| Feed::Reads { id: 9, keys });
        let others = [Feed::Subscribe { version, topics }, Feed::Resume(3), events];
        for message in others.into_iter().chain(reads) {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            assert_eq!(Feed::decode(&bytes), Some(message));
            assert_eq!(Feed::decode(&bytes[..1]), None);
        }
    }

    #[test]
    fn events_round_trip_and_truncated_ones_are_dropped() {
        let all = ["set", "expired"].map(|event| EventRef {
            class: Classes::default().with(Class::Expired),
            event,
            db: Db::default(),
            key: b"a key",
            text: b"a text",
        });
        let mut bytes = Vec::new();
        all.iter().for_each(|event| event.encode(&mut bytes));
        assert_eq!(EventRef::decode_all(&bytes), all);
        for cut in 0..bytes.len() {
            assert!(EventRef::decode_all(&bytes[..cut]).len() < 2, "{cut}");
        }
    }
}
