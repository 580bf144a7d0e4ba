//! Leadership on its way to another replica.
//!
//! While it is, the shard takes no proposals. Requests wait, for it is certain that they were not taken;
//! once the other one leads they go there.
//!
//! A leader that is too slow offers its leadership by itself. If that fails, as when its round trips outlast the offer, it steps down.

use std::cmp::Reverse;
use std::time::Duration;

use base::ReplicaId;
use meta::Role;
use shard::Shard;

use crate::turn::TurnConfig;

/// How long [`HandOver::keep`] holds while the replica does not lead.
const KEEP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct HandOver {
    /// Until then the other has time to take it.
    until: Option<Duration>,
    /// Leadership is not to come back here.
    is_leaving: bool,
    /// The term in which it has made an offer for being too slow.
    offered_as_slow: Option<u64>,
    /// The [rank](Shard::slowness_rank) up to which an operator wants it to lead, and until when.
    kept: (u8, Duration),
}

impl HandOver {
    /// Offers the leadership to that replica, if this one leads.
    pub(super) fn offer(
        &mut self,
        shard: &mut Shard,
        to: ReplicaId,
        config: &TurnConfig,
        now: Duration,
    ) {
        if to == shard.replica() || self.until.is_some() {
            return;
        }
        // It refuses where there is nothing to offer, or nobody to take it: then nothing changes.
        if shard.transfer(to).is_ok() {
            self.until = Some(now + config.election + 2 * config.heartbeat);
        }
    }

    /// Offers it to whoever is furthest, now and later.
    pub(super) fn leave(&mut self, shard: &mut Shard, config: &TurnConfig, now: Duration) {
        self.is_leaving = true;
        if shard.is_leader()
            && let Some(successor) = successor(shard)
        {
            self.offer(shard, successor, config, now);
        }
    }

    /// Time has passed.
    pub(super) fn tick(&mut self, shard: &mut Shard, config: &TurnConfig, now: Duration) {
        if self.until.is_some_and(|until| now >= until) {
            self.give_up(shard);
        }
        if self.is_leaving {
            self.leave(shard, config, now);
        }
        let (rank, until) = &mut self.kept;
        *rank = shard
            .slowness_rank(shard.replica())
            .min(*rank * u8::from(now < *until));
        if shard.is_leader() {
            *until = now + KEEP_TIMEOUT;
        }
        if shard.slowness_rank(shard.replica()) <= *rank || !shard.is_too_slow_to_lead() {
            self.offered_as_slow = None;
        } else if self.until.is_none() {
            let has_failed = self.offered_as_slow.replace(shard.term()) == Some(shard.term());
            match successor(shard) {
                Some(successor) if !has_failed => self.offer(shard, successor, config, now),
                _ => shard.step_down(),
            }
        }
    }

    /// See [`Order::KeepLeading`](crate::Order::KeepLeading).
    pub(super) fn keep(&mut self, shard: &Shard, now: Duration) {
        self.kept = (shard.slowness_rank(shard.replica()), now + KEEP_TIMEOUT);
    }

    /// The replica is gone.
    pub(super) fn end(&mut self) {
        self.until = None;
    }

    /// Whether leadership was offered and nothing came of it yet.
    pub(super) fn is_under_way(&self) -> bool {
        self.until.is_some()
    }

    /// Whether requests wait for the other replica to lead.
    pub(super) fn holds_requests(&mut self, shard: &mut Shard, now: Duration) -> bool {
        let has_successor = !shard.is_leader() && shard.leader().is_some();
        if has_successor || self.until.is_none_or(|until| now >= until) {
            self.give_up(shard);
            return false;
        }
        true
    }

    /// From here on requests are taken again, by the shard too: it would refuse them and get them back at once, until its own
    /// patience had ended.
    fn give_up(&mut self, shard: &mut Shard) {
        self.until = None;
        shard.keep_leading();
    }
}

/// Of the fittest voters, the one that can take over soonest.
fn successor(shard: &Shard) -> Option<ReplicaId> {
    let is_voter = |replica| {
        let member = shard.membership().get(replica);
        member.is_some_and(|member| member.role == Role::Voter)
    };
    let others = shard.progress().into_iter().filter(|progress| {
        progress.active && progress.replica != shard.replica() && is_voter(progress.replica)
    });
    let furthest =
        others.max_by_key(|it| (shard.fitness(it.replica), it.matched, Reverse(it.replica)));
    furthest.map(|progress| progress.replica)
}
