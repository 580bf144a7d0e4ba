//! What a node does for the continuous backup, besides `coordinator::archive`: it reads its log, and shows the state.

use std::time::Duration;

use base::{ShardId, Timestamp};
use keyspace::LogPosition;
use shard::LogError;
use tracing::warn;
use wal::StoredEntry;

use crate::dispatch::Storage;
use crate::transfer::read_entries;

/// The status warns once the newest point is this old, or has missed two long intervals.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The first of a replica's committed entries after `after` up to `last`, until they have so many bytes; at least one. It reads
/// the disk.
///
/// # Errors
/// [`LogError`].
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
        warn!(shard = shard.0, %error, "cannot read log entries for the backup");
        Vec::new()
    });
    (Some(entries).filter(|it| !it.is_empty())).ok_or(LogError::Gone)
}

/// The state of the continuous backup, as this node has heard it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// This node's `backup.url`.
    pub url: String,
    /// The time of the newest point.
    pub newest: Option<Timestamp>,
    /// What fails.
    pub error: Option<String>,
    /// Whether some node has lately reported that it archives.
    pub has_archiver: bool,
    /// This node's time between two points.
    pub interval: Duration,
}

impl ArchiveStatus {
    /// For `PICCOLO STATUS`, with a warning if one is due. `unchanged` is how long this node has heard of no newer point: the
    /// cluster's time may be ahead of its clock.
    pub(crate) fn report(
        &self,
        now: Timestamp,
        unchanged: Duration,
    ) -> (status::Backup, Option<String>) {
        let age = (self.newest).map_or(unchanged, |newest| now.since(newest).max(unchanged));
        let absent = "the leader of shard 0 does not archive; check that there is one, and that it has backup.url";
        let absent = (!self.has_archiver && age >= AGE_MAX).then(|| absent.to_owned());
        let error = self.error.clone().or(absent);
        let seconds = age.as_secs();
        let warning = match (&error, age >= AGE_MAX.max(3 * self.interval)) {
            (None, false) => None,
            (None, true) => Some(format!(
                "the backup has had no restore point for {seconds} s: the store is slow, or a snapshot is being uploaded"
            )),
            (Some(error), true) => Some(format!(
                "the backup has had no restore point for {seconds} s: {error}"
            )),
            (Some(error), false) => Some(format!("the backup has a problem: {error}")),
        };
        let backup = status::Backup {
            url: self.url.clone(),
            newest_point_unix_ms: self.newest.map(Timestamp::millis),
            age_seconds: seconds,
            interval_seconds: Some(self.interval.as_secs()),
            error,
        };
        (backup, warning)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_ages_although_its_time_is_ahead_of_the_clock() {
        let status = ArchiveStatus {
            url: String::new(),
            newest: Some(Timestamp::from_millis(86_400_000)),
            error: None,
            has_archiver: true,
            interval: Duration::from_secs(5),
        };
        let (backup, warning) = status.report(Timestamp::from_millis(1000), AGE_MAX);
        assert_eq!((backup.age_seconds, warning.is_some()), (30, true));
    }

    #[test]
    fn a_long_interval_is_no_fault() {
        let status = ArchiveStatus {
            url: String::new(),
            newest: None,
            error: None,
            has_archiver: true,
            interval: Duration::from_secs(60),
        };
        let warns = |seconds| {
            status
                .report(Timestamp::ZERO, Duration::from_secs(seconds))
                .1
                .is_some()
        };
        assert_eq!([70, 180].map(warns), [false, true]);
    }
}
