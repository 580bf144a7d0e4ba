//! A bounded set of events, which nodes merge in any order until all have the same (ADR 46).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use base::layout::{Layout, List, OrZero, Plain};
use base::{NodeId, ShardId, Timestamp, layout};

use super::message::Printable;

/// The most events of one kind, so that a storm of elections or admin commands displaces no other kind.
pub(super) const EVENTS_MAX: usize = 200;
/// The most events with one [`Event::subject`] among the [`REPEATING`] kinds, so that a repeated command displaces no other command.
pub(super) const REPEATS_MAX: usize = 20;
/// The kinds to which [`REPEATS_MAX`] applies. Kinds that earlier releases know are excluded, because all nodes must keep the same
/// events of those, or their digests would never match.
const REPEATING: RangeInclusive<u8> = Kind::AdminData as u8..=Kind::AdminRefused as u8;
pub(super) const MESSAGE_BYTES_MAX: usize = 512;
/// Later versions may add kinds up to this number.
const KINDS_MAX: u8 = 16;

/// Checksums of the events, which are divided into 32 parts by their ids. Nodes exchange only the events in the parts that differ.
pub(crate) type Digest = [u32; 32];

/// The kind of an event. The discriminants are stored and sent to other nodes, so they must not change.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Node,
    Leader,
    Replica,
    Resize,
    Mismatch,
    Admin,
    Script,
    /// Shown as `Node`, but with its own quota of `EVENTS_MAX` events: one network partition of a large cluster causes many.
    Outage,
    /// This kind and the following ones are shown as `Admin`, but each has its own quota of `EVENTS_MAX` events, so that a flood of one
    /// class of admin commands cannot hide another.
    AdminData,
    AdminUsers,
    AdminSettings,
    AdminCluster,
    AdminRefused,
}

const KIND_NAMES: [&str; 13] = [
    "node", "leader", "replica", "resize", "mismatch", "admin", "script", "node", "admin", "admin",
    "admin", "admin", "admin",
];

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Event {
    /// A hybrid logical clock: `time`, raised above the `order` of every event that the recording node knew. So an event stamped by a
    /// fast clock does not sort after later events and push them out of the history.
    pub(super) order: u64,
    pub(super) time: Timestamp,
    pub(super) kind: u8,
    /// Equal on all nodes that observe the same fact. The earliest observation is kept.
    pub(super) id: u64,
    pub(super) is_warning: bool,
    pub(super) node: Option<NodeId>,
    /// The shard concerned, if any; never more than one.
    pub(super) shards: Vec<ShardId>,
    /// Counts the times that `node` has gone down (a warning) or come back; 0 in other events.
    pub(super) transition: u64,
    pub(super) message: String,
}

layout!(Event { order, time, kind, id, is_warning, node: OrZero, shards: List, transition, message: Printable<MESSAGE_BYTES_MAX> },
    where "event": |it| it.kind < KINDS_MAX && it.shards.len() <= 1
);

impl Event {
    /// The name and the numbers in `fact` identify the event among all of its kind.
    pub(super) fn new(kind: Kind, fact: (&str, &[u64]), message: &str) -> Event {
        let bytes = fact
            .0
            .bytes()
            .chain(fact.1.iter().flat_map(|it| it.to_le_bytes()));
        let id = base::fnv1a(bytes);
        let mut message = message.replace(char::is_control, "\u{fffd}");
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX - 3));
            message.push_str("...");
        }
        Event {
            kind: kind as u8,
            id,
            message,
            ..Event::default()
        }
    }

    pub(super) fn of_node(self, node: NodeId) -> Event {
        Event {
            node: Some(node),
            ..self
        }
    }

    pub(super) fn of_shard(self, shard: ShardId) -> Event {
        Event {
            shards: vec![shard],
            ..self
        }
    }

    pub(super) fn warning(self, is_warning: bool) -> Event {
        Event { is_warning, ..self }
    }

    /// The part of the message that repetitions of a command share. It excludes the value of a setting.
    fn subject(&self) -> &str {
        match self.message.rsplit_once(' ') {
            Some((setting, _)) if self.kind == Kind::AdminSettings as u8 => setting,
            _ => &self.message,
        }
    }

    fn part(&self) -> usize {
        (self.id >> 32) as usize % Digest::default().len()
    }

    fn report(&self) -> status::Event {
        status::Event {
            time_unix_ms: self.time.millis(),
            kind: KIND_NAMES
                .get(usize::from(self.kind))
                .copied()
                .unwrap_or("other")
                .into(),
            warning: self.is_warning,
            node: self.node.map(|it| it.to_string()),
            shard: self.shards.first().map(|it| it.0),
            message: self.message.clone(),
        }
    }
}

/// The known events and their digest. Merging is idempotent and independent of order.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The events of each kind, sorted.
    kinds: BTreeMap<u8, Vec<Event>>,
    digest: Digest,
}

impl History {
    pub(super) fn merge(&mut self, event: Event) {
        let events = self.kinds.entry(event.kind).or_default();
        let mut count = |event: &Event, change: fn(u32, u32) -> u32| {
            let sum = &mut self.digest[event.part()];
            *sum = change(*sum, base::crc32c(&Plain::encode(event)));
        };
        match events.iter().position(|it| it.id == event.id) {
            Some(at) if events[at] <= event => return,
            Some(at) => count(&events.remove(at), u32::wrapping_sub),
            None => {}
        }
        count(&event, u32::wrapping_add);
        let at = events.partition_point(|it| *it < event);
        events.insert(at, event);
        let subject = events[at].subject();
        let mut repeats = (0..events.len()).filter(|it| events[*it].subject() == subject);
        if REPEATING.contains(&events[at].kind)
            && let Some(oldest) = repeats.nth_back(REPEATS_MAX)
        {
            count(&events.remove(oldest), u32::wrapping_sub);
        }
        if events.len() > EVENTS_MAX {
            count(&events.remove(0), u32::wrapping_sub);
        }
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.kinds.values().flatten()
    }

    pub(super) fn digest(&self) -> Digest {
        self.digest
    }

    /// The events that a node with that digest may lack.
    pub(super) fn beyond(&self, digest: &Digest) -> Vec<Event> {
        let differs = |it: &&Event| self.digest[it.part()] != digest[it.part()];
        self.events().filter(differs).cloned().collect()
    }

    /// The [`Event::order`] of a new event.
    pub(super) fn next_order(&self, time: Timestamp) -> u64 {
        let newest = self.kinds.values().filter_map(|events| events.last());
        newest
            .map(|it| it.order.saturating_add(1))
            .fold(time.millis(), u64::max)
    }

    /// The last time that the node went down or came back.
    pub(super) fn last_transition(&self, node: NodeId) -> Option<&Event> {
        let events = self.kinds.get(&(Kind::Outage as u8))?.iter();
        events
            .filter(|it| it.node == Some(node))
            .max_by_key(|it| it.transition)
    }

    /// The newest events, oldest first.
    pub(super) fn report(&self, count: usize) -> status::Events {
        let mut all: Vec<_> = self.events().collect();
        all.sort_unstable();
        let newest = &all[all.len().saturating_sub(count)..];
        status::Events {
            events: newest.iter().map(|it| it.report()).collect(),
        }
    }
}
