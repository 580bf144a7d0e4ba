//! The state of the continuous backup in `PICCOLO STATUS`. The backup itself is in `coordinator::archive`.

use std::time::Duration;

use base::Timestamp;

/// The status warns once the newest restore point is this old, or three backup intervals old if that is longer.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The state of the continuous backup, as last reported to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveStatus {
    /// This node's `backup.url`.
    pub url: String,
    /// The time of the newest restore point.
    pub newest: Option<Timestamp>,
    /// The backup's current error, if any.
    pub error: Option<String>,
    /// Whether some node has recently reported that it runs the backup.
    pub has_archiver: bool,
    /// The interval between restore points that is configured on this node.
    pub interval: Duration,
}

impl ArchiveStatus {
    /// The backup's part of `PICCOLO STATUS`, with a warning if one is due. `unchanged` is how long this node has seen no newer restore
    /// point. The reported age is at least that, because restore points carry the cluster's time, which may be ahead of this node's
    /// clock.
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
