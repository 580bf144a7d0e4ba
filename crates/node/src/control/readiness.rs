//! Readiness: when an operator who started this node may go on to stop the next one.
//!
//! A node is ready once every shard has a leader and no shard waits for a replica on this node ([`cluster_map::shards_awaiting`]). It
//! stays ready until it stops. Clients are served before that, by forwarding.
//!
//! Readiness probes also need [`Readiness::is_caught_up`]: a restarted voter is ready at once, though its log may be far behind.
//! [`Readiness::can_serve`] is the same test, but ignores the shards that have lost their quorum.

use std::collections::{BTreeMap, BTreeSet};

use base::ShardId;
use cluster_map::{Indexing, Observed, PlanConfig, Role, shards_awaiting};

use super::action::{Action, ClusterState};
use super::output::Output;
use super::upgrade;
use super::view::View;

#[derive(Debug, Default)]
pub(super) struct Readiness {
    is_ready: bool,
    has_logged: bool,
    /// The shards in which this node was seen not to be a voter since it started. Each has, once known, a log index by which the local
    /// replica's promotion to voter was applied.
    promotions: BTreeMap<ShardId, Option<u64>>,
    is_caught_up: bool,
    /// Whether some shards have a quorum, and the local voters of those shards have caught up.
    is_partly_caught_up: bool,
    /// Whether the node would be ready if the shards that have long had no leader were ignored.
    is_partly_ready: bool,
    /// The index that the local replica of each shard must apply to count as caught up: the first commit index that its leader reported
    /// since this node started or the shard last lacked a quorum.
    targets: BTreeMap<ShardId, u64>,
}

impl Readiness {
    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    /// Forgets the shards that a resize has removed.
    pub(super) fn retain_shards(&mut self, kept: &BTreeSet<ShardId>) {
        self.promotions.retain(|shard, _| kept.contains(shard));
        self.targets.retain(|shard, _| kept.contains(shard));
    }

    /// Whether this node is ready, and its voters have applied what they missed while it was down or cut off, and have built the search
    /// indexes that their leaders have.
    pub(super) fn is_caught_up(&self) -> bool {
        self.is_ready && self.is_caught_up
    }

    /// Whether some shards have a quorum, and this node is ready and caught up if only those shards are considered.
    pub(super) fn can_serve(&self) -> bool {
        self.is_partly_caught_up && (self.is_ready || self.is_partly_ready)
    }

    fn check_catch_up(&mut self, view: &View, state: ClusterState) {
        let has_all = state != ClusterState::NoQuorum;
        self.is_caught_up &= has_all;
        let Some(map) = view.map().filter(|_| !self.is_caught_up) else {
            return;
        };
        let (node, mut is_caught_up, mut has_any) = (view.node(), true, false);
        for shard in map.serving_shards() {
            if view.quorum_of(shard).is_none() {
                self.targets.remove(&shard);
                continue;
            }
            has_any = true;
            let placed = map.placed_on(shard, node);
            let Some((replica, _)) = placed.filter(|(_, placed)| placed.role == Role::Voter) else {
                continue;
            };
            let own = view.replica_on(node, shard, replica);
            let leading = view.leading(shard).map(|(_, leading)| leading);
            let (applied, commit) = (own.map(|it| it.applied), leading.map(|it| it.commit));
            is_caught_up &= own.is_none_or(|it| it.indexing != Indexing::Building)
                || leading.is_some_and(|it| it.indexing != Indexing::Done);
            let target = self.targets.get(&shard).copied().or(commit);
            self.targets.extend(target.map(|it| (shard, it)));
            is_caught_up &= target.is_some() && applied >= target;
        }
        self.is_caught_up = is_caught_up && has_all;
        self.is_partly_caught_up = is_caught_up && has_any;
    }

    pub(super) fn update(
        &mut self,
        view: &View,
        state: ClusterState,
        observe: impl FnOnce() -> Observed,
        out: &mut Output,
    ) {
        self.check_catch_up(view, state);
        if self.is_ready || upgrade::is_pending(view) {
            return;
        }
        let has_applied = self.has_applied_promotions(view);
        let Some(map) = view.map() else { return };
        let observed = observe();
        let is_led = |shard| observed.shards.contains_key(&shard);
        let has_leaders = map.serving_shards().all(is_led);
        // Do not become ready while a shard is electing a leader: it may turn out to need a replica on this node.
        let is_settled = |shard| is_led(shard) || view.quorum_of(shard).is_none();
        let has_waited = view.now() >= view.started() + view.election_grace();
        if !(has_leaders || has_waited && map.serving_shards().all(is_settled)) {
            self.is_partly_ready = false;
            return;
        }
        let config = PlanConfig::new(view.config().down_after);
        let awaiting = shards_awaiting(view.node(), map, &observed, &config).len();
        self.is_partly_ready = awaiting == 0 && has_applied;
        if self.is_partly_ready && has_leaders {
            self.is_ready = true;
            out.push(Action::Ready);
        } else if awaiting > 0 && !std::mem::replace(&mut self.has_logged, true) {
            let text = format!(
                "catching up with {awaiting} of {} shards; stop no other node until this one is ready",
                map.shards
            );
            out.info(text);
        }
    }

    /// Whether each local voter has applied its own promotion, which it must do before it can campaign. Until then, losing the leader
    /// could leave only replicas that follow the previous membership.
    fn has_applied_promotions(&mut self, view: &View) -> bool {
        let Some(map) = view.map() else { return false };
        let node = view.node();
        let mut has_applied = true;
        for shard in map.shard_ids() {
            let placed = map.placed_on(shard, node);
            let Some((replica, _)) = placed.filter(|(_, placed)| placed.role == Role::Voter) else {
                self.promotions.insert(shard, None);
                continue;
            };
            let votes_at = view.leading(shard).and_then(|(_, leading)| {
                let member = leading.membership.as_ref()?.get(replica)?;
                (member.role == Role::Voter).then_some(leading.applied)
            });
            let applied = view.replica_on(node, shard, replica).map(|own| own.applied);
            if let Some(index) = self.promotions.get_mut(&shard) {
                *index = index.or(votes_at);
                has_applied &= applied >= *index;
            }
        }
        has_applied
    }
}
