//! Reads a replica's entries back from the log on disk: for followers that lag, for reloads and for the continuous backup.

use base::ShardId;
use keyspace::LogPosition;
use shard::{LogError, WantedEntries};
use tracing::warn;
use wal::StoredEntry;

use crate::dispatch::Storage;

/// Reads a replica's committed entries after `after` and up to `last` from the disk. Returns at least one entry, and stops once they reach
/// `bytes`.
///
/// # Errors
/// [`LogError`] if the entries are no longer in the log or cannot be read.
pub fn read_committed(
    driver: &mut impl Storage,
    shard: ShardId,
    (after, last): (LogPosition, LogPosition),
    bytes: usize,
) -> Result<Vec<StoredEntry>, LogError> {
    let wanted = driver.between_turns(shard, |replica, _| {
        (replica.ok_or(LogError::Gone)?).committed_entries(after, last, bytes)
    })?;
    let entries = read_entries(driver, shard, &wanted).unwrap_or_else(|error| {
        warn!(shard = shard.0, %error, "cannot read log entries");
        Vec::new()
    });
    (Some(entries).filter(|it| !it.is_empty())).ok_or(LogError::Gone)
}

/// Reads entries back from the disk.
pub(crate) fn read_entries(
    driver: &mut impl Storage,
    shard: ShardId,
    wanted: &WantedEntries,
) -> Result<Vec<wal::StoredEntry>, wal::WalError> {
    let replica = wanted.replica;
    let mut read = || match driver.with_wal(|wal| wal.entries(shard, replica, wanted.first)) {
        Some(reader) => reader.read(wanted.bytes, |index| wanted.term(index)),
        None => Ok(Vec::new()),
    };
    match read() {
        Ok(entries) if !entries.is_empty() => Ok(entries),
        // A full log may have relocated the entries meanwhile.
        _ => read(),
    }
}
