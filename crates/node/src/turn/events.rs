//! Delivers a shard's events to the clients of this node: invalidations, keyspace events, messages, and the calls of scripts. See ADR 32
//! and 44.
//!
//! A node with a replica takes the events from the entries that it applies. A node without one subscribes at every replica
//! while its clients listen (`subscription`). All replicas collect the events, and the leader sends them (`subscribers`), so the stream
//! goes on after a change of leader. The leader fills a gap from its `backlog`.
//!
//! Invariants:
//! - The events of an entry are delivered at most once, in log order.
//! - If a key change may have been missed, client-side caches are flushed. The same happens if nothing has arrived from the shard for a
//!   while, or if the local replica has stopped applying entries.
//! - If keyspace events or Pub/Sub messages may have been missed, a [`keyspace::LOST`] event is delivered before any later ones.
//! - The events of a forwarded write are delivered before its reply, unless the replica here lags by more than a heartbeat.

mod apply_stall;
mod backlog;
mod relay;
mod script_report;
mod subscribers;
mod subscription;

use std::time::Duration;

use base::{NodeId, ShardId};
use keyspace::{Classes, EntryId, Notice, ShardState};
use shard::{Effects, Priority, Response, Shard};

use self::relay::Relay;
pub(super) use self::script_report::ScriptReport;
use self::subscribers::Subscribers;
use self::subscription::{Source, Subscription};
use super::environment::Context;
use super::memory::Memory;
use super::routes::Routes;
use super::waits::Waits;
use super::{Environment, Outputs, TurnConfig};
use crate::interest::Interest;
use crate::wire::{Feed, Topics};

/// Upper bounds, taken from a replica's state, on the index of the last entry with key events and of the last with Pub/Sub messages.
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

/// The event streams of one shard on this node.
#[derive(Default)]
pub(super) struct Events {
    subscribers: Subscribers,
    subscription: Subscription,
    relay: Relay,
}

impl Events {
    /// Adopts the topics that the node's clients listen to now.
    #[inline]
    pub(super) fn follow(&mut self, interest: Interest, shard: ShardId) {
        self.subscription.follow(interest, shard);
    }

    pub(super) fn connected(&mut self) {
        self.subscription.connected();
    }

    pub(super) fn disconnected(&mut self, node: NodeId) {
        self.subscribers.remove(node);
        self.subscription.lost(node);
    }

    /// Forgets the subscribers and the backlog of a destroyed replica.
    pub(super) fn drop_subscribers(&mut self) {
        self.subscribers = Subscribers::default();
    }

    /// The classes of events that applied entries must collect for other nodes.
    #[inline]
    pub(super) fn subscribed_classes(&self) -> Classes {
        self.subscribers.classes()
    }

    /// Whether clients of this node or of another node subscribe to events.
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        !self.subscribers.is_empty() || !self.subscription.is_idle()
    }

    /// Whether replies wait until shard 0 has the messages that their commands published.
    pub(super) fn holds_replies(&self) -> bool {
        self.relay.holds_replies()
    }

    /// Whether new writes must wait until shard 0 has accepted more of the relayed messages.
    #[inline]
    pub(super) fn is_congested(&self) -> bool {
        self.relay.is_congested()
    }

    /// Handles the end of a request that relayed Pub/Sub messages to shard 0. `taken` is the last log entry that it covered, or `None` if
    /// shard 0 has not applied it. The messages are then sent again at `retry_at`.
    pub(super) fn end_relay(&mut self, taken: Option<EntryId>, retry_at: Duration) {
        self.relay.end_request(taken, retry_at);
    }

    /// The newest version of the node's set of topics (`Interest::version`) for which this shard delivers events. `u64::MAX` if they come
    /// from the local replica, which needs no subscription.
    pub(super) fn subscribed_version(&self, shard: Option<&Shard>) -> u64 {
        match self.source(shard) {
            Source::Remote => self.subscription.confirmed(),
            Source::Replica { .. } => u64::MAX,
        }
    }

    fn source(&self, shard: Option<&Shard>) -> Source {
        match shard.filter(|shard| shard.applied() > 0 && !self.subscription.is_bridging()) {
            Some(shard) => Source::Replica {
                is_current: (shard.is_leader() || shard.leader().is_some())
                    && shard.incoming().is_none()
                    && shard.has_state()
                    && !shard.is_quarantined()
                    && !self.subscription.apply_stall.is_stuck,
            },
            None => Source::Remote,
        }
    }

    pub(super) fn receive(
        &mut self,
        (from, message): (NodeId, Feed),
        shard: Option<&Shard>,
        routes: &mut Routes,
        config: &TurnConfig,
        now: Duration,
        out: &mut Outputs,
    ) {
        match message {
            Feed::Subscribe { version, topics } => {
                if let Some(shard) = shard {
                    self.subscribers.renew(from, version, topics, shard, now);
                }
            }
            Feed::Events {
                version,
                after,
                last_message,
                index,
                events,
            } if self.source(shard) == Source::Remote => {
                let subscription = &mut self.subscription;
                if subscription.receive(from, version, ([after, last_message], index), now, config)
                    && !events.is_empty()
                {
                    out.events.push(events);
                }
            }
            Feed::Events { .. } => {}
            Feed::Resume(position) => self.subscribers.resume(from, position),
            Feed::Reads { id, keys } => {
                if let Some(observer) = routes.observer_of(id) {
                    script_report::report_reads(keys.as_deref(), observer);
                }
            }
            Feed::Counts { id, trace } => routes.take_trace(id, &trace),
        }
    }

    /// While clients listen to events, holds back `responses[first..]`, which answer requests that this node forwarded. They are
    /// released once the local replica has applied the entries now known to be committed, so that the events arrive first, or at
    /// `until`.
    #[inline]
    pub(super) fn hold_replies(
        &mut self,
        responses: &mut Vec<Response>,
        first: usize,
        shard: &Shard,
        until: Duration,
    ) {
        if self.subscription.precedes_replies()
            && shard.committed() > shard.applied()
            && !shard.is_applying()
        {
            (self.subscription).hold(responses.drain(first..), shard.committed(), until);
        }
    }

    /// Passes the messages that this turn's entries published on to shard 0, and holds back the replies that must follow them.
    #[inline]
    pub(super) fn relay(
        &mut self,
        shard: Option<&Shard>,
        waits: &Waits,
        effects: &mut Effects,
        config: &TurnConfig,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if config.shard == ShardId(0) || self.relay.is_idle() && effects.notices.is_empty() {
            return;
        }
        let (now, leads) = (cx.now().monotonic, shard.is_some_and(Shard::is_leader));
        let has_messages = self.relay.collect(&mut effects.notices, leads, now);
        cx.out.relay = self.relay.next_request(now, config).map(Box::new);
        let must_wait =
            |it: &Response| !waits.has(it.ticket) && relay::may_publish(it, has_messages);
        (self.relay).hold(
            &mut effects.responses,
            must_wait,
            now,
            config.request_timeout,
        );
    }

    /// On a leader, marks all Pub/Sub messages in the shard's state as due for relay, because earlier leaders may not have relayed them.
    pub(super) fn note_last_messages(&mut self, shard: &Shard, env: &mut impl Environment) {
        if shard.id() != ShardId(0) && shard.is_leader() {
            self.relay.owed = env.read_keyspace(|state| state.messages.last);
        }
    }

    /// Adds this turn's events to the backlog, if another node may still ask for them. The entries up to index `skipped` produced no
    /// events here, for example because a snapshot covered them.
    #[inline]
    pub(super) fn record(
        &mut self,
        skipped: u64,
        notices: &[(u64, Vec<Notice>)],
        memory: &Memory,
        cx: &mut Context<'_, impl Environment>,
    ) {
        self.subscribers.backlog.skip(skipped);
        if let Some(&(last, _)) = notices.last() {
            let until = self.subscribers.backlog.wanted_until;
            let limit_bytes = memory.buffer_bytes(backlog::BACKLOG_BYTES);
            match cx.now().monotonic < until {
                true => self.subscribers.record(notices, until, limit_bytes),
                false => self.subscribers.backlog.skip(last),
            }
        }
    }

    /// Drops expired events from the backlog. While another node has a replica or a subscription, also extends the time until which new
    /// events are recorded.
    pub(super) fn tick(&mut self, now: Duration, routes: &Routes, config: &TurnConfig) {
        if !routes.placed().is_empty() || !self.subscribers.is_empty() {
            self.subscribers.backlog.wanted_until =
                now + subscription::LOST_ELECTIONS * config.election;
        }
        self.subscribers.backlog.expire(now);
    }

    /// Checks whether the replica here has stopped applying committed entries.
    pub(super) fn watch_apply(
        &mut self,
        shard: Option<&Shard>,
        routes: &Routes,
        has_job: bool,
        awaits_disk: bool,
        now: Duration,
    ) {
        let behind = shard.filter(|shard| {
            let reported = routes.reported().filter(|(term, _)| *term == shard.term());
            let committed = shard
                .committed()
                .max(reported.map_or(0, |(_, commit)| commit));
            // A running job normally explains the lag, but not on a node that is marked as too slow to serve (`is_sick`). Its file
            // system may be frozen, and then the job never ends, because it first writes a crash note to the file `applying`.
            shard.applied() < committed && (!has_job || shard.is_sick(shard.replica().0))
        });
        (self.subscription.apply_stall).watch(behind.map(Shard::applied), awaits_disk, now);
    }

    /// Sends this turn's events to the subscribers, and maintains this node's own subscription.
    pub(super) fn exchange(
        &mut self,
        skipped: u64,
        notices: &mut Vec<(u64, Vec<Notice>)>,
        shard: Option<&Shard>,
        routes: &Routes,
        config: &TurnConfig,
        cx: &mut Context<'_, impl Environment>,
    ) {
        let (now, subscription) = (cx.now().monotonic, &mut self.subscription);
        if let Some(shard) = shard
            && (skipped > 0 || !self.subscribers.is_empty())
        {
            let last = match shard.is_applying() || !shard.has_state() || shard.may_have_diverged()
            {
                true => LastEvents::UNKNOWN,
                false => cx.env.read_keyspace(LastEvents::in_state),
            };
            subscription.skip(skipped, last);
            self.subscribers.skip(skipped, last);
            self.subscribers
                .send(shard, notices, now, config, &mut cx.out.outbox);
        }
        if shard.is_some_and(Shard::is_quarantined) {
            subscription.distrust();
        }
        let applied = shard.map(Shard::applied);
        subscription.filter_local(notices, applied.unwrap_or(0));
        let (source, subscription) = (self.source(shard), &mut self.subscription);
        subscription.maintain(source, routes.placed(), now, config, cx.out);
        // A follower without log space still receives heartbeats, but applies nothing.
        let is_stuck = shard.is_some_and(|it| !it.is_leader())
            && cx.env.is_full()
            && !cx.env.has_space(0, Priority::Freeing);
        if source == (Source::Replica { is_current: true }) && !is_stuck {
            subscription.note_alive();
        }
        subscription.report_losses(routes.is_removed(), now, config, cx.out);
        subscription.release(applied.unwrap_or(u64::MAX), now, &mut cx.out.responses);
    }

    /// Holds back the reply to a [`BARRIER`](engine::messages::BARRIER) command, which names a log index. The reply is released once the
    /// events up to that index are delivered, and the node's subscription is in effect for all later ones.
    #[inline]
    pub(super) fn pass_barriers(
        &mut self,
        shard: Option<&mut Shard>,
        routes: &Routes,
        config: &TurnConfig,
        cx: &mut Context<'_, impl Environment>,
    ) {
        if self.subscription.is_idle() {
            return;
        }
        let now = cx.now().monotonic;
        let version = self.subscribed_version(shard.as_deref());
        if self
            .subscription
            .pass_barriers(version, &mut cx.out.responses)
        {
            let source = self.source(shard.as_deref());
            (self.subscription).maintain(source, routes.placed(), now, config, cx.out);
            if let Some(shard) = shard {
                shard.note_waiting_reads(now);
            }
        }
    }
}
