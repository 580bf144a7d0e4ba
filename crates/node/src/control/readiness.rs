//! Readiness: when an operator who started this node may go on to stop the next one.
//!
//! A node is ready once every shard has a leader and none waits for a replica on this node
//! ([`meta::shards_awaiting`]). It stays ready until it stops. Clients are served before that, by forwarding.
//!
//! Probes also need [`Control::is_caught_up`]: a restarted voter is ready at once, though its log may be far behind.

use std::collections::BTreeMap;

use base::ShardId;
use meta::{PlanConfig, Role, shards_awaiting};

use super::Control;
use super::action::{Action, ClusterState};

#[derive(Debug, Default)]
pub(super) struct Readiness {
    pub(super) is_ready: bool,
    has_logged: bool,
    /// The shards in which this node had no vote, each with a log index that includes its promotion, once known.
    promotions: BTreeMap<ShardId, Option<u64>>,
    is_caught_up: bool,
    /// The first commit index that each shard's leader reported since this node started or last lacked a quorum.
    targets: BTreeMap<ShardId, u64>,
}

impl Readiness {
    /// Forgets the shards that a resize has removed.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&ShardId) -> bool) {
        self.promotions.retain(|shard, _| is_kept(shard));
        self.targets.retain(|shard, _| is_kept(shard));
    }
}

impl Control {
    /// Whether this node is ready, and its voters have applied what they missed while it was down or cut off.
    pub fn is_caught_up(&self) -> bool {
        self.readiness.is_ready && self.readiness.is_caught_up
    }

    fn check_catch_up(&mut self) {
        if self.state == Some(ClusterState::NoQuorum) {
            self.readiness.is_caught_up = false;
            self.readiness.targets.clear();
            return;
        }
        let Some(map) = self.map.as_ref().filter(|_| !self.readiness.is_caught_up) else {
            return;
        };
        let (node, mut is_caught_up) = (self.node(), true);
        for shard in map.serving_shards() {
            let placed = map.placed_on(shard, node);
            let Some((replica, _)) = placed.filter(|(_, placed)| placed.role == Role::Voter) else {
                continue;
            };
            let applied = self.replica_on(node, shard, replica).map(|own| own.applied);
            let commit = self.leading(shard).map(|(_, leading)| leading.commit);
            let target =
                commit.map(|commit| *self.readiness.targets.entry(shard).or_insert(commit));
            is_caught_up &= target.is_some() && applied >= target;
        }
        self.readiness.is_caught_up = is_caught_up;
    }

    pub(super) fn check_readiness(&mut self, actions: &mut Vec<Action>) {
        self.check_catch_up();
        if self.readiness.is_ready {
            return;
        }
        let has_applied = self.has_applied_promotions();
        let Some(map) = &self.map else { return };
        let observed = self.observed(self.now);
        if !(map.serving_shards()).all(|shard| observed.shards.contains_key(&shard)) {
            return;
        }
        let config = PlanConfig::new(self.config.down_after);
        let awaiting = shards_awaiting(self.node(), map, &observed, &config).len();
        if awaiting == 0 && has_applied {
            self.readiness.is_ready = true;
            actions.push(Action::Ready);
        } else if awaiting > 0 && !std::mem::replace(&mut self.readiness.has_logged, true) {
            let text = format!(
                "catching up with {awaiting} of {} shards; stop no other node until this one is ready",
                map.shards
            );
            self.log(false, text, actions);
        }
    }

    /// A replica campaigns only after it has applied its own promotion. Until then, losing the leader could leave
    /// replicas that all go by the previous membership.
    fn has_applied_promotions(&mut self) -> bool {
        let Some(map) = &self.map else { return false };
        let node = self.node();
        let mut has_applied = true;
        for shard in map.shard_ids() {
            let placed = map.placed_on(shard, node);
            let Some((replica, _)) = placed.filter(|(_, placed)| placed.role == Role::Voter) else {
                self.readiness.promotions.insert(shard, None);
                continue;
            };
            let votes_at = self.leading(shard).and_then(|(_, leading)| {
                let member = leading.membership.as_ref()?.get(replica)?;
                (member.role == Role::Voter).then_some(leading.applied)
            });
            let applied = self.replica_on(node, shard, replica).map(|own| own.applied);
            if let Some(index) = self.readiness.promotions.get_mut(&shard) {
                *index = index.or(votes_at);
                has_applied &= applied >= *index;
            }
        }
        has_applied
    }
}
