//! Detects a replica that receives heartbeats, but has stopped applying committed entries.

use std::time::Duration;

/// Unless the replica is waiting for its disk, it counts as stuck only after this long, because a very large entry may be in transit.
const TRANSFER_MAX: Duration = Duration::from_secs(30);

/// The applied index of a lagging replica, and since when that index is unchanged.
#[derive(Default)]
pub(super) struct ApplyStall {
    at: Option<(u64, Duration)>,
    pub(super) is_stuck: bool,
}

impl ApplyStall {
    /// Updates `is_stuck`. `behind_at` is the applied index if later entries are committed and no job explains the delay; otherwise
    /// `None`.
    pub(super) fn watch(&mut self, behind_at: Option<u64>, awaits_disk: bool, now: Duration) {
        let unchanged = self.at.filter(|(index, _)| Some(*index) == behind_at);
        self.is_stuck =
            unchanged.is_some_and(|(_, since)| awaits_disk || now >= since + TRANSFER_MAX);
        self.at = unchanged.or(behind_at.map(|index| (index, now)));
    }
}
