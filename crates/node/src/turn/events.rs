//! Brings a shard's events to the clients of this node: invalidations, keyspace events, and the calls of scripts. See ADR 32.
//!
//! A node with a replica takes them from the entries that it applies. In format 2, a node without one subscribes at every
//! replica while its clients listen (`subscription`). All replicas collect the events, and the leader sends them
//! (`subscribers`), so the stream goes on after a change of leader.
//!
//! Invariants:
//! - The events of an entry are delivered at most once, in log order.
//! - If a change may have been missed, or the shard has been silent for a while, client-side caches are flushed.
//! - The events of a forwarded write are delivered before its reply, unless the replica here lags by more than a heartbeat.

mod script_report;
mod subscribers;
mod subscription;

use std::time::Duration;

use base::{Feature, NodeId};
use commands::ScriptEvent;
use shard::Shard;

pub(super) use self::script_report::ScriptReport;
pub(super) use self::subscribers::Subscribers;
use self::subscription::Source;
pub(super) use self::subscription::Subscription;
use super::outside::TurnClock;
use super::{Outputs, Outside, Turn};
use crate::wire::{Feed, Outcome};

impl Turn {
    /// The newest [version](crate::Interest::version) of the node's interest whose events arrive here.
    pub fn subscribed_version(&self) -> u64 {
        match self.source() {
            Source::Remote => self.subscription.confirmed(),
            _ => u64::MAX,
        }
    }

    fn source(&self) -> Source {
        match self.shard.as_ref().filter(|shard| shard.applied() > 0) {
            Some(shard) => Source::Replica {
                is_current: (shard.is_leader() || shard.leader().is_some())
                    && shard.incoming().is_none()
                    && !shard.is_quarantined(),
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
                    // An entry that is being applied does not collect what is asked for now.
                    let start = shard.applied() + u64::from(shard.is_applying());
                    self.subscribers.renew(from, version, topics, start, now);
                }
            }
            Feed::Events {
                version,
                after,
                index,
                events,
            } if self.source() == Source::Remote => {
                let subscription = &mut self.subscription;
                if subscription.receive(from, version, (after, index), now) && !events.is_empty() {
                    out.events.push(events);
                }
            }
            Feed::Events { .. } => {}
            Feed::Reads { id, keys } => {
                if let Some(observer) = self.routes.observer_of(id) {
                    script_report::report_reads(keys.as_deref(), observer);
                }
            }
            Feed::Counts { id, trace } => {
                if let Some(observer) = self.routes.observer_of(id) {
                    observer.report(ScriptEvent::Committed(&trace));
                }
            }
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
        if self.subscription.is_wanted()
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
        if !self.subscribers.is_empty() || !self.subscription.is_idle() {
            self.exchange_events(clock.now(outside).monotonic, out);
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

    fn exchange_events(&mut self, now: Duration, out: &mut Outputs) {
        let (source, config) = (self.source(), &self.config);
        let notices = &mut self.effects.notices;
        if let Some(shard) = &self.shard {
            self.subscribers
                .send(shard, notices, now, config, &mut out.outbox);
        }
        let subscription = &mut self.subscription;
        subscription.filter_local(notices, config.format);
        subscription.maintain(source, self.routes.placed(), now, config, out);
        let applied = self.shard.as_ref().map_or(u64::MAX, Shard::applied);
        subscription.release(applied, now, &mut out.responses);
    }
}
