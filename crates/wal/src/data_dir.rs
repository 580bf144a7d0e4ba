//! A node's data directory: its lock, its identity, and the paths of the log and the snapshots.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use crate::{Disk, Identity, KeptFile, RealDisk};

const LOCK: &str = "LOCK";
/// The word after the process id in the lock file of a process that is stopping.
const STOPPING: &str = "stopping";
/// The number of retries for a held lock, and the pause before each.
const LOOKS: u32 = 5;
const LOOK: Duration = Duration::from_millis(10);

/// A node's data directory, locked against a second process while this value lives. The kernel releases the lock when the process ends.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: File,
}

/// The state of the process that holds a data directory's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// No process holds the lock.
    Nobody,
    /// The process is running.
    Running,
    /// The process will soon exit.
    Stopping {
        /// The process id.
        pid: u32,
    },
}

/// A failure of the data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process uses the directory.
    #[error("{} is in use by {}; give this node another node.data_dir or stop that process", path.display(), owner(*pid))]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The id of the other process, if the lock file has it.
        pid: Option<u32>,
    },
    /// An operation failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The identity file, or another small file of the directory, cannot be decoded.
    #[error("{} cannot be used: {what}. Restore it from a backup, or move the data directory aside to start as a new node", path.display())]
    Damaged {
        /// The damaged file.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
    /// The directory is of a later format.
    #[error("{} has format {found}, this version reads {supported}; start the version that wrote it", path.display())]
    Version {
        /// The file with that format.
        path: PathBuf,
        /// The format of the file.
        found: u32,
        /// The format that this version reads.
        supported: u32,
    },
    /// There is a log but no identity.
    #[error("{} is missing, but the directory holds a log. Restore it from a backup, or move the data directory aside to start as a new node", path.display())]
    IdentityLost {
        /// The missing identity file.
        path: PathBuf,
    },
}

impl DataDirError {
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> DataDirError {
        DataDirError::Io {
            operation,
            path: path.to_owned(),
            source,
        }
    }
}

fn owner(pid: Option<u32>) -> String {
    pid.map_or_else(
        || "another process".to_owned(),
        |pid| format!("process {pid}"),
    )
}

impl DataDir {
    /// Creates the directory if necessary, and locks it.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn open(path: &Path) -> Result<DataDir, DataDirError> {
        RealDisk
            .create_dir(path)
            .map_err(|e| DataDirError::io("create", path, e))?;
        let lock_path = path.join(LOCK);
        let lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(crate::disk::FILE_MODE)
            .open(&lock_path)
            .map_err(|e| DataDirError::io("open", &lock_path, e))?;
        let mut locked = lock.try_lock();
        for _ in 0..LOOKS {
            // Another process may hold the lock only briefly, to check whether it is free.
            if matches!(locked, Err(TryLockError::WouldBlock)) {
                thread::sleep(LOOK);
                locked = lock.try_lock();
            }
        }
        match locked {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                // The process id is optional; the message is right without it.
                let pid = fs::read_to_string(&lock_path)
                    .ok()
                    .and_then(|s| s.split_whitespace().next()?.parse().ok());
                return Err(DataDirError::InUse {
                    path: path.to_owned(),
                    pid,
                });
            }
            Err(TryLockError::Error(e)) => return Err(DataDirError::io("lock", &lock_path, e)),
        }
        // Overwriting in place needs no new space, so it works on a full disk.
        let text = format!("{}\n", std::process::id());
        lock.write_all_at(text.as_bytes(), 0)
            .and_then(|()| lock.set_len(text.len() as u64))
            .map_err(|e| DataDirError::io("write", &lock_path, e))?;
        Ok(DataDir {
            path: path.to_owned(),
            lock,
        })
    }

    /// The state of the process that has locked that directory.
    pub fn holder(path: &Path) -> Holder {
        let lock = path.join(LOCK);
        let is_locked = File::open(&lock)
            .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)));
        if !is_locked {
            return Holder::Nobody;
        }
        let text = fs::read_to_string(&lock).unwrap_or_default();
        let (pid, is_stopping) = match text.trim().split_once(' ') {
            Some((pid, STOPPING)) => (pid, true),
            _ => (text.trim(), false),
        };
        match pid.parse() {
            Ok(pid) if is_stopping || platform::Process(pid).is_exiting() => {
                Holder::Stopping { pid }
            }
            _ => Holder::Running,
        }
    }

    /// Records in the lock file that this process is stopping.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn note_stopping(&self) -> Result<(), DataDirError> {
        let text = format!("{} {STOPPING}\n", std::process::id());
        self.lock
            .write_all_at(text.as_bytes(), 0)
            .map_err(|e| DataDirError::io("write", &self.path.join(LOCK), e))
    }

    /// The path of the data directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of the log.
    pub fn log_dir(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The directory of the snapshots.
    pub fn snapshot_dir(&self) -> PathBuf {
        self.path.join("snapshots")
    }

    /// Reads the identity; `None` in a new directory.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn load_identity(&self) -> Result<Option<Identity>, DataDirError> {
        let identity = Identity::load(&RealDisk, &self.path)?;
        if identity.is_none() && self.log_dir().exists() {
            return Err(DataDirError::IdentityLost {
                path: self.path.join("identity"),
            });
        }
        Ok(identity)
    }

    /// Replaces the identity, atomically and durably. Call it before the log is first opened.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub fn store_identity(&self, identity: &Identity) -> Result<(), DataDirError> {
        identity.store(&RealDisk, &self.path)
    }

    /// Reads the last known cluster map. A damaged one need only be logged, because the node can start without it.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn load_map(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        KeptFile::MAP.load(&RealDisk, &self.path)
    }
}

#[cfg(test)]
mod tests {
    use base::{Incarnation, Lineage, NodeId};

    use super::*;
    use crate::RunId;

    #[test]
    fn a_folder_has_one_owner() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b/node-1");
        let first = DataDir::open(&path).unwrap();
        match DataDir::open(&path) {
            Err(error @ DataDirError::InUse { pid, .. }) => {
                assert_eq!(pid, Some(std::process::id()));
                assert!(
                    error
                        .to_string()
                        .contains(&format!("process {}", std::process::id()))
                );
            }
            other => panic!("{other:?}"),
        }
        drop(first);
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn the_identity_survives_and_its_loss_is_noticed() {
        let parent = tempfile::tempdir().unwrap();
        let dir = DataDir::open(parent.path()).unwrap();
        assert_eq!(dir.load_identity().unwrap(), None);
        let identity = Identity {
            node: NodeId(1),
            run: RunId([7; 20]),
            incarnation: Incarnation(1),
            lineage: Lineage::default(),
            cluster: None,
        };
        dir.store_identity(&identity).unwrap();
        fs::create_dir(dir.log_dir()).unwrap();
        assert_eq!(dir.load_identity().unwrap(), Some(identity));
        fs::remove_file(dir.path().join("identity")).unwrap();
        assert!(matches!(
            dir.load_identity(),
            Err(DataDirError::IdentityLost { .. })
        ));
    }
}
