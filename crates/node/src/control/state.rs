//! Derives the state of the cluster, and reports each change of it to the driver once.

use base::{ReplicaId, ShardId};

use super::action::{Action, ClusterState};
use super::conflict::Conflicts;
use super::consistency::Checks;
use super::health::HealthTracker;
use super::old_copy::CopyCheck;
use super::output::Output;
use super::stalls::Stalls;
use super::status_diff::has_forked;
use super::throttle::Throttle;
use super::upgrade;
use super::view::View;

#[derive(Debug)]
pub(super) struct StateTracker {
    /// The last reported reason why this node has no cluster or does not serve yet, while that reason still applies.
    forming: Option<String>,
    /// The last [`Action::State`].
    state: Option<ClusterState>,
    /// The smallest number of voters of any shard, as last reported to the driver.
    voters: usize,
    /// Whether the state may have changed since it was reported.
    is_stale: bool,
    /// Limits how often all statuses are evaluated.
    evaluation: Throttle,
    /// Whether statuses have arrived in which only log positions and sizes changed. Their evaluation can wait for the next tick.
    has_routine_statuses: bool,
    stalls: Stalls,
}

impl StateTracker {
    pub(super) fn new() -> StateTracker {
        StateTracker {
            forming: None,
            state: None,
            voters: 0,
            is_stale: true,
            evaluation: Throttle::default(),
            has_routine_statuses: false,
            stalls: Stalls::default(),
        }
    }

    /// Why this node has no cluster, or why its shards do not serve yet.
    pub(super) fn forming(&self) -> Option<&str> {
        self.forming.as_deref()
    }

    /// Reports why this node has no cluster or why its shards do not serve yet, if the reason has changed.
    pub(super) fn report_forming(&mut self, reason: String, out: &mut Output) {
        if self.forming.as_ref() != Some(&reason) {
            self.forming = Some(reason.clone());
            out.push(Action::Forming(reason));
        }
    }

    pub(super) fn end_forming(&mut self) {
        self.forming = None;
    }

    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    pub(super) fn take_stale(&mut self) -> bool {
        std::mem::take(&mut self.is_stale)
    }

    pub(super) fn request_evaluation(&mut self) {
        self.evaluation.request();
    }

    pub(super) fn evaluate_at_next_tick(&mut self) {
        self.has_routine_statuses = true;
    }

    pub(super) fn tick(&mut self) {
        if self.has_routine_statuses {
            self.evaluation.request();
        }
    }

    /// Whether the statuses are to be evaluated now. If so, the state becomes stale.
    pub(super) fn take_evaluation(&mut self, view: &View) -> bool {
        let is_due = self.evaluation.take(view.now(), view.pause());
        if is_due {
            (self.has_routine_statuses, self.is_stale) = (false, true);
        }
        is_due
    }

    pub(super) fn update_stalls(&mut self, view: &View) {
        self.stalls.update(view);
    }

    /// Whether the voter is connected, but lags and does not advance.
    pub(super) fn is_stuck(&self, view: &View, shard: ShardId, replica: ReplicaId) -> bool {
        self.stalls.is_stuck(shard, replica, view.now())
    }

    /// Reports the cluster state and the smallest number of voters, if they have changed.
    pub(super) fn report(&mut self, view: &View, state: ClusterState, out: &mut Output) {
        if self.state != Some(state) {
            self.state = Some(state);
            out.push(Action::State(state));
        }
        let voters = view.least_voters();
        if self.voters != voters {
            self.voters = voters;
            out.push(Action::Voters(voters));
        }
    }

    pub(super) fn cluster_state(
        &self,
        view: &View,
        checks: &Checks,
        conflicts: &Conflicts,
        copy_check: &CopyCheck,
        health: &HealthTracker,
    ) -> ClusterState {
        if view.cluster().is_none() || copy_check.is_waiting() {
            return ClusterState::Forming;
        }
        let Some(map) = view.map() else {
            return ClusterState::NoQuorum;
        };
        let wanted = map.wanted_voters();
        let is_impaired = |node| {
            let status = view.status_of(node);
            status
                .is_some_and(|it| it.has_full_disk() || has_forked(it) || !it.set_aside.is_empty())
                || health.slow_nodes().get(&node).is_some_and(|it| it.is_sick)
                // Refusals at a `maxmemory` that the user has set are intended, so they do not degrade the cluster.
                || health.of(view, node).refuses_for_memory && view.maxmemory() == 0
        };
        let has_conflict = conflicts.exist();
        let mut state = match has_conflict || map.nodes.keys().any(|node| is_impaired(*node)) {
            true => ClusterState::Degraded,
            false => ClusterState::Ok,
        };
        for shard in map.serving_shards() {
            let Some(membership) = view.quorum_of(shard) else {
                return ClusterState::NoQuorum;
            };
            let is_whole = membership.voters().count() >= wanted
                && membership.voters().all(|voter| {
                    view.is_up(voter.node) && !self.is_stuck(view, shard, voter.replica)
                });
            if !is_whole || checks.has_mismatch(view, shard, membership) {
                state = ClusterState::Degraded;
            }
        }
        match upgrade::is_pending(view) {
            true => ClusterState::Forming,
            false => state,
        }
    }
}
