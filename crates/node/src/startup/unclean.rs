//! Detects that the last process may have lost unsynced log records, and marks its replicas as *suspect* of that.
//!
//! It uses two files in the data directory, which format 1 ignores:
//! - `unsynced-BOOT_ID`, the *marker*, is created at a start without `fsync = always`, and removed at a clean stop. It is empty, so it
//!   fits on a full disk.
//! - `suspects` keeps suspicions across further restarts. It holds four varints for each suspect replica: shard, replica, term, and 1 if
//!   the machine has rebooted or else 0. It is written only at startup. An entry need not be removed when its suspicion ends, because
//!   the next start sees that from the log.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use base::varint;
use shard::{Outage, Suspicion};
use wal::{DataDirError, Disk, KeptFile, WalError};

use super::{Dirs, OpenError, RecoveredReplica};
use crate::log::{Fsync, UnsyncedMarker, remove_and_sync};

const PREFIX: &str = "unsynced-";

impl<D: Disk> UnsyncedMarker<D> {
    /// Marks the replicas that may have lost their log tail, then places the marker if `fsync` needs one. Must be called before the
    /// replicas run. `boot_id` differs after each reboot; without one, any unclean stop counts as a power loss.
    ///
    /// # Errors
    /// The files cannot be read or written.
    pub fn place(
        disk: &Arc<D>,
        dirs: &Dirs,
        replicas: &mut [RecoveredReplica],
        fsync: Fsync,
        boot_id: Option<&str>,
    ) -> Result<Self, OpenError> {
        let dir = dirs.log.parent().expect("the log is in the data directory");
        let own = format!("{PREFIX}{}", boot_id.unwrap_or("unknown"));
        let mut found = disk.list(dir).map_err(|e| WalError::io("list", dir, e))?;
        found.retain(|name| name.starts_with(PREFIX));
        let outages = found
            .iter()
            .map(|name| match boot_id.is_some() && *name == own {
                true => Outage::Crash,
                false => Outage::PowerLoss,
            });
        let is_stored = suspect(&**disk, dir, replicas, outages.max())?;
        let is_needed = fsync != Fsync::Always;
        if is_needed && !found.contains(&own) {
            let path = dir.join(&own);
            disk.create(&path)
                .map_err(|e| WalError::io("create", &path, e))?;
        }
        // If the suspicions could not be stored, keep the markers, which raise them again at the next start.
        found.retain(|name| is_stored && !(is_needed && *name == own));
        if is_needed || !found.is_empty() {
            remove_and_sync(&**disk, dir, &found)?;
        }
        let name = (is_needed && is_stored).then_some(own);
        Ok(UnsyncedMarker::new(Arc::clone(disk), dir.to_owned(), name))
    }
}

/// Restores the stored suspicions and adds `outage`. Returns `false` if the disk has no space for the result.
fn suspect<D: Disk>(
    disk: &D,
    dir: &Path,
    replicas: &mut [RecoveredReplica],
    outage: Option<Outage>,
) -> Result<bool, DataDirError> {
    let stored = KeptFile::SUSPECTS.load(disk, dir)?.unwrap_or_default();
    let (mut rest, mut known) = (stored.as_slice(), BTreeMap::new());
    while let [Ok(shard), Ok(replica), Ok(term), Ok(rebooted)] =
        [(); 4].map(|()| varint::take(&mut rest))
    {
        let outage = [Outage::Crash, Outage::PowerLoss][usize::from(rebooted != 0)];
        known.insert([shard, replica], Suspicion { term, outage });
    }
    let mut bytes = Vec::new();
    for RecoveredReplica { shard, .. } in replicas {
        let key = [u64::from(shard.id().0), shard.replica().0];
        if let Some(Suspicion { term, outage }) = shard.suspect(known.remove(&key), outage) {
            for number in [key[0], key[1], term, u64::from(outage == Outage::PowerLoss)] {
                varint::put(&mut bytes, number);
            }
        }
    }
    if outage.is_none() {
        return Ok(true);
    }
    match KeptFile::SUSPECTS.store(disk, dir, &bytes) {
        Err(DataDirError::Io { source, .. })
            if matches!(
                source.kind(),
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded
            ) =>
        {
            Ok(false)
        }
        stored => stored.map(|()| true),
    }
}
