//! Tracks which replicas have full disks.
//!
//! An entry that a majority has no space for can never be committed, and would block all later entries, so the leader refuses it. In its
//! responses to the leader, each replica reports the lowest [`Priority`] that it still has space for.
//!
//! Each log keeps a *reserve* of disk space. A follower that has only its reserve left reports [`Priority::Recovery`], and accepts no
//! entries unless the leader marks them as needing the reserve. The leader marks entries only while it would otherwise have no majority,
//! and meanwhile proposes nothing of a lower priority. So the reserve is used only for the entries that were already in flight, for the
//! first entries of new leaders, and to release locks.

use std::collections::BTreeMap;
use std::time::Duration;

use base::ReplicaId;
use raft::eraftpb::Message;

use crate::peers::Peers;
use crate::raft_node::RaftNode;

/// The priority of an entry when the log is almost out of space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The entry may make the data grow.
    #[default]
    Data = 0,
    /// The entry cannot make the data grow. It may help the next snapshot to fit, after which the log can be compacted.
    Freeing = 1,
    /// Reads depend on the entry: it is a new leader's first entry, or it releases locks.
    Recovery = 2,
}

impl Priority {
    /// All priorities, in ascending order.
    pub const ALL: [Priority; 3] = [Priority::Data, Priority::Freeing, Priority::Recovery];
}

#[derive(Debug, Default)]
pub(crate) struct Disks {
    /// Whether this replica's disk has no space for another log segment.
    is_full: bool,
    /// The lowest priority that this replica has space for.
    lowest: Priority,
    /// The lowest priority of each follower that has reported one above [`Priority::Data`].
    others: BTreeMap<u64, u64>,
    /// When the current term or role began. Followers count as responsive for one election timeout after that.
    since: Duration,
    /// The commit index at the last tick.
    committed: u64,
    /// Whether the log has no space for the entries that a leader sends.
    drops_entries: bool,
    /// Whether the log has no space even for entries that the leader marks as needing the reserve.
    drops_marked_entries: bool,
}

impl Disks {
    /// Notes a follower's report. `lowest` is a [`Priority`] as a number.
    pub(crate) fn note_report(&mut self, replica: u64, lowest: u64) {
        match lowest {
            0 => self.others.remove(&replica),
            _ => self.others.insert(replica, lowest),
        };
    }

    pub(crate) fn forget_others(&mut self, now: Duration) {
        self.others.clear();
        self.since = now;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn note_own(&mut self, is_full: bool, lowest: Priority) {
        (self.is_full, self.lowest) = (is_full, lowest);
    }

    pub(crate) fn takes_entries(&self) -> bool {
        !self.drops_entries
    }

    pub(crate) fn take_entries(&mut self, unmarked: bool, marked: bool) {
        (self.drops_entries, self.drops_marked_entries) = (!unmarked, !marked);
    }

    /// Removes the entries from an incoming append if the log has no space for them. They would pile up in memory. The leader
    /// keeps them, and learns from the response where this log ends.
    pub(crate) fn admit(&self, append: &mut Message) {
        let is_marked = std::mem::take(&mut append.commit_term) != 0;
        if self.drops_entries && (!is_marked || self.drops_marked_entries) {
            append.entries.clear();
        }
    }

    /// The priority that this replica reports in its responses.
    pub(crate) fn reported_priority(&self) -> Priority {
        self.lowest
    }

    /// Whether the entries that this leader sends are marked as needing the reserve.
    pub(crate) fn needs_reserve(&self, raft: &RaftNode, peers: &Peers) -> bool {
        !self.others_take(raft, peers, Priority::Freeing)
    }

    /// Whether commits have stalled because other disks lack space. An entry in flight may be larger than their reserves. Call it at each
    /// tick.
    pub(crate) fn awaits_space(&mut self, raft: &RaftNode, peers: &Peers) -> bool {
        let committed = raft.committed();
        std::mem::replace(&mut self.committed, committed) == committed
            && !self.others_take(raft, peers, Priority::Data)
    }

    /// Whether enough other voters have space for entries of that priority to form a majority with this replica. Once any follower lacks
    /// space, those that do not respond count as lacking it too.
    pub(crate) fn others_take(&self, raft: &RaftNode, peers: &Peers, priority: Priority) -> bool {
        let refuses = |lowest: &u64| *lowest > priority as u64;
        if !self.others.values().any(refuses) {
            return true;
        }
        let takes = |replica: ReplicaId| {
            let answered = peers.last_answer(replica.0).unwrap_or_default();
            let last_seen = answered.max(self.since);
            let is_responsive = last_seen + raft.config().election >= raft.now();
            let has_space = !self.others.get(&replica.0).is_some_and(refuses);
            replica == raft.replica() || (is_responsive && has_space)
        };
        let voters = raft.membership().voters();
        let (taking, all) = voters.fold((0, 0), |(taking, all), voter| {
            (taking + usize::from(takes(voter.replica)), all + 1)
        });
        taking > all / 2
    }
}
