//! Turns Raft's state into log records, and tracks which of them the driver has made durable.

use raft::Ready;
use raft::eraftpb::HardState;
use wal::Body;

use crate::effects::{Effects, Mark};
use crate::entry;
use crate::raft_node::RaftNode;

/// When applied entries free more than this, the commit index is recorded at once. A restart then applies those entries before it replays
/// the entries of other shards that have reused the freed memory.
const FREED_BYTES: usize = 4 << 20;

/// Tracks the log records that were *handed out*: passed to the driver in `Effects`, for it to write. A `Mark` is a position among them.
///
/// Invariant: `persisted <= handed_out`.
pub(crate) struct Durability {
    /// The mark of the last records that were handed to the driver.
    handed_out: Mark,
    persisted: Mark,
    /// Whether the commit index has moved since the last hard state record.
    commit_unrecorded: bool,
    /// Once this mark is durable, so is the commit of the last membership change.
    members_recorded: Mark,
    /// The `maxmemory` setting as of the last applied entry. If it changes, the commit index is recorded at once, because startup checks
    /// the size of the replayed data against this setting.
    maxmemory: usize,
    /// Records about the snapshot that the replica started from, which the log must get before any others.
    startup_records: Vec<Body<'static>>,
}

impl Durability {
    pub(crate) fn new(startup_records: Vec<Body<'static>>, maxmemory: usize) -> Durability {
        Durability {
            handed_out: Mark(0),
            persisted: Mark(0),
            commit_unrecorded: false,
            members_recorded: Mark(0),
            maxmemory,
            startup_records,
        }
    }

    pub(crate) fn handed_out(&self) -> Mark {
        self.handed_out
    }

    pub(crate) fn persisted(&self) -> Mark {
        self.persisted
    }

    /// Whether all records that were handed out are durable.
    pub(crate) fn is_idle(&self) -> bool {
        self.persisted == self.handed_out
    }

    /// Whether Raft's term and all its entries are durable.
    pub(crate) fn covers(&self, raft: &RaftNode) -> bool {
        self.is_idle()
            && raft.persisted_index() == raft.last_index()
            && raft.store().hard_state().term == raft.term()
    }

    /// Whether a crash could forget that the last membership change was committed.
    pub(crate) fn may_forget_members(&self) -> bool {
        self.persisted < self.members_recorded
    }

    pub(crate) fn note_persisted(&mut self, raft: &mut RaftNode, mark: Mark) {
        debug_assert!(mark <= self.handed_out);
        self.persisted = mark;
        raft.on_persist_ready(mark.0);
    }

    pub(crate) fn record_startup(&mut self, raft: &RaftNode, effects: &mut Effects) {
        if self.startup_records.is_empty() {
            return;
        }
        for body in std::mem::take(&mut self.startup_records) {
            effects.must_sync |= matches!(body, Body::Truncate { .. });
            raft.record(body, effects);
        }
        effects.mark = Some(self.handed_out);
    }

    /// Hands out the entries and the hard state of `ready`, and adds them to the log store.
    pub(crate) fn record_ready(
        &mut self,
        raft: &mut RaftNode,
        ready: &Ready,
        commits_members: bool,
        effects: &mut Effects,
    ) {
        for entry in ready.entries() {
            let payload = entry::payload_bytes(entry);
            let record = raft.record_of(Body::Entry {
                term: entry.term,
                index: entry.index,
                payload,
            });
            effects.records.push_shared(&record, payload);
        }
        let installs = !ready.snapshot().is_empty();
        self.commit_unrecorded |= installs;
        if let Some(hard_state) = ready.hs() {
            raft.mut_store().set_hard_state(hard_state.clone());
            self.commit_unrecorded = true;
        }
        // A new commit index alone need not be recorded: after a restart, a quorum of the members establishes it again. But the commit of a
        // membership change must be recorded, because the old quorum may need a replica that the change has removed.
        if self.commit_unrecorded && (ready.must_sync() || installs || commits_members) {
            self.record_hard_state(raft, effects);
        }
        raft.mut_store().append(ready.entries());
    }

    /// Advances Raft past `ready`. If it `has_records`, they get its number as their mark.
    pub(crate) fn finish_ready(
        &mut self,
        raft: &mut RaftNode,
        ready: Ready,
        has_records: bool,
        commits_members: bool,
        effects: &mut Effects,
    ) {
        let number = ready.number();
        raft.advance_append_async(ready);
        if has_records {
            self.handed_out = Mark(number);
            effects.mark = Some(self.handed_out);
        } else if self.is_idle() {
            raft.on_persist_ready(number);
        }
        if commits_members {
            self.members_recorded = self.handed_out;
        }
    }

    /// Records the commit index at once if applied entries have changed `maxmemory` or freed much memory.
    pub(crate) fn note_applied(
        &mut self,
        raft: &RaftNode,
        maxmemory: usize,
        freed_bytes: usize,
        effects: &mut Effects,
    ) {
        let has_new_limit = std::mem::replace(&mut self.maxmemory, maxmemory) != maxmemory;
        if has_new_limit || freed_bytes > FREED_BYTES {
            self.record_commit(raft, effects);
        }
    }

    /// Records the commit index, if it has moved, without waiting for the next entry.
    pub(crate) fn record_commit(&mut self, raft: &RaftNode, effects: &mut Effects) {
        if self.commit_unrecorded {
            self.record_hard_state(raft, effects);
            effects.mark = Some(self.handed_out);
        }
    }

    fn record_hard_state(&mut self, raft: &RaftNode, effects: &mut Effects) {
        let HardState {
            term, vote, commit, ..
        } = *raft.store().hard_state();
        raft.record(Body::HardState { term, vote, commit }, effects);
        self.commit_unrecorded = false;
    }
}

/// Whether the records of `ready` must be synced whatever `storage.fsync` says. Call it before the log store takes them.
pub(crate) fn must_sync(raft: &RaftNode, ready: &Ready) -> bool {
    let store = raft.store();
    let before = store.hard_state();
    let has_map = raft.config().shard.0 == 0;
    ready
        .hs()
        .is_some_and(|now| (now.term, now.vote) != (before.term, before.vote))
        || !ready.snapshot().is_empty()
        || ready.committed_entries().iter().any(entry::is_of_members)
        || ready
            .entries()
            .iter()
            .any(|new| new.index <= store.last() || entry::is_structural(new, has_map))
}
