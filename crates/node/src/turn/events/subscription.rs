//! This node's place in the stream of a shard's events, whether they come from its own replica or from another node.

use std::collections::VecDeque;
use std::time::Duration;

use base::{Feature, Format, NodeId, ShardId};
use commands::Reply;
use commands::messages::is_ordered;
use keyspace::{ALL_CHANGED, Class, LOST, Notice, REPLICA_GONE};
use shard::Response;

use super::LastEvents;
use super::standstill::Standstill;
use crate::wire::{Feed, Heard, Topics};
use crate::{Interest, Outputs, TurnConfig};

/// A confirmed subscription is renewed after this many election timeouts; another one at every heartbeat.
const RENEWAL_ELECTIONS: u32 = 2;
/// Caches are flushed whenever the shard has been silent for this many election timeouts.
const SILENCE_ELECTIONS: u32 = 3;
/// The same for disconnecting subscribers. It outlasts a slow election.
pub(super) const LOST_ELECTIONS: u32 = 6;
/// How long the events of a gap are asked for.
const RESUME_ELECTIONS: u32 = 2;
/// The topics whose subscribers are disconnected at a gap, each with the class of its [`LOST`].
const GAPLESS: [(Topics, Class); 2] = [
    (Topics::EVENTS, Class::Flushed),
    (Topics::MESSAGES, Class::Published),
];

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

/// Whether a position is one of the shard's present log. A shard that has regained its quorum may have a shorter one.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Trust {
    /// No leader was heard since the start, a long silence or a quarantine.
    #[default]
    Doubtful,
    Confirmed,
    /// The replica was removed or replaced while that was doubtful.
    Broken,
}

/// See the module.
#[derive(Default)]
pub(in crate::turn) struct Subscription {
    interest: Interest,
    /// The version since which the topics have included changes.
    changes_since: u64,
    /// The same for each of [`GAPLESS`].
    since: [u64; 2],
    /// Those of them that have a gap which is not reported yet.
    lost: Topics,
    silent_since: Option<Duration>,
    pub(super) standstill: Standstill,
    trust: Trust,
    is_removed: bool,
    /// The last barrier has shown that the shard is about to be removed, and has no further events.
    is_retired: bool,
    /// Since when a gap after `position` is known. Later events are dropped meanwhile: they come again with the missing ones.
    gap_since: Option<Duration>,
    /// The events of a new replica here count only once the subscription has reached this entry.
    bridge: u64,
    after_bridge: Vec<(u64, Vec<Notice>)>,
    /// The replies to barriers, each with the version and the entry that it waits for.
    barriers: Vec<(u64, u64, Response)>,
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
    pub(in crate::turn) fn follow(&mut self, mut interest: Interest, shard: ShardId) {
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

    /// Whether replies wait for the events of their writes. Those to publishers wait for receipts instead.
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
    pub(in crate::turn) fn is_idle(&self) -> bool {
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

    /// Takes a [`Feed::Events`]. Returns whether its events are to be delivered.
    pub(super) fn receive(
        &mut self,
        from: NodeId,
        version: u64,
        (after, index): ([u64; 2], u64),
        now: Duration,
        config: &TurnConfig,
    ) -> bool {
        // A higher version is that of an earlier process.
        if !self.is_wanted() || version > self.interest.version {
            return false;
        }
        let has_changes = version >= self.changes_since;
        self.must_flush |= match self.is_covered {
            true => !has_changes || after[0] > self.position,
            false => has_changes && self.interest.has_caches,
        };
        if has_changes {
            (self.is_covered, self.heard_at) = (true, Some(now));
        }
        (self.confirmed, self.sender) = (self.confirmed.max(version), Some(from));
        let is_missed =
            |(after, (topic, _))| after > self.position && self.interest.topics.has(topic);
        if self.may_resume(config) && after.into_iter().zip(GAPLESS).any(is_missed) {
            self.asked_at.take_if(|_| self.gap_since.is_none());
            if now < *self.gap_since.get_or_insert(now) + RESUME_ELECTIONS * config.election {
                self.must_flush = true;
                return false;
            }
        }
        let is_new = index > self.position;
        // A backlog does not have all changes.
        self.must_flush |= self.gap_since.take_if(|_| is_new).is_some();
        for ((since, after), (topic, _)) in self.since.into_iter().zip(after).zip(GAPLESS) {
            let has_gap = after > self.position || is_new && version < since;
            self.lost = self.lost.and_if(has_gap, topic);
        }
        self.note_alive();
        self.position = self.position.max(index);
        is_new
    }

    fn may_resume(&self, config: &TurnConfig) -> bool {
        self.position > 0
            && self.trust == Trust::Confirmed
            && config.format.has(Feature::ResumedEvents)
    }

    /// Whether the subscription goes on although there is a replica here.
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

    /// The replica here has no events for the entries up to that one.
    pub(super) fn skip(&mut self, index: u64, last: LastEvents, config: &TurnConfig) {
        if index > self.position && !self.asked.is_empty() && self.may_resume(config) {
            // The answer to a renewal moves the position.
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
        // The last events of a removed shard may never arrive, unless they have passed a barrier.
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
        if config.format.lacks(Feature::OrderedMessages) {
            return;
        }
        if is_over || is_removed && self.is_retired {
            (self.position, self.bridge, self.gap_since, self.is_retired) = (0, 0, None, false);
        }
        for (topic, class) in GAPLESS {
            if self.interest.topics.has(topic) && (is_over || lost.has(topic)) {
                out.events.insert(0, Heard::signal(class, LOST));
            }
        }
    }

    /// Takes the replies to barriers out of `responses`, and adds those that are passed. The topics of version `subscribed` arrive here.
    /// Returns whether a new one waits.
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
        // The answer to a renewal moves the position.
        self.asked_at.take_if(|_| has_new);
        let passed = self.barriers.extract_if(.., |it| is_passed(it.0, it.1));
        responses.extend(passed.map(|(.., response)| response));
        for response in responses.iter().filter(|it| index_of(it).is_some()) {
            self.is_retired = matches!(response.outcome.as_deref(), Ok([Reply::Integer(..0)]));
        }
        has_new
    }

    /// Removes the events of the replica here that a subscription has already delivered.
    pub(super) fn filter_local(
        &mut self,
        notices: &mut Vec<(u64, Vec<Notice>)>,
        applied: u64,
        format: Format,
    ) {
        if format.lacks(Feature::RemoteEvents) {
            return;
        }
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
                // A stale read may have seen the old value after its invalidation.
                self.must_flush = true;
                notices.retain(|notice| notice.class == Class::Published && !is_ordered(notice));
            }
            self.position = self.position.max(*index);
            !notices.is_empty()
        });
        self.position = self.position.max(applied);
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
            (self.is_covered, self.sender, self.gap_since) = (false, None, None);
        }
        self.ask(if subscribes { replicas } else { &[] }, now, config, out);
        let heard_at = self.heard_at.get_or_insert(now);
        if source == (Source::Replica { is_current: true }) {
            *heard_at = now;
        } else if now >= *heard_at + SILENCE_ELECTIONS * config.election {
            (*heard_at, self.sender, self.must_flush) = (now, None, true);
        }
        if std::mem::take(&mut self.must_flush) && self.is_tracking() {
            out.events.push(Heard::signal(Class::Flushed, ALL_CHANGED));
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
