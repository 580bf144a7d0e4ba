//! What nodes tell each other each second, and what follows from it: the newest map, this node's replicas,
//! and who leads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{Format, Incarnation, NodeId, ReplicaId, ShardId};
use meta::{ClusterMap, Membership, NodeStatus, Rejected, ReplicaStatus, Role};

use super::action::{Action, ClusterState, ShardOrder};
use super::message::Message;
use super::{Control, META};

/// How many names of nodes that left are remembered.
const FORMER_NAMES_MAX: usize = 1024;

/// The rate at which a series of changes stores and broadcasts the settings, so that its cost does not grow with their size.
const SETTINGS_BYTES_PER_MILLISECOND: usize = 1024;

/// For so many election timeouts a shard may be without a leader before it counts as one without a quorum, if most of
/// its voters are up: more than an election takes and the news of it, which goes around each second.
const LEADERLESS: u32 = 4;
const NEWS: Duration = Duration::from_secs(1);

/// Who leads a shard, as far as this node has heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Leader {
    pub(super) term: u64,
    /// It says so itself; else a follower believes it.
    pub(super) is_certain: bool,
    pub(super) node: NodeId,
    pub(super) replica: ReplicaId,
    /// See [`ReplicaStatus::busy`].
    pub(super) is_busy: bool,
    commit: u64,
}

/// A member, as it was last handed on.
#[derive(Clone, Debug)]
pub(super) struct Dialled {
    address: String,
    /// Since when it is dialled there.
    pub(super) since: Duration,
    /// The mark of its folder and its incarnation.
    noted: (u64, Incarnation),
}

impl Control {
    /// Takes over a map that is newer.
    pub(super) fn adopt(&mut self, map: ClusterMap, actions: &mut Vec<Action>) {
        if self.cluster != Some(map.cluster) || map.epoch <= self.epoch() {
            return;
        }
        let local = &self.config.local;
        if map.removed.contains_key(&local.node) {
            let why = format!(
                "this node was removed from cluster {}; to reuse the machine, start it with an empty data directory",
                map.cluster
            );
            return self.stop(why, actions);
        }
        if let Some(entry) = map.nodes.get(&local.node)
            && entry.incarnation > local.incarnation
        {
            let why = format!(
                "this node has incarnation {}, but the cluster has seen incarnation {}: its data directory is an \
                 old copy; move it aside, and start the node with an empty data directory",
                local.incarnation.0, entry.incarnation.0
            );
            return self.bar(why, actions);
        }
        if let Some(entry) = map.nodes.get(&local.node)
            && !local.lineage.includes(entry.mark, entry.incarnation)
        {
            return self.bar(Rejected::OldCopy(local.node).to_string(), actions);
        }
        if let Some(before) = &self.map {
            for (&node, entry) in &before.nodes {
                if !map.nodes.contains_key(&node) && self.former_names.len() < FORMER_NAMES_MAX {
                    self.former_names.insert(node, entry.name.clone());
                }
            }
        }
        let keeps_access = self.follow_settings(&map);
        let before = self.map.as_ref().filter(|_| keeps_access);
        let can_wait = before.is_some_and(|before| before.differs_only_in_settings(&map));
        if can_wait {
            actions.push(Action::Settings(self.settings.clone()));
            self.new_settings.request();
        } else {
            actions.push(Action::KeepMap(map.clone()));
        }
        self.record_map(&map);
        self.announce_format(&map, actions);
        self.follow_shard_set(&map, actions);
        self.map = Some(map);
        self.balance_is_due = true;
        self.dial(actions);
        self.tell_places(actions);
        self.refresh_leaders(actions);
        self.reconcile(actions);
        self.welcome(actions);
        if self.leads_meta() && !can_wait {
            self.broadcast.request();
            self.push_map(actions);
        }
    }

    /// Decodes the settings of a new map. Returns whether they are known to take no access away.
    fn follow_settings(&mut self, map: &ClusterMap) -> bool {
        if self.settings.version() == map.settings.version {
            return false;
        }
        let Ok(settings) = self.settings.decode_similar(&map.settings.bytes) else {
            return false;
        };
        let before = std::mem::replace(&mut self.settings, settings);
        let is_of_map = |map: &ClusterMap| map.settings.version == before.version();
        self.map.as_ref().is_some_and(is_of_map) && before.keeps_access_in(&self.settings)
    }

    /// Stores and broadcasts a map whose new settings could wait, if that is due.
    pub(super) fn keep_settings(&mut self, actions: &mut Vec<Action>) {
        let Some(map) = &self.map else { return };
        let pause = Duration::from_millis(
            (map.settings.bytes.len() / SETTINGS_BYTES_PER_MILLISECOND) as u64,
        );
        if self.new_settings.take(self.now, pause) {
            actions.push(Action::KeepMap(map.clone()));
            if self.leads_meta() {
                self.broadcast.request();
            }
        }
    }

    /// Passes the format of a new map on to all shards if it has risen, and otherwise to the added ones: the turn of a removed
    /// shard stays, and may have missed a rise.
    fn announce_format(&self, map: &ClusterMap, actions: &mut Vec<Action>) {
        let (before, format) = (self.map.as_ref().map(ClusterMap::format), map.format());
        let has_risen = before.unwrap_or(Format::FIRST) < format;
        let known = self.map.as_ref().unwrap_or(map).shards;
        let shards = map.shard_ids().filter(|it| has_risen || it.0 >= known);
        let order = |shard| Action::Shard {
            shard,
            order: ShardOrder::Format(format),
        };
        actions.extend(shards.map(order));
        if has_risen && before.is_some() {
            let text = format!(
                "all nodes support format {format}: the cluster uses it now, and nodes can no longer be rolled back"
            );
            self.log(false, text, actions);
        }
    }

    /// Has members known and dialled as the map says, and notes that it knows this node.
    pub(super) fn dial(&mut self, actions: &mut Vec<Action>) {
        let Some(map) = &self.map else { return };
        // First, as no more are dialled than a map may have.
        let gone = |node: &NodeId, _: &mut Dialled| !map.nodes.contains_key(node);
        let gone = self.dialled.extract_if(.., gone);
        actions.extend(gone.map(|(node, _)| Action::Forget(node)));
        let local = &mut self.config.local;
        for (&node, entry) in &map.nodes {
            let noted = (entry.mark, entry.incarnation);
            if node == local.node {
                let lineage = &mut local.lineage;
                if noted == (lineage.mark, local.incarnation) && lineage.noted != lineage.mark {
                    lineage.note(local.incarnation);
                    actions.push(Action::KeepLineage(*lineage));
                }
                continue;
            }
            let dialled = self.dialled.get(&node);
            if dialled.is_none_or(|dialled| dialled.noted != noted) {
                actions.push(Action::Know {
                    node,
                    incarnation: entry.incarnation,
                    mark: entry.mark,
                });
            }
            let is_there = dialled.is_some_and(|dialled| dialled.address == entry.address);
            if !is_there {
                actions.push(Action::Dial {
                    node,
                    address: entry.address.clone(),
                });
            }
            let since = dialled.filter(|_| is_there).map(|dialled| dialled.since);
            let dialled = Dialled {
                address: entry.address.clone(),
                since: since.unwrap_or(self.now),
                noted,
            };
            self.dialled.insert(node, dialled);
        }
    }

    fn tell_places(&mut self, actions: &mut Vec<Action>) {
        let Some(map) = &self.map else { return };
        for shard in map.shard_ids() {
            let nodes: Vec<NodeId> = map
                .placements_of(shard)
                .map(|(_, placement)| placement.node)
                .collect();
            if self.placed.get(&shard) != Some(&nodes) {
                self.placed.insert(shard, nodes.clone());
                actions.push(Action::Shard {
                    shard,
                    order: ShardOrder::Placed(nodes),
                });
            }
        }
    }

    /// Sends a new map to members that are not known to have it, if that is due.
    pub(super) fn push_map(&mut self, actions: &mut Vec<Action>) {
        if !self.broadcast.take(self.now, self.pause()) {
            return;
        }
        let Some(map) = &self.map else { return };
        let peers = self.peers.of_cluster(map.cluster);
        let behind =
            peers.filter(|(_, peer)| peer.status.as_ref().is_none_or(|it| it.epoch < map.epoch));
        send_to_all(
            behind.map(|(node, _)| node),
            &Message::Map(map.clone()),
            actions,
        );
    }

    /// Makes this node's replicas those of the map. Only what its turns have told to be there is known,
    /// so nothing is done before they have.
    fn reconcile(&mut self, actions: &mut Vec<Action>) {
        let (Some(map), Some(_), true) = (&self.map, &self.own, self.map_is_current) else {
            return;
        };
        let gone: Vec<(ShardId, ReplicaId)> = self
            .local
            .iter()
            .copied()
            .filter(|&(shard, replica)| {
                let is_listed = map
                    .placements
                    .get(&shard)
                    .is_some_and(|placed| placed.contains_key(&replica));
                // The map has yet to hear of a replica with an id that it has not given out.
                !is_listed && replica.0 < map.next_replica
            })
            .collect();
        for &(shard, replica) in &gone {
            // It may hold writes that the others have lost while this node was down.
            let own = self.replica_on(self.node(), shard, replica);
            if map.is_current(shard, replica) && own.is_some_and(|it| it.commit > 0) {
                let Some((_, leader)) = self.leading(shard) else {
                    continue;
                };
                let order = ShardOrder::Compare(replica, leader.term_starts.clone());
                actions.push(Action::Shard { shard, order });
            }
            self.local.remove(&(shard, replica));
            actions.push(Action::Shard {
                shard,
                order: ShardOrder::Destroy { replica },
            });
        }
        for shard in map.shard_ids() {
            let Some((replica, placement)) = map.placed_on(shard, self.config.local.node) else {
                continue;
            };
            let has_one = self.has_replica(shard);
            if placement.role == Role::Learner && !has_one {
                self.local.insert((shard, replica));
                actions.push(Action::Shard {
                    shard,
                    order: ShardOrder::Create { replica },
                });
            } else if !has_one && let Some(order) = self.initial_voter(shard, replica) {
                self.local.insert((shard, replica));
                actions.push(Action::Shard { shard, order });
            }
        }
    }

    pub(super) fn hear_own_status(&mut self, mut status: NodeStatus, actions: &mut Vec<Action>) {
        let Some(cluster) = self.cluster else { return };
        status.epoch = self.epoch();
        self.local = status
            .replicas
            .iter()
            .map(|replica| (replica.shard, replica.replica))
            .collect();
        let peers = self.peers.of_cluster(cluster).map(|(node, _)| node);
        send_to_all(peers, &Message::Status(status.clone()), actions);
        self.balance_is_due |= has_other_voters(self.own.as_ref(), &status);
        if has_forked(&status) && !self.own.as_ref().is_some_and(has_forked) {
            let text = "this node's non-voting copy has writes that the voter has lost, and no longer follows it; \
                        `piccolo status` shows the remedy";
            self.log(true, text.into(), actions);
        }
        self.report_damage(&status, actions);
        let has_diverged = |it: &&ReplicaStatus| it.quarantined && it.damage.is_none();
        for replica in status.replicas.iter().filter(has_diverged) {
            let before = self.replica_on(self.node(), replica.shard, replica.replica);
            if before.is_none_or(|before| !before.quarantined) {
                let shard = replica.shard.0;
                let text = format!(
                    "this node's replica of shard {shard} has diverged and will be replaced"
                );
                self.log(true, text, actions);
            }
        }
        for replica in status.replicas.iter().filter(|it| it.busy) {
            let before = self.replica_on(self.node(), replica.shard, replica.replica);
            if before.is_none_or(|before| !before.busy) {
                self.log(true, super::report::busy_warning(replica.shard), actions);
            }
        }
        self.record_own_status(&status);
        let leads_with_damage = status
            .replicas
            .iter()
            .any(|it| it.leads && it.damage.is_some());
        self.own = Some(status);
        self.share_settings(actions);
        self.reconcile(actions);
        self.refresh_leaders(actions);
        // Reads are waiting for the handover.
        if leads_with_damage {
            self.repair_damage(actions);
        }
    }

    pub(super) fn hear_status(
        &mut self,
        from: NodeId,
        status: NodeStatus,
        actions: &mut Vec<Action>,
    ) {
        let (epoch, own_epoch, pause) = (status.epoch, self.epoch(), self.pause());
        let Some(peer) = self.peers.get_mut(from) else {
            return;
        };
        let before = peer.status.as_ref();
        self.balance_is_due |= has_other_voters(before, &status) || self.resizer.awaits_statuses;
        let is_routine = before.is_some_and(|before| has_only_advanced(before, &status));
        let changed = before.map(|before| shards_with_other_leaders(before, &status));
        // The leader of shard 0 sends each new map to everyone. If all others did so too, one change would cost a map per pair
        // of nodes, so they step in only for a node that is still behind one status and two of the leader's pauses later.
        let mut has_missed_map = before.is_none();
        let (expected, from_time) = peer.expected_epoch;
        if self.now >= from_time {
            has_missed_map |= epoch < expected;
            peer.expected_epoch = (own_epoch, self.now + 2 * pause);
        }
        peer.status = Some(status);
        if let Some(map) = &self.map {
            let has_broadcast = self.leads_meta() && !self.broadcast.is_requested();
            if epoch < map.epoch && (has_missed_map || has_broadcast) {
                self.send(from, &Message::Map(map.clone()), actions);
            } else if epoch == map.epoch && !self.map_is_current {
                self.map_is_current = true;
                self.reconcile(actions);
            }
        }
        // Visiting every replica of the cluster is too much for each status of each node.
        match changed {
            None => self.refresh_leaders(actions),
            Some(_) if is_routine => self.refresh_is_due = true,
            Some(shards) => {
                for shard in shards {
                    self.refresh_leader(shard, actions);
                }
                self.evaluation.request();
            }
        }
    }

    /// Whether this node has a replica of the shard, or has ordered one.
    pub(crate) fn has_replica(&self, shard: ShardId) -> bool {
        let replicas = (shard, ReplicaId(0))..=(shard, ReplicaId(u64::MAX));
        self.local.range(replicas).next().is_some()
    }

    /// The statuses that count: this node's and those of members that are alive.
    pub fn statuses(&self) -> impl Iterator<Item = (NodeId, &NodeStatus)> {
        let own = self.own.iter().map(|status| (self.node(), status));
        let theirs = self
            .peers
            .alive()
            .filter_map(|(node, peer)| Some((node, peer.status.as_ref()?)));
        own.chain(theirs)
    }

    /// What a node told last, if it counts.
    pub(super) fn status_of(&self, node: NodeId) -> Option<&NodeStatus> {
        if node == self.node() {
            return self.own.as_ref();
        }
        self.peers.get(node)?.status.as_ref()
    }

    /// What a node told of a replica last, if it counts.
    pub(super) fn replica_on(
        &self,
        node: NodeId,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Option<&ReplicaStatus> {
        let replicas = &self.status_of(node)?.replicas;
        let key = |status: &ReplicaStatus| (status.shard, status.replica);
        let found = replicas.binary_search_by_key(&(shard, replica), key);
        found.ok().map(|at| &replicas[at])
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = (NodeId, &ReplicaStatus)> {
        self.statuses()
            .flat_map(|(node, status)| status.replicas.iter().map(move |replica| (node, replica)))
    }

    /// Works out who leads, and tells the turns what has changed.
    pub(super) fn refresh_leaders(&mut self, actions: &mut Vec<Action>) {
        let Some(map) = &self.map else { return };
        let mut leaders: BTreeMap<ShardId, Leader> = BTreeMap::new();
        for (node, status) in self.replicas() {
            if let Some(leader) = reported_leader(map, node, status) {
                let best = leaders.entry(status.shard).or_insert(leader);
                *best = (*best).max(leader);
            }
        }
        for shard in map.shard_ids() {
            self.hint(shard, leaders.get(&shard), actions);
        }
        self.leaders = leaders;
        self.evaluation.request();
        self.evaluate_statuses(actions);
    }

    /// As [`Self::refresh_leaders`], for one shard.
    fn refresh_leader(&mut self, shard: ShardId, actions: &mut Vec<Action>) {
        let Some(map) = &self.map else { return };
        let reported = self.statuses().flat_map(|(node, status)| {
            let replicas = replicas_of(status, shard);
            replicas.filter_map(move |replica| reported_leader(map, node, replica))
        });
        let leader = reported.max();
        if shard.0 < map.shards {
            self.hint(shard, leader.as_ref(), actions);
        }
        match leader {
            Some(leader) => self.leaders.insert(shard, leader),
            None => self.leaders.remove(&shard),
        };
    }

    fn hint(&self, shard: ShardId, leader: Option<&Leader>, actions: &mut Vec<Action>) {
        let is_busy = |leader: Option<&Leader>| leader.is_some_and(|leader| leader.is_busy);
        if is_busy(self.leaders.get(&shard)) != is_busy(leader) {
            let order = ShardOrder::Busy(is_busy(leader));
            actions.push(Action::Shard { shard, order });
        }
        if let Some(leader) = leader.filter(|it| self.leaders.get(&shard) != Some(it)) {
            let order = ShardOrder::Progress(leader.term, leader.commit);
            actions.push(Action::Shard { shard, order });
        }
        let leader = leader.map(|leader| leader.node);
        if self.leaders.get(&shard).map(|before| before.node) != leader {
            let order = ShardOrder::Hint { leader };
            actions.push(Action::Shard { shard, order });
        }
    }

    /// Derives the memberships, the results of consistency checks and the cluster state, if that is due.
    pub(super) fn evaluate_statuses(&mut self, actions: &mut Vec<Action>) {
        if self.evaluation.take(self.now, self.pause()) {
            self.refresh_is_due = false;
            self.note_led();
            self.compare_digests(actions);
            self.state_is_stale = true;
        }
    }

    fn note_led(&mut self) {
        let Some(map) = &self.map else { return };
        let led = map.shard_ids().filter_map(|shard| {
            let (_, leading) = self.leading(shard)?;
            Some((shard, (self.now, leading.membership.clone()?)))
        });
        let led: Vec<_> = led.collect();
        self.led.extend(led);
    }

    /// The members of a shard: as its leader tells, or as the last one told while another may be about to
    /// lead; a planned hand-over and an election are no loss of a quorum. `None` if there is none.
    pub(super) fn quorum_of(&self, shard: ShardId) -> Option<&Membership> {
        if let Some((_, leading)) = self.leading(shard) {
            return leading.membership.as_ref();
        }
        let (seen, membership) = self.led.get(&shard)?;
        let voters = membership.voters().count();
        let up = membership.voters().filter(|voter| self.is_up(voter.node));
        let is_recent = self.now.saturating_sub(*seen) < self.election_grace();
        (is_recent && 2 * up.count() > voters).then_some(membership)
    }

    /// See [`LEADERLESS`].
    pub(super) fn election_grace(&self) -> Duration {
        LEADERLESS * self.config.election + NEWS
    }

    /// How many voters the shard has that has the fewest, as the leaders told last; 0 if one told nothing yet.
    pub(super) fn least_voters(&self) -> usize {
        let Some(map) = &self.map else { return 0 };
        let voters = map.serving_shards().map(|shard| {
            let leading = self.leading(shard);
            let told = leading.and_then(|(_, status)| status.membership.as_ref());
            let told = told.or_else(|| Some(&self.led.get(&shard)?.1));
            told.map_or(0, |membership| membership.voters().count())
        });
        voters.min().unwrap_or(0)
    }

    /// The node that leads shard 0, as far as this one knows.
    pub(super) fn meta_leader(&self) -> Option<NodeId> {
        self.leaders.get(&META).map(|leader| leader.node)
    }

    /// Whether this node leads shard 0, and knows the map.
    pub(super) fn leads_meta(&self) -> bool {
        let leads = |leader: &Leader| leader.is_certain && leader.node == self.node();
        self.map.is_some() && self.leaders.get(&META).is_some_and(leads)
    }

    /// Whether the node is this one, or can be sent to.
    pub(super) fn is_up(&self, node: NodeId) -> bool {
        node == self.node() || self.peers.is_alive(node)
    }

    /// The status of the replica that leads the shard, from itself.
    pub(super) fn leading(&self, shard: ShardId) -> Option<(NodeId, &ReplicaStatus)> {
        let leader = self
            .leaders
            .get(&shard)
            .filter(|leader| leader.is_certain)?;
        let status = self.replica_on(leader.node, shard, leader.replica)?;
        Some((leader.node, status))
    }

    pub(super) fn cluster_state(&self) -> ClusterState {
        if self.cluster.is_none() || self.awaits_reports() {
            return ClusterState::Forming;
        }
        let Some(map) = &self.map else {
            return ClusterState::NoQuorum;
        };
        let wanted = map.wanted_voters();
        let is_impaired = |node| {
            let status = self.status_of(node);
            status
                .is_some_and(|it| it.has_full_disk() || has_forked(it) || !it.set_aside.is_empty())
                || self.slow_nodes().get(&node).is_some_and(|it| it.is_sick)
                // At a limit that the user has set, refusals are what was asked for.
                || self.health_of(node).refuses_for_memory && super::placement::maxmemory(map) == 0
        };
        let has_conflict = !self.conflicts.is_empty();
        let mut state = match has_conflict || map.nodes.keys().any(|node| is_impaired(*node)) {
            true => ClusterState::Degraded,
            false => ClusterState::Ok,
        };
        for shard in map.serving_shards() {
            let Some(membership) = self.quorum_of(shard) else {
                return ClusterState::NoQuorum;
            };
            let is_whole = membership.voters().count() >= wanted
                && membership
                    .voters()
                    .all(|voter| self.is_up(voter.node) && !self.is_stuck(shard, voter.replica));
            if !is_whole || self.has_mismatch(shard, membership) {
                state = ClusterState::Degraded;
            }
        }
        state
    }
}

pub(super) fn send_to_all(
    nodes: impl Iterator<Item = NodeId>,
    message: &Message,
    actions: &mut Vec<Action>,
) {
    let bytes = message.encode();
    actions.extend(nodes.map(|to| Action::Send {
        to,
        bytes: bytes.clone(),
    }));
}

/// The leader according to the status of a replica on that node.
fn reported_leader(map: &ClusterMap, node: NodeId, status: &ReplicaStatus) -> Option<Leader> {
    if !map.is_current(status.shard, status.replica) {
        return None;
    }
    let (node, replica) = if status.leads {
        (node, status.replica)
    } else {
        let replica = status.leader?;
        let placement = map.placements.get(&status.shard)?.get(&replica)?;
        (placement.node, replica)
    };
    Some(Leader {
        term: status.term,
        is_certain: status.leads,
        is_busy: status.busy,
        commit: status.commit,
        node,
        replica,
    })
}

fn replicas_of(status: &NodeStatus, shard: ShardId) -> impl Iterator<Item = &ReplicaStatus> {
    let first = status.replicas.partition_point(|it| it.shard < shard);
    let rest = status.replicas[first..].iter();
    rest.take_while(move |it| it.shard == shard)
}

/// The shards for which two statuses of a node may give different results of [`reported_leader`].
fn shards_with_other_leaders(before: &NodeStatus, now: &NodeStatus) -> BTreeSet<ShardId> {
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
fn has_only_advanced(before: &NodeStatus, now: &NodeStatus) -> bool {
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

/// Whether it has a standby that is kept for a rescue.
fn has_forked(status: &NodeStatus) -> bool {
    status
        .replicas
        .iter()
        .any(|it| it.forked && !it.quarantined)
}

/// Whether the voters or caught-up learners have changed in a shard that the node goes on leading. While another comes
/// to lead one, the balancer knows too little.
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
