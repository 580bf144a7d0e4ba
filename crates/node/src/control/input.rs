//! What `Control` is told.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use base::{ClusterId, Incarnation, NodeId};
use meta::{ClusterKey, ClusterMap, Founder, NodeStatus, Outcome, Rejected};
use shard::{Refusal, Ticket};

use super::admin::AdminCommand;
use super::conflict::ClusterSide;

/// What a node is told when it starts.
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// What this node says of itself.
    pub local: Founder,
    /// `discovery.hosts`, each as the peers write it, so that equal hosts are equal texts.
    pub hosts: Vec<String>,
    /// How many shards a cluster gets that this node founds.
    pub shards: u32,
    /// How many voters a shard of that cluster should have.
    pub replicas: u32,
    /// So long a node is gone before its replicas are replaced.
    pub down_after: Duration,
    /// The time from one consistency check of a shard to the next; zero turns periodic checks off.
    pub verify_interval: Duration,
    /// The least election timeout of replicas.
    pub election: Duration,
    /// So long a node that would found a cluster alone waits whether one calls that has known its address.
    pub listens_first: Duration,
    /// Whether it keeps the keys of known job libraries together by itself. Cluster clients expect keys at their slots.
    pub places_libraries: bool,
    /// What ids are drawn from; another one at each start.
    pub seed: u64,
    /// The key that this node gives to a cluster without one. Ids are public, so it does not derive from the seed.
    pub key: ClusterKey,
}

impl ControlConfig {
    /// [`ControlConfig::listens_first`] of a node that may have been a member before. Others dial again each second or two.
    pub const LISTENING: Duration = Duration::from_secs(4);
}

/// What the folder of this node says of its cluster.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The cluster of the identity file.
    pub cluster: Option<ClusterId>,
    /// The last [`Action::PersistFounding`](super::Action::PersistFounding), if it was ever carried out.
    pub founding: Option<Vec<u8>>,
    /// The last [`Action::KeepMap`](super::Action::KeepMap), if it is there and can be read.
    pub map: Option<ClusterMap>,
}

/// What an administrative command does. Each class has its own limits, so that a flood of one cannot hide another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditClass {
    /// It flushes, swaps or replaces whole databases.
    Data,
    /// It changes users.
    Users,
    /// It changes settings.
    Settings,
    /// It is a `PICCOLO` command, such as the removal of a node.
    Cluster,
    /// Anything else.
    Other,
    /// Nothing: the node has refused it.
    Refused,
}

/// Something happened.
#[derive(Clone, Debug)]
pub enum ControlInput {
    /// A peer has greeted: it can be sent to.
    Greeted(PeerInfo),
    /// The last connection to a peer is gone.
    Lost(NodeId),
    /// A peer that has greeted says that it belongs to a cluster by now.
    PeerCluster {
        /// The peer.
        node: NodeId,
        /// Its cluster.
        cluster: ClusterId,
    },
    /// How dialling the hosts of the configuration goes, all of them. Told when it has changed.
    Hosts(Vec<HostView>),
    /// The body of a control item that a peer sent.
    Message {
        /// The peer.
        from: NodeId,
        /// What its [`Action::Send`](super::Action::Send) held.
        bytes: Vec<u8>,
    },
    /// Some time has passed: about a heartbeat, at most a second.
    Tick,
    /// The history of events may be sent and stored. Follows a tick.
    ShareEvents,
    /// A client has sent an administrative command: who, and which.
    Audited(AuditClass, String),
    /// Whether this node keeps others from joining while it is the only member, because its data is incomplete.
    HoldJoins(bool),
    /// The state of the continuous backup. Told each second, if this node has one.
    Archive(crate::ArchiveStatus),
    /// These requests keep spanning shards on some node.
    Spanning(base::usage::Usage),
    /// The answer to [`ClusterView::wants_sizes`](crate::ClusterView::wants_sizes): the bytes of each slot and stem, unless a shard
    /// did not answer.
    Measured(Option<(Vec<u64>, base::usage::StemSizes)>),
    /// The replica of shard 0 on this node has applied this map. Told before a status in which that
    /// replica leads and has members.
    Map(ClusterMap),
    /// What this node has to tell of itself. Told each second from the moment on at which its replicas have
    /// started, and when the leader of a shard has changed. The epoch in it does not matter.
    Status(NodeStatus),
    /// The round trips to peers that are alive, as far as known. Told each second.
    RoundTrips(BTreeMap<NodeId, Duration>),
    /// The measurements of this node. Follows a tick.
    Vitals(super::Vitals),
    /// The clusters that this node has met. Passed with each status.
    Clusters {
        /// Its own.
        own: ClusterSide,
        /// The nodes of other clusters that it has refused since the last time, by peer address.
        foreign: Vec<(String, ClusterSide)>,
    },
    /// The nodes that it has just refused, because they run on an older copy of their data directory.
    Outdated(Vec<NodeId>),
    /// The member at that address has refused this node for the same reason.
    RefusedAsCopy(String),
    /// This node has no cluster, and shares no password with the member of one at that address.
    Unproven(String),
    /// What became of a [`ShardOrder::Change`](super::ShardOrder::Change).
    ChangeDone {
        /// The ticket of the order.
        ticket: Ticket,
        /// What the map made of it, or why it may not have come that far.
        outcome: Result<Result<Outcome, Rejected>, Refusal>,
    },
    /// What came of [`ClusterView::resize_task`](crate::ClusterView::resize_task).
    TaskDone {
        /// The number of the task.
        number: u64,
        /// That of this attempt.
        outcome: super::TaskOutcome,
    },
    /// An operator wants something; answered by [`Action::AdminReply`](super::Action::AdminReply).
    Admin {
        /// Comes back with the answer.
        ticket: Ticket,
        /// What is wanted.
        command: AdminCommand,
    },
}

/// What a peer says of itself in its greeting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// Who it is.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where it wants to be dialled.
    pub address: String,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The cluster that it belongs to.
    pub cluster: Option<ClusterId>,
}

/// A host of the configuration, and how dialling it goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostView {
    /// As in [`ControlConfig::hosts`].
    pub host: String,
    /// How dialling it goes.
    pub state: HostState,
}

/// How dialling a host goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostState {
    /// There is no greeting yet.
    Dialling,
    /// The latest attempt failed, for this reason.
    Failed(String),
    /// This node greeted there.
    Greeted(NodeId),
    /// It is this node itself.
    IsSelf,
}

impl fmt::Display for HostState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HostState::Dialling => f.write_str("dialling"),
            HostState::Failed(why) => write!(f, "failed: {why}"),
            HostState::Greeted(node) => write!(f, "connected to node {node}"),
            HostState::IsSelf => f.write_str("this node"),
        }
    }
}
