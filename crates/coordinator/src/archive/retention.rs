//! Deletes old points, and the objects that only they need.
//!
//! Retention counts the periods that have points, not the time that has passed. So neither an outage nor a clock that jumps ahead
//! shortens the archive.

use base::Timestamp;

use super::format::{DATA, POINTS, directory_of, periods};
use super::{ArchiveError, Objects, Result, read};

/// The points before this time are deleted, or about to be.
pub(super) async fn kept_from(objects: &impl Objects) -> Result<Timestamp> {
    let all = periods(objects, POINTS).await?;
    let Some(newest) = read::last_before(objects, None).await? else {
        return Ok(Timestamp::ZERO);
    };
    let schedule = match newest.fetch(objects).await {
        Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
        point => point.ok().and_then(|it| it.schedule),
    };
    let first = schedule.map_or(0, |(_, kept)| all.len().saturating_sub(kept as usize + 1));
    Ok(all.get(first).copied().unwrap_or_default())
}

/// Deletes the points of all but the newest period and the `periods_kept` before it, and the snapshots and logs that only those points
/// need. Data from the time `in_use` on is always kept.
pub(super) async fn prune(
    objects: &impl Objects,
    periods_kept: usize,
    in_use: Timestamp,
) -> Result<()> {
    let all = periods(objects, POINTS).await?;
    let (old, kept) = all.split_at(all.len().saturating_sub(periods_kept + 1));
    if old.is_empty() {
        return Ok(());
    }
    // Find the oldest snapshot that a kept point needs. Two periods suffice: later points use newer snapshots, except briefly around a
    // failover, when two archivers write.
    let mut oldest = in_use;
    for period in kept.iter().take(2) {
        let points = read::points_in(objects, *period).await?;
        if points.is_empty() {
            return Ok(());
        }
        oldest = (points.iter()).fold(oldest, |oldest, it| oldest.min(it.name.oldest));
    }
    for period in old {
        objects.delete_all(directory_of(POINTS, *period)).await?;
    }
    let data = periods(objects, DATA).await?;
    for pair in data.windows(2).take_while(|pair| pair[1] <= oldest) {
        objects.delete_all(directory_of(DATA, pair[0])).await?;
    }
    Ok(())
}
