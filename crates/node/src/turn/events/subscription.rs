//! This node's position in the stream of a shard's events, whether they come from its own replica or from another node.
//!
//! A *version* numbers the node's set of topics, and grows whenever that set changes (`Interest::version`). A *gap* is a range of log
//! entries whose events may have been missed. A *barrier* is a `BARRIER` command: its reply names a log index, and is held back until
//! the events up to that index are delivered.

use std::collections::VecDeque;
use std::time::Duration;

use base::{NodeId, ShardId};
use engine::Reply;
use keyspace::{ALL_CHANGED, Class, LOST, Notice, REPLICA_GONE};
use shard::Response;

use super::LastEvents;
use super::apply_stall::ApplyStall;
use crate::interest::Interest;
use crate::turn::{Outputs, TurnConfig};
use crate::wire::{EventRef, Feed, Topics};

/// A confirmed subscription is renewed after this many election timeouts; an unconfirmed one at every heartbeat.
const RENEWAL_ELECTIONS: u32 = 2;
/// Client-side caches are flushed whenever the shard has been silent for this many election timeouts.
const SILENCE_ELECTIONS: u32 = 3;
/// Subscribed clients are disconnected after this many election timeouts of silence, which outlasts a slow election.
pub(super) const LOST_ELECTIONS: u32 = 6;
/// After finding a gap, the node asks for the missed events for this many election timeouts. Then it reports them as lost.
const RESUME_ELECTIONS: u32 = 2;
/// The topics whose clients are disconnected after a gap, each with the event class of the [`LOST`] event that signals the gap.
const GAPLESS: [(Topics, Class); 2] = [
    (Topics::EVENTS, Class::Flushed),
    (Topics::MESSAGES, Class::Published),
];

/// Where the events come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The local replica. `is_current` is false if it may be missing new entries, for example because it has no leader.
    Replica { is_current: bool },
    /// A subscription at other nodes.
    Remote,
}

/// Whether `Subscription::position` is known to be an index in the shard's current log. It may not be, because recovery from a lost
/// quorum can shorten the log.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Trust {
    /// No leader has been in contact since the subscription began, since a long silence, or since the local replica was quarantined.
    #[default]
    Doubtful,
    Confirmed,
    /// The local replica was removed or its state replaced while the position was `Doubtful`. This is reported as a gap.
    Broken,
}

/// The node's subscription to one shard: its topics, its position, and the gaps to report to clients.
#[derive(Default)]
pub(super) struct Subscription {
    interest: Interest,
    /// The version since which the topics have included `Topics::CHANGES`.
    changes_since: u64,
    /// For each topic of [`GAPLESS`], the version since which it is subscribed.
    since: [u64; 2],
    /// The topics that have an unreported gap.
    lost: Topics,
    silent_since: Option<Duration>,
    pub(super) apply_stall: ApplyStall,
    trust: Trust,
    is_removed: bool,
    /// The last barrier reply showed that a resize is about to remove the shard, so no further events will come.
    is_retired: bool,
    /// Since when a gap after `position` is known. While the node asks for the missing events, it drops later ones, which will be resent
    /// too.
    gap_since: Option<Duration>,
    /// When a new local replica starts from a snapshot, the snapshot's index. The remote subscription continues until `position` reaches
    /// it. Meanwhile the replica's own events wait in `after_bridge`.
    bridge: u64,
    after_bridge: Vec<(u64, Vec<Notice>)>,
    /// The held barrier replies, each with the version that the subscription must have reached, and the log index that `position` must
    /// reach.
    barriers: Vec<(u64, u64, Response)>,
    /// The last entry whose events were delivered or reported as lost.
    position: u64,
    /// Whether the remote subscription is known to include key changes, so that each change after `position` is delivered or noticed as
    /// a gap.
    is_covered: bool,
    must_flush: bool,
    /// The last version that a leader has confirmed. `sender` is that leader, until its connection is lost or it falls silent.
    confirmed: u64,
    sender: Option<NodeId>,
    /// When the source of events was last known to be working, or client-side caches were last flushed because it was silent.
    alive_at: Option<Duration>,
    /// The nodes that were last sent a `Feed::Subscribe`. `asked_at` is when, or `None` if it must be sent again at once.
    asked: Vec<NodeId>,
    asked_at: Option<Duration>,
    /// Held replies, each with the log index that the local replica must apply first, and with a deadline.
    held: VecDeque<(u64, Duration, Response)>,
}

impl Subscription {
    #[inline]
    pub(super) fn follow(&mut self, mut interest: Interest, shard: ShardId) {
        if shard != ShardId(0) {
            interest.topics = interest.topics.without(Topics::MESSAGES);
        }
        if interest.version != self.interest.version {
            for (since, (topic, _)) in self.since.iter_mut().zip(GAPLESS) {
                if !self.interest.topics.has(topic) {
                    *since = interest.version;
                }
            }
            if !self.is_wanted() {
                (self.position, self.silent_since, self.trust) = (0, None, Trust::Doubtful);
                (self.gap_since, self.bridge, self.is_retired) = (None, 0, false);
            }
            if !self.is_tracking() || !interest.topics.has(Topics::CHANGES) {
                (self.changes_since, self.is_covered) = (interest.version, false);
                self.alive_at = None;
            }
            self.asked_at = None;
        }
        self.interest = interest;
    }

    pub(super) fn connected(&mut self) {
        self.asked_at = None;
    }

    pub(super) fn lost(&mut self, node: NodeId) {
        self.must_flush |= self.sender.take_if(|sender| *sender == node).is_some();
    }

    /// Whether replies must wait until the events of their writes are delivered. Pub/Sub alone does not need that, because the reply to
    /// `PUBLISH` already waits for the nodes to confirm delivery.
    pub(super) fn precedes_replies(&self) -> bool {
        !self.interest.topics.without(Topics::MESSAGES).is_empty()
    }

    fn is_wanted(&self) -> bool {
        !self.interest.topics.is_empty()
    }

    fn is_tracking(&self) -> bool {
        self.interest.topics.has(Topics::CHANGES)
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        !self.is_wanted()
            && self.asked.is_empty()
            && self.held.is_empty()
            && self.barriers.is_empty()
            && self.after_bridge.is_empty()
    }

    pub(super) fn confirmed(&self) -> u64 {
        match self.is_wanted() {
            true => self.confirmed,
            false => self.interest.version,
        }
    }

    /// Handles a [`Feed::Events`]. Returns whether its events must be delivered.
    pub(super) fn receive(
        &mut self,
        from: NodeId,
        version: u64,
        (after, index): ([u64; 2], u64),
        now: Duration,
        config: &TurnConfig,
    ) -> bool {
        // A version higher than the current one was meant for this node's process before a restart.
        if !self.is_wanted() || version > self.interest.version {
            return false;
        }
        let has_changes = version >= self.changes_since;
        self.must_flush |= match self.is_covered {
            true => !has_changes || after[0] > self.position,
            false => has_changes && self.interest.has_caches,
        };
        if has_changes {
            (self.is_covered, self.alive_at) = (true, Some(now));
        }
        (self.confirmed, self.sender) = (self.confirmed.max(version), Some(from));
        let is_missed =
            |(after, (topic, _))| after > self.position && self.interest.topics.has(topic);
        if self.may_resume() && after.into_iter().zip(GAPLESS).any(is_missed) {
            self.asked_at.take_if(|_| self.gap_since.is_none());
            if now < *self.gap_since.get_or_insert(now) + RESUME_ELECTIONS * config.election {
                self.must_flush = true;
                return false;
            }
        }
        let is_new = index > self.position;
        // A gap is filled from the sender's backlog, which lacks some key changes, so client-side caches must be flushed.
        self.must_flush |= self.gap_since.take_if(|_| is_new).is_some();
        for ((since, after), (topic, _)) in self.since.into_iter().zip(after).zip(GAPLESS) {
            let has_gap = after > self.position || is_new && version < since;
            self.lost = self.lost.and_if(has_gap, topic);
        }
        self.note_alive();
        self.position = self.position.max(index);
        is_new
    }

    fn may_resume(&self) -> bool {
        self.position > 0 && self.trust == Trust::Confirmed
    }

    /// Whether the remote subscription continues although there is a local replica.
    pub(super) fn is_bridging(&self) -> bool {
        self.position < self.bridge && self.is_wanted()
    }

    pub(super) fn note_alive(&mut self) {
        self.silent_since = None;
        self.change_trust(Trust::Doubtful, Trust::Confirmed);
    }

    pub(super) fn distrust(&mut self) {
        self.change_trust(Trust::Confirmed, Trust::Doubtful);
    }

    fn change_trust(&mut self, from: Trust, to: Trust) {
        if self.trust == from {
            self.trust = to;
        }
    }

    /// Notes that the local replica has no events for the entries up to `index`.
    pub(super) fn skip(&mut self, index: u64, last: LastEvents) {
        if index > self.position && !self.asked.is_empty() && self.may_resume() {
            // Keep the remote subscription until it reaches `index`. Renew it now, because the leader's answer advances `position`.
            (self.bridge, self.asked_at) = (index, None);
            return;
        }
        if (1..self.position).contains(&index) {
            self.change_trust(Trust::Doubtful, Trust::Broken);
        }
        for (topic, _) in GAPLESS {
            self.lost = self
                .lost
                .and_if(index.min(last.of(topic)) > self.position, topic);
        }
    }

    /// Puts a [`LOST`] before the events of this turn, after a gap or a long silence.
    pub(super) fn report_losses(
        &mut self,
        is_removed: bool,
        now: Duration,
        config: &TurnConfig,
        out: &mut Outputs,
    ) {
        // When the shard is removed, its last events may never arrive. That is a gap, unless a barrier has shown that all of them were
        // delivered (`is_retired`).
        let is_over = match (
            std::mem::replace(&mut self.is_removed, is_removed),
            is_removed,
        ) {
            (was_removed, true) => !was_removed && self.position > 0 && !self.is_retired,
            _ if self.trust == Trust::Broken => true,
            _ => now >= *self.silent_since.get_or_insert(now) + LOST_ELECTIONS * config.election,
        };
        if is_over || is_removed || !self.is_wanted() {
            (self.silent_since, self.trust) = (None, Trust::Doubtful);
            for (.., mut response) in self.barriers.drain(..) {
                response.outcome = Ok(vec![Reply::Null]);
                out.responses.push(response);
            }
        }
        let lost = std::mem::take(&mut self.lost);
        if is_over || is_removed && self.is_retired {
            (self.position, self.bridge, self.gap_since, self.is_retired) = (0, 0, None, false);
        }
        for (topic, class) in GAPLESS {
            if self.interest.topics.has(topic) && (is_over || lost.has(topic)) {
                out.events.insert(0, EventRef::signal(class, LOST));
            }
        }
    }

    /// Takes the barrier replies that must wait out of `responses`, and adds the held ones whose index `position` has reached.
    /// `subscribed` is the newest version for which the shard delivers events. Returns whether a reply was newly held.
    pub(super) fn pass_barriers(&mut self, subscribed: u64, responses: &mut Vec<Response>) -> bool {
        let index_of = |response: &Response| match response.outcome.as_deref() {
            Ok([Reply::Integer(index)]) if response.commands.is_barrier() => {
                Some(index.unsigned_abs())
            }
            _ => None,
        };
        let (version, position) = (self.interest.version, self.position);
        let is_passed = |version, index| version <= subscribed && index <= position;
        let before = self.barriers.len();
        let waiting = responses.extract_if(.., |it| {
            index_of(it).is_some_and(|index| !is_passed(version, index))
        });
        (self.barriers).extend(waiting.filter_map(|it| Some((version, index_of(&it)?, it))));
        let has_new = self.barriers.len() > before;
        // Renew the subscription now, because the leader's answer advances `position`.
        self.asked_at.take_if(|_| has_new);
        let passed = self.barriers.extract_if(.., |it| is_passed(it.0, it.1));
        responses.extend(passed.map(|(.., response)| response));
        for response in responses.iter().filter(|it| index_of(it).is_some()) {
            self.is_retired = matches!(response.outcome.as_deref(), Ok([Reply::Integer(..0)]));
        }
        has_new
    }

    /// Removes the events of the replica here that a subscription has already delivered.
    pub(super) fn filter_local(&mut self, notices: &mut Vec<(u64, Vec<Notice>)>, applied: u64) {
        if self.is_bridging() {
            return self.after_bridge.append(notices);
        }
        notices.splice(..0, std::mem::take(&mut self.after_bridge));
        notices.retain_mut(|(index, notices)| {
            let is_gone = notices.first().is_some_and(|one| one.event == REPLICA_GONE);
            if is_gone {
                self.change_trust(Trust::Doubtful, Trust::Broken);
            }
            if is_gone || *index <= self.position {
                // The remote subscription has already invalidated these keys, but a stale read of the lagging local replica may have
                // cached the old values again since.
                self.must_flush = true;
                notices.clear();
            }
            self.position = self.position.max(*index);
            !notices.is_empty()
        });
        self.position = self.position.max(applied);
    }

    /// Subscribes, renews or unsubscribes at `replicas`, and flushes client-side caches if they may have missed a key change.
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
            (self.is_covered, self.sender, self.gap_since) = (false, None, None);
        }
        self.ask(if subscribes { replicas } else { &[] }, now, config, out);
        let alive_at = self.alive_at.get_or_insert(now);
        if source == (Source::Replica { is_current: true }) {
            *alive_at = now;
        } else if now >= *alive_at + SILENCE_ELECTIONS * config.election {
            (*alive_at, self.sender, self.must_flush) = (now, None, true);
        }
        if std::mem::take(&mut self.must_flush) && self.is_tracking() {
            out.events
                .push(EventRef::signal(Class::Flushed, ALL_CHANGED));
        }
    }

    fn ask(&mut self, nodes: &[NodeId], now: Duration, config: &TurnConfig, out: &mut Outputs) {
        let Interest {
            version, topics, ..
        } = self.interest;
        let period = match self.sender.is_some()
            && self.confirmed == version
            && self.gap_since.is_none()
            && !self.is_bridging()
        {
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
            if self.gap_since.is_some() {
                out.outbox
                    .put_feed(*node, config.shard, &Feed::Resume(self.position));
            }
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
