//! One node's I/O runtime: the threads, files and clocks that drive its shards.
//!
//! Owns what lies between sessions and shards: routing, the requests that queue for a shard, the
//! turns that each core takes, the log's threads, snapshots, recovery, founding, and what a node
//! knows of the others. It decides through the sans-IO crates (`shard`, `keyspace`, `commands`) and
//! drives them with threads, clocks and files.
//!
//! How the threads share a node:
//! - Each core is a thread with a single-threaded runtime and a [`Core`]. Sessions live on one core.
//! - A read runs on the session's own core under the shard's keyspace lock.
//! - A write queues at the shard. The first core to come by takes the turn: it proposes all that
//!   queued up as one entry, hands its records to the log, applies what is committed and hands out
//!   the responses, those of other cores through their mailboxes, one wake-up each.
//! - With `fsync = always` one thread writes and syncs the log and tells the cores. Another does
//!   what would keep a core waiting: it prepares segments, drops flushed tables. A third makes
//!   snapshots.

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
pub use coordinator::archive::read as archive_reader;
pub use core::Core;
pub use host::archive::run_archiver;
pub use host::capture::{CAPTURES_MAX, CapturedShard};
pub use host::resize::run_resizes;
pub use host::{recover_transactions, repair_libraries};
pub use memory::RELEASES_MEDIUM;
pub use memory::defrag::{DefragSettings, DefragStats, Defragmenter};
pub use memory::huge_pages::suspend_huge_pages;
pub use memory::limit::{MemoryLimit, small_address_space};
pub use memory::purge::Purges;
pub use meta::{ClusterKey, ClusterMap, Founder, TierStatus};
pub use metrics::{CrossShardStats, Histogram, METRICS, Metrics, SerialTimes};
pub use node::startup::{Dirs, OpenError as DataError};
pub use node::tiering::{self, Stats as TieringStats};
pub use node::transfer::Settings as TransferSettings;
pub use node::wire::{Heard, Topics};
pub use node::{AdminCommand, AuditClass, ClusterState, ControlConfig, Fsync, Order};
pub use node::{ClusterView, Copies, Resource, SnapshotFailure, data_limit_bytes};
pub use scratch::Scratch;
pub use shard::{Commands, Refusal, Response};
pub use snapshots::saves::SaveStatus;
pub use startup::{OpenError, Opened};
pub use steering::{Helm, Steering, SteeringError};
pub use stopped::{Choice, Owners, StoppedCluster, StoppedError, read_set_aside};
pub use store::{Config, ReadGuard, Store};

/// The newest formats that this version reads, as nodes tell each other: one number for all that replicas must
/// understand alike. The map of the cluster has those that are in use.
pub const FORMATS: u32 = base::Format::LATEST.number() as u32;
pub use meta::{RuleChange, Workload};
