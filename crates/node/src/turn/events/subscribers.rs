//! The nodes that have subscribed to a shard at the replica here.

use std::collections::BTreeMap;
use std::time::Duration;

use base::NodeId;
use engine::messages::is_ordered;
use keyspace::{CLIENT_EVENT, Class, Classes, LOST, Notice};
use shard::Shard;

use super::LastEvents;
use super::backlog::Backlog;
use crate::turn::TurnConfig;
use crate::wire::{EventRef, Feed, Outbox, Topics};

/// Beyond this size, an entry's events other than Pub/Sub messages are replaced by [`LOST`]: events share the connection with the log.
const ENTRY_BYTES: usize = 16 << 20;
/// The overhead of an event in [`EventRef::encode`].
const HEADER_BYTES: usize = 12;
/// A subscription ends after this many election timeouts without a renewal.
const EXPIRY_ELECTIONS: u32 = 10;

/// The subscriptions of other nodes, and the backlog from which they can resume.
#[derive(Default)]
pub(super) struct Subscribers {
    by_node: BTreeMap<NodeId, Subscriber>,
    /// A former leader keeps sending events until this time. Its successor may have applied the last entries while it was still a
    /// follower, and so will not send their events.
    sends_until: Duration,
    pub(super) backlog: Backlog,
}

struct Subscriber {
    version: u64,
    topics: Topics,
    renewed_at: Duration,
    /// The last entry that had events for this subscriber, or whose events were not collected for it. A subscriber that has not reached
    /// this index has a gap.
    after: u64,
    /// Like `after`, but for Pub/Sub messages alone, whatever the subscriber's topics.
    last_message: u64,
    /// The term and time of the last `Feed::Events` sent to this subscriber. `None` if there was none since its last renewal.
    sent: Option<(u64, Duration)>,
    /// Set when a renewal adds topics: the `version`, `after` and `index` of one last heartbeat for the old subscription. That heartbeat
    /// shows the subscriber that it has missed nothing on the old topics.
    previous: Option<(u64, u64, u64)>,
    /// Set when the subscriber has found a gap: the log index after which it wants the events again, from the backlog.
    resumes_at: Option<u64>,
}

impl Subscriber {
    fn message(&self, (version, after, index): (u64, u64, u64), events: Vec<u8>) -> Feed {
        // The node does not subscribe to Pub/Sub messages, so it cannot miss any.
        let last_message = if self.topics.has(Topics::MESSAGES) {
            self.last_message
        } else {
            after
        };
        Feed::Events {
            version,
            after,
            last_message,
            index,
            events,
        }
    }
}

impl Subscribers {
    pub(super) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.by_node.remove(&node);
    }

    /// The event classes that applied entries must collect for the subscribers. `Topics::EVENTS` adds none, because the classes in
    /// `notify-keyspace-events` are always collected.
    pub(super) fn classes(&self) -> Classes {
        let mut classes = Classes::default();
        for Subscriber { topics, .. } in self.by_node.values() {
            if topics.has(Topics::CHANGES) {
                classes = classes.and(Classes::EVERY);
            }
            if topics.has(Topics::CALLS) {
                classes = classes.with(Class::Called);
            }
        }
        classes
    }

    /// Begins, changes or ends a subscription. A leader answers with a heartbeat.
    pub(super) fn renew(
        &mut self,
        node: NodeId,
        version: u64,
        topics: Topics,
        shard: &Shard,
        now: Duration,
    ) {
        let old = self.by_node.remove(&node);
        if topics.is_empty() {
            return;
        }
        // If a job is applying an entry, it may not be collecting key changes, so the subscription starts after that entry.
        let start = shard.applied() + u64::from(shard.is_applying() && topics.has(Topics::CHANGES));
        let last_message = old.as_ref().map_or(shard.applied(), |old| old.last_message);
        let (after, previous) = match old {
            Some(old) if topics.without(old.topics).without(Topics::CALLS).is_empty() => {
                (old.after, old.previous)
            }
            Some(old) => (
                start,
                old.previous
                    .or(Some((old.version, old.after, shard.applied()))),
            ),
            None => (start, None),
        };
        let subscriber = Subscriber {
            version,
            topics,
            renewed_at: now,
            after,
            last_message,
            sent: None,
            previous,
            resumes_at: None,
        };
        self.by_node.insert(node, subscriber);
    }

    /// Handles a [`Feed::Resume`]: `node` has found a gap, and wants the events after log index `position` again.
    pub(super) fn resume(&mut self, node: NodeId, position: u64) {
        self.by_node
            .entry(node)
            .and_modify(|it| it.resumes_at = Some(position));
    }

    /// Adds the events of the entries that were just applied to the backlog, where they expire at `until`.
    pub(super) fn record(
        &mut self,
        notices: &[(u64, Vec<Notice>)],
        until: Duration,
        limit_bytes: usize,
    ) {
        let topics = Topics::EVENTS.and_if(true, Topics::MESSAGES);
        for (index, notices) in notices {
            let wanted = || notices.iter().filter(|notice| is_for(notice, topics));
            match wanted().map(size_bytes).sum() {
                0 => {}
                bytes if bytes > limit_bytes => self.backlog.skip(*index),
                bytes => {
                    let mut events = Vec::with_capacity(bytes);
                    wanted().for_each(|notice| EventRef::of(notice).encode(&mut events));
                    self.backlog.push(*index, events, until, limit_bytes);
                }
            }
        }
    }

    /// Notes that the events up to entry `skipped` were not collected. Subscribers see a gap only up to the index in `last` for their
    /// topics, because later entries had no such events.
    pub(super) fn skip(&mut self, skipped: u64, last: LastEvents) {
        for subscriber in self.by_node.values_mut() {
            subscriber.after = subscriber
                .after
                .max(skipped)
                .min(last.of(subscriber.topics));
            subscriber.last_message = subscriber.last_message.max(skipped).min(last.of_messages);
            subscriber.previous.take_if(|_| skipped > 0);
        }
    }

    /// Sends the events of the entries that were just applied, and heartbeats. A follower only tracks its position in the stream.
    pub(super) fn send(
        &mut self,
        shard: &Shard,
        notices: &[(u64, Vec<Notice>)],
        now: Duration,
        config: &TurnConfig,
        outbox: &mut Outbox,
    ) {
        self.by_node
            .retain(|_, one| now < one.renewed_at + EXPIRY_ELECTIONS * config.election);
        if shard.is_leader() {
            self.sends_until = now + config.election;
        }
        let sends = now < self.sends_until && !shard.is_quarantined();
        let term = shard.term();
        for (node, subscriber) in &mut self.by_node {
            let end = notices
                .first()
                .map_or(shard.applied(), |(first, _)| first.saturating_sub(1));
            if let Some(mut after) = subscriber.resumes_at.take()
                && sends
                && (shard.skipped().1..end).contains(&after)
                && let Some(missed) = self.backlog.after(after)
            {
                for (index, events) in missed.filter(|it| it.0 <= end).chain([(end, Vec::new())]) {
                    let (version, after) =
                        (subscriber.version, std::mem::replace(&mut after, index));
                    outbox.put_feed(
                        *node,
                        config.shard,
                        &Feed::Events {
                            version,
                            after,
                            last_message: after,
                            index,
                            events,
                        },
                    );
                }
            }
            if let Some(previous @ (.., index)) = subscriber.previous.take()
                && sends
                && notices.first().is_none_or(|(first, _)| *first > index)
            {
                outbox.put_feed(
                    *node,
                    config.shard,
                    &subscriber.message(previous, Vec::new()),
                );
            }
            let mut send = |subscriber: &mut Subscriber, index, events| {
                let message =
                    subscriber.message((subscriber.version, subscriber.after, index), events);
                outbox.put_feed(*node, config.shard, &message);
                subscriber.sent = Some((term, now));
            };
            for (index, notices) in notices {
                let topics = subscriber.topics;
                let wanted = || notices.iter().filter(|notice| is_for(notice, topics));
                if wanted().next().is_some() {
                    if sends {
                        send(subscriber, *index, encode(wanted(), *node));
                    }
                    subscriber.after = subscriber.after.max(*index);
                }
                if notices.iter().any(is_ordered) {
                    subscriber.last_message = subscriber.last_message.max(*index);
                }
            }
            let is_due = subscriber
                .sent
                .is_none_or(|(sent_in, at)| sent_in != term || now >= at + config.election);
            if is_due && shard.is_leader() && shard.applied_term() == term {
                send(subscriber, shard.applied(), Vec::new());
            }
        }
    }
}

fn is_for(notice: &Notice, topics: Topics) -> bool {
    match notice.class {
        // Entries before format 3 have messages that are not ordered by the log.
        Class::Published => topics.has(Topics::MESSAGES) && is_ordered(notice),
        Class::Flushed if notice.event == LOST => true,
        Class::Called if notice.event != CLIENT_EVENT => topics.has(Topics::CALLS),
        Class::Called | Class::Flushed => topics.has(Topics::CHANGES),
        class => {
            topics.has(Topics::EVENTS)
                || topics.has(Topics::CHANGES) && Classes::EVERY.contains(class)
        }
    }
}

fn size_bytes(notice: &Notice) -> usize {
    HEADER_BYTES + notice.event.len() + notice.key.len() + notice.text.len()
}

fn encode<'n>(notices: impl Iterator<Item = &'n Notice>, subscriber: NodeId) -> Vec<u8> {
    let (mut out, mut event_bytes) = (Vec::new(), 0);
    for notice in notices {
        if notice.class != Class::Published {
            let had_space = event_bytes <= ENTRY_BYTES;
            event_bytes += size_bytes(notice);
            if event_bytes > ENTRY_BYTES {
                if had_space {
                    out.extend(EventRef::signal(Class::Flushed, LOST));
                }
                continue;
            }
        }
        let event = EventRef::of(notice);
        match <[u8; 8]>::try_from(event.text) {
            // Reverses the XOR that `RemoteRequests::admit` applied to the client id, if the client is on this subscriber's node.
            Ok(id) if notice.class == Class::Called && notice.event == CLIENT_EVENT => {
                let text = &(u64::from_le_bytes(id) ^ subscriber.0).to_le_bytes();
                EventRef { text, ..event }.encode(&mut out);
            }
            _ => event.encode(&mut out),
        }
    }
    out
}
