//! `piccolo recover`: restores the quorums after nodes are lost permanently (ADR 43).
//!
//! The node that is asked forwards each repetition of the command to all survivors, and each of them takes the step that is due:
//! 1. Shard 0 regains its own quorum if necessary, and removes the lost nodes from the newest map that a survivor has.
//! 2. Every other shard without a leader regains its quorum.
//! 3. From format 4 on, two tasks of a resize give each slot one owner. The recovered shards serve only after that.
//!
//! The balancer then restores the replication factor.

use std::collections::{BTreeMap, BTreeSet};

use base::{Feature, NodeId, ShardId};
use cluster_map::{
    Change, ClusterMap, NodeState, Observed, Recoveries, ReplicaStatus, ResizeChange,
};
use shard::Survivors;
use status::{LostNode, Recovery, Survivor};

use super::action::{Action, ShardOrder};
use super::input::PeerInfo;
use super::message::Message;
use super::orders::{Orders, Purpose};
use super::output::Output;
use super::replicas::LocalReplicas;
use super::view::View;
use super::{META, resize};
use crate::slots::share_of;

const ELSEWHERE: &str =
    "copy the data to a new cluster with `piccolo import --rescue`, or restore a backup";

/// The nodes that an operator has declared lost since this node started, and any node that has sent a map which would bring them back.
#[derive(Debug, Default)]
pub(super) struct LostNodes(BTreeSet<NodeId>);

impl LostNodes {
    pub(super) fn insert(&mut self, node: NodeId) {
        self.0.insert(node);
    }

    /// Whether the node is *fenced*: all its messages are ignored, because a lost or removed node may have formed a quorum with other
    /// such nodes.
    pub(super) fn is_fenced(&self, view: &View, node: NodeId) -> bool {
        let is_removed = view
            .map()
            .is_some_and(|map| map.removed.contains_key(&node));
        is_removed || self.0.contains(&node)
    }

    /// Checks that the operator has named exactly the nodes that are down, and that a quorum depends on declaring them lost.
    pub(super) fn check_declaration(
        &self,
        view: &View,
        lost: &BTreeSet<NodeId>,
        plan: &Recovery,
    ) -> Result<(), String> {
        let Some(map) = view.map() else { return Ok(()) };
        let is_unknown =
            |it: &&NodeId| !map.nodes.contains_key(it) && !map.removed.contains_key(it);
        if let Some(node) = lost.iter().find(is_unknown) {
            return Err(format!("ERR node {node} does not belong to the cluster"));
        }
        for (node, entry) in &map.nodes {
            let problem = match (lost.contains(node), view.is_up(*node)) {
                (true, true) => "is running",
                (false, false) => "is down too",
                (true, false) if plan.done && !self.0.contains(node) => {
                    "is not needed for a quorum"
                }
                _ => continue,
            };
            let name = &entry.name;
            return Err(format!(
                "ERR node {name} {problem}; start over with `piccolo recover`"
            ));
        }
        Ok(())
    }
}

/// The plan of a recovery, or why there can be none. The shards in `abandoned` may lose all their keys.
pub(super) fn prepare(
    view: &View,
    observed: &Observed,
    abandoned: &[u32],
) -> Result<Recovery, String> {
    let map = view.map();
    let map = map.ok_or(format!("ERR this node has no cluster map; {ELSEWHERE}"))?;
    if map.format().lacks(Feature::Recovery) {
        return Err(format!(
            "ERR the cluster does not use format 3; {ELSEWHERE}"
        ));
    }
    let plan = plan_recovery(view, observed, map)?;
    let owners = &map.slots.owners() | &map.future_slots().owners();
    let needs_consent = |it: &&u32| owners.contains(&ShardId(**it)) && !abandoned.contains(it);
    if let Some(number) = plan.empty_shards.iter().find(needs_consent) {
        return Err(format!(
            "ERR no running node has a usable replica of shard {number}; start one that has, or give up its keys with `--abandon {number}`; otherwise {ELSEWHERE}"
        ));
    }
    Ok(plan)
}

fn plan_recovery(view: &View, observed: &Observed, map: &ClusterMap) -> Result<Recovery, String> {
    let silences = &observed.alive;
    let mut plan = Recovery {
        backup_url: view.archive().map(|(it, _)| it.url.clone()),
        missing_slots: map.resizing.recovery.missing.clone(),
        outdated_slots: map.resizing.recovery.outdated.clone(),
        ..Recovery::default()
    };
    for (node, entry) in &map.nodes {
        let name = &entry.name;
        if view.is_up(*node) && view.status_of(*node).is_none() {
            return Err(format!("TRYAGAIN node {name} is still starting"));
        } else if view.is_up(*node) {
            continue;
        } else if silences[node] < view.election_grace() {
            return Err(format!("TRYAGAIN node {name} has only just gone silent"));
        }
        plan.lost.push(LostNode {
            id: node.to_string(),
            name: name.clone(),
            address: entry.address.clone(),
        });
    }
    for shard in map.shard_ids().filter(|it| view.leading(*it).is_none()) {
        let (number, survivors) = (shard.0, || survivors(view, map, shard));
        if may_begin_empty(view, map, shard) {
            let is_new = awaits_initial_voter(view, map, shard)
                && map.placements_of(shard).all(|(_, it)| view.is_up(it.node));
            plan.empty_shards.extend((!is_new).then_some(number));
            continue;
        }
        if survivors().all(|(_, it)| it.last == 0) {
            return Err(format!(
                "ERR no running node has a usable replica of shard {number}; start one that has, if any is left; otherwise {ELSEWHERE}"
            ));
        }
        let ends = survivors().filter_map(|(node, it)| Some((it.end.as_ref()?, node, it)));
        let newest = ends.max_by_key(|(end, _, it)| (end.term, it.last));
        let Some((end, node, replica)) = newest.filter(|_| view.quorum_of(shard).is_none()) else {
            return Err(format!("TRYAGAIN shard {number} may be electing a leader"));
        };
        plan.resized |= map.resize().is_some() || end.share != share_of(&map.slots, shard);
        // Before format 4, no task reassigns the slots after a recovery. So a recovery that loses part of a resize could leave slots with
        // two owners, or with none.
        if plan.resized && map.format().lacks(Feature::Reconciliation) {
            return Err(format!(
                "ERR the surviving replicas of shard {number} may lack a part of the last resize, and the cluster does not use format 4; {ELSEWHERE}"
            ));
        }
        plan.shards.push(Survivor {
            shard: number,
            name: map.nodes[&node].name.clone(),
            last: replica.last,
            last_write_ms: Some(end.time.millis()).filter(|it| *it > 0),
        });
    }
    plan.done = plan.shards.is_empty() && plan.empty_shards.is_empty() && !map.is_recovering();
    Ok(plan)
}

/// Whether a shard may be recreated empty: no replica has data, and a running resize may have just added or emptied it.
fn may_begin_empty(view: &View, map: &ClusterMap, shard: ShardId) -> bool {
    let has_data =
        |it: &ReplicaStatus| it.shard == shard && it.last > 0 && map.is_current(shard, it.replica);
    shard != META
        && map.format().has(Feature::Reconciliation)
        && map.resize().is_some()
        && !view.replicas().any(|(_, it)| has_data(it))
}

/// Whether a running node has yet to create its replica of an added shard. The survivors are not known until then.
fn awaits_initial_voter(view: &View, map: &ClusterMap, shard: ShardId) -> bool {
    let initial = map
        .resizing
        .added
        .get(&shard)
        .map(cluster_map::AddedShard::membership);
    map.placements_of(shard).any(|(replica, placed)| {
        initial.as_ref().is_some_and(|it| it.get(replica).is_some())
            && view.is_up(placed.node)
            && view.replica_on(placed.node, shard, replica).is_none()
    })
}

/// The change that replaces a shard by an empty one, on the nodes with the fewest replicas.
fn recreation(view: &View, map: &ClusterMap, shard: ShardId) -> Change {
    let members = map
        .nodes
        .iter()
        .filter(|(_, it)| it.state == NodeState::Member);
    let mut voters = Vec::from_iter(members.map(|(node, _)| *node));
    voters.sort_by_cached_key(|node| map.shards_on(*node).len());
    voters.truncate(map.wanted_voters());
    let reached = resize::reached_from(view, 0);
    Change::Resize {
        version: map.resizing.version,
        change: ResizeChange::Recreate {
            shard,
            voters,
            reached,
        },
    }
}

/// The replicas of a shard from which a recovery can take the log. A quarantined replica counts only while it has entries that the
/// others lack. A *forked* learner, which stopped following because its leader had lost committed entries, counts only if no other
/// replica has data.
fn survivors<'c>(
    view: &'c View,
    map: &'c ClusterMap,
    shard: ShardId,
) -> impl Iterator<Item = (NodeId, &'c ReplicaStatus)> {
    let mut all = Vec::from_iter(map.placements_of(shard).filter_map(|(replica, placed)| {
        Some((placed.node, view.replica_on(placed.node, shard, replica)?))
    }));
    let is_last = all.iter().filter(|(_, it)| it.last > 0).count() == 1;
    all.retain(|(_, it)| match it.forked {
        true => is_last && !it.quarantined,
        false => it.end.is_none_or(|end| end.is_member),
    });
    let position = |it: &ReplicaStatus| Some((it.end?.term, it.last));
    let sound = all.iter().filter(|(_, it)| !it.quarantined && it.last > 0);
    let newest = sound.map(|(_, it)| position(it)).max();
    // A quarantined replica may lead temporarily, only to pass its entries on to the others. It then reports no log end, and counts as
    // ahead.
    let is_ahead = move |it: &ReplicaStatus| {
        newest.is_some_and(|newest| it.end.is_none() || position(it) > newest)
    };
    all.into_iter()
        .filter(move |(_, it)| !it.quarantined || is_ahead(it))
}

/// Passes the operator's command on to all connected members.
pub(super) fn announce(view: &View, lost: &BTreeSet<NodeId>, out: &mut Output) {
    let connected = view.members().filter(|it| view.peers().is_alive(*it));
    out.send_to_all(connected, &Message::Recover(lost.clone()));
}

/// Takes this node's next step. `members` are the lost nodes that the map still has.
pub(super) fn step(
    view: &View,
    replicas: &LocalReplicas,
    orders: &mut Orders,
    lost: &BTreeSet<NodeId>,
    members: Vec<NodeId>,
    out: &mut Output,
) {
    let Some(map) = view.map() else { return };
    if !all_have_map(view, map, lost) {
        return;
    }
    let leaderless = Vec::from_iter(map.shard_ids().filter(|it| view.leading(*it).is_none()));
    let reconciles = map.format().has(Feature::Reconciliation);
    let needs_survey = reconciles && !leaderless.is_empty() && !map.is_surveying();
    let is_fenced = members.is_empty() && view.leading(META).is_some() && !needs_survey;
    let change = Change::Recover {
        lost: members,
        newest: Box::new(with_newest_settings(view, map).unwrap_or_else(|| map.clone())),
    };
    if !is_fenced && view.leads_with_current_map() {
        orders.propose(view, change, Purpose::Plan, out);
        return;
    }
    // The number of this recovery, from which the shards derive which slot moves are too old to accept. The map counts the recovery only
    // once `change` is applied.
    let count = map.resizing.recovery.count + u32::from(!is_fenced);
    for shard in leaderless
        .into_iter()
        .filter(|it| (*it == META) != is_fenced)
    {
        if awaits_initial_voter(view, map, shard) {
            continue;
        }
        if may_begin_empty(view, map, shard) && view.leads_with_current_map() {
            orders.propose(view, recreation(view, map, shard), Purpose::Plan, out);
        }
        if !replicas.contains(shard) {
            continue;
        }
        let replicas = survivors(view, map, shard);
        let survivors = Survivors {
            replicas: BTreeMap::from_iter(replicas.map(|(node, it)| (it.replica, node))),
            change: (shard == META).then(|| change.clone()),
            fence: reconciles.then(|| Recoveries::fence(count)),
        };
        let order = ShardOrder::Recover(survivors);
        out.order(shard, order);
    }
}

/// The map with the settings of this node, if those are newer.
fn with_newest_settings(view: &View, map: &ClusterMap) -> Option<ClusterMap> {
    let newest = view.newest_settings();
    (newest.version() > map.settings.version).then(|| ClusterMap {
        settings: cluster_map::Settings::encoded(newest.version(), newest.encoded().clone()),
        ..map.clone()
    })
}

/// While shard 0 has no leader, passes on the settings that its last map lacks, so that a recovery keeps them.
pub(super) fn share_settings(view: &View, out: &mut Output) {
    let map = view.map().filter(|_| view.quorum_of(META).is_none());
    if let Some(map) = map.and_then(|map| with_newest_settings(view, map)) {
        // Send it only to nodes with the same epoch, which take only the settings. A node with an older map would adopt the whole map,
        // although this combination was never committed.
        let peers = view
            .statuses()
            .filter(|(node, it)| *node != view.node() && it.epoch == view.epoch());
        out.send_to_all(peers.map(|(node, _)| node), &Message::Map(map));
    }
}

/// Puts in force the newer settings that a peer has sent by [`share_settings`].
pub(super) fn take_shared_settings(view: &View, theirs: &ClusterMap, out: &mut Output) {
    let is_newer = |own: &ClusterMap| {
        own.epoch == theirs.epoch && own.settings.version < theirs.settings.version
    };
    if view.map().is_some_and(is_newer) {
        out.extend(keyspace::Settings::decode(theirs.settings.bytes()).map(Action::Settings));
    }
}

/// Whether all other survivors have sent a status with the epoch of this map.
fn all_have_map(view: &View, map: &ClusterMap, lost: &BTreeSet<NodeId>) -> bool {
    let mut others = (map.nodes.keys()).filter(|it| **it != view.node() && !lost.contains(it));
    others.all(|node| {
        view.status_of(*node)
            .is_some_and(|it| it.epoch == map.epoch)
    })
}

pub(super) fn has_recovered(view: &View, lost: &BTreeSet<NodeId>) -> bool {
    let Some(map) = view.map() else { return false };
    let serves = |shard| {
        view.leading(shard).is_some_and(|(_, leader)| {
            let members = leader.membership.as_ref();
            let is_purged =
                members.is_some_and(|it| it.voters().all(|it| !lost.contains(&it.node)));
            is_purged && leader.keys_in_doubt.is_empty()
        })
    };
    lost.iter().all(|node| map.removed.contains_key(node))
        && map.shard_ids().all(serves)
        && !map.is_recovering()
}

/// Whether `theirs` is a newer map that comes from a non-member and lists nodes that this cluster has removed. The sender has then
/// joined those nodes, and adopting its map would bring them back.
pub(super) fn revives_lost_nodes(view: &View, from: NodeId, theirs: &ClusterMap) -> bool {
    let is_theirs = view.map().is_some_and(|ours| {
        !ours.nodes.contains_key(&from)
            && theirs.nodes.keys().any(|it| ours.removed.contains_key(it))
    });
    is_theirs && theirs.epoch > view.epoch()
}

/// Sends a fenced node the permanent refusal that makes it stop.
pub(super) fn reject_fenced(view: &View, peer: &PeerInfo, out: &mut Output) {
    let why = match view.map().filter(|map| map.removed.contains_key(&peer.node)) {
        Some(map) => format!(
            "this node was removed from cluster {}; to reuse the machine, start it with an empty data directory. After \
             `piccolo recover`, the old one may have writes that the cluster lacks: `piccolo import` reads it",
            map.cluster
        ),
        None => "`piccolo recover` counts this node as lost; keep its data directory. If that command was abandoned, restart \
                 the other nodes, and then this one".into(),
    };
    let message = Message::NotJoined {
        node: peer.node,
        incarnation: peer.incarnation,
        forever: true,
        why,
    };
    out.send(peer.node, &message);
}
