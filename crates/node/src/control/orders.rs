//! Orders from the leader of shard 0 to the leaders of the shards, and changes of the cluster map.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Incarnation, NodeId, ShardId};
use cluster_map::{Change, Outcome, Rejected};
use shard::{Refusal, Ticket};

use super::META;
use super::action::ShardOrder;
use super::leaders::Leader;
use super::message::Message;
use super::output::Output;
use super::view::View;

/// Timeout after which a change in flight may be proposed again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most changes in flight. A step beyond this limit is dropped, and planned again later.
const CHANGES_MAX: usize = 256;

/// Why a change was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The balancer or an admin request needs the change.
    Plan,
    /// A node joins. A rejection is reported to `answer_to`.
    Join {
        node: NodeId,
        incarnation: Incarnation,
        answer_to: NodeId,
    },
}

#[derive(Debug)]
struct InFlight {
    change: Change,
    purpose: Purpose,
    until: Duration,
}

/// Drops the orders of deposed leaders of shard 0, and keeps a change from being proposed twice at a time.
#[derive(Debug, Default)]
pub(super) struct Orders {
    /// The highest term of shard 0 in which an order has arrived.
    term: u64,
    /// The changes in flight, by ticket.
    changes: BTreeMap<u64, InFlight>,
    next_ticket: u64,
}

impl Orders {
    /// Passes an order on to the node that leads the shard.
    pub(super) fn send(&self, view: &View, shard: ShardId, order: ShardOrder, out: &mut Output) {
        let (Some(leader), Some(meta)) = (view.leaders().get(&shard), view.leaders().get(&META))
        else {
            return;
        };
        if meta.term < self.term {
            return;
        }
        if leader.node == view.node() {
            out.order(shard, order);
        } else if view.peers().is_alive(leader.node) {
            let message = Message::Order {
                term: meta.term,
                shard,
                order,
            };
            out.send(leader.node, &message);
        }
    }

    /// Handles an order from the leader of shard 0. It is dropped if its term is stale, or if this node does not lead the shard.
    pub(super) fn on_order(
        &mut self,
        view: &View,
        term: u64,
        shard: ShardId,
        order: ShardOrder,
        out: &mut Output,
    ) {
        let known = view.leaders().get(&META).map_or(0, |leader| leader.term);
        self.term = self.term.max(known);
        if term < self.term {
            return;
        }
        self.term = term;
        let leads = |leader: &Leader| leader.node == view.node();
        if view.leaders().get(&shard).is_some_and(leads) && !is_for_removed(view, shard, &order) {
            out.order(shard, order);
        }
    }

    /// Proposes a change of the map, unless the same change or too many others are in flight. Returns whether it did.
    pub(super) fn propose(
        &mut self,
        view: &View,
        change: Change,
        purpose: Purpose,
        out: &mut Output,
    ) -> bool {
        if self.is_in_flight(&change) || self.changes.len() >= CHANGES_MAX {
            return false;
        }
        self.next_ticket += 1;
        let in_flight = InFlight {
            change: change.clone(),
            purpose,
            until: view.now() + CHANGE_TIMEOUT,
        };
        self.changes.insert(self.next_ticket, in_flight);
        out.order(
            META,
            ShardOrder::Change {
                ticket: Ticket(self.next_ticket),
                change,
            },
        );
        true
    }

    pub(super) fn is_in_flight(&self, change: &Change) -> bool {
        self.changes.values().any(|it| it.change == *change)
    }

    /// Forgets the changes that have timed out, so that they can be proposed again.
    pub(super) fn expire(&mut self, view: &View) {
        self.changes.retain(|_, it| view.now() < it.until);
    }

    /// Ends a change in flight. If the map rejected it, returns its purpose and the rejection. A change whose outcome is unknown is
    /// simply proposed again later, if it is still needed.
    pub(super) fn change_done(
        &mut self,
        ticket: Ticket,
        outcome: Result<Result<Outcome, Rejected>, Refusal>,
    ) -> Option<(Purpose, Rejected)> {
        let purpose = self.changes.remove(&ticket.0)?.purpose;
        Some((purpose, outcome.ok()?.err()?))
    }
}

/// Whether the order is a late `AddLearner` for a shard that a resize has since removed and added again. The new shard must not get a
/// replica of the old one.
fn is_for_removed(view: &View, shard: ShardId, order: &ShardOrder) -> bool {
    let (Some(map), ShardOrder::AddLearner { replica, .. }) = (view.map(), order) else {
        return false;
    };
    !map.is_current(shard, *replica)
}
