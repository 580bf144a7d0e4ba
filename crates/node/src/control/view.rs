//! The facts that all parts of `Control` read: this node's identity, the time, the cluster map and the latest statuses.
//!
//! Only `Control` changes the view, as inputs arrive. The parts get it by shared reference.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base::{ClusterId, Moment, NodeId, ReplicaId, ShardId, Timestamp};
use cluster_map::{ClusterMap, Founder, Membership, NodeStatus, ReplicaStatus};

use super::input::ControlConfig;
use super::leaders::{Leader, Leaders};
use super::output::Output;
use super::peers::Peers;
use super::{META, SECOND};
use crate::archive::ArchiveStatus;

/// How many names of nodes that left are remembered.
const FORMER_NAMES_MAX: usize = 1024;

/// A shard without a leader still counts as having a quorum for this many election timeouts, if a majority of its voters is up. With
/// [`STATUS_INTERVAL`] added, that is long enough for an election and for the status that announces the winner.
const LEADERLESS_ELECTIONS: u32 = 4;
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct View {
    config: ControlConfig,
    started: Duration,
    /// The monotonic time of the last input.
    now: Duration,
    wall: Timestamp,
    cluster: Option<ClusterId>,
    /// The newest known map.
    map: Option<ClusterMap>,
    /// The epoch of the last map that this node's replica of shard 0 applied.
    applied_epoch: u64,
    /// The names of the nodes that this node saw leave the map.
    former_names: BTreeMap<NodeId, String>,
    /// The settings of the last adopted map.
    settings: keyspace::Settings,
    /// The settings in force on this node, which can be newer than those of its map.
    newest_settings: Arc<keyspace::Settings>,
    peers: Peers,
    leaders: Leaders,
    /// This node's last status.
    own: Option<NodeStatus>,
    /// The state of the continuous backup, and when its newest restore point was first reported.
    archive: Option<(ArchiveStatus, Duration)>,
}

impl View {
    pub(super) fn new(
        config: ControlConfig,
        cluster: Option<ClusterId>,
        map: Option<ClusterMap>,
        now: Moment,
    ) -> View {
        let settings =
            (map.as_ref()).and_then(|it| keyspace::Settings::decode(it.settings.bytes()).ok());
        View {
            config,
            started: now.monotonic,
            now: Duration::ZERO,
            wall: now.wall,
            cluster,
            map,
            applied_epoch: 0,
            former_names: BTreeMap::new(),
            settings: settings.unwrap_or_default(),
            newest_settings: Arc::default(),
            peers: Peers::default(),
            leaders: Leaders::default(),
            own: None,
            archive: None,
        }
    }

    pub(super) fn config(&self) -> &ControlConfig {
        &self.config
    }

    pub(super) fn started(&self) -> Duration {
        self.started
    }

    pub(super) fn now(&self) -> Duration {
        self.now
    }

    pub(super) fn wall(&self) -> Timestamp {
        self.wall
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    pub(super) fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    pub(super) fn settings(&self) -> &keyspace::Settings {
        &self.settings
    }

    pub(super) fn newest_settings(&self) -> &keyspace::Settings {
        &self.newest_settings
    }

    pub(super) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(super) fn leaders(&self) -> &Leaders {
        &self.leaders
    }

    pub(super) fn own(&self) -> Option<&NodeStatus> {
        self.own.as_ref()
    }

    pub(super) fn archive(&self) -> Option<&(ArchiveStatus, Duration)> {
        self.archive.as_ref()
    }

    /// This node's description of itself.
    pub(super) fn local(&self) -> &Founder {
        &self.config.local
    }

    /// The nodes in the map.
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> {
        self.map.iter().flat_map(|map| map.nodes.keys().copied())
    }

    pub(super) fn shard_ids(&self) -> impl Iterator<Item = ShardId> {
        self.map.iter().flat_map(ClusterMap::shard_ids)
    }

    /// A warning for the operator about each name that several running nodes have, by name.
    pub(super) fn shared_names(&self) -> BTreeMap<&str, String> {
        self.peers.shared_names(self.local())
    }

    /// This node's id.
    pub(super) fn node(&self) -> NodeId {
        self.config.local.node
    }

    /// The epoch of the map, or 0 without a map.
    pub(super) fn epoch(&self) -> u64 {
        self.map.as_ref().map_or(0, |map| map.epoch)
    }

    pub(super) fn former_name(&self, node: &NodeId) -> Option<&String> {
        self.former_names.get(node)
    }

    /// The name and address of a peer, as far as it is known.
    pub(super) fn title(&self, node: NodeId) -> String {
        match self.peers.get(node) {
            Some(peer) => peer.title(),
            None => format!("node {node}"),
        }
    }

    /// Whether the map has this node's current description, including this start.
    pub(super) fn is_registered(&self) -> bool {
        let local = &self.config.local;
        self.map
            .as_ref()
            .is_some_and(|map| map.is_up_to_date_on(local))
    }

    /// The `maxmemory` setting of the map, or 0 if it is not set.
    pub(super) fn maxmemory(&self) -> usize {
        keyspace::Eviction::of(&self.settings).limit_bytes
    }

    /// The shortest time between two runs of work that visits all shards, such as planning. It grows with the size of the cluster.
    pub(super) fn pause(&self) -> Duration {
        self.map
            .as_ref()
            .map_or(Duration::ZERO, super::throttle::pause_for)
            .min(SECOND)
    }

    /// How long a shard without a leader still counts as having a quorum, if a majority of its voters is up.
    pub(super) fn election_grace(&self) -> Duration {
        LEADERLESS_ELECTIONS * self.config.election + STATUS_INTERVAL
    }

    /// Whether the node is this one or a connected peer.
    pub(super) fn is_up(&self, node: NodeId) -> bool {
        node == self.node() || self.peers.is_alive(node)
    }

    /// The latest statuses of this node and of its connected peers.
    pub(super) fn statuses(&self) -> impl Iterator<Item = (NodeId, &NodeStatus)> {
        statuses(self.node(), self.own.as_ref(), &self.peers)
    }

    /// The latest status of this node or of a connected peer.
    pub(super) fn status_of(&self, node: NodeId) -> Option<&NodeStatus> {
        if node == self.node() {
            return self.own.as_ref();
        }
        self.peers.get(node)?.status()
    }

    /// The latest status of a replica on this node or on a connected peer.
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

    /// The node and the status of the shard's leader, if the leader itself has reported that it leads.
    pub(super) fn leading(&self, shard: ShardId) -> Option<(NodeId, &ReplicaStatus)> {
        let leader = self
            .leaders
            .get(&shard)
            .filter(|leader| leader.is_self_reported)?;
        let status = self.replica_on(leader.node, shard, leader.replica)?;
        Some((leader.node, status))
    }

    /// The membership of a shard that has a quorum, or `None` if it has none. During a leadership transfer or an election, which is not a
    /// loss of quorum, this is the membership that the last leader reported.
    pub(super) fn quorum_of(&self, shard: ShardId) -> Option<&Membership> {
        if let Some((_, leading)) = self.leading(shard) {
            return leading.membership.as_ref();
        }
        let (seen, membership) = self.leaders.last_membership(shard)?;
        let voters = membership.voters().count();
        let up = membership.voters().filter(|voter| self.is_up(voter.node));
        let is_recent = self.now.saturating_sub(*seen) < self.election_grace();
        (is_recent && 2 * up.count() > voters).then_some(membership)
    }

    /// The smallest number of voters of any shard, as last reported by the leaders; 0 if some shard has had no report yet.
    pub(super) fn least_voters(&self) -> usize {
        let Some(map) = &self.map else { return 0 };
        let voters = map.serving_shards().map(|shard| {
            let leading = self.leading(shard);
            let reported = leading.and_then(|(_, status)| status.membership.as_ref());
            let reported = reported.or_else(|| Some(&self.leaders.last_membership(shard)?.1));
            reported.map_or(0, |membership| membership.voters().count())
        });
        voters.min().unwrap_or(0)
    }

    /// The node that leads shard 0, as far as this one knows.
    pub(super) fn meta_leader(&self) -> Option<NodeId> {
        self.leaders.get(&META).map(|leader| leader.node)
    }

    /// The term of the leader of shard 0.
    pub(super) fn meta_term(&self) -> Option<u64> {
        self.leading(META).map(|(_, leader)| leader.term)
    }

    /// Whether this node leads shard 0, and knows the map.
    pub(super) fn leads_meta(&self) -> bool {
        let leads = |leader: &Leader| leader.is_self_reported && leader.node == self.node();
        self.map.is_some() && self.leaders.get(&META).is_some_and(leads)
    }

    /// Whether this node leads shard 0 and its map includes all earlier decisions. With an older map, it might add a removed replica
    /// again.
    pub(super) fn leads_with_current_map(&self) -> bool {
        let has_applied = self.leading(META).is_some_and(|(node, leading)| {
            // A leader reports a membership only once it has applied an entry of its own term.
            node == self.node() && leading.membership.is_some()
        });
        has_applied && self.applied_epoch == self.epoch()
    }

    pub(super) fn set_time(&mut self, now: Moment) {
        (self.wall, self.now) = (now.wall, now.monotonic);
    }

    pub(super) fn set_cluster(&mut self, cluster: ClusterId) {
        self.cluster = Some(cluster);
    }

    pub(super) fn set_map(&mut self, map: ClusterMap) {
        for (&node, entry) in self.map.iter().flat_map(|before| &before.nodes) {
            if !map.nodes.contains_key(&node) && self.former_names.len() < FORMER_NAMES_MAX {
                self.former_names.insert(node, entry.name.clone());
            }
        }
        self.map = Some(map);
    }

    /// Decodes the settings of a new map. Returns whether they have changed, and the change is known to take no access away from any
    /// user.
    pub(super) fn follow_settings(&mut self, map: &ClusterMap) -> bool {
        if self.settings.version() == map.settings.version {
            return false;
        }
        let Ok(settings) = shard::settings_of(&map.settings, &self.settings) else {
            return false;
        };
        let before = std::mem::replace(&mut self.settings, settings);
        let is_of_map = |map: &ClusterMap| map.settings.version == before.version();
        self.map.as_ref().is_some_and(is_of_map) && before.keeps_access_in(&self.settings)
    }

    pub(super) fn set_applied_epoch(&mut self, epoch: u64) {
        self.applied_epoch = epoch;
    }

    pub(super) fn set_newest_settings(&mut self, settings: Arc<keyspace::Settings>) {
        self.newest_settings = settings;
    }

    pub(super) fn set_own_status(&mut self, status: NodeStatus) {
        self.own = Some(status);
    }

    pub(super) fn set_archive(&mut self, status: ArchiveStatus) {
        let same = self
            .archive
            .take()
            .filter(|it| it.0.newest == status.newest);
        self.archive = Some((status, same.map_or(self.now, |it| it.1)));
    }

    pub(super) fn peers_mut(&mut self) -> &mut Peers {
        &mut self.peers
    }

    pub(super) fn retain_shards(&mut self, kept: &BTreeSet<ShardId>) {
        self.leaders.retain_shards(kept);
    }

    /// Makes the driver dial exactly the members of the map, and tells it which start of each member the map has recorded, so that it can
    /// refuse a member that runs on an old copy of its data directory.
    pub(super) fn dial(&mut self, out: &mut Output) {
        if let Some(map) = &self.map {
            self.peers.dial(map, &mut self.config.local, self.now, out);
        }
    }

    /// Recomputes the leader of one shard, or those of all shards.
    pub(super) fn refresh_leaders(&mut self, shard: Option<ShardId>, out: &mut Output) {
        let Some(map) = &self.map else { return };
        let statuses = statuses(self.node(), self.own.as_ref(), &self.peers);
        match shard {
            Some(shard) => self.leaders.refresh(map, statuses, shard, out),
            None => self.leaders.refresh_all(map, statuses, out),
        }
    }

    /// Remembers the membership that each leader reports, for the time in which its shard has no leader.
    pub(super) fn record_memberships(&mut self) {
        let shards = self.shard_ids();
        let all = shards.filter_map(|it| Some((it, self.leading(it)?.1.membership.clone()?)));
        self.leaders.record_memberships(self.now, all.collect());
    }
}

fn statuses<'v>(
    this: NodeId,
    own: Option<&'v NodeStatus>,
    peers: &'v Peers,
) -> impl Iterator<Item = (NodeId, &'v NodeStatus)> {
    let theirs = peers
        .alive()
        .filter_map(|(node, it)| Some((node, it.status()?)));
    own.map(|status| (this, status)).into_iter().chain(theirs)
}
