//! Decides when a replica of this node that has damaged values is rebuilt.
//!
//! A rebuild discards the replica, which may have the only good copy of a value that is damaged elsewhere. So replicas whose state is still
//! correct go one at a time, and only for a copy of a leader without known damage. One that has diverged has quarantined itself. If all
//! voters have, the last of them serves again, like a sole copy.

use meta::{Member, NodeStatus, ReplicaStatus, Role};

use super::Control;
use super::action::{Action, ShardOrder};
use super::history::{Event, Kind};

impl Control {
    /// Logs and records the damage that is new in this node's status.
    pub(super) fn report_damage(&mut self, status: &NodeStatus, actions: &mut Vec<Action>) {
        for now in &status.replicas {
            let before = self.replica_on(self.node(), now.shard, now.replica);
            let (shard, known) = (now.shard.0, before.and_then(|it| it.damage.as_ref()));
            let text = match &now.damage {
                Some(damage) if damage.cause != known.map_or("", |it| &it.cause) => format!(
                    "a value of shard {shard} is damaged on disk ({}); the replica is rebuilt if a healthy one exists, and otherwise \
                     commands on the key fail until it is deleted or overwritten",
                    damage.cause
                ),
                None if known.is_some_and(|it| it.sound_index > 0) => format!(
                    "no healthy replica of shard {shard} is left; the others are rebuilt from the one that was correct the longest"
                ),
                _ => continue,
            };
            let id = [now.replica.0, self.wall.millis()];
            let event = Event::new(Kind::Mismatch, ("damage", &id), &text).warning(true);
            let event = event.of_shard(now.shard).of_node(self.node());
            self.recorder.announce(self.wall, event);
            self.log(true, text, actions);
        }
    }

    /// Call it at least once a second.
    pub(super) fn repair_damage(&self, actions: &mut Vec<Action>) {
        let replicas = self.own.iter().flat_map(|own| &own.replicas);
        for own in replicas
            .clone()
            .filter(|it| !it.quarantined && self.is_stale_learner(it) == Some(true))
        {
            let (shard, order) = (own.shard, ShardOrder::Quarantine(own.replica));
            actions.push(Action::Shard { shard, order });
        }
        for own in replicas.filter(|it| it.damage.is_some()) {
            let (shard, order) = match own.quarantined {
                true => (own.shard, self.reinstatement(own)),
                false => (own.shard, self.retirement(own)),
            };
            actions.extend(order.map(|order| Action::Shard { shard, order }));
        }
    }

    fn is_stale_learner(&self, own: &ReplicaStatus) -> Option<bool> {
        let (_, leader) = self.leading(own.shard)?;
        let is_stale = own.replica.0 <= leader.damage.as_ref()?.stale_learners;
        Some(is_stale && leader.membership.as_ref()?.get(own.replica)?.role == Role::Learner)
    }

    /// The next step towards the quarantine of a replica whose state is correct.
    fn retirement(&self, own: &ReplicaStatus) -> Option<ShardOrder> {
        let (_, leader) = self.leading(own.shard)?;
        let members = leader.membership.as_ref()?;
        let serving = |it: &Member| {
            let status = self.replica_on(it.node, own.shard, it.replica);
            status.filter(|status| self.is_up(it.node) && !status.quarantined)
        };
        if own.leads {
            let healthy = members
                .voters()
                .filter_map(serving)
                .filter(|it| it.damage.is_none());
            let to = healthy.max_by_key(|it| it.applied)?.replica;
            return Some(ShardOrder::Lead { to });
        }
        let is_later = |it: &ReplicaStatus| it.damage.is_none() || it.replica >= own.replica;
        // An even number of voters is in the middle of a replacement.
        let is_next = !members.voter_count().is_multiple_of(2)
            && members.voters().all(|it| serving(it).is_some_and(is_later));
        let is_learner = members.get(own.replica)?.role == Role::Learner;
        (leader.damage.is_none() && (is_next || is_learner)).then_some(ShardOrder::Retire)
    }

    /// A rank does not change during a quarantine, so at most one voter outranks all others, however old the statuses are.
    fn reinstatement(&self, own: &ReplicaStatus) -> Option<ShardOrder> {
        let rank = |it: &ReplicaStatus| {
            (
                it.damage.as_ref().map_or(0, |it| it.sound_index),
                it.replica,
            )
        };
        let outranked = self.replicas().filter(|(node, it)| {
            it.shard == own.shard && self.is_up(*node) && it.quarantined && rank(it) < rank(own)
        });
        let outranked = outranked.map(|(_, it)| it.replica);
        (own.leader.is_none() || self.leading(own.shard).is_none())
            .then(|| ShardOrder::Reinstate(outranked.collect()))
    }
}
