//! How a node gets its data: by bootstrapping a cluster, by joining one, or by recovering its data directory.
//!
//! The code is generic over the disk, so that real and simulated nodes start in the same way.
//!
//! Invariants:
//! - [`found`] and [`join`] create a log, so that a lost log can be distinguished from one that never existed. The node's identity, with
//!   its cluster id, is stored after them; a start without that identity runs them again.
//! - [`recover`] restores a replica if and only if the log or a snapshot file mentions it and no [`wal::Body::Forget`] record removes it.
//!   A replica that was created but never received a snapshot comes back empty, with the votes that it cast.
//! - A node has at most one replica of a shard. Replica ids ascend, and a replica is created only after its predecessor was removed. So if
//!   there are files or records of several replicas, all but the last are leftovers.
//! - Leftovers are removed only after everything else has been read and validated.

mod error;
mod fit;
mod found;
mod recover;
mod shards;
mod stopped;
mod unclean;

use std::path::{Path, PathBuf};

pub use error::OpenError;
pub use found::{found, join};
pub use recover::{Progress, Recovered, RecoveredReplica, recover};
pub use stopped::{StoppedNode, StoredReplica, read_snapshot};

/// The directories of a node's log, snapshots and cold values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dirs {
    /// The directory of the log.
    pub log: PathBuf,
    /// The directory of the snapshots.
    pub snapshots: PathBuf,
    /// The directory of the value segments.
    pub values: PathBuf,
}

impl Dirs {
    /// The standard layout of a data directory, as in [`wal::DataDir`].
    pub fn of(data_dir: &Path) -> Dirs {
        Dirs {
            log: data_dir.join("log"),
            snapshots: data_dir.join("snapshots"),
            values: data_dir.join(wal::VALUES),
        }
    }
}
