//! Changes to the map: what they are, how they stand in the log, and what comes of them.

use base::field::Fields;
use base::layout::{Appended, Decoded, Layout, List, OrZero, Versioned, WithVersion};
use base::{Incarnation, NodeId, ReplicaId, ShardId, layout, tagged};
use thiserror::Error;

use crate::{
    ClusterKey, ClusterMap, Founder, NODES_MAX, NodeState, REMOVED_MAX, REPLICAS_MAX, ResizeChange,
    Role,
};

/// A change to the map. It is proposed to shard 0 and applied with
/// [`ClusterMap::apply`](crate::ClusterMap::apply) once it is committed.
///
/// An unknown kind cannot be passed over, as maps would differ: it is an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A step of a resize.
    Resize {
        /// The [`Resizing::version`](crate::Resizing::version) that it was made for. It has no effect on another.
        version: u64,
        /// The step.
        change: ResizeChange,
    },
    /// A node joins, or comes back: then what it says of itself replaces what the map has. Its incarnation must not be below
    /// the map's, and its lineage must include what the map has noted.
    Join(Founder),
    /// A node is to be used for something else.
    SetState {
        /// The node.
        node: NodeId,
        /// What for.
        state: NodeState,
    },
    /// A node without placements goes, for ever.
    Remove {
        /// The node.
        node: NodeId,
    },
    /// A node gets a replica of a shard, as a learner. Answered with [`Outcome::Allocated`].
    Allocate {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: NodeId,
    },
    /// A replica has a role in its shard.
    Place {
        /// The shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
        /// The role.
        role: Role,
    },
    /// A replica is no longer part of its shard.
    Unplace {
        /// The shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Shards should have another number of voters. Needs format 2.
    SetReplicas {
        /// The replication factor.
        replicas: u32,
    },
    /// Nodes are lost for good: they are removed with their placements. Needs format 3, and in format 4 begins a [survey](crate::Work::Survey).
    Recover {
        /// The nodes.
        lost: Vec<NodeId>,
        /// The newest map of the survivors. It first replaces an older one, whose shard has lost the end of its log.
        newest: Box<ClusterMap>,
    },
    /// An upgraded cluster gets its key, if it [lacks one](ClusterMap::lacks_key). Needs format 5.
    SetKey(ClusterKey),
}

impl Versioned for Change {
    const VERSION: (u16, u16) = (1, 0);
    const WHAT: &str = "change to the cluster map";
}

tagged!(Change, Change::WHAT, {
    1 => Join(founder),
    2 => SetState { node, state },
    3 => Remove { node },
    4 => Allocate { shard, node },
    5 => Place { shard, replica, role },
    6 => Unplace { shard, replica },
    7 => SetReplicas { replicas },
    15 => Resize { version, change },
    16 => Recover { lost: List, newest: Boxed },
    17 => SetKey(key),
}, records: _);

struct Boxed;

impl Layout<'_, Box<ClusterMap>> for Boxed {
    fn put(map: &Box<ClusterMap>, out: &mut Vec<u8>) {
        WithVersion::put(&**map, out);
    }

    fn read(fields: &mut Fields<'_>, name: &'static str) -> Decoded<Box<ClusterMap>> {
        WithVersion::read(fields, name).map(Box::new)
    }
}

// Format 1 nodes neither write nor read the zone.
layout!(Founder { node, incarnation, lineage, name, address, redis, version, formats, zone: Appended<OrZero> });

/// What came of a change that was not rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The map is as the change wants it.
    Done,
    /// A replica was allocated.
    Allocated(ReplicaId),
}

/// Why a change did not come about; the map is as before. The text is for people.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Rejected {
    /// A step of a resize does not fit the map.
    #[error("a step of the resize no longer fits the cluster map; no action is needed")]
    InvalidResize,
    /// No such node.
    #[error("node {0} does not belong to the cluster; `piccolo status` lists the members")]
    UnknownNode(NodeId),
    /// The node belonged to the cluster once.
    #[error(
        "node {0} was removed from the cluster and cannot rejoin; to reuse the machine, start it with an empty \
         data directory"
    )]
    WasRemoved(NodeId),
    /// The node has started again since with another copy of its disk.
    #[error(
        "node {node} has incarnation {}, but it was already seen with incarnation {}: its data directory is an \
         old copy; move it aside, and start the node with an empty data directory",
        found.0, known.0
    )]
    OldIncarnation {
        /// The node.
        node: NodeId,
        /// What it came with.
        found: Incarnation,
        /// What the map has.
        known: Incarnation,
    },
    /// The node has started from a copy of its disk that was made before the map noted a later state of it.
    #[error(
        "node {0} lacks state that the cluster recorded for it: its data directory is an old copy; move it aside, \
         and start the node with an empty data directory"
    )]
    OldCopy(NodeId),
    /// The node does not understand what the others write.
    #[error(
        "node {node} supports formats up to {found}, but the cluster uses format {used}: start a newer version of \
         Piccolo on it"
    )]
    OldFormats {
        /// The node.
        node: NodeId,
        /// The newest that it reads.
        found: u32,
        /// Those in use.
        used: u32,
    },
    /// What a node says of itself cannot be shown.
    #[error("the {field} of node {node} is too long or not printable; correct its configuration")]
    Unprintable {
        /// The node.
        node: NodeId,
        /// Which text.
        field: &'static str,
    },
    /// There are as many nodes as there may be.
    #[error("the cluster has the maximum of {NODES_MAX} nodes; remove one first")]
    TooManyNodes,
    /// As many nodes were removed as can be remembered.
    #[error(
        "the limit of {REMOVED_MAX} removed nodes is reached; leave the node in the cluster, drained"
    )]
    TooManyRemoved,
    /// Without this node there would be none that may have replicas.
    #[error(
        "node {0} is the last one that can hold replicas, so it cannot be removed; add another node first"
    )]
    LastNode(NodeId),
    /// The node still has replicas.
    #[error(
        "node {node} still has replicas of {shards} shards; `piccolo node remove` moves them first"
    )]
    HasReplicas {
        /// The node.
        node: NodeId,
        /// Of how many shards.
        shards: usize,
    },
    /// The cluster has no such shard.
    #[error("there is no shard {}; the shards are 0 to {}", shard.0, shards - 1)]
    UnknownShard {
        /// The shard.
        shard: ShardId,
        /// How many there are.
        shards: u32,
    },
    /// The shard has no such replica.
    #[error("shard {} has no replica {}; the change is obsolete and no action is needed", shard.0, replica.0)]
    UnknownReplica {
        /// The shard.
        shard: ShardId,
        /// The replica.
        replica: ReplicaId,
    },
    /// One replica of a shard on a node is all there can be.
    #[error("shard {} already has replica {} on node {node}; use that one or remove it first", shard.0, replica.0)]
    AlreadyThere {
        /// The shard.
        shard: ShardId,
        /// The node.
        node: NodeId,
        /// The replica that it has.
        replica: ReplicaId,
    },
    /// The node may not get replicas.
    #[error(
        "node {0} is draining or leaving and accepts no replicas; undrain it or choose another node"
    )]
    NotMember(NodeId),
    /// The replication factor is even, or too high.
    #[error("invalid replication factor {0}: expected an odd number from 1 to {REPLICAS_MAX}")]
    InvalidReplicas(u32),
    /// Format 1 nodes cannot apply the change.
    #[error("changing the replication factor needs format 2; upgrade all nodes first")]
    ReplicasNeedFormat2,
}
