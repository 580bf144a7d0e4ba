//! Continuous backup: archives snapshots and log entries, and restores shards from them (docs/adr/0042-continuous-backup.md).
//!
//! A *base* is an archived snapshot of a shard. A *point* is a restorable state: one log position per shard, taken from a *cut*, which
//! shows all shards at one moment.
//!
//! - [`mod@format`]: the names and contents of the objects.
//! - `archiver`: the leader of shard 0 takes a cut periodically, has replicas upload their logs up to it, and stores a point.
//! - `upload`: the replicas' side of those uploads.
//! - `retention`: deletes old points.
//! - [`read`]: finds points, and replays shards up to them.

mod archiver;
pub mod format;
mod prefetch;
pub mod read;
mod retention;
mod upload;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::ShardId;
use keyspace::LogPosition;
use node::{ArchiveStatus, LogError, StoredEntry};
use thiserror::Error;

use crate::durability::capture::Files;
pub use archiver::run;
pub(crate) use upload::serve;

/// Why an archive cannot be written or read.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ArchiveError {
    /// The store or a node has failed, or refused the request. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// An object that is needed does not exist.
    #[error("the object {0} is missing")]
    Missing(String),
    /// The name of an object, and why its content cannot be used.
    #[error("cannot read the object {0}: {1}")]
    Unreadable(String, String),
}

/// The result of most functions of this module.
pub type Result<T, E = ArchiveError> = std::result::Result<T, E>;

/// A store of objects whose names are paths. It compresses, encrypts and checks their content. A request that makes no progress must fail.
pub trait Objects {
    /// Fetches an object. The request may begin before the future is polled.
    fn get(&self, name: String) -> impl Future<Output = Result<Vec<u8>>>;
    /// Stores an object atomically and durably.
    fn put(&self, name: String, content: Vec<u8>) -> impl Future<Output = Result<()>>;
    /// The last parts of the names of the objects and directories in a directory, in ascending order.
    fn list(&self, directory: String) -> impl Future<Output = Result<Vec<String>>>;
    /// Deletes all objects below a directory.
    fn delete_all(&self, directory: String) -> impl Future<Output = Result<()>>;
}

/// The node services that the archive needs.
pub trait ArchiveHost: Files {
    /// The object store's type.
    type Objects: Objects;

    /// The archive, if the node is configured with one.
    fn archive(&self) -> Option<&Archive<Self::Objects>>;
    /// Runs [`node::read_committed`].
    fn read_log(
        &self,
        shard: ShardId,
        after: LogPosition,
        last: LogPosition,
        bytes: usize,
    ) -> impl Future<Output = Result<Vec<StoredEntry>, LogError>>;
    /// Keeps the shard's log after this index from being compacted ([`node::Order::KeepLog`]).
    fn keep_log(&self, shard: ShardId, after: u64);
    /// Publishes the archive's state in the node's status.
    fn show_archive(&self, status: ArchiveStatus);
}

/// The times and sizes of archiving.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The time between two points.
    pub interval: Duration,
    /// The objects of this much time share a directory, and are deleted together.
    pub period: Duration,
    /// The number of complete periods whose points are kept.
    pub periods_kept: usize,
    /// A shard gets a new base at this age, or once the log after its base is larger than both that base and `base_log_bytes`.
    pub base_age: Duration,
    /// The least log size that triggers a new base before `base_age`.
    pub base_log_bytes: u64,
    /// An object is closed once it reaches this size.
    pub object_bytes: usize,
}

impl Schedule {
    const DEFAULT_INTERVAL: Duration = Duration::from_secs(5);

    /// The interval, capped at its default. Retry and polling delays are multiples of it.
    fn pace(&self) -> Duration {
        self.interval.min(Schedule::DEFAULT_INTERVAL)
    }

    /// The production schedule, which retains points for `hours`.
    pub fn keeping(hours: u32, interval: Duration) -> Schedule {
        const HOUR: Duration = Duration::from_secs(3600);
        Schedule {
            interval,
            period: HOUR,
            periods_kept: hours as usize,
            base_age: 24 * HOUR,
            base_log_bytes: 64 << 20,
            object_bytes: 4 << 20,
        }
    }
}

/// A node's connection to the archive, with its upload state.
pub struct Archive<O> {
    /// The store.
    pub objects: O,
    /// Identifies the store in the status and in errors.
    url: String,
    schedule: Schedule,
    /// The archive's random id ([`format::Owner::id`]), as this node last found it in its store. It is cached so that not every call from
    /// the archiver has to fetch it.
    seen_id: AtomicU64,
    /// A node of this cluster has verified that no clone of the cluster, such as one started from copied disks, writes to this archive.
    /// Nodes pass the flag on to each other, and never persist it.
    is_sole_writer: AtomicBool,
    /// The archiver's last report, and its arrival time.
    last_report: Mutex<Option<(Duration, upload::Report)>>,
    /// Counts the running uploads of logs and snapshots: each holds a clone of this `Arc`.
    uploads: Arc<()>,
    /// For each shard whose last log upload failed partway, the objects that were stored.
    partial_uploads: Mutex<BTreeMap<ShardId, upload::PartialUpload>>,
}

impl<O> Archive<O> {
    /// Creates the state, without contacting the store.
    pub fn new(objects: O, url: String, schedule: Schedule) -> Archive<O> {
        Archive {
            objects,
            url,
            schedule,
            seen_id: AtomicU64::new(0),
            is_sole_writer: AtomicBool::new(false),
            last_report: Mutex::default(),
            uploads: Arc::default(),
            partial_uploads: Mutex::default(),
        }
    }

    /// The time between two points.
    pub(crate) fn interval(&self) -> Duration {
        self.schedule.interval
    }
}
