//! Notices a replica that hears its leader, but has stopped applying what that commits.

use std::time::Duration;

/// With a working disk, a very large entry may still be in flight for this long.
const TRANSFER_MAX: Duration = Duration::from_secs(30);

/// The applied index of a replica that is behind, and since when it has had it.
#[derive(Default)]
pub(super) struct Standstill {
    at: Option<(u64, Duration)>,
    pub(super) is_stuck: bool,
}

impl Standstill {
    /// `behind_at` is the applied index, if later entries are committed and no job delays them.
    pub(super) fn watch(&mut self, behind_at: Option<u64>, awaits_disk: bool, now: Duration) {
        let unchanged = self.at.filter(|(index, _)| Some(*index) == behind_at);
        self.is_stuck =
            unchanged.is_some_and(|(_, since)| awaits_disk || now >= since + TRANSFER_MAX);
        self.at = unchanged.or(behind_at.map(|index| (index, now)));
    }
}
