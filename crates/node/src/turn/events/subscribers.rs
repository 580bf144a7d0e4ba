//! The nodes that have subscribed to a shard at the replica here.

use std::collections::BTreeMap;
use std::time::Duration;

use base::NodeId;
use keyspace::{CLIENT_EVENT, Class, Classes, Notice};
use shard::Shard;

use crate::TurnConfig;
use crate::wire::{Feed, Heard, Outbox, Topics};

/// Further events of one entry are replaced by a flush: they share the connection with the log.
const ENTRY_BYTES: usize = 16 << 20;
/// A subscription ends after this many election timeouts without a renewal.
const EXPIRY_ELECTIONS: u32 = 10;

/// See the module.
#[derive(Default)]
pub(in crate::turn) struct Subscribers {
    by_node: BTreeMap<NodeId, Subscriber>,
    /// A former leader sends until then: its successor may have applied the last entries as a follower.
    sends_until: Duration,
}

struct Subscriber {
    version: u64,
    topics: Topics,
    renewed_at: Duration,
    /// The last entry that had events for it, or that was applied before they were collected.
    after: u64,
    /// The term and time of the last message for this version.
    sent: Option<(u64, Duration)>,
}

impl Subscribers {
    pub(in crate::turn) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    pub(in crate::turn) fn remove(&mut self, node: NodeId) {
        self.by_node.remove(&node);
    }

    /// What entries must collect for them. Keyspace events are collected anyway, as the cluster's setting says.
    pub(in crate::turn) fn classes(&self) -> Classes {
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

    /// Begins, changes or ends a subscription. Entries after `start` collect its events.
    pub(super) fn renew(
        &mut self,
        node: NodeId,
        version: u64,
        topics: Topics,
        start: u64,
        now: Duration,
    ) {
        let old = self.by_node.remove(&node);
        if topics.is_empty() {
            return;
        }
        let old = old.filter(|old| old.topics.has(Topics::CHANGES) || !topics.has(Topics::CHANGES));
        let subscriber = Subscriber {
            version,
            topics,
            renewed_at: now,
            after: old.as_ref().map_or(start, |old| old.after),
            sent: old.and_then(|old| old.sent.filter(|_| old.version == version)),
        };
        self.by_node.insert(node, subscriber);
    }

    /// Sends the events of the entries that were just applied, and heartbeats. A follower only keeps its place in the stream.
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
            let mut send = |subscriber: &mut Subscriber, index, events| {
                let message = Feed::Events {
                    version: subscriber.version,
                    after: subscriber.after,
                    index,
                    events,
                };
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
        // Messages go to all nodes, with or without a subscription.
        Class::Published => false,
        Class::Called if notice.event != CLIENT_EVENT => topics.has(Topics::CALLS),
        Class::Called | Class::Flushed => topics.has(Topics::CHANGES),
        class => {
            topics.has(Topics::EVENTS)
                || topics.has(Topics::CHANGES) && Classes::EVERY.contains(class)
        }
    }
}

fn encode<'n>(notices: impl Iterator<Item = &'n Notice>, subscriber: NodeId) -> Vec<u8> {
    let mut out = Vec::new();
    for notice in notices {
        if out.len() + notice.key.len() + notice.text.len() > ENTRY_BYTES {
            Heard::encode_flush(&mut out);
            break;
        }
        let heard = Heard::of(notice);
        match <[u8; 8]>::try_from(heard.text) {
            // Undoes what `Guests::admit` did to the id, if the client is one of this subscriber.
            Ok(id) if notice.class == Class::Called && notice.event == CLIENT_EVENT => {
                let text = &(u64::from_le_bytes(id) ^ subscriber.0).to_le_bytes();
                Heard { text, ..heard }.encode(&mut out);
            }
            _ => heard.encode(&mut out),
        }
    }
    out
}
