//! Continuous backup: archives snapshots and log entries, and restores shards from them (docs/adr/0042-continuous-backup.md).
//!
//! - [`mod@format`]: the names and contents of the objects.
//! - `archiver`: the leader of shard 0 takes a cut at regular times, has replicas upload their logs up to it, and stores a *point*.
//! - `upload`: the calls that a replica answers for it. `retention`: what is deleted.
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

use base::{ClusterId, Format, ShardId};
use keyspace::LogPosition;
use node::{ArchiveStatus, LogError, StoredEntry};
use thiserror::Error;

use crate::capture::Files;
pub use archiver::run;
pub(crate) use upload::serve;

/// Why an archive cannot be written or read.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ArchiveError {
    /// The store or a node has failed, or refuses. Another attempt may succeed.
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

/// What the archive needs of a node.
pub trait ArchiveHost: Files {
    /// The kind of its store.
    type Objects: Objects;

    /// `None` unless the node is configured with one.
    fn archive(&self) -> Option<&Archive<Self::Objects>>;
    /// The node's cluster and the format in use, once it has joined.
    fn cluster(&self) -> Option<(ClusterId, Format)>;
    /// Runs [`node::read_committed`].
    fn read_log(
        &self,
        shard: ShardId,
        after: LogPosition,
        last: LogPosition,
        bytes: usize,
    ) -> impl Future<Output = Result<Vec<StoredEntry>, LogError>>;
    /// Gives [`node::Order::KeepLog`].
    fn keep_log(&self, shard: ShardId, after: u64);
    /// Has the node's status show this.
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
    /// A shard gets a new base at this age, or once its log outweighs both the old base and `base_log_bytes`.
    pub base_age: Duration,
    /// See `base_age`.
    pub base_log_bytes: u64,
    /// An object takes no further entry or chunk at this size.
    pub object_bytes: usize,
}

impl Schedule {
    const DEFAULT_INTERVAL: Duration = Duration::from_secs(5);

    /// The unit of the waits that a long interval must not extend.
    fn pace(&self) -> Duration {
        self.interval.min(Schedule::DEFAULT_INTERVAL)
    }

    /// That of a real node.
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

/// A node's end of the archive.
pub struct Archive<O> {
    /// The store.
    pub objects: O,
    /// Names it in the status.
    url: String,
    schedule: Schedule,
    /// The last [`format::Owner::id`] that this node has found in its store.
    seen_id: AtomicU64,
    /// A node of this cluster has seen that no copy of the cluster writes here. Nodes pass it on, and none stores it.
    is_sole_writer: AtomicBool,
    /// The archiver's last report, and when it came.
    heard: Mutex<Option<(Duration, upload::Report)>>,
    /// Each running upload of a log or snapshot holds a clone.
    uploads: Arc<()>,
    /// What the last upload of each shard's log has stored, if one of its objects failed.
    stranded: Mutex<BTreeMap<ShardId, upload::Stranded>>,
}

impl<O> Archive<O> {
    /// Makes no request.
    pub fn new(objects: O, url: String, schedule: Schedule) -> Archive<O> {
        Archive {
            objects,
            url,
            schedule,
            seen_id: AtomicU64::new(0),
            is_sole_writer: AtomicBool::new(false),
            heard: Mutex::default(),
            uploads: Arc::default(),
            stranded: Mutex::default(),
        }
    }

    /// The time between two points.
    pub(crate) fn interval(&self) -> Duration {
        self.schedule.interval
    }
}
