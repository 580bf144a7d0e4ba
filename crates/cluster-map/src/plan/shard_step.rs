//! The one step that brings a shard nearer to the voters that it should have.

use std::cmp::Reverse;

use base::{NodeId, ShardId};

use super::leaders::Leaders;
use super::targets::Targets;
use super::view::View;
use super::{ObservedShard, Step};
use crate::{Change, Member, NodeState, Placement, Role};

/// The shard's next step; none if it is as it should be, has no leader, or has to wait.
pub(super) fn next(
    view: &View<'_>,
    shard: ShardId,
    targets: &mut Targets,
    leaders: &mut Leaders,
) -> Option<Step> {
    let seen = view.shard(shard).filter(|seen| !seen.change_pending)?;
    leave_early(view, shard, seen, targets, leaders)
        .or_else(|| tidy_up(view, shard, seen, targets))
        .or_else(|| remove_unusable(view, shard, seen, targets))
        .or_else(|| bring_in(view, shard, seen, targets))
        .or_else(|| exchange(view, shard, seen, targets, leaders))
}

/// A node that drains or leaves does not lead, nor does one whose disk refuses writes, whatever else is to be done.
fn leave_early(
    view: &View<'_>,
    shard: ShardId,
    seen: &ObservedShard,
    targets: &Targets,
    leaders: &mut Leaders,
) -> Option<Step> {
    match view.state(seen.leader_node) {
        Some(NodeState::Member) if !view.refuses_writes(seen.leader_node) => None,
        _ => leaders.hand_over(view, targets, shard, seen),
    }
}

/// What the map and the shard disagree on, and learners that nobody wants any more.
fn tidy_up(
    view: &View<'_>,
    shard: ShardId,
    seen: &ObservedShard,
    targets: &Targets,
) -> Option<Step> {
    for member in seen.membership.members() {
        let replica = member.replica;
        match (view.placement(shard, replica), member.role) {
            (None, Role::Learner) => return Some(Step::RemoveReplica { shard, replica }),
            (
                Some(Placement {
                    role: Role::Learner,
                    ..
                }),
                Role::Voter,
            ) => {
                return Some(place(shard, member));
            }
            _ => {}
        }
    }
    let target = targets.of(shard);
    view.map
        .placements_of(shard)
        .find_map(|(replica, placement)| {
            let role = seen.membership.get(replica).map(|member| member.role);
            let unwanted = target.holders().all(|node| node != placement.node);
            match (placement.role, role) {
                (Role::Voter, None) => Some(Step::Change(Change::Unplace { shard, replica })),
                (Role::Learner, None | Some(Role::Learner)) if unwanted => {
                    Some(Step::Change(Change::Unplace { shard, replica }))
                }
                (Role::Voter, Some(Role::Learner)) if unwanted => {
                    Some(Step::RemoveReplica { shard, replica })
                }
                _ => None,
            }
        })
}

/// A replica goes as soon as the others can do without it if it is quarantined, or if the map lacks it: then its node destroys it.
fn remove_unusable(
    view: &View<'_>,
    shard: ShardId,
    seen: &ObservedShard,
    targets: &Targets,
) -> Option<Step> {
    let role = |member: &Member| view.placement(shard, member.replica).map(|it| it.role);
    let is_destroyed = |member: &Member| {
        let was_placed = member.replica.0 < view.map.next_replica;
        was_placed && role(member).is_none() && member.replica != seen.leader
    };
    // Until a third voter is back, its log is the second copy of each write.
    let is_needed = |member: &Member| {
        view.is_damaged(member.replica)
            && member.role == Role::Voter
            && seen.membership.voter_count() == 2
            && targets.of(shard).wanted > 2
    };
    let member = seen.membership.members().iter().find(|member| {
        (view.is_quarantined(member) && !is_needed(member) || is_destroyed(member))
            && leaves_majority(view, seen, member)
    })?;
    let replica = member.replica;
    Some(match role(member) {
        Some(Role::Learner) => Step::Change(Change::Unplace { shard, replica }),
        Some(Role::Voter) | None => remove(shard, member),
    })
}

/// Replicas for nodes that should have one and have none.
fn bring_in(
    view: &View<'_>,
    shard: ShardId,
    seen: &ObservedShard,
    targets: &mut Targets,
) -> Option<Step> {
    let missing: Vec<NodeId> = targets
        .of(shard)
        .holders()
        .filter(|&node| view.is_live(node) && seen.membership.of_node(node).is_none())
        .collect();
    missing
        .into_iter()
        .find_map(|node| match view.map.placed_on(shard, node) {
            Some((replica, _)) => Some(Step::AddLearner {
                shard,
                replica,
                node,
            }),
            None => (view.takes_replicas(node) && targets.take_place(node))
                .then_some(Step::Change(Change::Allocate { shard, node })),
        })
}

/// Learners become voters, and voters go.
fn exchange(
    view: &View<'_>,
    shard: ShardId,
    seen: &ObservedShard,
    targets: &Targets,
    leaders: &mut Leaders,
) -> Option<Step> {
    let target = targets.of(shard);
    let (staying, going): (Vec<&Member>, Vec<&Member>) = seen
        .membership
        .voters()
        .partition(|voter| target.nodes.contains(&voter.node));
    let mut ready: Vec<&Member> = seen
        .membership
        .learners()
        .filter(|learner| target.nodes.contains(&learner.node) && view.is_healthy(seen, learner))
        .collect();
    let voters = staying.len() + going.len();
    let (live, dead): (Vec<&Member>, Vec<&Member>) =
        going.iter().partition(|voter| view.is_live(voter.node));

    let is_replaceable = voters > target.wanted || !ready.is_empty();
    if let Some(voter) = dead.first().filter(|_| is_replaceable)
        && leaves_majority(view, seen, voter)
    {
        return Some(remove(shard, voter));
    }
    let is_leader = |voter: &&Member| voter.replica == seen.leader;
    // An even number of voters may not survive the loss of a zone, so the handover comes before that state, not in it.
    let may_lead = |voter: &&Member| {
        view.is_healthy(seen, voter)
            && view.serves(voter.node)
            && !view.refuses_writes(voter.node)
            && !view.is_too_slow(voter.node, seen)
    };
    if is_replaceable
        && view.map.zone(seen.leader_node).is_some()
        && live.iter().any(is_leader)
        && staying.iter().any(may_lead)
    {
        return leaders.hand_over(view, targets, shard, seen);
    }
    let mut voting: Vec<NodeId> = seen.membership.voters().map(|voter| voter.node).collect();
    if voters > target.wanted {
        // One that leaves, or is silent right now, may not be there much longer.
        let is_to_be_kept = |voter: &&Member| {
            view.state(voter.node) == Some(NodeState::Member) && view.is_heard(voter.node)
        };
        let voter = live.iter().min_by_key(|voter| {
            let peers = view.map.zone_peers(voter.node, voting.iter().copied());
            (is_leader(voter), is_to_be_kept(voter), Reverse(peers))
        });
        if let Some(voter) = voter.filter(|voter| leaves_majority(view, seen, voter)) {
            return match is_leader(voter) {
                true => leaders.hand_over(view, targets, shard, seen),
                false => Some(remove(shard, voter)),
            };
        }
    }
    if staying.len() >= target.wanted {
        return None;
    }
    let together = promotions(view, seen, voters, target.wanted, &live)?;
    let was_safe = view.map.critical_zone(&voting).is_none();
    let mut chosen = Vec::new();
    for _ in 0..together {
        let peers = |&at: &usize| view.map.zone_peers(ready[at].node, voting.iter().copied());
        let learner = ready.remove((0..ready.len()).min_by_key(peers)?);
        voting.push(learner.node);
        chosen.push(learner);
    }
    // On the way from three voters to seven, the first two that are ready may be of one zone.
    if was_safe
        && together == 2
        && voting.len() < target.wanted
        && view.map.critical_zone(&voting).is_some()
    {
        return None;
    }
    let unplaced = chosen.iter().find(|learner| {
        let placement = view.placement(shard, learner.replica);
        placement.is_some_and(|placement| placement.role == Role::Learner)
    });
    Some(match unplaced {
        Some(learner) => place(shard, learner),
        None => Step::Promote {
            shard,
            replica: chosen.first()?.replica,
        },
    })
}

/// How many learners must be ready before one of them is made a voter; `None` for not now.
fn promotions(
    view: &View<'_>,
    seen: &ObservedShard,
    voters: usize,
    wanted: usize,
    going_live: &[&Member],
) -> Option<usize> {
    if voters.is_multiple_of(2) {
        return Some(1); // The next odd number tolerates one more failure, with the same majority.
    }
    if voters < wanted {
        return Some(2);
    }
    // The voter that is replaced makes it an even number for a while. To leave, that is worth it; for a
    // more even spread only if nobody is missing.
    let leaves = |voter: &&&Member| view.state(voter.node) != Some(NodeState::Member);
    let all_live = || {
        seen.membership
            .voters()
            .all(|voter| view.is_live(voter.node))
    };
    let is_worth_it = going_live.iter().any(|voter| leaves(&voter)) || all_live();
    (!going_live.is_empty() && is_worth_it).then_some(1)
}

/// Whether the voters that are left without this one have a majority alive. Without a live one they must
/// be heard right now and be caught up as well: without a dead one no more than before is lost.
fn leaves_majority(view: &View<'_>, seen: &ObservedShard, without: &Member) -> bool {
    let left: Vec<&Member> = seen
        .membership
        .voters()
        .filter(|voter| voter.replica != without.replica)
        .collect();
    let counts = |voter: &Member| match view.is_live(without.node) {
        true => view.has_log(seen, voter) && view.is_heard(voter.node),
        false => view.is_live(voter.node),
    };
    let there = left.iter().filter(|voter| counts(voter)).count();
    there > left.len() / 2
}

fn place(shard: ShardId, member: &Member) -> Step {
    Step::Change(Change::Place {
        shard,
        replica: member.replica,
        role: Role::Voter,
    })
}

fn remove(shard: ShardId, member: &Member) -> Step {
    Step::RemoveReplica {
        shard,
        replica: member.replica,
    }
}
