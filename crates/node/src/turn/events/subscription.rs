//! This node's place in the stream of a shard's events, whether they come from its own replica or from another node.

use std::collections::VecDeque;
use std::time::Duration;

use base::{Feature, Format, NodeId};
use keyspace::{Class, Notice, REPLICA_GONE};
use shard::Response;

use crate::wire::{Feed, Heard, Topics};
use crate::{Interest, Outputs, TurnConfig};

/// A confirmed subscription is renewed after this many election timeouts; another one at every heartbeat.
const RENEWAL_ELECTIONS: u32 = 2;
/// Caches are flushed whenever the shard has been silent for this many election timeouts.
const SILENCE_ELECTIONS: u32 = 3;

/// Where the events come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The replica here, which may have lost touch with the log.
    Replica { is_current: bool },
    /// A subscription.
    Remote,
    /// Format 1 has no subscriptions.
    None,
}

/// See the module.
#[derive(Default)]
pub(in crate::turn) struct Subscription {
    interest: Interest,
    /// The version since which the topics have included changes.
    changes_since: u64,
    /// The last entry whose events were delivered or given up.
    position: u64,
    /// Every change after `position` will be delivered, or noticed as a gap.
    is_covered: bool,
    must_flush: bool,
    /// The last version that a leader has confirmed, and that leader while it is in touch.
    confirmed: u64,
    sender: Option<NodeId>,
    /// The last sign of life or flush.
    heard_at: Option<Duration>,
    /// The nodes that were asked, and when; `None` if that is due at once.
    asked: Vec<NodeId>,
    asked_at: Option<Duration>,
    /// Replies that wait for an entry to be applied, at most until that time.
    held: VecDeque<(u64, Duration, Response)>,
}

impl Subscription {
    #[inline]
    pub(in crate::turn) fn follow(&mut self, interest: Interest) {
        if interest.version != self.interest.version {
            if !self.is_tracking() || !interest.topics.has(Topics::CHANGES) {
                (self.changes_since, self.is_covered) = (interest.version, false);
                self.heard_at = None;
            }
            self.asked_at = None;
        }
        self.interest = interest;
    }

    pub(in crate::turn) fn greeted(&mut self) {
        self.asked_at = None;
    }

    pub(in crate::turn) fn lost(&mut self, node: NodeId) {
        self.must_flush |= self.sender.take_if(|sender| *sender == node).is_some();
    }

    pub(super) fn is_wanted(&self) -> bool {
        !self.interest.topics.is_empty()
    }

    fn is_tracking(&self) -> bool {
        self.interest.topics.has(Topics::CHANGES)
    }

    #[inline]
    pub(in crate::turn) fn is_idle(&self) -> bool {
        !self.is_wanted() && self.asked.is_empty() && self.held.is_empty()
    }

    pub(super) fn confirmed(&self) -> u64 {
        match self.is_wanted() {
            true => self.confirmed,
            false => self.interest.version,
        }
    }

    /// Takes a [`Feed::Events`]. Returns whether its events are to be delivered.
    pub(super) fn receive(
        &mut self,
        from: NodeId,
        version: u64,
        (after, index): (u64, u64),
        now: Duration,
    ) -> bool {
        // A higher version is that of an earlier process.
        if !self.is_wanted() || version > self.interest.version {
            return false;
        }
        let has_changes = version >= self.changes_since;
        self.must_flush |= match self.is_covered {
            true => !has_changes || after > self.position,
            false => has_changes && self.interest.has_caches,
        };
        if has_changes {
            (self.is_covered, self.heard_at) = (true, Some(now));
        }
        (self.confirmed, self.sender) = (self.confirmed.max(version), Some(from));
        let is_new = index > self.position;
        self.position = self.position.max(index);
        is_new
    }

    /// Removes the events of the replica here that a subscription has already delivered.
    pub(super) fn filter_local(&mut self, notices: &mut Vec<(u64, Vec<Notice>)>, format: Format) {
        if format.lacks(Feature::RemoteEvents) {
            return;
        }
        notices.retain_mut(|(index, notices)| {
            let is_gone = notices.first().is_some_and(|one| one.event == REPLICA_GONE);
            if is_gone || *index <= self.position {
                // A stale read may have seen the old value after its invalidation.
                self.must_flush = true;
                notices.retain(|notice| notice.class == Class::Published);
            }
            self.position = self.position.max(*index);
            !notices.is_empty()
        });
    }

    /// Subscribes, renews or unsubscribes, and flushes caches if that is due.
    pub(super) fn maintain(
        &mut self,
        source: Source,
        replicas: &[NodeId],
        now: Duration,
        config: &TurnConfig,
        out: &mut Outputs,
    ) {
        let subscribes = source == Source::Remote && self.is_wanted();
        if !subscribes {
            (self.is_covered, self.sender) = (false, None);
        }
        self.ask(if subscribes { replicas } else { &[] }, now, config, out);
        let heard_at = self.heard_at.get_or_insert(now);
        if source == (Source::Replica { is_current: true }) {
            *heard_at = now;
        } else if now >= *heard_at + SILENCE_ELECTIONS * config.election {
            (*heard_at, self.sender, self.must_flush) = (now, None, true);
        }
        if std::mem::take(&mut self.must_flush) && self.is_tracking() {
            let mut flush = Vec::new();
            Heard::encode_flush(&mut flush);
            out.events.push(flush);
        }
    }

    fn ask(&mut self, nodes: &[NodeId], now: Duration, config: &TurnConfig, out: &mut Outputs) {
        let Interest {
            version, topics, ..
        } = self.interest;
        let period = match self.sender.is_some() && self.confirmed == version {
            true => RENEWAL_ELECTIONS * config.election,
            false => config.heartbeat,
        };
        if self.asked == nodes && self.asked_at.is_some_and(|at| now < at + period) {
            return;
        }
        let former = self.asked.iter().filter(|node| !nodes.contains(node));
        let former = former.map(|node| (node, Topics::default()));
        for (node, topics) in former.chain(nodes.iter().map(|node| (node, topics))) {
            let message = Feed::Subscribe { version, topics };
            out.outbox.put_feed(*node, config.shard, &message);
        }
        nodes.clone_into(&mut self.asked);
        self.asked_at = Some(now);
    }

    pub(super) fn hold(
        &mut self,
        responses: impl Iterator<Item = Response>,
        index: u64,
        until: Duration,
    ) {
        self.held
            .extend(responses.map(|response| (index, until, response)));
    }

    pub(super) fn release(&mut self, applied: u64, now: Duration, responses: &mut Vec<Response>) {
        while let Some((.., response)) = self
            .held
            .pop_front_if(|(index, until, _)| *index <= applied || *until <= now)
        {
            responses.push(response);
        }
    }
}
