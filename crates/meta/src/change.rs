//! Changes to the map: what they are, how they stand in the log, and what comes of them.

use base::field::{
    self, DecodeError, Fields, put_lineage, put_record, put_text, put_u32, put_u64, put_value,
};
use base::{Incarnation, Lineage, NodeId, ReplicaId, ShardId};
use thiserror::Error;

use crate::zones::{put_zone, read_zone};
use crate::{Founder, NODES_MAX, NodeState, REMOVED_MAX, REPLICAS_MAX, ResizeChange, Role};

/// A change to the map. It is proposed to shard 0 and applied with
/// [`ClusterMap::apply`](crate::ClusterMap::apply) once it is committed.
///
/// # Layout
/// Version 1.0: kind u8 (from 1, in the order of the variants), then a record of the fields in their
/// order. An unknown kind cannot be passed over, as maps would differ: it is an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A step of a resize; kind 15.
    Resize {
        /// The [`Resizing::version`](crate::Resizing::version) that it was made for. It has no effect on another.
        version: u64,
        /// The step.
        change: ResizeChange,
    },
    /// A node joins, or comes back: then what it says of itself replaces what the map has.
    Join {
        /// The node.
        node: NodeId,
        /// Its incarnation; not below the one that the map has.
        incarnation: Incarnation,
        /// Of its data folder; what the map has noted must be of it.
        lineage: Lineage,
        /// Its name.
        name: String,
        /// Where other nodes reach it.
        address: String,
        /// Where clients reach it.
        redis: String,
        /// The version of Piccolo that it runs.
        version: String,
        /// The newest formats that it reads.
        formats: u32,
        /// Its zone, written as an empty text if it has none. Format 1 nodes neither write nor read it.
        zone: Option<String>,
    },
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
}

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
         old copy; start it with an empty data directory",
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
        "node {0} lacks state that the cluster recorded for it: its data directory is an old copy; start it with \
         an empty data directory"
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

const VERSION: (u16, u16) = (1, 0);
const WHAT: &str = "change to the cluster map";

impl Change {
    /// The change that lets a node join with what it says of itself.
    pub fn join(founder: Founder) -> Change {
        Change::Join {
            node: founder.node,
            incarnation: founder.incarnation,
            lineage: founder.lineage,
            name: founder.name,
            address: founder.address,
            redis: founder.redis,
            version: founder.version,
            formats: founder.formats,
            zone: founder.zone,
        }
    }

    /// Appends the encoded form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_value(out, VERSION, |out| {
            out.push(match self {
                Change::Resize { .. } => 15,
                Change::Join { .. } => 1,
                Change::SetState { .. } => 2,
                Change::Remove { .. } => 3,
                Change::Allocate { .. } => 4,
                Change::Place { .. } => 5,
                Change::Unplace { .. } => 6,
                Change::SetReplicas { .. } => 7,
            });
            put_record(out, |out| self.put(out));
        });
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Change::Resize { version, change } => {
                put_u64(out, *version);
                change.put(out);
            }
            Change::Join {
                node,
                incarnation,
                lineage,
                name,
                address,
                redis,
                version,
                formats,
                zone,
            } => {
                put_u64(out, node.0);
                put_u64(out, incarnation.0);
                put_lineage(out, lineage);
                for text in [name, address, redis, version] {
                    put_text(out, text);
                }
                put_u32(out, *formats);
                put_zone(out, zone.as_deref());
            }
            Change::SetState { node, state } => {
                put_u64(out, node.0);
                state.put(out);
            }
            Change::Remove { node } => put_u64(out, node.0),
            Change::Allocate { shard, node } => {
                put_u32(out, shard.0);
                put_u64(out, node.0);
            }
            Change::Place {
                shard,
                replica,
                role,
            } => {
                put_u32(out, shard.0);
                put_u64(out, replica.0);
                role.put(out);
            }
            Change::Unplace { shard, replica } => {
                put_u32(out, shard.0);
                put_u64(out, replica.0);
            }
            Change::SetReplicas { replicas } => put_u32(out, *replicas),
        }
    }

    /// Reads a change that is all of `bytes`.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: &[u8]) -> Result<Change, DecodeError> {
        field::whole(bytes, WHAT, Change::decode_front)
    }

    /// Reads a change from the front of `bytes`, and gives how many of them it has.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode_front(bytes: &[u8]) -> Result<(Change, usize), DecodeError> {
        let (mut fields, length) = Fields::of_value(bytes, VERSION.0, WHAT)?;
        let kind = fields.u8("kind of change")?;
        let change = Change::read(kind, &mut fields.record(WHAT)?)?;
        Ok((change, length))
    }

    fn read(kind: u8, fields: &mut Fields<'_>) -> Result<Change, DecodeError> {
        let node = |fields: &mut Fields<'_>| fields.id("node id").map(NodeId);
        let shard = |fields: &mut Fields<'_>| fields.u32("shard id").map(ShardId);
        let replica = |fields: &mut Fields<'_>| fields.id("replica id").map(ReplicaId);
        Ok(match kind {
            15 => Change::Resize {
                version: fields.u64("version of the resize")?,
                change: ResizeChange::read(fields)?,
            },
            1 => Change::Join {
                node: node(fields)?,
                incarnation: Incarnation(fields.u64("incarnation")?),
                lineage: fields.lineage()?,
                name: fields.text("name")?,
                address: fields.text("address")?,
                redis: fields.text("address for clients")?,
                version: fields.text("version")?,
                formats: fields.u32("formats")?,
                zone: read_zone(fields)?,
            },
            2 => Change::SetState {
                node: node(fields)?,
                state: NodeState::read(fields)?,
            },
            3 => Change::Remove {
                node: node(fields)?,
            },
            4 => Change::Allocate {
                shard: shard(fields)?,
                node: node(fields)?,
            },
            5 => Change::Place {
                shard: shard(fields)?,
                replica: replica(fields)?,
                role: Role::read(fields)?,
            },
            6 => Change::Unplace {
                shard: shard(fields)?,
                replica: replica(fields)?,
            },
            7 => Change::SetReplicas {
                replicas: fields.u32("replication factor")?,
            },
            found => return Err(DecodeError::Kind { what: WHAT, found }),
        })
    }
}
