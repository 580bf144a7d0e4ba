//! Joining: how a node gets into the map, and how the map learns what has changed about it.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{ClusterId, Incarnation, NodeId};
use meta::{Change, ClusterMap, Founder, NODES_MAX, Rejected};

use super::action::Action;
use super::balance::Purpose;
use super::input::PeerInfo;
use super::message::Message;
use super::{Control, SECOND};

/// What is known about joins, this node's own and others'.
#[derive(Debug, Default)]
pub(super) struct Joining {
    /// When this node asks again.
    pub(super) ask_at: Duration,
    /// How often it has asked: another peer each time.
    asked: usize,
    /// Why it could not join yet.
    refused: Option<String>,
    /// Nodes that asked this one, and wait for a map that has them.
    waiting: BTreeMap<NodeId, Founder>,
    /// See [`ControlInput::HoldJoins`](super::ControlInput::HoldJoins).
    pub(super) is_held: bool,
}

impl Control {
    /// Asks a peer of the cluster to be let in.
    pub(super) fn ask_to_join(
        &mut self,
        cluster: ClusterId,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        if now >= self.joining.ask_at {
            self.joining.ask_at = now + SECOND;
            self.send_join(cluster, actions);
        }
        let members: Vec<String> = self
            .peers
            .of_cluster(cluster)
            .map(|(_, peer)| peer.title())
            .collect();
        let mut reason = format!("joining cluster {cluster} of {}", members.join(", "));
        if let Some(refused) = &self.joining.refused {
            reason.push_str(": ");
            reason.push_str(refused);
        }
        self.tell_forming(reason, actions);
    }

    fn send_join(&mut self, cluster: ClusterId, actions: &mut Vec<Action>) {
        let members: Vec<NodeId> = self
            .peers
            .of_cluster(cluster)
            .map(|(node, _)| node)
            .collect();
        if members.is_empty() {
            return;
        }
        let to = members[self.joining.asked % members.len()];
        self.joining.asked += 1;
        self.send(to, &Message::Join(self.config.local.clone()), actions);
    }

    /// Whether the map has of this node what it says of itself, with this start of it.
    pub(super) fn is_noted(&self) -> bool {
        let local = &self.config.local;
        self.map
            .as_ref()
            .is_some_and(|map| map.is_up_to_date_on(local))
    }

    /// A member whose entry in the map is not what it says of itself has it brought up to date.
    pub(super) fn rejoin(&mut self, now: Duration, actions: &mut Vec<Action>) {
        let Some(cluster) = self.cluster else { return };
        if self.is_noted() {
            return;
        }
        let local = &self.config.local;
        if self.leads_meta() {
            let purpose = Purpose::Join {
                node: local.node,
                incarnation: local.incarnation,
                answer_to: local.node,
            };
            self.change(Change::Join(local.clone()), purpose, now, actions);
        } else {
            self.send_join(cluster, actions);
        }
    }

    /// Gives an upgraded cluster its key.
    pub(super) fn add_key(&mut self, now: Duration, actions: &mut Vec<Action>) {
        if self.leads_meta() && self.map.as_ref().is_some_and(ClusterMap::lacks_key) {
            self.change(Change::SetKey(self.config.key), Purpose::Plan, now, actions);
        }
    }

    /// A node wants to be in the map, or another member passes on that it does.
    pub(super) fn hear_join(
        &mut self,
        from: NodeId,
        founder: Founder,
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        if self.cluster.is_none() {
            return;
        }
        let (node, incarnation) = (founder.node, founder.incarnation);
        let start = (node, incarnation);
        let Some(map) = &self.map else {
            let why = "the contacted node has no cluster map yet".into();
            return self.refuse_join(from, start, false, why, actions);
        };
        if map.is_up_to_date_on(&founder) {
            if node == from {
                let joined = Message::Joined(map.clone());
                self.send(from, &joined, actions);
            }
            return;
        }
        if let Err(rejected) = map.clone().apply(&Change::Join(founder.clone())) {
            let forever = is_forever(&rejected);
            return self.refuse_join(from, start, forever, rejected.to_string(), actions);
        }
        if self.joining.is_held && map.nodes.keys().eq([&self.node()]) {
            let why = "the contacted node is loading the data of a Redis".into();
            return self.refuse_join(from, start, false, why, actions);
        }
        if node == from && (self.joining.waiting.len() < NODES_MAX) {
            self.joining.waiting.insert(node, founder.clone());
        }
        if self.leads_meta() {
            let purpose = Purpose::Join {
                node,
                incarnation,
                answer_to: from,
            };
            self.change(Change::Join(founder), purpose, now, actions);
            return;
        }
        match self.meta_leader() {
            Some(leader) if node == from && leader != from && self.peers.is_alive(leader) => {
                self.send(leader, &Message::Join(founder), actions);
            }
            _ => {
                let why = "the contacted node does not know the leader of shard 0".into();
                self.refuse_join(from, start, false, why, actions);
            }
        }
    }

    fn refuse_join(
        &self,
        to: NodeId,
        (node, incarnation): (NodeId, Incarnation),
        forever: bool,
        why: String,
        actions: &mut Vec<Action>,
    ) {
        let message = Message::NotJoined {
            node,
            incarnation,
            forever,
            why,
        };
        self.send(to, &message, actions);
    }

    /// The map did not take a join.
    pub(super) fn join_rejected(
        &mut self,
        start: (NodeId, Incarnation),
        answer_to: NodeId,
        rejected: &Rejected,
        actions: &mut Vec<Action>,
    ) {
        let forever = is_forever(rejected);
        if start.0 == self.node() {
            if forever {
                self.stop(rejected.to_string(), actions);
            }
        } else {
            self.refuse_join(answer_to, start, forever, rejected.to_string(), actions);
        }
    }

    pub(super) fn hear_not_joined(
        &mut self,
        from: NodeId,
        start: (NodeId, Incarnation),
        forever: bool,
        why: String,
        actions: &mut Vec<Action>,
    ) {
        let (node, incarnation) = start;
        if node != self.node() {
            let waiting = self.joining.waiting.get(&node);
            let is_late = waiting.is_none_or(|founder| founder.incarnation != incarnation);
            if !is_late && self.peers.is_alive(node) {
                self.joining.waiting.remove(&node);
                self.refuse_join(node, start, forever, why, actions);
            }
            return;
        }
        // What an earlier start was told, with another version or another folder, is not true of this one.
        if incarnation != self.config.local.incarnation {
            return;
        }
        let theirs = self.peers.get(from).and_then(|peer| peer.info.cluster);
        if theirs.is_none() || self.cluster.is_some_and(|ours| theirs != Some(ours)) {
            return;
        }
        if forever && self.founding.agreed().is_none() {
            return self.stop(why, actions);
        }
        self.joining.refused = Some(why);
    }

    pub(super) fn hear_joined(&mut self, from: NodeId, map: ClusterMap, actions: &mut Vec<Action>) {
        let theirs = self.peers.get(from).and_then(|peer| peer.info.cluster);
        if theirs != Some(map.cluster) {
            return;
        }
        if self.cluster.is_some() {
            self.map_is_current |= map.epoch >= self.epoch();
            return self.adopt(map, actions);
        }
        let is_in = map
            .nodes
            .get(&self.node())
            .is_some_and(|entry| entry.incarnation == self.config.local.incarnation);
        // A late answer must not take a node away from a cluster that it has agreed to found, nor
        // decide for it which of two clusters is meant.
        if !is_in || self.founding.agreed().is_some() || self.peers.clusters().len() != 1 {
            return;
        }
        self.cluster = Some(map.cluster);
        self.map_is_current = true;
        self.forming = None;
        let text = format!(
            "joined cluster {} of {} nodes",
            map.cluster,
            map.nodes.len()
        );
        self.log(false, text, actions);
        actions.push(Action::Joined {
            cluster: map.cluster,
            map: map.clone(),
        });
        actions.push(Action::SetCluster(map.cluster));
        self.adopt(map, actions);
    }

    /// Two nodes that tell others to dial one address cannot both be reached there.
    pub(super) fn warn_of_shared_address(&self, info: &PeerInfo, actions: &mut Vec<Action>) {
        let local = &self.config.local;
        let peers = self.peers.alive();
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
            self.log(true, text, actions);
        }
    }

    /// A warning for each name that several running nodes have.
    pub(super) fn shared_names(&self) -> BTreeMap<&str, String> {
        let local = &self.config.local;
        let peers = self
            .peers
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

    /// Answers those that have come into the map.
    pub(super) fn welcome(&mut self, actions: &mut Vec<Action>) {
        let Some(map) = &self.map else { return };
        let peers = &self.peers;
        let mut welcomed = Vec::new();
        self.joining.waiting.retain(|&node, founder| {
            let is_in = map.is_up_to_date_on(founder);
            if is_in {
                welcomed.push(node);
            }
            !is_in && peers.is_alive(node)
        });
        for node in welcomed {
            if self.peers.is_alive(node) {
                self.send(node, &Message::Joined(map.clone()), actions);
            }
        }
    }
}

fn is_forever(rejected: &Rejected) -> bool {
    matches!(
        rejected,
        Rejected::WasRemoved(_)
            | Rejected::OldIncarnation { .. }
            | Rejected::OldCopy(_)
            | Rejected::OldFormats { .. }
    )
}
