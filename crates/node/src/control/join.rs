//! Joining: how a node enters the cluster map, and how it updates its entry after a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{ClusterId, Incarnation, NodeId};
use cluster_map::{Change, ClusterMap, Founder, NODES_MAX, Rejected};

use super::SECOND;
use super::action::Action;
use super::bootstrap::Bootstrap;
use super::message::Message;
use super::orders::{Orders, Purpose};
use super::output::Output;
use super::view::View;

/// This node's own join request, and the requests that it handles for other nodes.
#[derive(Debug, Default)]
pub(super) struct Joining {
    /// When this node repeats its request.
    ask_at: Duration,
    /// The number of requests sent, which selects the next peer in rotation.
    asked: usize,
    /// The reason of the last temporary refusal.
    refused: Option<String>,
    /// The nodes that have asked this node, and wait for a map that lists them.
    waiting: BTreeMap<NodeId, Founder>,
    /// Whether this node refuses joins while it is the only member, because it has yet to load the data files of a Redis.
    is_held: bool,
}

impl Joining {
    /// Repeats this node's request without waiting for the next second.
    pub(super) fn resend_now(&mut self, now: Duration) {
        self.ask_at = now;
    }

    pub(super) fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Asks a peer of the cluster to admit this node. Returns the reason for which this node waits.
    pub(super) fn ask_to_join(
        &mut self,
        view: &View,
        cluster: ClusterId,
        out: &mut Output,
    ) -> String {
        if view.now() >= self.ask_at {
            self.ask_at = view.now() + SECOND;
            self.send_join(view, cluster, out);
        }
        let members: Vec<String> = view
            .peers()
            .of_cluster(cluster)
            .map(|(_, peer)| peer.title())
            .collect();
        let mut reason = format!("joining cluster {cluster} of {}", members.join(", "));
        if let Some(refused) = &self.refused {
            reason.push_str(": ");
            reason.push_str(refused);
        }
        reason
    }

    fn send_join(&mut self, view: &View, cluster: ClusterId, out: &mut Output) {
        let members: Vec<NodeId> = view
            .peers()
            .of_cluster(cluster)
            .map(|(node, _)| node)
            .collect();
        if members.is_empty() {
            return;
        }
        let to = members[self.asked % members.len()];
        self.asked += 1;
        out.send(to, &Message::Join(view.local().clone()));
    }

    /// Requests an update of this member's entry in the map, if that entry is out of date.
    pub(super) fn rejoin(&mut self, view: &View, orders: &mut Orders, out: &mut Output) {
        let Some(cluster) = view.cluster() else {
            return;
        };
        if view.is_registered() {
            return;
        }
        let local = view.local();
        if view.leads_meta() {
            let purpose = Purpose::Join {
                node: local.node,
                incarnation: local.incarnation,
                answer_to: local.node,
            };
            orders.propose(view, Change::Join(local.clone()), purpose, out);
        } else {
            self.send_join(view, cluster, out);
        }
    }

    /// Handles a join request, which comes from the joining node or from a member that forwards it.
    pub(super) fn on_join(
        &mut self,
        view: &View,
        orders: &mut Orders,
        from: NodeId,
        founder: Founder,
        out: &mut Output,
    ) {
        if view.cluster().is_none() {
            return;
        }
        let (node, incarnation) = (founder.node, founder.incarnation);
        let start = (node, incarnation);
        let Some(map) = view.map() else {
            let why = "the contacted node has no cluster map yet".into();
            return refuse_join(from, start, false, why, out);
        };
        if map.is_up_to_date_on(&founder) {
            if node == from {
                let joined = Message::Joined(map.clone());
                out.send(from, &joined);
            }
            return;
        }
        if let Err(rejected) = map.clone().apply(&Change::Join(founder.clone())) {
            let forever = is_forever(&rejected);
            return refuse_join(from, start, forever, rejected.to_string(), out);
        }
        if self.is_held && map.nodes.keys().eq([&view.node()]) {
            let why = "the contacted node is loading the data of a Redis".into();
            return refuse_join(from, start, false, why, out);
        }
        if node == from && (self.waiting.len() < NODES_MAX) {
            self.waiting.insert(node, founder.clone());
        }
        if view.leads_meta() {
            let purpose = Purpose::Join {
                node,
                incarnation,
                answer_to: from,
            };
            orders.propose(view, Change::Join(founder), purpose, out);
            return;
        }
        match view.meta_leader() {
            Some(leader) if node == from && leader != from && view.peers().is_alive(leader) => {
                out.send(leader, &Message::Join(founder));
            }
            _ => {
                let why = "the contacted node does not know the leader of shard 0".into();
                refuse_join(from, start, false, why, out);
            }
        }
    }

    pub(super) fn on_not_joined(
        &mut self,
        view: &View,
        bootstrap: &Bootstrap,
        from: NodeId,
        start: (NodeId, Incarnation),
        (forever, why): (bool, String),
        out: &mut Output,
    ) {
        let (node, incarnation) = start;
        if node != view.node() {
            let waiting = self.waiting.get(&node);
            let is_late = waiting.is_none_or(|founder| founder.incarnation != incarnation);
            if !is_late && view.peers().is_alive(node) {
                self.waiting.remove(&node);
                refuse_join(node, start, forever, why, out);
            }
            return;
        }
        // A refusal of an earlier start, which may have had another version or data directory, does not apply to this one.
        if incarnation != view.local().incarnation {
            return;
        }
        let theirs = view.peers().get(from).and_then(|peer| peer.info.cluster);
        if theirs.is_none() || view.cluster().is_some_and(|ours| theirs != Some(ours)) {
            return;
        }
        if forever && !bootstrap.has_agreed() {
            return out.stop(why);
        }
        self.refused = Some(why);
    }

    /// Sends the map to the waiting nodes that it now lists.
    pub(super) fn answer_admitted(&mut self, view: &View, out: &mut Output) {
        let Some(map) = view.map() else { return };
        let peers = view.peers();
        let mut welcomed = Vec::new();
        self.waiting.retain(|&node, founder| {
            let is_in = map.is_up_to_date_on(founder);
            if is_in {
                welcomed.push(node);
            }
            !is_in && peers.is_alive(node)
        });
        for node in welcomed {
            if view.peers().is_alive(node) {
                out.send(node, &Message::Joined(map.clone()));
            }
        }
    }
}

/// Whether this node is to adopt the map that answers its request. A node without a cluster enters the cluster of that map.
pub(super) fn on_joined(
    view: &View,
    bootstrap: &Bootstrap,
    from: NodeId,
    map: &ClusterMap,
    out: &mut Output,
) -> bool {
    let theirs = view.peers().get(from).and_then(|peer| peer.info.cluster);
    if theirs != Some(map.cluster) {
        return false;
    }
    if view.cluster().is_some() {
        return true;
    }
    let is_in = map
        .nodes
        .get(&view.node())
        .is_some_and(|entry| entry.incarnation == view.local().incarnation);
    // A late answer must not make a node abandon its bootstrap proposal, or choose between two clusters.
    if !is_in || bootstrap.has_agreed() || view.peers().clusters().len() != 1 {
        return false;
    }
    let text = format!(
        "joined cluster {} of {} nodes",
        map.cluster,
        map.nodes.len()
    );
    out.info(text);
    out.push(Action::Joined {
        cluster: map.cluster,
        map: map.clone(),
    });
    true
}

fn refuse_join(
    to: NodeId,
    (node, incarnation): (NodeId, Incarnation),
    forever: bool,
    why: String,
    out: &mut Output,
) {
    let message = Message::NotJoined {
        node,
        incarnation,
        forever,
        why,
    };
    out.send(to, &message);
}

/// Handles a join that the map has rejected.
pub(super) fn on_rejected(
    view: &View,
    start: (NodeId, Incarnation),
    answer_to: NodeId,
    rejected: &Rejected,
    out: &mut Output,
) {
    let forever = is_forever(rejected);
    if start.0 == view.node() {
        if forever {
            out.stop(rejected.to_string());
        }
    } else {
        refuse_join(answer_to, start, forever, rejected.to_string(), out);
    }
}

/// Proposes this node's candidate for the cluster's secret key if the map lacks one, as after an upgrade.
pub(super) fn add_key(view: &View, orders: &mut Orders, out: &mut Output) {
    if view.leads_meta() && view.map().is_some_and(ClusterMap::lacks_key) {
        orders.propose(view, Change::SetKey(view.config().key), Purpose::Plan, out);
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
