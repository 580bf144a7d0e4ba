//! The configuration and the inputs of `Control`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use base::{ClusterId, Incarnation, NodeId};
use cluster_map::{ClusterKey, ClusterMap, Founder, NodeStatus, Outcome, Rejected};
use shard::{Refusal, Ticket};

use super::admin::AdminCommand;
use super::conflict::ClusterSide;

/// The configuration of [`Control`](super::Control).
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// This node's description of itself, for the cluster map.
    pub local: Founder,
    /// `discovery.hosts`, normalized so that equal hosts are equal strings on all nodes.
    pub hosts: Vec<String>,
    /// The number of shards of a cluster that this node bootstraps.
    pub shards: u32,
    /// The replication factor of a cluster that this node bootstraps.
    pub replicas: u32,
    /// How long a node must be down before its replicas are replaced.
    pub down_after: Duration,
    /// The time from one consistency check of a shard to the next; zero turns periodic checks off.
    pub verify_interval: Duration,
    /// The minimum Raft election timeout.
    pub election: Duration,
    /// How long a node that would bootstrap alone first waits for members of an existing cluster to connect.
    pub listens_first: Duration,
    /// Whether the cluster automatically moves the keys of known job-queue libraries to one shard. That does not suit Redis Cluster
    /// clients, which expect each key on the shard that owns its slot.
    pub places_libraries: bool,
    /// The seed for random ids, which must differ at each start.
    pub seed: u64,
    /// The secret cluster key that this node proposes if its cluster has none. It does not derive from `seed`, because the ids that do
    /// are public.
    pub key: ClusterKey,
}

impl ControlConfig {
    /// [`ControlConfig::listens_first`] for a node that may have been a member before. Members redial every one or two seconds.
    pub const LISTENING: Duration = Duration::from_secs(4);
}

/// The cluster state that was loaded from this node's data directory.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The cluster id in the identity file.
    pub cluster: Option<ClusterId>,
    /// The proposal of the last [`Action::PersistFounding`](super::Action::PersistFounding), if there was one.
    pub founding: Option<Vec<u8>>,
    /// The map of the last [`Action::KeepMap`](super::Action::KeepMap), if it exists and is readable.
    pub map: Option<ClusterMap>,
}

/// The class of an audited admin command. Each class has its own limits in the history, so that a flood of one cannot hide another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditClass {
    /// A command that flushes, swaps or replaces whole databases.
    Data,
    /// A command that changes users.
    Users,
    /// A command that changes settings.
    Settings,
    /// A `PICCOLO` command, such as the removal of a node.
    Cluster,
    /// Any other admin command.
    Other,
    /// A command that the node has refused.
    Refused,
}

/// An event that the driver passes to [`Control`](super::Control).
#[derive(Clone, Debug)]
pub enum ControlInput {
    /// A peer has completed the handshake, so messages can be sent to it.
    Greeted(PeerInfo),
    /// The last connection to a peer is gone.
    Lost(NodeId),
    /// A connected peer announces that it has entered a cluster.
    PeerCluster {
        /// The peer.
        node: NodeId,
        /// The cluster that the peer has entered.
        cluster: ClusterId,
    },
    /// The connection state of all configured hosts. Passed whenever it has changed.
    Hosts(Vec<HostView>),
    /// A control message from a peer.
    Message {
        /// The sender.
        from: NodeId,
        /// The bytes of the peer's [`Action::Send`](super::Action::Send).
        bytes: Vec<u8>,
    },
    /// Some time has passed: about a heartbeat, at most a second.
    Tick,
    /// The history of events may be sent and stored. Follows a tick.
    ShareEvents,
    /// A client has sent an admin command. The text names the client and the command.
    Audited(AuditClass, String),
    /// Whether this node keeps others from joining while it is the only member, because it has yet to load the data files of a Redis.
    HoldJoins(bool),
    /// The state of the continuous backup. Passed each second, if this node has one.
    Archive(crate::archive::ArchiveStatus),
    /// Samples of requests whose keys keep spanning several shards, as reported by some node.
    Spanning(base::usage::Usage),
    /// The measurement that control has requested by [`ClusterView::wants_sizes`](crate::ClusterView::wants_sizes): the data size of each
    /// slot and of each key prefix (*stem*). `None` if a shard did not answer.
    Measured(Option<(Vec<u64>, base::usage::StemSizes)>),
    /// The local replica of shard 0 has applied this map. Passed before any status in which that replica leads and has a membership.
    Map(ClusterMap),
    /// This node's status. Passed each second once its replicas have started, and when the leader of a shard has changed. Control
    /// overwrites its epoch.
    Status(NodeStatus),
    /// The known round-trip times to connected peers. Passed each second.
    RoundTrips(BTreeMap<NodeId, Duration>),
    /// The measurements of this node. Follows a tick.
    Vitals(super::Vitals),
    /// The clusters that this node has met. Passed with each status.
    Clusters {
        /// This node's cluster.
        own: ClusterSide,
        /// The nodes of other clusters that this node has refused since the last such input, by peer address.
        foreign: Vec<(String, ClusterSide)>,
    },
    /// The nodes that this node has just refused, because they run on an older copy of their data directory.
    Outdated(Vec<NodeId>),
    /// The member at this address has refused this node, because this node runs on an older copy of its data directory.
    RefusedAsCopy(String),
    /// This node has no cluster, and cannot authenticate with the cluster member at this address, because their passwords differ.
    Unproven(String),
    /// The handshake has refused the named peer, because it runs a release before 0.4.0. The text tells the operator what to do.
    OldRelease(NodeId, String),
    /// The result of a [`ShardOrder::Change`](super::ShardOrder::Change).
    ChangeDone {
        /// The ticket of the order.
        ticket: Ticket,
        /// The map's verdict on the change, or the shard's reason why the change may not have been applied.
        outcome: Result<Result<Outcome, Rejected>, Refusal>,
    },
    /// The driver has finished or failed a task of a resize, which it took from
    /// [`ClusterView::resize_task`](crate::ClusterView::resize_task).
    TaskDone {
        /// The number of the task.
        number: u64,
        /// The result of this attempt.
        outcome: super::TaskOutcome,
    },
    /// An admin request, which is answered by [`Action::AdminReply`](super::Action::AdminReply).
    Admin {
        /// Identifies the request in the answer.
        ticket: Ticket,
        /// The request.
        command: AdminCommand,
    },
}

/// A peer's description of itself in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// The peer's id.
    pub node: NodeId,
    /// The peer's `node.name`.
    pub name: String,
    /// The address that the peer advertises.
    pub address: String,
    /// The peer's start count.
    pub incarnation: Incarnation,
    /// The peer's cluster, if it has one.
    pub cluster: Option<ClusterId>,
}

/// A configured host and its connection state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostView {
    /// As in [`ControlConfig::hosts`].
    pub host: String,
    /// The state of the connection to the host.
    pub state: HostState,
}

/// The state of the connection to a configured host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostState {
    /// No handshake has completed yet.
    Dialling,
    /// The latest attempt failed, for this reason.
    Failed(String),
    /// The handshake has completed, and the host is this node id.
    Greeted(NodeId),
    /// The host is the local node itself.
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
