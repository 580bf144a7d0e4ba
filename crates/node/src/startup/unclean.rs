//! Detects that the last process may have left unsynced records, and marks its replicas as suspect.
//!
//! Two files in the data directory, which format 1 ignores:
//! - `unsynced-BOOT_ID` exists from a start without `fsync = always` to a clean stop. It is empty, so a full disk takes it.
//! - `suspects` carries suspicions over further restarts. For each replica: shard, replica, term, and 1 after a reboot or
//!   else 0, as varints. A suspicion ends by what the log holds, so the file is written only at the start.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::varint;
use shard::{Outage, Suspicion};
use wal::{DataDirError, Disk, KeptFile, WalError};

use super::{Dirs, OpenError, RecoveredReplica};
use crate::Fsync;

const PREFIX: &str = "unsynced-";

/// The marker file of this process, which a clean stop removes.
pub struct UnsyncedMarker<D: Disk> {
    disk: Arc<D>,
    dir: PathBuf,
    name: Option<String>,
}

impl<D: Disk> UnsyncedMarker<D> {
    /// Marks the replicas that may have lost their log tail, then places the marker if `fsync` needs one. Must precede
    /// their first turn. `boot_id` differs after each reboot; without one, any unclean stop counts as a power loss.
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
        // Without space for the suspicions, the markers stay and raise them again.
        found.retain(|name| is_stored && !(is_needed && *name == own));
        if is_needed || !found.is_empty() {
            remove_and_sync(&**disk, dir, &found)?;
        }
        Ok(UnsyncedMarker {
            disk: Arc::clone(disk),
            dir: dir.to_owned(),
            name: (is_needed && is_stored).then_some(own),
        })
    }

    pub(crate) fn remove(&self) -> Result<(), WalError> {
        remove_and_sync(&*self.disk, &self.dir, self.name.as_slice())
    }
}

/// Restores the stored suspicions and adds `outage`. False if the disk has no space for the result.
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

fn remove_and_sync<D: Disk>(disk: &D, dir: &Path, names: &[String]) -> Result<(), WalError> {
    for path in names.iter().map(|name| dir.join(name)) {
        disk.remove(&path)
            .map_err(|e| WalError::io("remove", &path, e))?;
    }
    disk.sync_dir(dir).map_err(|e| WalError::io("sync", dir, e))
}
