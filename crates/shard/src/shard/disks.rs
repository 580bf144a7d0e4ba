//! Whose disks are full. An entry that a majority has no space for can never be committed, and would block all that follow it, so
//! the leader refuses it instead. With its answers to the leader, each replica reports the lowest [`Priority`] that it still has
//! space for.
//!
//! A follower that has space for [`Priority::Recovery`] only takes no entries, unless the leader marks them as needing the reserve.
//! The leader does so only while it has no majority otherwise, and then proposes nothing of a lower priority. So the reserve goes
//! to the entries that were in flight, to the first entries of new leaders, and to the release of locks.

use std::collections::BTreeMap;
use std::time::Duration;

use base::{Feature, ReplicaId};

use super::Shard;

/// An entry's claim to the last space of a full log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// It may make the data grow.
    #[default]
    Data = 0,
    /// It does not, so that the next snapshot may fit and let the log be compacted.
    Freeing = 1,
    /// Reads depend on it: it is a new leader's first entry, or releases locks.
    Recovery = 2,
}

impl Priority {
    /// In ascending order.
    pub const ALL: [Priority; 3] = [Priority::Data, Priority::Freeing, Priority::Recovery];
}

#[derive(Debug, Default)]
pub(super) struct Disks {
    /// That of this replica has no room for another segment of the log.
    pub(super) is_full: bool,
    /// The lowest priority that it has space for.
    lowest: Priority,
    /// The same for those who have reported more than [`Priority::Data`] to this leader.
    others: BTreeMap<u64, u64>,
    /// Since when they report to it.
    since: Duration,
    /// The commit index at the last tick.
    committed: u64,
}

impl Disks {
    /// `lowest` is a [`Priority`] as a number.
    pub(super) fn heard(&mut self, replica: u64, lowest: u64) {
        match lowest {
            0 => self.others.remove(&replica),
            _ => self.others.insert(replica, lowest),
        };
    }

    pub(super) fn forget_others(&mut self, now: Duration) {
        self.others.clear();
        self.since = now;
    }
}

impl Shard {
    /// Whether the disk is full, and the lowest priority that the leader is to send. While the disk is full, nothing is kept that
    /// a snapshot holds.
    pub fn note_disk(&mut self, is_full: bool, lowest: Priority) {
        self.disks.is_full = is_full;
        self.disks.lowest = lowest;
        if is_full {
            self.filling.clear();
        }
    }

    /// What this replica's answers report. Before format 3 there is no reserve to report.
    pub(super) fn reported_priority(&self) -> Priority {
        match self.format.has(Feature::LogReserve) {
            true => self.disks.lowest,
            false => self.disks.lowest.min(Priority::Freeing),
        }
    }

    /// Whether the entries that this leader sends are marked as needing the reserve.
    pub(super) fn needs_reserve(&self) -> bool {
        self.format.has(Feature::LogReserve) && !self.others_take(Priority::Freeing)
    }

    /// Whether this leader's entries wait for space on other disks. An entry that was in flight may be larger than their reserves.
    /// To be called at each tick.
    pub(super) fn awaits_space(&mut self) -> bool {
        let committed = self.committed();
        std::mem::replace(&mut self.disks.committed, committed) == committed
            && !self.others_take(Priority::Data)
    }

    /// Whether enough others have space for entries of that priority to make a majority with this replica. Once any of them has
    /// none, those that do not answer count as having none either.
    pub fn others_take(&self, priority: Priority) -> bool {
        let refuses = |lowest: &u64| *lowest > priority as u64;
        if !self.disks.others.values().any(refuses) {
            return true;
        }
        let takes = |replica: ReplicaId| {
            let answered = self.answered.get(&replica.0).copied().unwrap_or_default();
            let heard = answered.max(self.disks.since);
            let is_there = heard + self.config.election >= self.now;
            let has_space = !self.disks.others.get(&replica.0).is_some_and(refuses);
            replica == self.config.replica || (is_there && has_space)
        };
        let voters = self.membership().voters();
        let (taking, all) = voters.fold((0, 0), |(taking, all), voter| {
            (taking + usize::from(takes(voter.replica)), all + 1)
        });
        taking > all / 2
    }
}
