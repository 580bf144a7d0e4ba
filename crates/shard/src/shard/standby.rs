//! The duties of a learner that is the only copy beside a sole voter.

use super::Shard;
use crate::effects::Effects;

impl Shard {
    /// Records the commit index without waiting for the next entry. A standby that restarts after the loss of its
    /// voter has nobody to learn it from, and would hide the last writes from a rescue.
    pub(super) fn record_standby_commit(&mut self, effects: &mut Effects) {
        let is_standby = !self.is_voter() && self.membership().voter_count() == 1;
        if self.commit_unrecorded && is_standby && self.takes_entries && !self.is_installing() {
            self.record_hard_state(effects);
            effects.mark = Some(self.handed_out);
        }
    }
}
