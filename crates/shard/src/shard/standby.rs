//! A sole voter and its standby: a learner that is the only other copy.

use meta::TermStarts;

use super::{Shard, is_sole_voter};
use crate::effects::Effects;
use crate::entry;

/// What a sole voter has found in its log at the start. That is all that was ever committed, unless the log is an old copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SoleLog {
    /// They end with the entry that begins the new term.
    pub term_starts: TermStarts,
    /// In shard 0: the epoch of the map, unless an entry that is yet to be applied may raise it.
    pub epoch: Option<u64>,
    /// Whether it has ever stopped uncleanly with an unsynced log. It may then lose entries, and a standby that has them is set aside.
    pub is_lossy: bool,
}

impl Shard {
    /// The log of a sole voter that has not taken a turn yet; `None` for any other replica.
    pub fn sole_log(&self) -> Option<SoleLog> {
        is_sole_voter(self.membership(), self.config.replica).then_some(())?;
        let (mut term_starts, tail) = (
            self.term_starts.clone(),
            self.applied + 1..=self.last_index(),
        );
        for index in tail.clone() {
            term_starts.note(index, self.raft.raft.raft_log.term(index).unwrap_or(0));
        }
        let mut stored = tail.filter_map(|index| self.raft.store().get(index));
        let is_settled = !stored.any(|it| entry::is_structural(it, true));
        Some(SoleLog {
            term_starts,
            epoch: self.map().filter(|_| is_settled).map(|map| map.epoch),
            is_lossy: self.tail.was_suspect(),
        })
    }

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
