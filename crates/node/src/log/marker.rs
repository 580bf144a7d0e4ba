//! The file that shows, at the next start, that this process may have left unsynced records. `startup` places it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use wal::{Disk, WalError};

/// The marker file of this process, which a clean stop removes.
pub struct UnsyncedMarker<D: Disk> {
    disk: Arc<D>,
    dir: PathBuf,
    name: Option<String>,
}

impl<D: Disk> UnsyncedMarker<D> {
    /// `name` is the file in `dir` that a clean stop removes, if there is one.
    pub(crate) fn new(disk: Arc<D>, dir: PathBuf, name: Option<String>) -> Self {
        UnsyncedMarker { disk, dir, name }
    }

    pub(super) fn remove(&self) -> Result<(), WalError> {
        remove_and_sync(&*self.disk, &self.dir, self.name.as_slice())
    }
}

pub(crate) fn remove_and_sync<D: Disk>(
    disk: &D,
    dir: &Path,
    names: &[String],
) -> Result<(), WalError> {
    for path in names.iter().map(|name| dir.join(name)) {
        disk.remove(&path)
            .map_err(|e| WalError::io("remove", &path, e))?;
    }
    disk.sync_dir(dir).map_err(|e| WalError::io("sync", dir, e))
}
