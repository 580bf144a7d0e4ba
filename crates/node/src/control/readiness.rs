//! Readiness: when an operator who started this node may go on to stop the next one.
//!
//! A node is ready once every shard has a leader and none waits for a replica on this node
//! ([`meta::shards_awaiting`]). It stays ready until it stops. Clients are served before that, by forwarding.
//!
//! Probes also need [`Control::is_caught_up`]: a restarted voter is ready at once, though its log may be far behind.
//! [`Control::can_serve`] is the same without the shards that have lost their quorum.

use std::collections::BTreeMap;

use base::ShardId;
use meta::{Indexing, PlanConfig, Role, shards_awaiting};

use super::Control;
use super::action::{Action, ClusterState};

#[derive(Debug, Default)]
pub(super) struct Readiness {
    pub(super) is_ready: bool,
    has_logged: bool,
    /// The shards in which this node had no vote, each with a log index that includes its promotion, once known.
    promotions: BTreeMap<ShardId, Option<u64>>,
    is_caught_up: bool,
    /// Some shards have a quorum, and the voters here have caught up with these.
    is_partly_caught_up: bool,
    /// It would be ready but for shards that have long had no leader.
    is_partly_ready: bool,
    /// The first commit index that each shard's leader reported since this node started or the shard last lacked a quorum.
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
    /// Whether this node is ready, and its voters have applied what they missed while it was down or cut off, and have built the
    /// search indexes that their leaders have.
    pub fn is_caught_up(&self) -> bool {
        self.readiness.is_ready && self.readiness.is_caught_up
    }

    /// Whether some shards have a quorum, and this node is ready and has caught up as far as these are concerned.
    pub fn can_serve(&self) -> bool {
        let readiness = &self.readiness;
        readiness.is_partly_caught_up && (readiness.is_ready || readiness.is_partly_ready)
    }

    fn check_catch_up(&mut self) {
        let has_all = self.state != Some(ClusterState::NoQuorum);
        self.readiness.is_caught_up &= has_all;
        let Some(map) = self.map.as_ref().filter(|_| !self.readiness.is_caught_up) else {
            return;
        };
        let (node, mut is_caught_up, mut has_any) = (self.node(), true, false);
        for shard in map.serving_shards() {
            if self.quorum_of(shard).is_none() {
                self.readiness.targets.remove(&shard);
                continue;
            }
            has_any = true;
            let placed = map.placed_on(shard, node);
            let Some((replica, _)) = placed.filter(|(_, placed)| placed.role == Role::Voter) else {
                continue;
            };
            let own = self.replica_on(node, shard, replica);
            let leading = self.leading(shard).map(|(_, leading)| leading);
            let (applied, commit) = (own.map(|it| it.applied), leading.map(|it| it.commit));
            is_caught_up &= own.is_none_or(|it| it.indexing != Indexing::Building)
                || leading.is_some_and(|it| it.indexing != Indexing::Done);
            let target = self.readiness.targets.get(&shard).copied().or(commit);
            self.readiness.targets.extend(target.map(|it| (shard, it)));
            is_caught_up &= target.is_some() && applied >= target;
        }
        self.readiness.is_caught_up = is_caught_up && has_all;
        self.readiness.is_partly_caught_up = is_caught_up && has_any;
    }

    pub(super) fn check_readiness(&mut self, actions: &mut Vec<Action>) {
        self.check_catch_up();
        if self.readiness.is_ready {
            return;
        }
        let has_applied = self.has_applied_promotions();
        let Some(map) = &self.map else { return };
        let observed = self.observed(self.now);
        let is_led = |shard| observed.shards.contains_key(&shard);
        let has_leaders = map.serving_shards().all(is_led);
        // A shard in an election may still need this node.
        let is_settled = |shard| is_led(shard) || self.quorum_of(shard).is_none();
        let has_waited = self.now >= self.started + self.election_grace();
        if !(has_leaders || has_waited && map.serving_shards().all(is_settled)) {
            self.readiness.is_partly_ready = false;
            return;
        }
        let config = PlanConfig::new(self.config.down_after);
        let awaiting = shards_awaiting(self.node(), map, &observed, &config).len();
        self.readiness.is_partly_ready = awaiting == 0 && has_applied;
        if self.readiness.is_partly_ready && has_leaders {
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
