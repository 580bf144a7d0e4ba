//! The applied position of a replica, the committed entries that wait behind it, and the replicated state that is kept outside the
//! keyspace: the cluster map and the consistency check.

use base::layout::Versioned;
use cluster_map::{Change, ClusterMap, Outcome, Rejected, TermStarts};
use keyspace::{Classes, ShardState};
use raft::eraftpb::Entry;

use crate::apply::ApplyQueue;
use crate::apply_ahead::ApplyAhead;
use crate::check::Check;
use crate::durability::Durability;
use crate::effects::Effects;
use crate::job::LongApply;
use crate::lost_voters::restore_settings;
use crate::map_settings::follow_settings;
use crate::raft_node::RaftNode;
use crate::snapshot::SnapshotMeta;

pub(crate) struct Applier {
    queue: ApplyQueue,
    ahead: ApplyAhead,
    /// Whether a job is applying an entry or running a trial.
    is_applying: bool,
    /// The keyspace events that blocked clients wait for.
    watched_classes: Classes,
    /// The index of the last applied entry.
    index: u64,
    /// The term of that entry; 0 until an entry is applied after startup.
    term: u64,
    /// The term and index of the last entry that produced no `Effects` here, because a snapshot or the replay at startup covered it.
    skipped: (u64, u64),
    term_starts: TermStarts,
    map: Option<ClusterMap>,
    /// Whether the map has changed since [`Effects::map_changed`] was last set.
    map_changed: bool,
    check: Check,
}

impl Applier {
    /// Starts after entry `index`, of a log that ended with `last_index` at startup.
    pub(crate) fn new(
        raft: &RaftNode,
        index: u64,
        last_index: u64,
        term_starts: TermStarts,
        map: Option<ClusterMap>,
    ) -> Applier {
        Applier {
            queue: ApplyQueue::new(if last_index > index { last_index } else { 0 }),
            ahead: ApplyAhead::after(index),
            is_applying: false,
            watched_classes: Classes::default(),
            index,
            term: 0,
            skipped: (raft.raft.raft_log.term(index).unwrap_or(u64::MAX), index),
            term_starts,
            map_changed: map.is_some(),
            map,
            check: Check::default(),
        }
    }

    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    pub(crate) fn skipped(&self) -> (u64, u64) {
        self.skipped
    }

    pub(crate) fn term_starts(&self) -> &TermStarts {
        &self.term_starts
    }

    pub(crate) fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    pub(crate) fn check(&self) -> &Check {
        &self.check
    }

    pub(crate) fn check_mut(&mut self) -> &mut Check {
        &mut self.check
    }

    pub(crate) fn queue(&self) -> &ApplyQueue {
        &self.queue
    }

    pub(crate) fn is_applying(&self) -> bool {
        self.is_applying
    }

    pub(crate) fn set_applying(&mut self, is_applying: bool) {
        self.is_applying = is_applying;
    }

    pub(crate) fn watched_classes(&self) -> Classes {
        self.watched_classes
    }

    pub(crate) fn heed(&mut self, classes: Classes) {
        self.watched_classes = classes;
    }

    pub(crate) fn tick(&mut self, raft: &RaftNode, durability: &Durability) {
        self.ahead
            .tick(raft.now(), durability.handed_out(), durability.persisted());
    }

    /// Queues the committed entries that raft-rs has released, except those that `queue_ahead` has already queued.
    pub(crate) fn queue_persisted(&mut self, mut entries: Vec<Entry>) {
        if !entries.is_empty() {
            self.ahead.release(&mut entries);
            self.queue.extend(entries);
        }
    }

    /// While the disk lags, queues committed entries that are not synced here yet.
    pub(crate) fn queue_ahead(&mut self, raft: &RaftNode) {
        if self.ahead.is_disk_lagging(raft.now()) {
            self.queue.extend(self.ahead.take_ahead(raft));
        }
    }

    /// The highest applied index that may be reported to raft-rs. It excludes the entries that `queue_ahead` has queued before raft-rs
    /// released them.
    pub(crate) fn reportable_index(&self) -> u64 {
        self.index.min(self.ahead.released())
    }

    /// Takes the next entry to apply. [`Applier::finish_entry`] or [`Applier::finish_job`] must follow.
    pub(crate) fn pop(&mut self) -> Option<Entry> {
        self.queue.pop()
    }

    pub(crate) fn finish_entry(&mut self, entry: &Entry) {
        (self.index, self.term) = (entry.index, entry.term);
        self.term_starts.note(entry.index, entry.term);
    }

    /// Completes an entry that a job has applied, and moves the effects that the job has collected into `effects`.
    pub(crate) fn finish_job(
        &mut self,
        mut job: LongApply,
        keyspace: &ShardState,
        effects: &mut Effects,
    ) {
        effects.responses.append(&mut job.effects.responses);
        effects.learnt.append(&mut job.effects.learnt);
        effects.kept.append(&mut job.effects.kept);
        effects.discarded.append(&mut job.effects.discarded);
        effects.notices.append(&mut job.effects.notices);
        self.follow_settings(keyspace);
        (self.index, self.term) = (job.entry.index, job.entry.term);
    }

    /// Copies the settings into the map, if commands have changed them.
    pub(crate) fn follow_settings(&mut self, keyspace: &ShardState) {
        self.map_changed |= follow_settings(self.map.as_mut(), keyspace);
    }

    /// Applies an entry that changes the cluster map.
    pub(crate) fn apply_change(
        &mut self,
        index: u64,
        bytes: &[u8],
        state: &mut ShardState,
    ) -> Result<Outcome, Rejected> {
        let map = self
            .map
            .as_mut()
            .unwrap_or_else(|| panic!("log entry {index} changes a map, and there is none"));
        let outcome = apply_change(map, index, bytes, state);
        self.map_changed |= outcome.is_ok();
        outcome
    }

    /// Adds the consequences of the applied entries to `effects`: touched keys, pending index work, and a changed cluster map.
    pub(crate) fn collect_effects(
        &mut self,
        raft: &RaftNode,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) {
        self.queue
            .drop_repeated_notices(self.index, raft.last_index(), keyspace, effects);
        effects.touched.append(&mut keyspace.events.take_touched());
        effects.has_index_work |= keyspace::indexes::Indexes::is_due(keyspace);
        effects.swapped |= keyspace.events.take_swapped();
        effects.map_changed |= std::mem::take(&mut self.map_changed);
    }

    /// Drops the queued entries, because Raft has restored a snapshot that ends with entry `index`.
    pub(crate) fn restart_queue(&mut self, index: u64) {
        self.queue.clear();
        self.ahead = ApplyAhead::after(index);
    }

    /// Moves to the position of a snapshot that the keyspace now holds.
    pub(crate) fn install(&mut self, meta: SnapshotMeta) {
        (self.index, self.term) = (meta.index, meta.term);
        self.skipped = (meta.term, meta.index);
        self.check = Check::default();
        self.term_starts = meta.term_starts;
        if meta.map.is_some() {
            (self.map, self.map_changed) = (meta.map, true);
        }
    }

    /// The header of a snapshot of the applied state.
    pub(crate) fn snapshot_meta(&self, raft: &RaftNode) -> SnapshotMeta {
        SnapshotMeta {
            term: self.logged_term(raft),
            index: self.index,
            membership: raft.membership().clone(),
            map: self.map.clone(),
            term_starts: self.term_starts.clone(),
        }
    }

    /// The term of the last applied entry, even if that was applied before startup.
    pub(crate) fn logged_term(&self, raft: &RaftNode) -> u64 {
        raft::Storage::term(raft.store(), self.index).expect("the applied entry's term is kept")
    }
}

/// Decodes a change and applies it to the map.
///
/// # Panics
/// If the change cannot be decoded.
pub(crate) fn apply_change(
    map: &mut ClusterMap,
    index: u64,
    bytes: &[u8],
    state: &mut ShardState,
) -> Result<Outcome, Rejected> {
    let change = Change::decode(bytes)
        .unwrap_or_else(|error| panic!("log entry {index} cannot be applied: {error}"));
    let outcome = map.apply(&change);
    if restore_settings(&change, state) {
        follow_settings(Some(map), state);
    }
    outcome
}
