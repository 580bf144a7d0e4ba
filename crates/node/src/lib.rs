//! The deterministic core of a node: it runs the turns of its shards, forwards requests to leaders, bootstraps and joins
//! clusters, balances replicas and transfers snapshots. It has no clock, socket, thread or source of randomness of its own.
//!
//! The modules are layers, from the top down. Each may import only those below it; `cargo xtask tidy` reads this table.
//!
//! | module | subject |
//! | --- | --- |
//! | `supervisor` | runs `control` and carries out its actions |
//! | `startup` | bootstrap, joining, and recovery from the data directory |
//! | `eraser` | removes deleted data from the disk on request |
//! | `snapshotter` | the task that takes snapshots |
//! | `transfer` | the task that sends and receives snapshots |
//! | `log_reader` | reads entries back from the log |
//! | `settings` | the newest cluster settings that this node knows |
//! | `dispatch` | the traits of a driver, and the routing of messages between the parts below |
//! | `control` | membership, placement, health, admin commands |
//! | `turn` | one shard on this node: admission, forwarding, blocked clients, events |
//! | `snapshot_policy` | when a snapshot is due |
//! | `plain_file` | a snapshot file with its cold values read in |
//! | `tiering` | the segment files of cold values: spilling, compaction, scrubbing |
//! | `snapshot` | writes and loads one snapshot |
//! | `log` | the log that all shards share: group commit and backpressure |
//! | `memory` | the node's memory limits, each shard's share, and when slow jobs may start |
//! | `interest` | the events that this node's clients listen to |
//! | `wire` | the messages between nodes, and their encoding |
//! | `archive` | the status of the continuous backup |
//! | `calls` | ids and deadlines of calls to other nodes |
//! | `lease` | the state that lets other threads read a shard locally |
//! | `replication` | counts the replicas that have a write, for `WAIT` |
//! | `slots` | the node's cache of the slot map |
//! | `watchdog` | detects threads that stall |

mod archive;
mod calls;
mod control;
pub mod dispatch;
mod eraser;
mod interest;
mod lease;
mod log;
mod log_reader;
mod memory;
#[cfg(test)]
#[path = "../../base/tests/pins/mod.rs"]
mod pins;
mod plain_file;
mod replication;
mod settings;
mod slots;
pub mod snapshot;
mod snapshot_policy;
mod snapshotter;
pub mod startup;
mod supervisor;
pub mod tiering;
pub mod transfer;
mod turn;
mod watchdog;
pub mod wire;

pub use archive::ArchiveStatus;
pub use calls::Calls;
pub use cluster_map::{Resource, SlowNodes, Slowness, Task as ResizeTask, Work as ResizeWork};
pub use control::{
    Action, AdminCommand, AuditClass, ClockLimits, ClusterSide, ClusterState, Control,
    ControlConfig, ControlInput, HostState, HostView, PeerInfo, RestoreError, Restored, ShardOrder,
    TaskOutcome, Vitals,
};
pub use eraser::{EraseError, EraseStep, Eraser, Obstacle};
pub use interest::{Interest, SharedInterest};
pub use lease::{Lease, ReadView};
pub use log::{
    DiskDelay, Fsync, LogCursor, LogLimits, LogNumber, LogStep, LogSync, NodeLog, UnsyncedMarker,
    Woken,
};
pub use log_reader::read_committed;
pub use memory::job_gate::JobGate;
pub use memory::process::{ProcessMonitor, ProcessUsage};
pub use memory::tiers::spill_target_bytes;
pub use memory::{NodeMemory, data_limit_bytes};
pub use plain_file::PlainFile;
pub use replication::{Copies, Position, Tally};
pub use settings::KnownSettings;
pub use shard::LogError;
pub use slots::KnownSlots;
pub use snapshot_policy::{ReplayCost, SnapshotPolicy};
pub use snapshotter::{SnapshotFailure, SnapshotStep, Snapshotter};
pub use supervisor::{ClusterView, Io, Supervisor, SupervisorError};
pub use turn::{
    BusyThreshold, Cancellation, Environment, Inputs, Order, Outputs, Turn, TurnConfig,
};
pub use wal::StoredEntry;
pub use watchdog::{CoreState, Watchdog};
pub use wire::FromPeer;
