//! What a node decides, without clock, socket, thread or chance of its own: the turns that its shards
//! take, the way to the leaders of others, founding, joining, balancing, snapshots on their way.

mod control;
mod lease;
mod memory;
mod replication;
mod snapshot_policy;
pub mod startup;
pub mod transfer;
mod turn;
pub mod wire;

pub use control::{
    Action, AdminCommand, ClusterSide, ClusterState, Control, ControlConfig, ControlInput,
    HostState, HostView, PeerInfo, RestoreError, Restored, ShardOrder,
};
pub use lease::{Lease, ReadView};
pub use memory::NodeMemory;
pub use replication::{Copies, Position, Tally};
pub use snapshot_policy::{ReplayCost, SnapshotPolicy};
pub use turn::{FromPeer, Inputs, Leave, LogNumber, Order, Outputs, Outside, Turn, TurnConfig};
