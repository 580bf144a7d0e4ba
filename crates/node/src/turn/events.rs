//! Brings a shard's events to the clients of this node: invalidations, keyspace events, messages, and the calls of scripts. See ADR 32 and 44.
//!
//! A node with a replica takes them from the entries that it applies. In format 2, a node without one subscribes at every
//! replica while its clients listen (`subscription`). All replicas collect the events, and the leader sends them
//! (`subscribers`), so the stream goes on after a change of leader. From format 4 on, the leader fills a gap from its `backlog`.
//!
//! Invariants:
//! - The events of an entry are delivered at most once, in log order.
//! - If a change may have been missed, or the shard has been silent or its replica stuck for a while, client-side caches are flushed.
//! - The same holds for keyspace events and messages from format 3 on: [`keyspace::LOST`] then precedes all later ones.
//! - The events of a forwarded write are delivered before its reply, unless the replica here lags by more than a heartbeat.

mod backlog;
mod relay;
mod script_report;
mod standstill;
mod subscribers;
mod subscription;

use std::time::Duration;

use base::{Feature, NodeId, ShardId};
use keyspace::ShardState;
use shard::{Priority, Shard};

pub(super) use self::relay::Relay;
pub(super) use self::script_report::ScriptReport;
pub(super) use self::subscribers::Subscribers;
use self::subscription::Source;
pub(super) use self::subscription::Subscription;
use super::outside::TurnClock;
use super::{Outputs, Outside, Turn};
use crate::wire::{Feed, Outcome, Topics};

/// The last entries that may have had events, as far as a replica's state shows that.
#[derive(Clone, Copy)]
struct LastEvents {
    of_keys: u64,
    of_messages: u64,
}

impl LastEvents {
    const UNKNOWN: LastEvents = LastEvents {
        of_keys: u64::MAX,
        of_messages: u64::MAX,
    };

    fn in_state(state: &ShardState) -> LastEvents {
        LastEvents {
            of_keys: if state.changes() == 0 { 0 } else { u64::MAX },
            of_messages: state.messages.last.index,
        }
    }

    fn of(self, topics: Topics) -> u64 {
        let of = |topic, index| if topics.has(topic) { index } else { 0 };
        of(Topics::CHANGES, self.of_keys)
            .max(of(Topics::EVENTS, self.of_keys))
            .max(of(Topics::MESSAGES, self.of_messages))
    }
}

impl Turn {
    /// The newest [version](crate::Interest::version) of the node's interest whose events arrive here.
    pub fn subscribed_version(&self) -> u64 {
        match self.source() {
            Source::Remote => self.subscription.confirmed(),
            _ => u64::MAX,
        }
    }

    fn source(&self) -> Source {
        match self
            .shard
            .as_ref()
            .filter(|shard| shard.applied() > 0 && !self.subscription.is_bridging())
        {
            Some(shard) => Source::Replica {
                is_current: (shard.is_leader() || shard.leader().is_some())
                    && shard.incoming().is_none()
                    && shard.has_state()
                    && !shard.is_quarantined()
                    && !self.subscription.standstill.is_stuck,
            },
            None if self.config.format.lacks(Feature::RemoteEvents) => Source::None,
            None => Source::Remote,
        }
    }

    pub(super) fn receive_feed(
        &mut self,
        from: NodeId,
        message: Feed,
        now: Duration,
        out: &mut Outputs,
    ) {
        match message {
            Feed::Subscribe { version, topics } => {
                if let Some(shard) = &self.shard {
                    self.subscribers.renew(from, version, topics, shard, now);
                }
            }
            Feed::Events {
                version,
                after,
                last_message,
                index,
                events,
            } if self.source() == Source::Remote => {
                let subscription = &mut self.subscription;
                if subscription.receive(
                    from,
                    version,
                    ([after, last_message], index),
                    now,
                    &self.config,
                ) && !events.is_empty()
                {
                    out.events.push(events);
                }
            }
            Feed::Events { .. } => {}
            Feed::Resume(position) => self.subscribers.resume(from, position),
            Feed::Reads { id, keys } => {
                if let Some(observer) = self.routes.observer_of(id) {
                    script_report::report_reads(keys.as_deref(), observer);
                }
            }
            Feed::Counts { id, trace } => self.routes.take_trace(id, &trace),
        }
    }

    /// Takes the outcome of a forwarded request. While clients listen, it waits for the replica here to apply what the leader
    /// had committed by then.
    pub(super) fn receive_outcome(
        &mut self,
        (from, id): (NodeId, u64),
        outcome: Outcome,
        now: Duration,
        out: &mut Outputs,
    ) {
        let before = out.responses.len();
        self.routes.forwarded(from, id, outcome, &mut out.responses);
        self.doubt_busy_leader(&out.responses[before..], now);
        if self.subscription.precedes_replies()
            && let Some(shard) = &self.shard
            && shard.committed() > shard.applied()
            && !shard.is_applying()
        {
            let responses = out.responses.drain(before..);
            let until = now + self.config.heartbeat;
            self.subscription.hold(responses, shard.committed(), until);
        }
    }

    /// Passes on the events of this turn. It must precede the replies.
    #[inline]
    pub(super) fn hand_out_events(
        &mut self,
        clock: &mut TurnClock,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        if let Some(shard) = self.shard.as_ref().filter(|it| it.may_have_diverged()) {
            // Its events may differ from those of the shard, so subscribers see a gap instead.
            self.effects.notices.clear();
            self.effects.skipped = self.effects.skipped.max(shard.applied());
        }
        if self.config.shard != ShardId(0)
            && !(self.relay.is_idle() && self.effects.notices.is_empty())
        {
            self.relay_messages(clock.now(outside).monotonic, out);
        }
        let skipped = std::mem::take(&mut self.effects.skipped);
        self.subscribers.backlog.skip(skipped);
        if let Some(&(last, _)) = self.effects.notices.last() {
            let (until, limit_bytes) = (
                self.subscribers.backlog.wanted_until,
                self.memory.buffer_bytes(backlog::BACKLOG_BYTES),
            );
            match clock.now(outside).monotonic < until {
                true => self
                    .subscribers
                    .record(&self.effects.notices, until, limit_bytes),
                false => self.subscribers.backlog.skip(last),
            }
        }
        if !self.subscribers.is_empty() || !self.subscription.is_idle() {
            self.exchange_events(skipped, clock.now(outside).monotonic, outside, out);
        }
        if self.effects.notices.is_empty() {
            return;
        }
        out.notices.append(&mut self.effects.notices);
        out.noticed_by.clear();
        if let Some(shard) = self.shard.as_ref().filter(|shard| shard.is_leader()) {
            let members = shard.membership().members().iter();
            out.noticed_by.extend(members.map(|member| member.node));
        }
    }

    pub(super) fn tick_backlog(&mut self, now: Duration) {
        if !self.routes.placed().is_empty() || !self.subscribers.is_empty() {
            self.subscribers.backlog.wanted_until =
                now + subscription::LOST_ELECTIONS * self.config.election;
        }
        self.subscribers.backlog.expire(now);
    }

    /// A leader answers for the messages that its predecessors may not have relayed.
    pub(super) fn note_last_messages(&mut self, outside: &mut impl Outside) {
        if self.config.shard != ShardId(0) && self.leads() {
            self.relay.owed = outside.read_keyspace(|state| state.messages.last);
        }
    }

    fn relay_messages(&mut self, now: Duration, out: &mut Outputs) {
        let (leads, relay, effects) = (self.leads(), &mut self.relay, &mut self.effects);
        let has_messages = relay.collect(&mut effects.notices, leads, now);
        out.relay = relay.next_request(now, &self.config).map(Box::new);
        relay.hold(
            &mut effects.responses,
            |it| !self.waits.has(it.ticket) && relay::may_publish(it, has_messages),
            now,
            self.config.patience,
        );
    }

    fn watch_standstill(&mut self, now: Duration, outside: &impl Outside) {
        let behind = self.shard.as_ref().filter(|shard| {
            let reported = self
                .routes
                .reported
                .filter(|(term, _)| *term == shard.term());
            let committed = shard
                .committed()
                .max(reported.map_or(0, |(_, commit)| commit));
            // A job writes the file `applying`, so it never ends on a frozen file system.
            shard.applied() < committed && (!self.has_job() || shard.is_sick(shard.replica().0))
        });
        let awaits_disk =
            !self.unpersisted.is_empty() || outside.is_congested() || outside.is_full();
        self.subscription
            .standstill
            .watch(behind.map(Shard::applied), awaits_disk, now);
    }

    fn exchange_events(
        &mut self,
        skipped: u64,
        now: Duration,
        outside: &mut impl Outside,
        out: &mut Outputs,
    ) {
        self.watch_standstill(now, outside);
        let config = &self.config;
        let (notices, subscription) = (&mut self.effects.notices, &mut self.subscription);
        if let Some(shard) = &self.shard
            && (skipped > 0 || !self.subscribers.is_empty())
        {
            let last = match shard.is_applying() || !shard.has_state() || shard.may_have_diverged()
            {
                true => LastEvents::UNKNOWN,
                false => outside.read_keyspace(LastEvents::in_state),
            };
            subscription.skip(skipped, last, config);
            self.subscribers.skip(skipped, last);
            self.subscribers
                .send(shard, notices, now, config, &mut out.outbox);
        }
        if self.shard.as_ref().is_some_and(Shard::is_quarantined) {
            subscription.distrust();
        }
        let applied = self.shard.as_ref().map(Shard::applied);
        subscription.filter_local(notices, applied.unwrap_or(0), config.format);
        let (source, subscription) = (self.source(), &mut self.subscription);
        subscription.maintain(source, self.routes.placed(), now, config, out);
        // A follower without log space still hears its leader.
        let is_stuck = self.shard.as_ref().is_some_and(|it| !it.is_leader())
            && outside.is_full()
            && !outside.has_room(0, Priority::Freeing);
        if source == (Source::Replica { is_current: true }) && !is_stuck {
            subscription.note_alive();
        }
        subscription.report_losses(self.routes.is_removed, now, config, out);
        subscription.release(applied.unwrap_or(u64::MAX), now, &mut out.responses);
    }

    /// Holds the reply to a [`BARRIER`](commands::messages::BARRIER) back until the events before it are delivered, and later ones
    /// will be.
    pub(super) fn pass_barriers(&mut self, now: Duration, out: &mut Outputs) {
        let version = self.subscribed_version();
        if self.subscription.pass_barriers(version, &mut out.responses) {
            let (source, replicas) = (self.source(), self.routes.placed());
            (self.subscription).maintain(source, replicas, now, &self.config, out);
            if let Some(shard) = &mut self.shard {
                shard.note_waiting_reads(now);
            }
        }
    }
}
