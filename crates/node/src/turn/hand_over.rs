//! Leadership transfer.
//!
//! During a transfer, the shard accepts no proposals. Requests wait, and are forwarded once the new leader is known. That is safe because
//! they were never proposed.
//!
//! A leader that is too slow starts a transfer by itself. If the transfer fails, for example because round trips outlast its deadline, the
//! leader steps down.

use std::cmp::Reverse;
use std::time::Duration;

use base::ReplicaId;
use cluster_map::Role;
use shard::Shard;

use crate::turn::TurnConfig;

/// How long [`HandOver::keep`] stays in effect while the replica does not lead.
const KEEP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct HandOver {
    /// The deadline of the current transfer.
    until: Option<Duration>,
    /// The node is stopping, so the replica transfers leadership whenever it gains it.
    is_leaving: bool,
    /// The term in which the replica started a transfer because it was too slow.
    offered_as_slow: Option<u64>,
    /// Set by `Order::KeepLeading`: the worst slowness [rank](Shard::slowness_rank) (0 well, 1 slow, 2 sick) at which the replica still
    /// keeps its leadership, and when that exemption expires.
    kept: (u8, Duration),
}

impl HandOver {
    /// Starts a transfer to the replica `to`, if the local replica leads.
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
        // Raft refuses if this replica does not lead or the target cannot. Nothing changes then.
        if shard.transfer(to).is_ok() {
            self.until = Some(now + config.election + 2 * config.heartbeat);
        }
    }

    /// Transfers leadership to the best successor, now and whenever this replica leads again.
    pub(super) fn leave(&mut self, shard: &mut Shard, config: &TurnConfig, now: Duration) {
        self.is_leaving = true;
        if shard.is_leader()
            && let Some(successor) = successor(shard)
        {
            self.offer(shard, successor, config, now);
        }
    }

    /// Expires the current transfer, and starts one if the node is stopping or the leader is too slow.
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

    /// Lets the replica lead although its node is slow, because an operator has chosen it. That holds unless the node gets slower still.
    pub(super) fn keep(&mut self, shard: &Shard, now: Duration) {
        self.kept = (shard.slowness_rank(shard.replica()), now + KEEP_TIMEOUT);
    }

    /// Forgets the transfer of a destroyed replica.
    pub(super) fn end(&mut self) {
        self.until = None;
    }

    /// Whether a transfer is in progress.
    pub(super) fn is_under_way(&self) -> bool {
        self.until.is_some()
    }

    /// Whether this node is stopping.
    pub(super) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Whether requests must wait for the new leader. Ends a transfer that has succeeded or expired.
    pub(super) fn holds_requests(&mut self, shard: &mut Shard, now: Duration) -> bool {
        let has_successor = !shard.is_leader() && shard.leader().is_some();
        if has_successor || self.until.is_none_or(|until| now >= until) {
            self.give_up(shard);
            return false;
        }
        true
    }

    /// Ends the transfer, here and in `shard`. Otherwise, until its own timeout, `shard` would refuse each request as `NotLeader`, and
    /// the turn would at once give it the same request again.
    fn give_up(&mut self, shard: &mut Shard) {
        self.until = None;
        shard.keep_leading();
    }
}

/// The best next leader among the other active voters. It prefers nodes that are not sick (very slow), then those that are neither being
/// drained nor out of disk space, then those that are not slow (`Shard::fitness`), and then the longest matching log.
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
