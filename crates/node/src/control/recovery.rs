//! `piccolo recover`: restores the quorums after nodes are lost for good (ADR 43).
//!
//! The node that is asked passes each repetition of the command on to all survivors, and each of them takes the step that is due:
//! 1. Shard 0 removes the lost nodes from the newest map that a survivor has, after it has regained its own quorum if need be.
//! 2. Every other shard without a leader regains its quorum.
//! 3. From format 4 on, two tasks of a resize give each slot one owner. The recovered shards serve only after that.
//!
//! The balancer then restores the replication factor.

use std::collections::{BTreeMap, BTreeSet};

use base::{Feature, NodeId, ShardId, SlotMap};
use meta::{Change, ClusterMap, LogEnd, NodeState, Recoveries, ReplicaStatus, ResizeChange};
use shard::{Shard, Survivors};
use status::{LostNode, Recovery, Survivor};

use super::action::{Action, ShardOrder};
use super::balance::Purpose;
use super::message::Message;
use super::spread::send_to_all;
use super::{Control, META};
use crate::Outside;

const ELSEWHERE: &str =
    "copy the data to a new cluster with `piccolo import --rescue`, or restore a backup";

/// See [`ReplicaStatus::end`].
pub(crate) fn log_end(shard: &Shard, outside: &mut impl Outside) -> Option<LogEnd> {
    let (term, time) = shard.leaderless_end()?;
    let share = outside.read_keyspace(|state| share_of(state.slots.map(), shard.id()));
    let is_member = shard.can_supply_log();
    Some(LogEnd {
        term,
        time,
        share,
        is_member,
    })
}

fn share_of(slots: &SlotMap, shard: ShardId) -> u32 {
    let mut bytes = Vec::new();
    slots.encode_share(shard, &mut bytes);
    crc32c::crc32c(&bytes)
}

impl Control {
    /// Answers [`AdminCommand::Recover`](super::AdminCommand::Recover).
    pub(super) fn recover(
        &mut self,
        lost: Option<BTreeSet<NodeId>>,
        abandoned: &[u32],
        actions: &mut Vec<Action>,
    ) -> Result<String, String> {
        let map = self.map.clone();
        let map = map.ok_or(format!("ERR this node has no cluster map; {ELSEWHERE}"))?;
        if map.format().lacks(Feature::Recovery) {
            return Err(format!(
                "ERR the cluster does not use format 3; {ELSEWHERE}"
            ));
        }
        let mut plan = self.plan_recovery(&map)?;
        let owners = &map.slots.owners() | &map.future_slots().owners();
        let needs_consent = |it: &&u32| owners.contains(&ShardId(**it)) && !abandoned.contains(it);
        if let Some(number) = plan.empty_shards.iter().find(needs_consent) {
            return Err(format!(
                "ERR no running node has a usable replica of shard {number}; start one that has, or give up its keys with `--abandon {number}`; otherwise {ELSEWHERE}"
            ));
        }
        if let Some(lost) = lost {
            self.check_lost(&map, &lost, &plan)?;
            let message = Message::Recover(lost.clone());
            for node in (map.nodes.keys()).filter(|it| self.peers.is_alive(**it)) {
                self.send(*node, &message, actions);
            }
            self.pursue_recovery(&lost, actions);
            plan.done = self.has_recovered(&map, &lost);
        }
        Ok(serde_json::json!(plan).to_string())
    }

    fn plan_recovery(&self, map: &ClusterMap) -> Result<Recovery, String> {
        let silences = self.observed(self.now).alive;
        let mut plan = Recovery {
            backup_url: self.archive.as_ref().map(|(it, _)| it.url.clone()),
            missing_slots: map.resizing.recovery.missing.clone(),
            outdated_slots: map.resizing.recovery.outdated.clone(),
            ..Recovery::default()
        };
        for (node, entry) in &map.nodes {
            let name = &entry.name;
            if self.is_up(*node) && self.status_of(*node).is_none() {
                return Err(format!("TRYAGAIN node {name} is still starting"));
            } else if self.is_up(*node) {
                continue;
            } else if silences[node] < self.election_grace() {
                return Err(format!("TRYAGAIN node {name} has only just gone silent"));
            }
            plan.lost.push(LostNode {
                id: node.to_string(),
                name: name.clone(),
                address: entry.address.clone(),
            });
        }
        for shard in map.shard_ids().filter(|it| self.leading(*it).is_none()) {
            let (number, survivors) = (shard.0, || self.survivors(map, shard));
            if self.may_begin_empty(map, shard) {
                let is_new = self.awaits_initial_voter(map, shard)
                    && map.placements_of(shard).all(|(_, it)| self.is_up(it.node));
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
            let Some((end, node, replica)) = newest.filter(|_| self.quorum_of(shard).is_none())
            else {
                return Err(format!("TRYAGAIN shard {number} may be electing a leader"));
            };
            plan.resized |= map.resize().is_some() || end.share != share_of(&map.slots, shard);
            // Slots could end up with two owners, or with none.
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

    /// Whether nothing is left of a shard during a resize, which may have just added or emptied it.
    fn may_begin_empty(&self, map: &ClusterMap, shard: ShardId) -> bool {
        let has_data = |it: &ReplicaStatus| {
            it.shard == shard && it.last > 0 && map.is_current(shard, it.replica)
        };
        shard != META
            && map.format().has(Feature::Reconciliation)
            && map.resize().is_some()
            && !self.replicas().any(|(_, it)| has_data(it))
    }

    /// Whether a running node has yet to create its replica of an added shard. The survivors are not known until then.
    fn awaits_initial_voter(&self, map: &ClusterMap, shard: ShardId) -> bool {
        let initial = map
            .resizing
            .added
            .get(&shard)
            .map(meta::AddedShard::membership);
        map.placements_of(shard).any(|(replica, placed)| {
            initial.as_ref().is_some_and(|it| it.get(replica).is_some())
                && self.is_up(placed.node)
                && self.replica_on(placed.node, shard, replica).is_none()
        })
    }

    /// The change that replaces a shard by an empty one, on the nodes with the fewest replicas.
    fn recreation(&self, map: &ClusterMap, shard: ShardId) -> Change {
        let members = map
            .nodes
            .iter()
            .filter(|(_, it)| it.state == NodeState::Member);
        let mut voters = Vec::from_iter(members.map(|(node, _)| *node));
        voters.sort_by_cached_key(|node| map.shards_on(*node).len());
        voters.truncate(map.wanted_voters());
        let reached = self.reached_from(0);
        Change::Resize {
            version: map.resizing.version,
            change: ResizeChange::Recreate {
                shard,
                voters,
                reached,
            },
        }
    }

    /// The operator must name exactly the nodes that are down, and only for the sake of a quorum.
    fn check_lost(
        &self,
        map: &ClusterMap,
        lost: &BTreeSet<NodeId>,
        plan: &Recovery,
    ) -> Result<(), String> {
        let is_unknown =
            |it: &&NodeId| !map.nodes.contains_key(it) && !map.removed.contains_key(it);
        if let Some(node) = lost.iter().find(is_unknown) {
            return Err(format!("ERR node {node} does not belong to the cluster"));
        }
        for (node, entry) in &map.nodes {
            let problem = match (lost.contains(node), self.is_up(*node)) {
                (true, true) => "is running",
                (false, false) => "is down too",
                (true, false) if plan.done && !self.lost.contains(node) => {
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

    /// The replicas of a shard that a new leader can use. A quarantined one counts only for as long as it has entries to pass on, and
    /// a standby that has stopped following an old copy of its voter only if it is the last replica.
    fn survivors<'c>(
        &'c self,
        map: &'c ClusterMap,
        shard: ShardId,
    ) -> impl Iterator<Item = (NodeId, &'c ReplicaStatus)> {
        let mut all = Vec::from_iter(map.placements_of(shard).filter_map(|(replica, placed)| {
            Some((placed.node, self.replica_on(placed.node, shard, replica)?))
        }));
        let is_last = all.iter().filter(|(_, it)| it.last > 0).count() == 1;
        all.retain(|(_, it)| match it.forked {
            true => is_last && !it.quarantined,
            false => it.end.is_none_or(|end| end.is_member),
        });
        let position = |it: &ReplicaStatus| Some((it.end?.term, it.last));
        let sound = all.iter().filter(|(_, it)| !it.quarantined && it.last > 0);
        let newest = sound.map(|(_, it)| position(it)).max();
        // A caretaker reports no end.
        let is_ahead = move |it: &ReplicaStatus| {
            newest.is_some_and(|newest| it.end.is_none() || position(it) > newest)
        };
        all.into_iter()
            .filter(move |(_, it)| !it.quarantined || is_ahead(it))
    }

    /// Takes this node's next step.
    pub(super) fn pursue_recovery(&mut self, lost: &BTreeSet<NodeId>, actions: &mut Vec<Action>) {
        let Some(map) = self.map.clone().filter(|_| !lost.contains(&self.node())) else {
            return;
        };
        let members = Vec::from_iter(lost.iter().copied().filter(|it| map.nodes.contains_key(it)));
        for node in &members {
            self.fence(*node, actions);
        }
        if !self.all_have_map(&map, lost) {
            return;
        }
        let leaderless = Vec::from_iter(map.shard_ids().filter(|it| self.leading(*it).is_none()));
        let reconciles = map.format().has(Feature::Reconciliation);
        let needs_survey = reconciles && !leaderless.is_empty() && !map.is_surveying();
        let is_fenced = members.is_empty() && self.leading(META).is_some() && !needs_survey;
        let change = Change::Recover {
            lost: members,
            newest: Box::new(
                self.with_newest_settings(&map)
                    .unwrap_or_else(|| map.clone()),
            ),
        };
        if !is_fenced && self.knows_the_map() {
            self.change(change, Purpose::Plan, self.now, actions);
            return;
        }
        // The change begins the next recovery.
        let count = map.resizing.recovery.count + u32::from(!is_fenced);
        for shard in leaderless
            .into_iter()
            .filter(|it| (*it == META) != is_fenced)
        {
            if self.awaits_initial_voter(&map, shard) {
                continue;
            }
            if self.may_begin_empty(&map, shard) && self.knows_the_map() {
                self.change(
                    self.recreation(&map, shard),
                    Purpose::Plan,
                    self.now,
                    actions,
                );
            }
            if !self.has_replica(shard) {
                continue;
            }
            let replicas = self.survivors(&map, shard);
            let survivors = Survivors {
                replicas: BTreeMap::from_iter(replicas.map(|(node, it)| (it.replica, node))),
                change: (shard == META).then(|| change.clone()),
                fence: reconciles.then(|| Recoveries::fence(count)),
            };
            let order = ShardOrder::Recover(survivors);
            actions.push(Action::Shard { shard, order });
        }
    }

    /// The map with the settings of this node, if those are newer.
    fn with_newest_settings(&self, map: &ClusterMap) -> Option<ClusterMap> {
        let (version, bytes) = (
            self.newest_settings.version(),
            self.newest_settings.encoded().clone(),
        );
        (version > map.settings.version).then(|| ClusterMap {
            settings: meta::Settings { version, bytes },
            ..map.clone()
        })
    }

    /// While shard 0 has no leader, passes on the settings that its last map lacks, so that a recovery keeps them.
    pub(super) fn share_settings(&self, actions: &mut Vec<Action>) {
        let map = self.map.as_ref().filter(|_| self.quorum_of(META).is_none());
        if let Some(map) = map.and_then(|map| self.with_newest_settings(map)) {
            // A node with an older map would adopt this one, which is in no log.
            let peers = self
                .statuses()
                .filter(|(node, it)| *node != self.node() && it.epoch == self.epoch());
            send_to_all(peers.map(|(node, _)| node), &Message::Map(map), actions);
        }
    }

    /// See [`Self::share_settings`].
    pub(super) fn take_shared_settings(&self, theirs: &ClusterMap, actions: &mut Vec<Action>) {
        let is_news = |own: &ClusterMap| {
            own.epoch == theirs.epoch && own.settings.version < theirs.settings.version
        };
        if self.map.as_ref().is_some_and(is_news) {
            actions
                .extend(keyspace::Settings::decode(&theirs.settings.bytes).map(Action::Settings));
        }
    }

    /// Whether all other survivors have reported their replicas, and this map.
    fn all_have_map(&self, map: &ClusterMap, lost: &BTreeSet<NodeId>) -> bool {
        let mut others = (map.nodes.keys()).filter(|it| **it != self.node() && !lost.contains(it));
        others.all(|node| {
            self.status_of(*node)
                .is_some_and(|it| it.epoch == map.epoch)
        })
    }

    fn has_recovered(&self, map: &ClusterMap, lost: &BTreeSet<NodeId>) -> bool {
        let serves = |shard| {
            self.leading(shard).is_some_and(|(_, leader)| {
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

    /// Whether nothing that the node says may count. It may have formed a quorum with others like it.
    pub(super) fn is_fenced(&self, node: NodeId) -> bool {
        let is_removed = (self.map.as_ref()).is_some_and(|map| map.removed.contains_key(&node));
        is_removed || self.lost.contains(&node)
    }

    /// Whether a map comes from a node that has joined the lost ones, and would bring them back. That node is fenced too.
    pub(super) fn fences_sender(
        &mut self,
        from: NodeId,
        theirs: &ClusterMap,
        actions: &mut Vec<Action>,
    ) -> bool {
        let is_theirs = self.map.as_ref().is_some_and(|ours| {
            !ours.nodes.contains_key(&from)
                && theirs.nodes.keys().any(|it| ours.removed.contains_key(it))
        });
        let is_newer = theirs.epoch > self.epoch();
        if is_theirs && is_newer {
            self.fence(from, actions);
        }
        is_theirs && is_newer
    }

    fn fence(&mut self, node: NodeId, actions: &mut Vec<Action>) {
        self.lost.insert(node);
        if let Some(peer) = self.peers.get(node) {
            self.turn_away(&peer.info, actions);
            self.peers.lost(node, self.now);
            self.refresh_leaders(actions);
        }
    }

    /// Has a fenced node stop.
    pub(super) fn turn_away(&self, peer: &super::PeerInfo, actions: &mut Vec<Action>) {
        let why = match self.map.as_ref().filter(|map| map.removed.contains_key(&peer.node)) {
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
        self.send(peer.node, &message, actions);
    }
}
