//! Applies committed entries before this replica has synced them, while its disk lags. See ADR 50.
//!
//! Raft allows this, because a majority has synced a committed entry. But raft-rs releases an entry for applying only once it is persisted
//! locally, so the applied index that it is given never exceeds the last entry that it has released. Compaction and purging stop at that
//! index too. A snapshot of the applied state can then be ahead of the log on disk, and a restart treats it like a snapshot from the
//! leader.

use std::time::Duration;

use raft::eraftpb::Entry;

use crate::effects::Mark;
use crate::entry;
use crate::raft_node::RaftNode;

/// After a sync has outlasted a tick, the disk counts as lagging for this long.
const LAGGING: Duration = Duration::from_secs(1);

pub(crate) struct ApplyAhead {
    /// The last entry that was queued to be applied.
    queued: u64,
    /// The last entry that raft-rs has handed out as committed and persisted.
    released: u64,
    handed_out_at_tick: Mark,
    lags_until: Duration,
}

impl ApplyAhead {
    /// Starts after entry `index`, which the state already holds.
    pub(crate) fn after(index: u64) -> ApplyAhead {
        ApplyAhead {
            queued: index,
            released: index,
            handed_out_at_tick: Mark(0),
            lags_until: Duration::ZERO,
        }
    }

    /// Marks the disk as lagging if records that the driver got before the previous tick are still not durable. Call it at each tick.
    pub(crate) fn tick(&mut self, now: Duration, handed_out: Mark, persisted: Mark) {
        if persisted < std::mem::replace(&mut self.handed_out_at_tick, handed_out) {
            self.lags_until = now + LAGGING;
        }
    }

    /// Notes the committed entries that raft-rs has released, and removes from `entries` those that `take_ahead` has already returned.
    pub(crate) fn release(&mut self, entries: &mut Vec<Entry>) {
        let Some(last) = entries.last() else { return };
        let queued = self.queued;
        (self.released, self.queued) = (last.index, last.index.max(queued));
        entries.retain(|entry| entry.index > queued);
    }

    pub(crate) fn released(&self) -> u64 {
        self.released
    }

    pub(crate) fn is_disk_lagging(&self, now: Duration) -> bool {
        now < self.lags_until
    }

    /// Returns the next committed entries, stopping before any change of membership, slots or cluster map. Such a change is synced whatever
    /// `storage.fsync` says, because a restart must not forget it.
    pub(crate) fn take_ahead(&mut self, raft: &RaftNode) -> Vec<Entry> {
        let (log, has_map) = (raft.store(), raft.config().shard.0 == 0);
        let entries = (self.queued + 1..=raft.committed()).map_while(|index| log.get(index));
        let entries = Vec::from_iter(
            entries
                .take_while(|it| !entry::is_structural(it, has_map))
                .cloned(),
        );
        self.queued += entries.len() as u64;
        entries
    }
}
