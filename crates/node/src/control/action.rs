//! The outputs of `Control`.

use std::fmt;

use base::{ClusterId, Format, Incarnation, Lineage, NodeId, ReplicaId, ShardId};
use cluster_map::{Change, ClusterMap};
use shard::{CheckRequest, SnapshotMeta, Survivors, Ticket};

/// An action for the driver. The driver must complete each action before the next: later ones rely on earlier writes being durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Persist this bootstrap proposal, replacing any earlier one. The next start passes it as
    /// [`Restored::founding`](super::Restored::founding).
    PersistFounding(Vec<u8>),
    /// The bootstrap is complete. Create this node's replicas from the map, then persist the cluster id, then start the replicas.
    Found {
        /// The first map of the cluster.
        map: ClusterMap,
    },
    /// This node has joined a cluster: persist the cluster id. The node has no replicas yet.
    Joined {
        /// The id to persist.
        cluster: ClusterId,
        /// The map that admitted this node.
        map: ClusterMap,
    },
    /// Store this map, best effort. The next start passes it as [`Restored::map`](super::Restored::map).
    KeepMap(ClusterMap),
    /// Put these settings in force. [`Action::KeepMap`] follows, but may be batched with later changes.
    Settings(keyspace::Settings),
    /// Announce to the peers that this node belongs to this cluster.
    SetCluster(ClusterId),
    /// Send a control message to a peer. Delivery is not guaranteed.
    Send {
        /// The receiver.
        to: NodeId,
        /// The encoded message, which the peer gets as [`ControlInput::Message`](super::ControlInput::Message).
        bytes: Vec<u8>,
    },
    /// Keep dialling this member at this address.
    Dial {
        /// The member.
        node: NodeId,
        /// As `host:port`.
        address: String,
    },
    /// The map has recorded this start of a member. Refuse the member if it runs on an older state of its data directory.
    Know {
        /// The member.
        node: NodeId,
        /// The member's start count.
        incarnation: Incarnation,
        /// The member's *mark*: a random number in its data directory, which is replaced at the next start once the map has recorded it. So
        /// a copy of the directory from before this mark was drawn lacks it (see [`Lineage`]).
        mark: u64,
    },
    /// Stop dialling this node, which is no longer a member.
    Forget(NodeId),
    /// The map has recorded the mark of this node's data directory. Persist that fact, best effort.
    KeepLineage(Lineage),
    /// Start the replicas, which have waited for the check against an old copy of the data directory.
    StartShards,
    /// The reason why this node has no cluster yet, or why its shards do not serve yet. It is shown to clients and logged.
    Forming(String),
    /// The cluster state has changed.
    State(ClusterState),
    /// This node holds the replicas that the cluster needs of it. Emitted once per start.
    Ready,
    /// The smallest number of voters of any shard, as last reported to this node.
    Voters(usize),
    /// Sync the log even if it is idle, to get a fresh measurement of the disk's latency.
    ProbeDisk,
    /// An order for one shard on this node.
    Shard {
        /// The shard that gets the order.
        shard: ShardId,
        /// The order to deliver.
        order: ShardOrder,
    },
    /// The answer to [`ControlInput::Admin`](super::ControlInput::Admin).
    AdminReply {
        /// The ticket of the request.
        ticket: Ticket,
        /// The JSON answer, or an error that begins with a code such as `ERR`.
        answer: Result<String, String>,
    },
    /// Persist this reason, which bars every later start from serving this data. [`Action::Stop`] follows.
    Bar(String),
    /// Stop the node for this reason. Control ignores all further input.
    Stop(String),
    /// Write a line to the node's log.
    Log {
        /// Whether the level is warning rather than info.
        warning: bool,
        /// The message for operators.
        text: String,
    },
}

/// An order from control to one shard on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardOrder {
    /// Create this replica, empty. The order may be repeated for a replica that exists.
    Create {
        /// A replica id that has never been used.
        replica: ReplicaId,
    },
    /// Create an initial voter of a shard that a resize adds. The order may be repeated for a replica that exists.
    Found {
        /// The voter.
        replica: ReplicaId,
        /// The initial state.
        meta: Box<SnapshotMeta>,
    },
    /// The cluster has this many shards now.
    Shards(u32),
    /// Compare the log of this replica, which is about to be destroyed, with the indexes at which each term starts in its leader's log.
    /// That reveals whether the replica has committed entries that the leader has lost.
    Compare(ReplicaId, cluster_map::TermStarts),
    /// Destroy this replica. The order may be repeated for a replica that is gone.
    Destroy {
        /// The replica to destroy.
        replica: ReplicaId,
    },
    /// If this node leads the shard, add the replica as a learner.
    AddLearner {
        /// The new learner.
        replica: ReplicaId,
        /// The node that holds the learner.
        node: NodeId,
    },
    /// If this node leads the shard, promote the learner to a voter.
    Promote {
        /// The learner to promote.
        replica: ReplicaId,
    },
    /// If this node leads the shard, remove the replica from the membership.
    Remove {
        /// The replica to remove.
        replica: ReplicaId,
        /// The number of voters that the plan assumed. With any other number the order is stale: another removal may have left no voter to
        /// spare.
        voters: u8,
    },
    /// If this node leads the shard, transfer the leadership.
    Lead {
        /// The replica that is to become the leader.
        to: ReplicaId,
    },
    /// If this node leads shard 0, propose a change of the map. Answered by [`ControlInput::ChangeDone`](super::ControlInput::ChangeDone).
    Change {
        /// Identifies the order in the answer.
        ticket: Ticket,
        /// The change to propose.
        change: Change,
    },
    /// The shard's leader according to the statuses has changed.
    Hint {
        /// The leader's node, if one is known.
        leader: Option<NodeId>,
    },
    /// Some replica of the shard reports this term, which has a leader, and this commit index. The local replica compares its applied index
    /// with that, to notice when it has stalled.
    Progress(u64, u64),
    /// Whether the leader reports a script that has run for longer than `busy-reply-threshold`.
    Busy(bool),
    /// The nodes that hold replicas according to the map. Any of them can be asked for the leader.
    Placed(Vec<NodeId>),
    /// The slow nodes. If there are any, the second field lists the nodes that should not take over as leaders, because they are being
    /// drained or have a full disk.
    Slow(cluster_map::SlowNodes, Vec<NodeId>),
    /// An operator is making this node the leader although it is slow. It keeps the leadership unless it gets worse.
    KeepLeading,
    /// All nodes support this format: new entries use it.
    Format(Format),
    /// Whether a running member of a release before 0.4.0 keeps the format from rising. Requests then come only from nodes of 0.4.0,
    /// which serve in the old format, so they must not wait for the new one.
    OldMember(bool),
    /// If this node leads the shard, start a consistency check, in which the replicas compute digests of their state.
    Check(CheckRequest),
    /// The state of this replica differs from the majority's: it stops serving.
    Quarantine(ReplicaId),
    /// Quarantine the local replica if it has damaged values and does not lead.
    Retire,
    /// This replica has found corrupt values on its disk, and was quarantined. That fact is now stored, so the replica stays quarantined
    /// after a restart. The number is the last log index that the replica applied correctly.
    Held(ReplicaId, u64),
    /// The local replica is quarantined for damaged values, and these replicas were quarantined before it, so it has the newest data. It
    /// serves again if no other voter is left.
    Reinstate(Vec<ReplicaId>),
    /// The shard has lost its majority for good (`piccolo recover`), and is to regain a quorum with these surviving replicas.
    Recover(Survivors),
}

/// The state of the cluster, as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterState {
    /// This node has no cluster, or its shards do not serve until they have heard from the other nodes.
    Forming,
    /// Each shard has a leader and its full number of live voters.
    Ok,
    /// Each shard has a leader, but some voter is missing, replicas differ, a disk is full, a node is too slow to serve, or another cluster
    /// is in conflict with this one.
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
