//! Applies committed entries before this replica has synced them, while its disk lags. See ADR 50.
//!
//! A majority has synced a committed entry, so Raft allows that. raft-rs hands an entry out only once it is persisted here too, and
//! is therefore never told of a later applied index. Compaction and purges stop at the index that it knows. A snapshot may then be
//! ahead of the log on disk, which a restart treats like a received one.

use std::time::Duration;

use raft::eraftpb::Entry;

use super::Shard;
use crate::effects::{Effects, Mark};
use crate::entry;

/// After a sync has outlasted a tick, the disk counts as lagging for this long.
const LAGGING: Duration = Duration::from_secs(1);

pub(super) struct ApplyAhead {
    /// The last entry that was queued to be applied.
    queued: u64,
    /// The last entry that raft-rs has handed out as committed and persisted.
    released: u64,
    handed_out_at_tick: Mark,
    lags_until: Duration,
}

impl ApplyAhead {
    /// For a state that has the entries up to `index`.
    pub(super) fn after(index: u64) -> ApplyAhead {
        ApplyAhead {
            queued: index,
            released: index,
            handed_out_at_tick: Mark(0),
            lags_until: Duration::ZERO,
        }
    }
}

impl Shard {
    /// Call it at each tick.
    pub(super) fn watch_syncs(&mut self) {
        if self.persisted < std::mem::replace(&mut self.ahead.handed_out_at_tick, self.handed_out) {
            self.ahead.lags_until = self.now + LAGGING;
        }
    }

    /// Queues the entries that raft-rs hands out, except those that were queued ahead.
    pub(super) fn queue_persisted(&mut self, mut entries: Vec<Entry>) {
        let Some(last) = entries.last() else { return };
        let queued = self.ahead.queued;
        (self.ahead.released, self.ahead.queued) = (last.index, last.index.max(queued));
        entries.retain(|entry| entry.index > queued);
        self.committed.extend(entries);
    }

    /// Queues further committed entries. Those that are synced in every mode wait: a restart must not forget them.
    ///
    /// Only the sync is skipped: all wait until the driver has taken the records in `effects`. A log that has refused them gets
    /// them again only at the next tick, even if the disk has space before.
    pub(super) fn queue_ahead(&mut self, effects: &Effects) {
        if self.is_installing() {
            return;
        }
        if self.applied_and_persisted() < self.applied.min(self.ahead.released) {
            self.report_applied();
        }
        if self.now < self.ahead.lags_until && !self.disks.is_full && effects.records.is_empty() {
            let (log, has_map) = (self.raft.store(), self.config.shard.0 == 0);
            let entries =
                (self.ahead.queued + 1..=self.committed()).map_while(|index| log.get(index));
            let entries = Vec::from_iter(
                entries
                    .take_while(|it| !entry::is_structural(it, has_map))
                    .cloned(),
            );
            self.ahead.queued += entries.len() as u64;
            self.committed.extend(entries);
        }
    }

    pub(super) fn report_applied(&mut self) {
        self.raft
            .advance_apply_to(self.applied.min(self.ahead.released));
        self.compact();
    }

    /// The applied index that raft-rs knows.
    pub(super) fn applied_and_persisted(&self) -> u64 {
        self.raft.raft.raft_log.applied
    }
}
