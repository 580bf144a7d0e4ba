//! What a node decides, without clock, socket, thread or chance of its own: the turns that its shards
//! take, the way to the leaders of others, founding, joining, balancing, snapshots on their way.

mod archive;
mod calls;
mod control;
pub mod dispatch;
mod eraser;
mod interest;
mod lease;
mod log;
mod memory;
#[cfg(test)]
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
mod plain_file;
mod replication;
mod settings;
mod slots;
mod snapshot_policy;
mod snapshotter;
pub mod startup;
mod supervisor;
pub mod tiering;
pub mod transfer;
mod turn;
mod watchdog;
pub mod wire;

pub use archive::{ArchiveStatus, read_committed};
pub use calls::Calls;
pub use control::{
    Action, AdminCommand, AuditClass, ClockLimits, ClusterSide, ClusterState, Control,
    ControlConfig, ControlInput, HostState, HostView, PeerInfo, RestoreError, Restored, ShardOrder,
    TaskOutcome, Vitals,
};
pub use eraser::{EraseError, EraseStep, Eraser, Obstacle};
pub use interest::{Interest, SharedInterest};
pub use lease::{Lease, ReadView};
pub use log::{DiskDelay, Fsync, LogCursor, LogLimits, LogStep, LogSync, NodeLog, Woken};
pub use memory::tiers::spill_target_bytes;
pub use memory::{NodeMemory, data_limit_bytes};
pub use meta::{Resource, SlowNodes, Slowness, Task as ResizeTask, Work as ResizeWork};
pub use plain_file::PlainFile;
pub use replication::{Copies, Position, Tally};
pub use settings::KnownSettings;
pub use shard::LogError;
pub use slots::KnownSlots;
pub use snapshot_policy::{ReplayCost, SnapshotPolicy};
pub use snapshotter::{SnapshotFailure, SnapshotStep, Snapshotter};
pub use supervisor::{ClusterView, Io, Supervisor, SupervisorError};
pub use turn::{
    BusyThreshold, FromPeer, Inputs, Leave, LogNumber, Order, Outputs, Outside, Turn, TurnConfig,
};
pub use wal::StoredEntry;
pub use watchdog::{CoreState, Watchdog};
