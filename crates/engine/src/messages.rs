//! Pub/Sub messages in the log. Their order is that of shard 0's entries, and other shards relay theirs to it. See ADR 44.
//!
//! A *batch* is a sequence of [`Published`]. Its *tag* tells nodes where to report their numbers of receivers, or is empty.

use base::layout::{Flag, Layout, List, Pair, Plain, Readable, Repeated};
use base::{Db, Feature, ShardId, layout};
use command_spec::{Command, Handler, Loads, Reply, internal};
use keyspace::{Class, EntryId, Keyspace, LOST, Notice, ShardState};

/// The name of the event (a `Notice`) that carries a batch. On shard 0, these events give the final order of the messages. Its key is the
/// tag, and its text the batch.
pub const ORDERED: &str = "ordered";
/// The event for all batches of an entry on a shard other than 0. Its text is a [`Relayed`].
pub const UNORDERED: &str = "unordered";
/// Before format 3, the event of a script's message to a shard channel. A cross-shard transaction also uses this name to mark such a
/// message.
pub const SHARDED: &str = "spublish";

/// A Pub/Sub message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Published<'m> {
    /// Whether the message is for a shard channel (SSUBSCRIBE).
    pub sharded: bool,
    /// The channel's name.
    pub channel: &'m [u8],
    /// The payload.
    pub text: &'m [u8],
}

layout!(Published<'a> { sharded: Flag, channel, text });

impl<'m> Published<'m> {
    /// A message for the subscribers of a channel, or of a shard channel.
    pub fn new(sharded: bool, channel: &'m [u8], text: &'m [u8]) -> Published<'m> {
        Published {
            sharded,
            channel,
            text,
        }
    }

    /// Appends the message to a batch.
    pub fn put(self, batch: &mut Vec<u8>) {
        Plain::put(&self, batch);
    }

    /// Encodes a batch with only this message.
    pub fn alone(self) -> Vec<u8> {
        Plain::encode(&self)
    }

    /// The messages of a batch.
    pub fn all(batch: &'m [u8]) -> Vec<Published<'m>> {
        <Readable>::decode(batch, "messages").unwrap_or_default()
    }

    /// Records a script's message. Before format 3, its event is the name of the command and its key the channel.
    pub(crate) fn record(self, keyspace: &mut Keyspace) {
        if keyspace.format().has(Feature::OrderedMessages) {
            return keyspace.events.publish(ORDERED, &[], self.alone());
        }
        let event = if self.sharded { SHARDED } else { "publish" };
        (keyspace.events).publish(event, self.channel, self.text.to_vec());
    }
}

/// The messages of one entry, as they are relayed to shard 0.
pub struct Relayed<'m> {
    /// The previous entry that had messages, for detecting gaps.
    pub after: EntryId,
    /// The entry that published these messages.
    pub entry: EntryId,
    /// Pairs of a tag and its batch.
    pub batches: Vec<(&'m [u8], &'m [u8])>,
}

layout!(Relayed<'a> { after, entry, batches: List<Pair> });

const RECORD: Handler = Handler::Write(|state, args, _| {
    state.events.publish(ORDERED, args[1], args[2].to_vec());
    Reply::Ok
});

/// Publishes a batch on shard 0. Takes a tag and the batch.
pub static PUBLISH: Command = internal(700, "messages", 3, RECORD).loading(Loads::Nothing);

/// Like [`PUBLISH`], within a pipeline, or within a transaction on any shard.
pub static QUEUED: Command = internal(701, "queued-messages", 3, RECORD).loading(Loads::Nothing);

/// Publishes another shard's messages on shard 0. Takes that shard and a sequence of its [`Relayed`]. It is idempotent.
pub static RELAY: Command = internal(
    702,
    "relay",
    3,
    Handler::Write(|state, args, _| {
        relay(state, args[1], args[2]).unwrap_or(Reply::refusal("ERR malformed messages"))
    }),
)
.loading(Loads::Nothing);

/// Returns the index of the last applied entry, or null if that is not known. The caller's node holds the reply back until it has
/// delivered the events up to there. The index is negated if a resize has retired the shard.
pub static BARRIER: Command = internal(
    703,
    "barrier",
    1,
    Handler::Read(|state, _, _| {
        let is_retired = !state.locks.admits(state.slots.shard());
        let sign = if is_retired { -1 } else { 1 };
        (state.position).map_or(Reply::Null, |it| {
            Reply::Integer(sign * it.index.cast_signed())
        })
    }),
)
.loading(Loads::Nothing);

fn relay(state: &mut ShardState, shard: &[u8], entries: &[u8]) -> Option<Reply<'static>> {
    let shard: ShardId = Plain::decode(shard, "shard").ok()?;
    let entries: Vec<Relayed<'_>> = <Repeated>::decode(entries, "messages").ok()?;
    for relayed in entries {
        let known = state.messages.relayed.entry(shard).or_default();
        if !relayed.entry.is_after(*known) {
            continue;
        }
        if (relayed.after).is_after(std::mem::replace(known, relayed.entry)) {
            state.events.publish(LOST, &[], Vec::new());
        }
        for (tag, batch) in relayed.batches {
            state.events.publish(ORDERED, tag, batch.to_vec());
        }
    }
    Some(Reply::Ok)
}

/// Whether the event carries ordered messages (format 3), or reports their loss.
pub fn is_ordered(notice: &Notice) -> bool {
    notice.class == Class::Published && [ORDERED, LOST].contains(&notice.event)
}

/// Records that the entry just applied has messages, if it does. On shards other than 0, replaces them with one [`UNORDERED`] event.
pub fn end_entry(state: &mut ShardState, index: u64, notices: &mut Vec<Notice>) {
    if !notices.iter().any(is_ordered) {
        return;
    }
    let stamp = state.steady_stamp();
    let entry = EntryId { index, stamp };
    let after = std::mem::replace(&mut state.messages.last, entry);
    if state.slots.shard() == ShardId(0) {
        return;
    }
    let own = Vec::from_iter(notices.extract_if(.., |it| is_ordered(it)));
    let batches = own.iter().map(|it| (&it.key[..], &it.text[..])).collect();
    notices.push(Notice {
        class: Class::Published,
        event: UNORDERED,
        db: Db::default(),
        key: Vec::new(),
        text: Plain::encode(&Relayed {
            after,
            entry,
            batches,
        }),
    });
}

#[cfg(test)]
mod tests {

    use base::Timestamp;

    use super::*;

    #[test]
    fn a_relay_skips_what_has_arrived_and_reports_what_has_not() {
        let mut state = ShardState::new(1);
        let mut events_of = |shard, after, entry| {
            let id = |(index, ms)| EntryId {
                index,
                stamp: Timestamp::from_millis(ms),
            };
            let relayed = Relayed {
                after: id(after),
                entry: id(entry),
                batches: vec![(b"tag", b"batch")],
            };
            let shard = Plain::encode(&ShardId(shard));
            relay(&mut state, &shard, &Plain::encode(&relayed)).unwrap();
            Vec::from_iter(state.events.take().iter().map(|it| it.event))
        };
        assert_eq!(events_of(1, (0, 0), (5, 10)), [ORDERED]);
        assert_eq!(events_of(1, (5, 10), (6, 10)), [ORDERED]);
        assert_eq!(events_of(1, (0, 0), (5, 10)), [""; 0]);
        assert_eq!(events_of(2, (0, 0), (5, 10)), [ORDERED]);
        assert_eq!(events_of(1, (7, 11), (9, 12)), [LOST, ORDERED]);
        // The shard has lost its log after entry 5.
        assert_eq!(events_of(1, (5, 10), (7, 90)), [ORDERED]);
    }
}
