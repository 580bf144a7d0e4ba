//! The other nodes: their connections, their last statuses, and the addresses at which this node dials them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::{ClusterId, Incarnation, NodeId};
use cluster_map::{ClusterMap, Founder, NodeStatus};

use super::action::Action;
use super::input::PeerInfo;
use super::message::Introduction;
use super::output::Output;

/// The most peers that are remembered. Beyond it, the peer that has been down the longest is forgotten.
const PEERS_MAX: usize = 1024;

/// A node that has completed a handshake.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) info: PeerInfo,
    /// The time of the first handshake.
    met_at: Duration,
    /// When the last connection was lost; `None` while the peer is connected.
    lost_at: Option<Duration>,
    /// The bootstrap configuration that the peer sent on this connection.
    introduction: Option<Introduction>,
    /// The last status that the peer sent on this connection.
    status: Option<NodeStatus>,
    /// The epoch of this node's map when an earlier status arrived, and the time from which the peer should have that map.
    expected_epoch: (u64, Duration),
    /// Whether the peer has sent an undecodable message.
    is_garbled: bool,
}

impl Peer {
    pub(super) fn introduction(&self) -> Option<&Introduction> {
        self.introduction.as_ref()
    }

    pub(super) fn status(&self) -> Option<&NodeStatus> {
        self.status.as_ref()
    }

    pub(super) fn is_alive(&self) -> bool {
        self.lost_at.is_none()
    }

    /// The peer's name and address, for messages.
    pub(super) fn title(&self) -> String {
        format!("{} ({})", self.info.name, self.info.address)
    }
}

/// A member's entry in the cluster map, as it was last passed to the driver.
#[derive(Clone, Debug)]
struct Dialled {
    address: String,
    /// When this node began to dial that address.
    since: Duration,
    /// The random mark that identifies the state of the member's data directory (see `base::Lineage`), and the member's incarnation.
    noted: (u64, Incarnation),
}

/// The peers that have completed a handshake, and the members that this node dials.
#[derive(Debug, Default)]
pub(super) struct Peers {
    met: BTreeMap<NodeId, Peer>,
    dialled: BTreeMap<NodeId, Dialled>,
    round_trips: BTreeMap<NodeId, Duration>,
}

impl Peers {
    pub(super) fn connected(&mut self, info: PeerInfo, now: Duration) {
        if self.met.len() >= PEERS_MAX && !self.met.contains_key(&info.node) {
            let lost = self
                .met
                .iter()
                .filter_map(|(&node, peer)| Some((peer.lost_at?, node)));
            if let Some((_, longest)) = lost.min() {
                self.met.remove(&longest);
            }
        }
        let known = self.met.get(&info.node);
        let peer = Peer {
            met_at: known.map_or(now, |peer| peer.met_at),
            lost_at: None,
            introduction: None,
            status: None,
            expected_epoch: (0, now),
            is_garbled: false,
            info,
        };
        self.met.insert(peer.info.node, peer);
    }

    pub(super) fn lost(&mut self, node: NodeId, now: Duration) {
        if let Some(peer) = self.met.get_mut(&node)
            && peer.is_alive()
        {
            peer.lost_at = Some(now);
            peer.introduction = None;
            peer.status = None;
        }
    }

    /// Records the cluster that a peer has entered. Returns whether the peer is connected.
    pub(super) fn set_cluster(&mut self, node: NodeId, cluster: ClusterId) -> bool {
        let peer = self.get_mut(node);
        peer.map(|it| it.info.cluster = Some(cluster)).is_some()
    }

    pub(super) fn set_introduction(&mut self, from: NodeId, introduction: Introduction) {
        if introduction.local.node == from
            && let Some(peer) = self.get_mut(from)
        {
            peer.introduction = Some(introduction);
        }
    }

    /// Stores a peer's status. Returns whether the peer is new, or lacks a map that it has had time to receive.
    ///
    /// The leader of shard 0 sends each new map to all nodes. If the other nodes did so too, one change would send a map for each pair
    /// of nodes. So they send it only to a peer that still reports an older map in a later status, at least `2 * pause` afterwards.
    /// `pause` is the longest that the leader delays its broadcast.
    pub(super) fn set_status(
        &mut self,
        from: NodeId,
        status: NodeStatus,
        own_epoch: u64,
        now: Duration,
        pause: Duration,
    ) -> bool {
        let Some(peer) = self.get_mut(from) else {
            return false;
        };
        let mut has_missed_map = peer.status.is_none();
        let (expected, from_time) = peer.expected_epoch;
        if now >= from_time {
            has_missed_map |= status.epoch < expected;
            peer.expected_epoch = (own_epoch, now + 2 * pause);
        }
        peer.status = Some(status);
        has_missed_map
    }

    /// Records an undecodable message. Returns whether it is the first since the handshake.
    pub(super) fn mark_garbled(&mut self, node: NodeId) -> bool {
        (self.get_mut(node)).is_some_and(|peer| !std::mem::replace(&mut peer.is_garbled, true))
    }

    pub(super) fn set_round_trips(&mut self, round_trips: BTreeMap<NodeId, Duration>) {
        self.round_trips = round_trips;
    }

    pub(super) fn round_trip_us(&self, node: NodeId) -> Option<u64> {
        u64::try_from(self.round_trips.get(&node)?.as_micros()).ok()
    }

    /// Makes the driver dial exactly the members of the map, and gives it the incarnation and directory mark that the map has for each,
    /// so that it can refuse old copies. Once the map has recorded this node's own start, also persists that fact in its `Lineage`.
    pub(super) fn dial(
        &mut self,
        map: &ClusterMap,
        local: &mut Founder,
        now: Duration,
        out: &mut Output,
    ) {
        // Forget old members first, because the driver dials no more nodes than a map can have.
        let gone = |node: &NodeId, _: &mut Dialled| !map.nodes.contains_key(node);
        let gone = self.dialled.extract_if(.., gone);
        out.extend(gone.map(|(node, _)| Action::Forget(node)));
        for (&node, entry) in &map.nodes {
            let noted = (entry.mark, entry.incarnation);
            if node == local.node {
                let lineage = &mut local.lineage;
                if noted == (lineage.mark, local.incarnation) && lineage.noted != lineage.mark {
                    lineage.note(local.incarnation);
                    out.push(Action::KeepLineage(*lineage));
                }
                continue;
            }
            let dialled = self.dialled.get(&node);
            if dialled.is_none_or(|dialled| dialled.noted != noted) {
                out.push(Action::Know {
                    node,
                    incarnation: entry.incarnation,
                    mark: entry.mark,
                });
            }
            let is_there = dialled.is_some_and(|dialled| dialled.address == entry.address);
            if !is_there {
                out.push(Action::Dial {
                    node,
                    address: entry.address.clone(),
                });
            }
            let since = dialled.filter(|_| is_there).map(|dialled| dialled.since);
            let dialled = Dialled {
                address: entry.address.clone(),
                since: since.unwrap_or(now),
                noted,
            };
            self.dialled.insert(node, dialled);
        }
    }

    /// When this node began to dial the member at its current address.
    pub(super) fn dialled_since(&self, node: NodeId) -> Option<Duration> {
        Some(self.dialled.get(&node)?.since)
    }

    /// Warns if a new peer advertises the address of another running node, since only one of them can be reached there.
    pub(super) fn warn_of_shared_address(
        &self,
        local: &Founder,
        info: &PeerInfo,
        out: &mut Output,
    ) {
        let peers = self.alive();
        let peers = peers.map(|(node, peer)| (node, &peer.info.name, &peer.info.address));
        let mut all = peers.chain([(local.node, &local.name, &local.address)]);
        if let Some((node, name, address)) =
            all.find(|(node, _, address)| *node != info.node && **address == info.address)
        {
            let text = format!(
                "nodes {node} ({name}) and {} ({}) advertise the same address, {address}; if both are running, \
                 give each its own discovery.advertise",
                info.node, info.name
            );
            out.warn(text);
        }
    }

    /// A warning for each name that several running nodes have.
    pub(super) fn shared_names<'p>(&'p self, local: &'p Founder) -> BTreeMap<&'p str, String> {
        let peers = self
            .alive()
            .map(|(_, it)| (&it.info.name, &it.info.address));
        let mut addresses: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, address) in peers.chain([(&local.name, &local.address)]) {
            addresses.entry(name).or_default().push(address);
        }
        addresses.retain(|_, all| all.len() > 1);
        let warning = |(name, mut all): (_, Vec<&str>)| {
            all.sort_unstable();
            let text = format!(
                "the nodes at {} have the same name, {name}, so one that restarts counts as replaced and its replicas \
                 are copied again; give each its own node.name",
                all.join(", ")
            );
            (name, text)
        };
        addresses.into_iter().map(warning).collect()
    }

    /// The peer, if it is connected.
    pub(super) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.met.get(&node).filter(|peer| peer.is_alive())
    }

    fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.met.get_mut(&node).filter(|peer| peer.is_alive())
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.get(node).is_some()
    }

    /// Whether the peer is connected, and has announced that cluster.
    pub(super) fn is_of_cluster(&self, node: NodeId, cluster: Option<ClusterId>) -> bool {
        cluster.is_some() && self.get(node).is_some_and(|it| it.info.cluster == cluster)
    }

    /// When the peer was lost, if it is down and still remembered.
    pub(super) fn lost_at(&self, node: NodeId) -> Option<Duration> {
        self.met.get(&node)?.lost_at
    }

    /// Whether the peer's first handshake was at `time` or later.
    pub(super) fn is_new_since(&self, node: NodeId, time: Duration) -> bool {
        self.met.get(&node).is_some_and(|peer| peer.met_at >= time)
    }

    /// The connected peers.
    pub(super) fn alive(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        let all = self.met.iter().map(|(&node, peer)| (node, peer));
        all.filter(|(_, peer)| peer.is_alive())
    }

    /// The connected peers that belong to no cluster.
    pub(super) fn without_cluster(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.alive().filter(|(_, peer)| peer.info.cluster.is_none())
    }

    /// The connected peers that belong to the given cluster.
    pub(super) fn of_cluster(&self, cluster: ClusterId) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.alive()
            .filter(move |(_, peer)| peer.info.cluster == Some(cluster))
    }

    /// The clusters of the connected peers.
    pub(super) fn clusters(&self) -> BTreeSet<ClusterId> {
        self.alive()
            .filter_map(|(_, peer)| peer.info.cluster)
            .collect()
    }
}
