//! Delays the purge of the log after a snapshot while a node may wait for the outcome of its writes.
//!
//! A node learns that from the entries that its replica applies, and a snapshot would skip them (ADR 18).

use std::collections::BTreeMap;
use std::time::Duration;

use base::NodeId;

use super::Shard;

/// There is no delay for so long after disk space was short.
const SUSPENSION: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(super) struct PurgeDelay {
    /// When each node last forwarded a write to this replica.
    forwarded: BTreeMap<NodeId, Duration>,
    pub(super) elected_at: Duration,
    /// The index of the oldest snapshot whose entries are kept, and since when.
    delayed: Option<(u64, Duration)>,
    suspended_until: Duration,
}

impl PurgeDelay {
    pub(super) fn suspend(&mut self, now: Duration) {
        self.suspended_until = now + SUSPENSION;
    }
}

impl Shard {
    /// A write of that node has arrived.
    pub fn note_forward(&mut self, from: NodeId, now: Duration) {
        self.purge_delay.forwarded.insert(from, now);
    }

    /// The index up to which the log may be purged, once a snapshot covers `snapshot`.
    pub(super) fn purgeable(&mut self, snapshot: u64) -> u64 {
        let (log, now) = (self.raft.store(), self.now);
        let is_tight = self.disks.is_full
            || now < self.purge_delay.suspended_until
            || log.outline().bytes_after(snapshot) > self.catch_up_bytes as u64;
        // A caretaker cannot send its snapshot instead.
        if self.is_quarantined
            && !is_tight
            && log.outline().bytes_after(log.purged()) <= self.catch_up_bytes as u64
        {
            return 0;
        }
        let delayed = &mut self.purge_delay.delayed;
        delayed.take_if(|(index, _)| *index <= log.purged());
        let (index, since) = *delayed.get_or_insert((snapshot, now));
        let timeout = self.config.patience + 3 * self.config.election;
        let is_recent = |at: &Duration| now < *at + timeout;
        let may_wait = |member: &meta::Member| match self.matched(member.replica.0) {
            _ if member.replica == self.config.replica => false,
            // It may have sent its writes to the last leader, or have been that leader.
            0 => is_recent(&self.purge_delay.elected_at),
            matched => {
                matched < snapshot
                    && self
                        .purge_delay
                        .forwarded
                        .get(&member.node)
                        .is_some_and(is_recent)
            }
        };
        let delay = match self.leader() {
            _ if is_tight || self.is_leader() && !self.membership().voters().any(may_wait) => {
                return snapshot;
            }
            // Its leader may have just died.
            Some(_) if !self.is_leader() => 2 * self.config.election,
            _ => timeout,
        };
        if now < since + delay {
            return 0;
        }
        self.purge_delay.delayed.take_if(|_| index < snapshot);
        index
    }
}
