//! What `Control` wants done.

use std::fmt;

use base::{ClusterId, Format, Incarnation, Lineage, NodeId, ReplicaId, ShardId};
use meta::{Change, ClusterMap};
use shard::{CheckRequest, SnapshotMeta, Survivors, Ticket};

/// Something to be done. Actions are carried out in their order, each completely before the next: what
/// follows one that persists something relies on its being on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// This is to be on disk, in place of what was given here before; it comes back as
    /// [`Restored::founding`](super::Restored::founding).
    PersistFounding(Vec<u8>),
    /// The cluster is founded. The node's replicas are made as the map has them, then the cluster id is
    /// persisted, then the replicas are started.
    Found {
        /// The map with which the cluster begins.
        map: ClusterMap,
    },
    /// This node belongs to a cluster: its id is to be persisted. The node has no replicas yet.
    Joined {
        /// The cluster.
        cluster: ClusterId,
        /// Its map.
        map: ClusterMap,
    },
    /// To be kept on disk, as well as that goes; it comes back as [`Restored::map`](super::Restored::map).
    KeepMap(ClusterMap),
    /// Put these settings in force. [`Action::KeepMap`] follows, but may be batched with later changes.
    Settings(keyspace::Settings),
    /// Peers are to be told that this node belongs to that cluster.
    SetCluster(ClusterId),
    /// To be sent to a peer as the body of a control item. It may get lost.
    Send {
        /// The peer.
        to: NodeId,
        /// Comes out as [`ControlInput::Message`](super::ControlInput::Message).
        bytes: Vec<u8>,
    },
    /// A member of the cluster is to be dialled there, from now on.
    Dial {
        /// The member.
        node: NodeId,
        /// As `host:port`.
        address: String,
    },
    /// The map has noted this of a member: whoever starts from an older state of its data folder is refused.
    Know {
        /// The member.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
        /// The mark of its folder: see [`Lineage`].
        mark: u64,
    },
    /// That node is no member any more: it is to be dialled no longer.
    Forget(NodeId),
    /// The map has noted the mark of this node's folder: that is to be persisted, as well as that goes.
    KeepLineage(Lineage),
    /// The replicas that have waited since the start may run.
    StartShards,
    /// This node has no cluster or its shards wait, and this is why: for clients, and for the log.
    Forming(String),
    /// How the cluster is doing has changed.
    State(ClusterState),
    /// This node holds the replicas that the cluster needs of it. Emitted once per start.
    Ready,
    /// So many voters has the shard that has the fewest, as far as this node has heard.
    Voters(usize),
    /// See [`NodeLog::request_probe`](crate::NodeLog::request_probe).
    ProbeDisk,
    /// Something for the turn of a shard.
    Shard {
        /// The shard.
        shard: ShardId,
        /// What.
        order: ShardOrder,
    },
    /// The answer to [`ControlInput::Admin`](super::ControlInput::Admin).
    AdminReply {
        /// The ticket of the command.
        ticket: Ticket,
        /// JSON, or why it was not done: a code word and a text for people.
        answer: Result<String, String>,
    },
    /// To be on disk: no later start may serve this data, for this reason. [`Action::Stop`] follows.
    Bar(String),
    /// This node cannot go on, for this reason. It stops, and no further input is heard.
    Stop(String),
    /// To be written to the log of the node.
    Log {
        /// Whether somebody should look.
        warning: bool,
        /// For people.
        text: String,
    },
}

/// What is wanted of a shard on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardOrder {
    /// This node is to have that replica, empty at first. May come again for one that is there.
    Create {
        /// Never used before.
        replica: ReplicaId,
    },
    /// This node is to have an initial voter of a new shard. May come again for one that is there.
    Found {
        /// The voter.
        replica: ReplicaId,
        /// The initial state.
        meta: Box<SnapshotMeta>,
    },
    /// The cluster has this many shards now.
    Shards(u32),
    /// That replica is about to be destroyed, and its leader has these terms.
    Compare(ReplicaId, meta::TermStarts),
    /// This node no longer has that replica. May come again for one that is gone.
    Destroy {
        /// Which.
        replica: ReplicaId,
    },
    /// If this node leads: that replica is to become a member that does not vote.
    AddLearner {
        /// The replica.
        replica: ReplicaId,
        /// The node that has it.
        node: NodeId,
    },
    /// If this node leads: that learner is to vote.
    Promote {
        /// The replica.
        replica: ReplicaId,
    },
    /// If this node leads: that replica is no longer to be a member.
    Remove {
        /// The replica.
        replica: ReplicaId,
        /// With another number of voters than that the order is outdated: one that was removed since may have been the last that
        /// could be done without.
        voters: u8,
    },
    /// If this node leads: that replica is to lead.
    Lead {
        /// The replica.
        to: ReplicaId,
    },
    /// If this node leads, and only of shard 0: the map is to change. Answered by
    /// [`ControlInput::ChangeDone`](super::ControlInput::ChangeDone).
    Change {
        /// Comes back with the answer.
        ticket: Ticket,
        /// The change.
        change: Change,
    },
    /// That node is said to lead, or nobody is.
    Hint {
        /// The node.
        leader: Option<NodeId>,
    },
    /// A replica reports this term, which has a leader, and this commit index.
    Progress(u64, u64),
    /// Whether the leader reports a script that has run for longer than `busy-reply-threshold`.
    Busy(bool),
    /// The nodes that have replicas, as far as the map knows: one of them can tell who leads.
    Placed(Vec<NodeId>),
    /// The slow nodes, and while there are any, those that are drained or have a full disk.
    Slow(meta::SlowNodes, Vec<NodeId>),
    /// An operator is making this node the leader although it is slow. It stays so unless it gets worse.
    KeepLeading,
    /// All nodes support this format: new entries use it.
    Format(Format),
    /// If this node leads: the replicas compute digests of their state.
    Check(CheckRequest),
    /// The state of this replica differs from the majority's: it stops serving.
    Quarantine(ReplicaId),
    /// If the replica here has damaged values and does not lead: it stops serving.
    Retire,
    /// See [`shard::Shard::note_durable_quarantine`].
    Held(ReplicaId, u64),
    /// These replicas were quarantined before the damaged one here: it serves again if no other voter is left.
    Reinstate(Vec<ReplicaId>),
    /// The shard is to regain its quorum with these replicas.
    Recover(Survivors),
}

/// How a cluster is doing, as a node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterState {
    /// This node has no cluster, or its shards wait for the other nodes.
    Forming,
    /// Each shard has a leader and as many live voters as there should be.
    Ok,
    /// Each shard has a leader, but some voter is missing, replicas differ, a disk is full, a node is sick, or another cluster is in
    /// conflict with this one.
    Degraded,
    /// Some shard has no leader that this node knows of.
    NoQuorum,
}

/// One word, as `INFO` and `piccolo status` show it.
impl fmt::Display for ClusterState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterState::Forming => "forming",
            ClusterState::Ok => "ok",
            ClusterState::Degraded => "degraded",
            ClusterState::NoQuorum => "no_quorum",
        })
    }
}
