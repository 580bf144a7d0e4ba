//! Compares two statuses of a node, to find the work that the newer one requires.

use std::collections::BTreeSet;

use base::ShardId;
use cluster_map::{NodeStatus, ReplicaStatus};

/// The shards for which two statuses of a node may give different results of `leaders::reported_leader`.
pub(super) fn shards_with_other_leaders(
    before: &NodeStatus,
    now: &NodeStatus,
) -> BTreeSet<ShardId> {
    let facts = |it: &ReplicaStatus| (it.shard, it.replica, it.term, it.leads, it.leader, it.busy);
    let mut shards = BTreeSet::new();
    for (one, other) in [(before, now), (now, before)] {
        let is_in_other = |it| other.replicas.binary_search_by_key(&it, facts).is_ok();
        let missing = one.replicas.iter().filter(|it| !is_in_other(facts(it)));
        shards.extend(missing.map(|it| it.shard));
    }
    shards
}

/// Whether two statuses of a node differ in nothing but log positions and sizes.
pub(super) fn has_only_advanced(before: &NodeStatus, now: &NodeStatus) -> bool {
    fn facts(it: &ReplicaStatus) -> impl PartialEq {
        let flags = (
            it.leads,
            it.change_pending,
            it.quarantined,
            it.forked,
            it.damage.is_some(),
            it.indexing,
            it.busy,
        );
        let members = (it.membership.as_ref(), it.caught_up_learners());
        (
            it.shard, it.replica, it.leader, it.term, it.digest, flags, members,
        )
    }
    (before.has_full_disk(), &before.set_aside) == (now.has_full_disk(), &now.set_aside)
        && before
            .replicas
            .iter()
            .map(facts)
            .eq(now.replicas.iter().map(facts))
}

/// Whether the node has a *forked* learner: one that stopped following because its leader lost committed entries. It is kept to preserve
/// them.
pub(super) fn has_forked(status: &NodeStatus) -> bool {
    status
        .replicas
        .iter()
        .any(|it| it.forked && !it.quarantined)
}

/// Whether the voters or the caught-up learners have changed in a shard that the node leads in both statuses. A change of leader does not
/// count, because the balancer then knows too little to plan.
pub(super) fn has_other_voters(before: Option<&NodeStatus>, now: &NodeStatus) -> bool {
    let voters = |replica: &ReplicaStatus| {
        let membership = replica.membership.as_ref()?;
        let candidates = replica.caught_up_learners();
        Some((
            membership.voters().count(),
            candidates,
            replica.change_pending,
        ))
    };
    let before = before.into_iter().flat_map(|status| &status.replicas);
    before.into_iter().any(|before| {
        let at = now.replicas.partition_point(|now| now.shard < before.shard);
        let now = now.replicas.get(at).filter(|now| now.shard == before.shard);
        let now = now.and_then(voters);
        now.is_some() && voters(before).is_some_and(|before| Some(before) != now)
    })
}
