//! Decides when a local replica with damaged values is rebuilt.
//!
//! A rebuild discards the replica, which may have the only good copy of a value that is damaged elsewhere. So replicas that have applied
//! all entries correctly despite the damage are rebuilt one at a time, and only from a leader without known damage. A replica that could
//! not apply an entry correctly has diverged, and has already quarantined itself. If all voters are quarantined, the last one to diverge
//! serves again, with its damage, as the only replica of a shard would.

use cluster_map::{Member, NodeStatus, ReplicaStatus, Role};

use super::action::{Action, ShardOrder};
use super::events::Recorder;
use super::history::{Event, Kind};
use super::output::Output;
use super::view::View;

/// Logs and records the damage that is new in this node's status.
pub(super) fn report(view: &View, recorder: &mut Recorder, status: &NodeStatus, out: &mut Output) {
    for now in &status.replicas {
        let before = view.replica_on(view.node(), now.shard, now.replica);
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
        let id = [now.replica.0, view.wall().millis()];
        let event = Event::new(Kind::Mismatch, ("damage", &id), &text).warning(true);
        let event = event.of_shard(now.shard).of_node(view.node());
        recorder.announce(view, event);
        out.warn(text);
    }
}

/// Orders the next repair step for each damaged local replica. Must run at least once a second.
pub(super) fn repair(view: &View, out: &mut Output) {
    let replicas = view.own().into_iter().flat_map(|own| &own.replicas);
    for own in replicas
        .clone()
        .filter(|it| !it.quarantined && is_stale_learner(view, it) == Some(true))
    {
        let (shard, order) = (own.shard, ShardOrder::Quarantine(own.replica));
        out.order(shard, order);
    }
    for own in replicas.filter(|it| it.damage.is_some()) {
        let (shard, order) = match own.quarantined {
            true => (own.shard, reinstatement(view, own)),
            false => (own.shard, retirement(view, own)),
        };
        out.extend(order.map(|order| Action::Shard { shard, order }));
    }
}

fn is_stale_learner(view: &View, own: &ReplicaStatus) -> Option<bool> {
    let (_, leader) = view.leading(own.shard)?;
    let is_stale = own.replica.0 <= leader.damage.as_ref()?.stale_learners;
    Some(is_stale && leader.membership.as_ref()?.get(own.replica)?.role == Role::Learner)
}

/// The next step towards rebuilding a damaged replica that has not diverged: it gives up its leadership, and is quarantined when its
/// turn comes.
fn retirement(view: &View, own: &ReplicaStatus) -> Option<ShardOrder> {
    let (_, leader) = view.leading(own.shard)?;
    let members = leader.membership.as_ref()?;
    let serving = |it: &Member| {
        let status = view.replica_on(it.node, own.shard, it.replica);
        status.filter(|status| view.is_up(it.node) && !status.quarantined)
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
    // An even number of voters means that a replacement is in progress.
    let is_next = !members.voter_count().is_multiple_of(2)
        && members.voters().all(|it| serving(it).is_some_and(is_later));
    let is_learner = members.get(own.replica)?.role == Role::Learner;
    (leader.damage.is_none() && (is_next || is_learner)).then_some(ShardOrder::Retire)
}

/// While the shard has no leader, returns the order that lets a quarantined replica serve again if it outranks all other voters. The
/// *rank* is the last index that a replica applied correctly, with the replica id as the tie-breaker. It does not change during a
/// quarantine, so at most one voter outranks all others, however old the statuses are.
fn reinstatement(view: &View, own: &ReplicaStatus) -> Option<ShardOrder> {
    let rank = |it: &ReplicaStatus| {
        (
            it.damage.as_ref().map_or(0, |it| it.sound_index),
            it.replica,
        )
    };
    let outranked = view.replicas().filter(|(node, it)| {
        it.shard == own.shard && view.is_up(*node) && it.quarantined && rank(it) < rank(own)
    });
    let outranked = outranked.map(|(_, it)| it.replica);
    (own.leader.is_none() || view.leading(own.shard).is_none())
        .then(|| ShardOrder::Reinstate(outranked.collect()))
}
