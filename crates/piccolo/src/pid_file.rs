//! The file of `node.pid_file`.

use std::fs;
use std::path::{Path, PathBuf};

use tracing::warn;

/// Dropping it removes the file.
pub(crate) struct PidFile(PathBuf);

impl PidFile {
    /// As in Redis, a failure does not stop the node: stock configurations name a path that only root can write.
    pub(crate) fn create(path: &Path) -> Option<PidFile> {
        fs::write(path, format!("{}\n", std::process::id()))
            .inspect_err(|error| warn!(%error, path = %path.display(), "cannot write the pid file"))
            .ok()
            .map(|()| PidFile(path.to_owned()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            warn!(%error, path = %self.0.display(), "cannot remove the pid file");
        }
    }
}
