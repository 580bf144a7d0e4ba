//! Delays the purge of the log after a snapshot while a node may wait for the outcome of its writes.
//!
//! A node that has forwarded a write learns its outcome from the entries that its own replica applies. If those entries were purged, that
//! replica would get a snapshot instead, and the outcome would be lost (ADR 18).

use std::collections::BTreeMap;
use std::time::Duration;

use base::NodeId;

use crate::raft_node::RaftNode;

/// After disk space was short, this much time passes before purges are delayed again.
const SUSPENSION: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct PurgeDelay {
    /// When each node last forwarded a write to this replica.
    forwarded: BTreeMap<NodeId, Duration>,
    elected_at: Duration,
    /// The index of the oldest snapshot whose purge is delayed, and when the delay began.
    delayed: Option<(u64, Duration)>,
    suspended_until: Duration,
}

impl PurgeDelay {
    pub(crate) fn suspend(&mut self, now: Duration) {
        self.suspended_until = now + SUSPENSION;
    }

    pub(crate) fn note_elected(&mut self, now: Duration) {
        self.elected_at = now;
    }

    pub(crate) fn note_forward(&mut self, from: NodeId, now: Duration) {
        self.forwarded.insert(from, now);
    }

    /// The index up to which the log may be purged, once a snapshot covers `snapshot`.
    pub(crate) fn purgeable(
        &mut self,
        raft: &RaftNode,
        snapshot: u64,
        is_disk_full: bool,
        catch_up_bytes: usize,
    ) -> u64 {
        let (log, now) = (raft.store(), raft.now());
        let is_tight = is_disk_full
            || now < self.suspended_until
            || log.outline().bytes_after(snapshot) > catch_up_bytes as u64;
        // A quarantined replica, whose state may differ from the majority's, keeps its log if it can. It may have to lead just to replicate
        // that log, and then never sends a snapshot.
        if raft.is_quarantined()
            && !is_tight
            && log.outline().bytes_after(log.purged()) <= catch_up_bytes as u64
        {
            return 0;
        }
        let delayed = &mut self.delayed;
        delayed.take_if(|(index, _)| *index <= log.purged());
        let (index, since) = *delayed.get_or_insert((snapshot, now));
        let timeout = raft.config().patience + 3 * raft.config().election;
        let is_recent = |at: &Duration| now < *at + timeout;
        let may_wait = |member: &cluster_map::Member| match raft.matched(member.replica.0) {
            _ if member.replica == raft.replica() => false,
            // The member has acknowledged nothing in this term. It may have forwarded its writes to the previous leader, or have been that
            // leader.
            0 => is_recent(&self.elected_at),
            matched => {
                matched < snapshot && self.forwarded.get(&member.node).is_some_and(is_recent)
            }
        };
        let delay = match raft.leader() {
            _ if is_tight || raft.is_leader() && !raft.membership().voters().any(may_wait) => {
                return snapshot;
            }
            // This follower's leader may have just died, and this replica may then be elected and need the entries.
            Some(_) if !raft.is_leader() => 2 * raft.config().election,
            _ => timeout,
        };
        if now < since + delay {
            return 0;
        }
        self.delayed.take_if(|_| index < snapshot);
        index
    }
}
