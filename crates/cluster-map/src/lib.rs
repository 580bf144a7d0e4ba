//! What all nodes of a cluster agree on beside the data: who belongs to it, and where the replicas of
//! its shards are. Pure: values, changes to them, and what the balancer would do next.
//!
//! - [`ClusterMap`] is the map that shard 0 replicates, [`Change`] what may happen to it.
//! - [`Membership`] is what a shard itself says of its replicas; the map only hints at it.
//! - [`plan`] is the balancer.
//! - [`Resizing`] is the state of a change of the number of shards, and [`ClusterMap::plan_layout`] its planner.
//! - [`Rules`] say which key families stay together.
//! - [`NodeStatus`] is what nodes tell each other about once a second.

mod apply;
mod change;
mod cluster_map;
mod families;
mod map_encoding;
mod membership;
mod plan;
mod resize;
mod settings;
mod slowness;
mod status;
mod term_starts;
mod zones;

pub use base::field::DecodeError;
pub use change::{Change, Outcome, Rejected};
pub use cluster_map::{
    ClusterKey, ClusterMap, FindNodeError, Founder, NODES_MAX, NodeEntry, NodeState, Placement,
    REMOVED_MAX, REPLICAS_MAX, SHARDS_MAX, wanted_voters,
};
pub use families::{Choice, Rule, RuleChange, Rules, Workload, library_sign};
pub use membership::{Member, Membership, Role};
pub use plan::new_shards::place_new_shards;
pub use plan::{
    Move, Observed, ObservedShard, PlanConfig, Step, plan, shards_awaiting, shards_without_memory,
};
pub use resize::{
    AddedShard, Group, Layout, Next, Recoveries, Resize, ResizeChange, Resizing, SlotMove, Task,
    Wait, Work,
};
pub use settings::{Settings, SettingsSource};
pub use slowness::{Resource, SlowNodes, Slowness, slowness_rank};
pub use status::{
    DamageReport, ImportStatus, Indexing, LogEnd, NodeStatus, ReplicaDigest, ReplicaProgress,
    ReplicaStatus, ShardTiers, TierDisk, TierStatus, TierUsage,
};
pub use term_starts::TermStarts;
