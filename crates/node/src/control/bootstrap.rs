//! Bootstrap: how several nodes agree on one new cluster. `control.rs` describes the protocol and proves it safe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base::layout::Versioned;
use base::{ClusterId, NodeId, Rng};
use cluster_map::{ClusterMap, Founder};

use super::SECOND;
use super::action::Action;
use super::input::{ControlConfig, HostState, HostView};
use super::message::{Introduction, Message, Shape};
use super::output::Output;
use super::peers::Peer;
use super::proposal::Proposal;
use super::view::View;

/// This node's part in the bootstrap protocol.
#[derive(Debug)]
pub(super) struct Bootstrap {
    views: Vec<HostView>,
    /// The proposal that this node holds.
    proposal: Option<Proposal>,
    /// The other initial members that have agreed to the proposal.
    accepted: BTreeSet<NodeId>,
    /// The initial members that have declined the proposal, each with its reason.
    declined: BTreeMap<NodeId, String>,
    /// When the proposal is sent again.
    resend_at: Duration,
    /// The address of the last cluster member with which authentication failed because the passwords differ, and the time of that.
    unproven: Option<(String, Duration)>,
    rng: Rng,
}

/// The next step of a node without a cluster.
#[derive(Debug)]
pub(super) enum Step {
    /// Wait, for this reason.
    Wait(String),
    /// Ask to join this cluster.
    Join(ClusterId),
    /// The bootstrap is complete, and the cluster starts with this map.
    Start(Box<ClusterMap>),
}

impl Bootstrap {
    pub(super) fn new(proposal: Option<Proposal>, seed: u64) -> Bootstrap {
        Bootstrap {
            views: Vec::new(),
            proposal,
            accepted: BTreeSet::new(),
            declined: BTreeMap::new(),
            resend_at: Duration::ZERO,
            unproven: None,
            rng: Rng::new(seed),
        }
    }

    pub(super) fn set_hosts(&mut self, views: Vec<HostView>) {
        self.views = views;
    }

    pub(super) fn note_unproven(&mut self, member: String, now: Duration) {
        self.unproven = Some((member, now));
    }

    /// Resends the proposal without waiting for the next second.
    pub(super) fn resend_now(&mut self, now: Duration) {
        self.resend_at = now;
    }

    /// Whether this node is one of its own `discovery.hosts`, and so an initial member.
    fn is_initial_member(&self) -> bool {
        self.views
            .iter()
            .any(|view| view.state == HostState::IsSelf)
    }

    /// The cluster of the proposal that this node holds.
    fn agreed(&self) -> Option<ClusterId> {
        self.proposal.as_ref().map(Proposal::cluster)
    }

    pub(super) fn on_accepted(&mut self, from: NodeId, cluster: ClusterId) {
        if self.is_about(from, cluster) {
            self.declined.remove(&from);
            self.accepted.insert(from);
        }
    }

    pub(super) fn on_declined(&mut self, from: NodeId, cluster: ClusterId, why: String) {
        if self.is_about(from, cluster) && !self.accepted.contains(&from) {
            self.declined.insert(from, why);
        }
    }

    fn is_about(&self, from: NodeId, cluster: ClusterId) -> bool {
        self.proposal.as_ref().is_some_and(|proposal| {
            proposal.cluster() == cluster && proposal.map.nodes.contains_key(&from)
        })
    }

    /// The nodes that the hosts have resolved to so far.
    fn met(&self, this: NodeId) -> BTreeSet<NodeId> {
        self.views
            .iter()
            .filter_map(|view| match view.state {
                HostState::IsSelf => Some(this),
                HostState::Greeted(node) => Some(node),
                HostState::Dialling | HostState::Failed(_) => None,
            })
            .collect()
    }

    /// The hosts that are not connected yet, each with the state of dialling it.
    fn unmet(&self) -> Vec<String> {
        self.views
            .iter()
            .filter(|view| matches!(view.state, HostState::Dialling | HostState::Failed(_)))
            .map(|view| format!("{} ({})", view.host, view.state))
            .collect()
    }

    fn introduction(&self, view: &View) -> Introduction {
        Introduction {
            local: view.local().clone(),
            is_founder: self.is_initial_member(),
            hosts: view.config().hosts.clone(),
            agreed: self.agreed(),
            shape: Some(shape(view)),
        }
    }

    pub(super) fn introduce(&self, view: &View, node: NodeId, out: &mut Output) {
        if view.cluster().is_none() {
            out.send(node, &Message::Hosts(self.introduction(view)));
        }
    }

    pub(super) fn introduce_to_all(&self, view: &View, out: &mut Output) {
        for (node, _) in view.peers().without_cluster() {
            self.introduce(view, node, out);
        }
    }

    /// Advances a node without a cluster as far as is possible now.
    pub(super) fn advance(&mut self, view: &View, out: &mut Output) -> Step {
        if let Some(proposal) = self.proposal.clone() {
            return self.collect_agreement(view, proposal, out);
        }
        let clusters: Vec<ClusterId> = view.peers().clusters().into_iter().collect();
        // A member of an existing cluster was reached, but the passwords differ. This node may have belonged to that cluster and lost
        // its disk, so it must not bootstrap a new one.
        if let Some((member, at)) = &self.unproven
            && clusters.is_empty()
            && view.now() < *at + ControlConfig::LISTENING
        {
            let reason = format!(
                "cannot join the cluster of {member}, whose password differs from this node's: set redis.password to the \
                 cluster's password, or set the same discovery.secret on all nodes"
            );
            return Step::Wait(reason);
        }
        match clusters[..] {
            [] => match self.initial_members(view, None) {
                Ok(founders) if founders.len() == 1 && view.now() < listens_until(view) => {
                    let reason =
                        "the cluster is forming: waiting for existing members before bootstrapping";
                    Step::Wait(reason.into())
                }
                Ok(founders) => self.propose(view, &founders, out),
                Err(reason) => Step::Wait(reason),
            },
            [cluster] => Step::Join(cluster),
            _ => {
                let members: Vec<String> = view
                    .peers()
                    .alive()
                    .filter_map(|(_, peer)| {
                        Some(format!("{} of {}", peer.title(), peer.info.cluster?))
                    })
                    .collect();
                Step::Wait(format!(
                    "cannot join: the peers belong to different clusters: {}; list nodes of only one cluster \
                         in discovery.hosts",
                    members.join(", ")
                ))
            }
        }
    }

    /// The initial members, including this node, or the reason to wait. All of them must be connected, have no cluster, have the same
    /// configuration, and hold no proposal other than that of `cluster`.
    fn initial_members(
        &self,
        view: &View,
        cluster: Option<ClusterId>,
    ) -> Result<BTreeSet<NodeId>, String> {
        let met = self.met(view.node());
        check_lists(view, &met)?;
        check_shapes(view, &met)?;
        let unmet = self.unmet();
        if !unmet.is_empty() {
            return Err(format!(
                "the cluster is forming: waiting for {}",
                unmet.join(", ")
            ));
        }
        if self.views.is_empty() {
            return Err("the cluster is forming: connecting to discovery.hosts".into());
        }
        if !self.is_initial_member() {
            return Err(
                "this node is not in discovery.hosts, and the nodes listed there have not bootstrapped a cluster yet"
                    .into(),
            );
        }
        for &node in met.iter().filter(|&&node| node != view.node()) {
            let peer = view.peers().get(node);
            let Some(introduction) = peer.and_then(|peer| peer.introduction()) else {
                return Err(format!(
                    "the cluster is forming: waiting for {} to send its configuration",
                    view.title(node)
                ));
            };
            if let Some(agreed) = introduction.agreed
                && cluster != Some(agreed)
            {
                return Err(format!(
                    "the cluster is forming: waiting for {}, which has agreed to bootstrap cluster {agreed}; see \
                     its log",
                    view.title(node)
                ));
            }
        }
        Ok(met)
    }

    /// Creates the proposal if this node has the lowest id. The caller has found all initial members ready.
    fn propose(&mut self, view: &View, founders: &BTreeSet<NodeId>, out: &mut Output) -> Step {
        let this = view.node();
        match founders.first() {
            Some(&lowest) if lowest != this => {
                let reason = format!(
                    "the cluster is forming: all initial members are connected; waiting for the bootstrap \
                     proposal from {}",
                    view.title(lowest)
                );
                return Step::Wait(reason);
            }
            _ => {}
        }
        let founders: Vec<Founder> = founders
            .iter()
            .filter_map(|&node| {
                if node == this {
                    return Some(view.local().clone());
                }
                let introduction = view.peers().get(node)?.introduction()?;
                Some(introduction.local.clone())
            })
            .collect();
        let cluster = ClusterId(self.rng.id());
        let mut proposal = Proposal {
            hosts: view.config().hosts.clone(),
            proposer: this,
            map: ClusterMap::founding(
                cluster,
                &founders,
                view.config().shards,
                view.config().replicas,
                self.rng.draw(),
            ),
        };
        proposal.map.founded_at = Some(view.wall());
        proposal.map.first_format = proposal.map.formats;
        proposal.map.key = proposal.map.lacks_key().then_some(view.config().key);
        self.agree(&proposal, out);
        self.collect_agreement(view, proposal, out)
    }

    /// Persists the proposal, which this node holds from now on.
    fn agree(&mut self, proposal: &Proposal, out: &mut Output) {
        let mut bytes = Vec::new();
        proposal.encode(&mut bytes);
        out.push(Action::PersistFounding(bytes));
        self.accepted.clear();
        self.declined.clear();
        self.resend_at = Duration::ZERO;
        self.proposal = Some(proposal.clone());
    }

    /// Completes the bootstrap if all initial members have agreed, and otherwise resends the proposal when that is due.
    fn collect_agreement(&mut self, view: &View, proposal: Proposal, out: &mut Output) -> Step {
        let this = view.node();

        let clusters = view.peers().clusters();
        if clusters.iter().any(|&other| other != proposal.cluster()) {
            return Step::Wait(describe_other_cluster(view, &proposal));
        }
        let missing: Vec<NodeId> = proposal
            .founders()
            .into_iter()
            .filter(|node| *node != this && !self.accepted.contains(node))
            .collect();
        if missing.is_empty() || clusters.contains(&proposal.cluster()) {
            return self.complete(proposal.map, out);
        }
        if view.now() >= self.resend_at {
            self.resend_at = view.now() + SECOND;
            let message = Message::Proposal(proposal.clone());
            for &node in proposal.map.nodes.keys() {
                if view.peers().is_alive(node) {
                    out.send(node, &message);
                }
            }
        }
        Step::Wait(self.missing_agreement(view, &proposal, &missing))
    }

    fn complete(&mut self, map: ClusterMap, out: &mut Output) -> Step {
        self.proposal = None;
        let text = format!(
            "bootstrapped cluster {} of {} nodes, {} shards",
            map.cluster,
            map.nodes.len(),
            map.shards
        );
        out.info(text);
        out.push(Action::Found { map: map.clone() });
        Step::Start(Box::new(map))
    }

    pub(super) fn on_proposal(
        &mut self,
        view: &View,
        from: NodeId,
        proposal: Proposal,
        out: &mut Output,
    ) -> Option<Step> {
        let cluster = proposal.cluster();
        let founders = proposal.founders();
        if !founders.contains(&from) || !founders.contains(&view.node()) {
            return None;
        }
        match self.check_proposal(view, &proposal, &founders) {
            Ok(is_new) => {
                if is_new {
                    self.agree(&proposal, out);
                }
                // The sender of a proposal has agreed to it.
                self.on_accepted(from, cluster);
                out.send(from, &Message::Accepted { cluster });
                is_new.then(|| self.collect_agreement(view, proposal, out))
            }
            Err(why) => {
                out.send(from, &Message::Declined { cluster, why });
                None
            }
        }
    }

    /// Checks a proposal that lists this node. Returns whether this node agrees for the first time, or why it declines.
    fn check_proposal(
        &self,
        view: &View,
        proposal: &Proposal,
        founders: &BTreeSet<NodeId>,
    ) -> Result<bool, String> {
        if let Some(cluster) = view.cluster() {
            return if cluster == proposal.cluster() {
                Ok(false)
            } else {
                Err(format!("it belongs to cluster {cluster}"))
            };
        }
        if let Some(held) = &self.proposal {
            return if held.cluster() == proposal.cluster() {
                Ok(false)
            } else {
                Err(format!(
                    "it has agreed to bootstrap cluster {}",
                    held.cluster()
                ))
            };
        }
        if let Some((_, member)) = view
            .peers()
            .alive()
            .find(|(_, peer)| peer.info.cluster.is_some())
        {
            return Err(format!(
                "it is connected to {}, which already belongs to a cluster",
                member.title()
            ));
        }
        if proposal.hosts != view.config().hosts {
            return Err("its discovery.hosts differs".into());
        }
        let (shards, replicas) = (proposal.map.shards, proposal.map.replicas);
        if shape(view) != (Shape { shards, replicas }) {
            return Err("its cluster.shards or cluster.replicas differs".into());
        }
        if self.initial_members(view, Some(proposal.cluster()))? != *founders {
            return Err("its discovery.hosts resolve to different nodes".into());
        }
        Ok(true)
    }

    fn missing_agreement(&self, view: &View, proposal: &Proposal, missing: &[NodeId]) -> String {
        // Report a member that an empty node has replaced even if it has agreed here, because the other members can no longer get its
        // agreement.
        let replaced = |node: NodeId| {
            let is_gone = node != view.node() && !view.peers().is_alive(node);
            is_gone.then(|| successor(view, proposal, node)).flatten()
        };
        let reasons: Vec<String> = proposal
            .map
            .nodes
            .keys()
            .filter_map(|&node| {
                let title = title_in(proposal, node);
                if let Some(other) = replaced(node) {
                    return Some(format!(
                        "{title}, whose address now belongs to the empty node {other}"
                    ));
                }
                if !missing.contains(&node) {
                    return None;
                }
                if !view.peers().is_alive(node) {
                    return Some(format!("{title}, which is unreachable"));
                }
                Some(match self.declined.get(&node) {
                    Some(why) => format!("{title}, which declined: {why}"),
                    None => format!("{title} to agree"),
                })
            })
            .collect();
        let mut text = format!("the cluster is forming: waiting for {}", reasons.join(", "));
        let is_replaced = proposal
            .map
            .nodes
            .keys()
            .any(|&node| replaced(node).is_some());
        // Advise wiping the directories only if all hosts are connected: one that is not may have completed the bootstrap, and have
        // data.
        let all_are_empty = self.unmet().is_empty()
            && self
                .met(view.node())
                .iter()
                .all(|&node| node == view.node() || view.peers().is_alive(node));
        if is_replaced && all_are_empty {
            text.push_str(
                "; this bootstrap cannot complete, and no data is stored yet: stop every node that reports this, \
                 move its data directory aside, and restart it",
            );
        }
        text
    }

    pub(super) fn has_agreed(&self) -> bool {
        self.proposal.is_some()
    }
}

/// The numbers of shards and replicas that this node would bootstrap with.
fn shape(view: &View) -> Shape {
    Shape {
        shards: view.config().shards,
        replicas: view.config().replicas,
    }
}

/// Fails if an initial member, or a peer that considers itself one, has a different list of hosts.
fn check_lists(view: &View, met: &BTreeSet<NodeId>) -> Result<(), String> {
    let differences: Vec<String> = view
        .peers()
        .without_cluster()
        .filter_map(|(node, peer)| {
            let introduction = peer.introduction()?;
            let matters = introduction.is_founder || met.contains(&node);
            matters
                .then(|| difference(&view.config().hosts, &introduction.hosts, peer))
                .flatten()
        })
        .collect();
    if differences.is_empty() {
        return Ok(());
    }
    Err(format!(
        "cannot bootstrap: discovery.hosts differs between the initial members: {}; set the same list on all \
         of them and restart them",
        differences.join("; ")
    ))
}

/// Fails if an initial member has other numbers of shards or replicas, since the result would depend on which node proposes.
fn check_shapes(view: &View, met: &BTreeSet<NodeId>) -> Result<(), String> {
    let own = shape(view);
    for &node in met {
        let peer = view.peers().get(node);
        let introduction = peer.and_then(|peer| peer.introduction());
        if let Some(other) = introduction.and_then(|introduction| introduction.shape)
            && other != own
        {
            let (setting, here, there) = match other.shards == own.shards {
                false => ("shards", own.shards, other.shards),
                true => ("replicas", own.replicas, other.replicas),
            };
            return Err(format!(
                "cannot bootstrap: cluster.{setting} differs between the initial members: {here} here, \
                 {there} at {}; set the same value on all of them and restart them",
                view.title(node)
            ));
        }
    }
    Ok(())
}

fn listens_until(view: &View) -> Duration {
    view.started() + view.config().listens_first
}

/// The empty node that has taken the address of an initial member.
fn successor(view: &View, proposal: &Proposal, founder: NodeId) -> Option<NodeId> {
    let address = &proposal.map.nodes.get(&founder)?.address;
    view.peers()
        .without_cluster()
        .find(|(node, peer)| {
            peer.info.address == *address && !proposal.map.nodes.contains_key(node)
        })
        .map(|(node, _)| node)
}

fn describe_other_cluster(view: &View, proposal: &Proposal) -> String {
    let foreign: Vec<String> = view
        .peers()
        .alive()
        .filter_map(|(_, peer)| {
            let cluster = peer.info.cluster?;
            (cluster != proposal.cluster())
                .then(|| format!("{} belongs to cluster {cluster}", peer.title()))
        })
        .collect();
    format!(
        "this node has agreed to bootstrap cluster {}, but {}; to join that cluster, stop this node, move its \
         data directory aside (it has no data yet), and restart it",
        proposal.cluster(),
        foreign.join(", ")
    )
}

fn title_in(proposal: &Proposal, node: NodeId) -> String {
    match proposal.map.nodes.get(&node) {
        Some(entry) => format!("{} ({})", entry.name, entry.address),
        None => node.to_string(),
    }
}

/// Describes the hosts that only one of two lists has; `None` if the lists are equal.
fn difference(here: &[String], there: &[String], peer: &Peer) -> Option<String> {
    let only = |one: &[String], other: &[String]| {
        let only: Vec<&str> = one
            .iter()
            .filter(|host| !other.contains(host))
            .map(String::as_str)
            .collect();
        only.join(", ")
    };
    let (here, there) = (only(here, there), only(there, here));
    let mut parts = Vec::new();
    if !here.is_empty() {
        parts.push(format!("only here: {here}"));
    }
    if !there.is_empty() {
        parts.push(format!("only at {}: {there}", peer.title()));
    }
    if !here.is_empty() && there.is_empty() {
        parts.push(format!("not at {}", peer.title()));
    }
    (!parts.is_empty()).then(|| parts.join(", "))
}
