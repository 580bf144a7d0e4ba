//! The control task's access to the data directory. It runs on other threads, so that a frozen file system cannot stop the task.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base::lock;
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::{debug, warn};

/// The longest time for which the control task waits for a write, less the time for which the log's sync has already been stalled. The wait
/// must be short, because the task cannot report a stalled disk to other nodes while it waits.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

type Write = Box<dyn FnOnce() + Send>;

/// The fields of [`cluster_map::NodeStatus`] that come from the file system.
#[derive(Clone)]
pub(super) struct Usage {
    /// The free and total size of the disk; zero if the system does not report them.
    pub(super) free_bytes: u64,
    pub(super) total_bytes: u64,
    pub(super) set_aside: String,
}

impl Usage {
    fn of(directory: &Path) -> Usage {
        let disk = rustix::fs::statvfs(directory)
            .inspect_err(|error| debug!(%error, "cannot determine free disk space"));
        let (free_bytes, total_bytes) = disk.map_or((0, 0), |it| {
            (it.f_bavail * it.f_frsize, it.f_blocks * it.f_frsize)
        });
        Usage {
            free_bytes,
            total_bytes,
            set_aside: set_aside(directory).unwrap_or_default(),
        }
    }
}

/// The directory in which replicas save their state for the operator if their leader has lost committed entries; `None` if it holds no
/// snapshot.
fn set_aside(directory: &Path) -> Option<String> {
    let path = std::path::absolute(directory.join(wal::SET_ASIDE)).ok()?;
    let mut names = std::fs::read_dir(&path)
        .ok()?
        .flatten()
        .map(|it| it.file_name());
    names.find_map(|it| wal::SnapshotId::parse_file_name(it.to_str()?))?;
    Some(path.display().to_string())
}

pub(super) struct Files {
    directory: PathBuf,
    /// The last measurement. A measurement in progress holds a clone of the `Arc`.
    usage: Arc<Mutex<Usage>>,
    /// The background task of writes that have exceeded `WRITE_TIMEOUT`. Until it finishes, no other write starts, and `queued` keeps only
    /// the newest write of each file.
    overdue: Option<JoinHandle<()>>,
    queued: BTreeMap<&'static str, Write>,
}

impl Files {
    /// Takes the first measurement, which blocks on the disk.
    pub(super) fn open(directory: &Path) -> Files {
        Files {
            directory: directory.into(),
            usage: Arc::new(Mutex::new(Usage::of(directory))),
            overdue: None,
            queued: BTreeMap::new(),
        }
    }

    /// Returns the last measurement, and starts the next one in the background.
    pub(super) fn usage(&self) -> Usage {
        if Arc::strong_count(&self.usage) == 1 {
            let (usage, directory) = (Arc::clone(&self.usage), self.directory.clone());
            spawn_blocking(move || {
                let read = Usage::of(&directory);
                *lock(&usage) = read;
            });
        }
        lock(&self.usage).clone()
    }

    /// Runs `write`, which replaces `file`, on another thread, and waits for it up to a timeout. `stalled` is the age of the log's
    /// unfinished sync.
    pub(super) async fn write(&mut self, file: &'static str, write: Write, stalled: Duration) {
        self.queued.insert(file, write);
        self.flush(stalled).await;
    }

    /// Runs the queued writes, unless earlier ones still hang.
    pub(super) async fn flush(&mut self, stalled: Duration) {
        let Some(writes) = self.take_queued() else {
            return;
        };
        let mut writing = spawn_blocking(writes);
        match tokio::time::timeout(WRITE_TIMEOUT.saturating_sub(stalled), &mut writing).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, "cannot write to the data directory"),
            Err(_) => self.overdue = Some(writing),
        }
    }

    fn take_queued(&mut self) -> Option<impl FnOnce() + use<>> {
        self.overdue.take_if(|it| it.is_finished());
        let queued = (self.overdue.is_none() && !self.queued.is_empty())
            .then(|| std::mem::take(&mut self.queued))?;
        Some(|| queued.into_values().for_each(|write| write()))
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        if let Some(writes) = self.take_queued() {
            write_at_exit(writes);
        }
    }
}

/// Runs a final write, and waits for it only up to a timeout. A node that is removed because of a hung disk must still close its
/// connections.
pub(super) fn write_at_exit(write: impl FnOnce() + Send + 'static) {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let (done, written) = std::sync::mpsc::channel();
    drop(std::thread::Builder::new().spawn(move || {
        write();
        done.send(())
    }));
    if written.recv_timeout(TIMEOUT).is_err() {
        tracing::warn!("the disk has not stored the last events or the cluster map in time");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_waits_less_behind_a_stalled_log() {
        let (release, hung) = std::sync::mpsc::channel::<()>();
        let mut files = Files::open(Path::new("."));
        let write = Box::new(move || hung.recv().unwrap_or(()));
        // Timers fire in the order of their deadlines, however late.
        let writing = files.write("map", write, WRITE_TIMEOUT / 10 * 9);
        let ended = tokio::time::timeout(WRITE_TIMEOUT / 2, writing).await;
        ended.expect("it still waits");
        assert!(files.overdue.is_some());
        drop(release);
    }
}
