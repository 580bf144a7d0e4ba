//! One node's I/O runtime: the threads, files and clocks that drive its shards.
//!
//! This crate owns everything between sessions and shards: the request queues, the threads that run turns, the log's threads, snapshots,
//! recovery, bootstrap, and the connections to other nodes. The decisions are made by crates without I/O (`node`, `shard`, `keyspace`,
//! `engine`). A *turn* is one batch of a shard's work: step Raft, propose, apply, reply.
//!
//! The threads of a node:
//! - Each *core* is a thread with a single-threaded async runtime and a [`Core`]. A session stays on one core.
//! - A read runs on the session's own core, under the shard's keyspace lock.
//! - A write is queued at its shard. The first core to lock the shard runs its turn: it proposes all queued writes as one entry, passes
//!   the records to the log, applies the committed entries, and delivers the responses. Those for other cores go through their mailboxes,
//!   with one wake-up per core.
//! - With `fsync = always`, one thread writes and syncs the log, and wakes the cores. A second thread does slow chores, such as preparing
//!   log segments and dropping flushed tables. A third takes snapshots.

mod cell;
mod clock;
mod core;
mod driver;
mod host;
mod log;
mod memory;
mod metrics;
mod notices;
mod scratch;
mod snapshots;
mod startup;
mod steering;
mod stopped;
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod traffic;

pub use cell::ShardStatus;
pub use cell::shared_keyspace::{KeyspaceGuard, KeyspaceMetrics};
pub use clock::{SystemClock, ticks};
pub use cluster_map::{ClusterKey, ClusterMap, Founder, TierStatus};
pub use coordinator::archive::read as archive_reader;
pub use core::Core;
pub use host::archive::run_archiver;
pub use host::capture::{CAPTURES_MAX, CapturedShard};
pub use host::resize::run_resizes;
pub use host::{recover_transactions, repair_libraries};
pub use memory::RELEASES_MEDIUM;
pub use memory::defrag::{DefragSettings, DefragStats, Defragmenter};
pub use memory::huge_pages::suspend_huge_pages;
pub use memory::limit::{MemoryLimit, SystemMemory, small_address_space};
pub use memory::purge::Purges;
pub use metrics::{CrossShardStats, Histogram, METRICS, Metrics, SerialTimes};
pub use node::startup::{Dirs, OpenError as DataError};
pub use node::tiering::{self, Stats as TieringStats};
pub use node::transfer::Settings as TransferSettings;
pub use node::wire::{EventRef, Topics};
pub use node::{AdminCommand, AuditClass, ClusterState, ControlConfig, Fsync, Order};
pub use node::{ClusterView, Copies, Resource, SnapshotFailure, data_limit_bytes};
pub use scratch::Scratch;
pub use shard::{Commands, Refusal, Response};
pub use snapshots::saves::SaveStatus;
pub use startup::{OpenError, Opened};
pub use steering::{Helm, Steering, SteeringError};
pub use stopped::{Choice, Owners, StoppedCluster, StoppedError, read_set_aside};
pub use store::{Config, ReadGuard, Store};

/// The newest format that this version supports, as it is announced to other nodes. One number covers everything that replicas must
/// interpret identically. The cluster map holds the format that is in use.
pub const FORMATS: u32 = base::Format::LATEST.number() as u32;
pub use cluster_map::{RuleChange, Workload};
