//! The driver's calls about the disk: snapshots, the retention of the log, reading entries back, and free space.

use std::time::Duration;

use base::NodeId;
use keyspace::{LogPosition, ShardState};
use wal::StoredEntry;

use super::Shard;
use crate::apply::invalidate_all_keys;
use crate::check::Check;
use crate::disks::Priority;
use crate::effects::Effects;
use crate::in_flight::refuse;
use crate::snapshot::SnapshotMeta;
use crate::snapshot_transfer::Incoming;
use crate::wanted_entries::{LogError, WantedEntries};

impl Shard {
    /// The default for [`Shard::set_catch_up_bytes`].
    pub const CATCH_UP_BYTES: usize = 1 << 30;

    /// The header for a snapshot of the keyspace as it is now.
    ///
    /// There is none while a snapshot is being installed, because the log no longer has the applied entry. There is also none while a job
    /// applies an entry, or while the state is dropped for a received snapshot. After a write has failed on a value that is unreadable on
    /// the disk, there is none until the replica's quarantine is durable, because a restart would mistake the snapshot for a correct state.
    pub fn snapshot_meta(&self) -> Option<SnapshotMeta> {
        let is_stable = !self.is_installing() && !self.is_applying() && self.has_state();
        (is_stable && !self.withholds_snapshots()).then(|| self.applier.snapshot_meta(&self.raft))
    }

    fn withholds_snapshots(&self) -> bool {
        self.damage.forbids_snapshots() && !self.awaits_set_aside()
    }

    /// Whether a snapshot taken now would cover more entries than the newest one.
    pub fn has_outgrown_snapshot(&self) -> bool {
        let newest = self.raft.store().snapshot_offer();
        newest.is_none_or(|newest| newest.index < self.applied()) && !self.withholds_snapshots()
    }

    /// The last entry that the newest snapshot covers; 0 without one.
    pub fn snapshot_index(&self) -> u64 {
        let newest = self.raft.store().snapshot_offer();
        newest.map_or(0, |newest| newest.index)
    }

    /// Whether a snapshot should be taken now: another replica needs one and the newest is not usable, or this replica has committed
    /// entries that its leader has lost, and its state must be saved for the operator.
    pub fn wants_snapshot(&self) -> bool {
        let predates_reinstatement =
            (self.snapshot_index() + 1..=self.applied()).contains(&self.damage.reinstated_at());
        self.is_leader() && (self.raft.store().is_snapshot_wanted() || predates_reinstatement)
            || self.awaits_set_aside()
                && self.applied() == self.committed()
                && !self.is_applying()
                && self.has_state()
    }

    /// Reports that a snapshot of this replica is complete on the disk, with a size of `bytes`.
    pub fn note_snapshot(&mut self, meta: &SnapshotMeta, bytes: u64) {
        self.raft.mut_store().set_snapshot(meta.offer(bytes));
    }

    /// The snapshot that the leader has offered, and that the driver should fetch.
    pub fn incoming(&self) -> Option<Incoming> {
        self.snapshots.incoming()
    }

    /// Reports that the offered snapshot could not be fetched or loaded. The leader will offer one again.
    pub fn incoming_failed(&mut self) {
        self.snapshots.end_incoming();
    }

    /// Whether the keyspace holds a state. It does not from [`Shard::unload`] until a snapshot is installed or [`Shard::reload`] succeeds.
    #[inline]
    pub fn has_state(&self) -> bool {
        self.snapshots.has_state()
    }

    /// Drops the state to make room for a received snapshot, and returns the state's position. [`Shard::install`] or
    /// [`Shard::incoming_failed`] must follow. Returns `None`, and keeps the state, if the snapshot is no longer needed.
    ///
    /// No job may be outstanding.
    pub fn unload(
        &mut self,
        snapshot: &SnapshotMeta,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) -> Option<LogPosition> {
        let is_needed = self.incoming().is_some()
            && !self.raft.has_entry(snapshot.index, snapshot.term)
            && snapshot.membership.get(self.raft.replica()).is_some();
        let is_in_use = self.raft.replicates() || self.has_trial() || self.tail.is_forked();
        if !is_needed || is_in_use || self.is_installing() {
            self.incoming_failed();
            return None;
        }
        self.raft.ensure_follower();
        Some(self.snapshots.unload(|| {
            let (term, index) = (self.applier.logged_term(&self.raft), self.applier.index());
            refuse(self.reads.take_all(), self.raft.not_leader(), effects);
            *self.applier.check_mut() = Check::default();
            effects.replaced.push(keyspace.take());
            LogPosition { term, index }
        }))
    }

    /// Restores the state that was dropped at `position`, unless a snapshot is replacing it.
    pub fn reload(
        &mut self,
        position: LogPosition,
        mut state: ShardState,
        keyspace: &mut ShardState,
        effects: &mut Effects,
    ) {
        if self.snapshots.reload(position) {
            state.events.want(keyspace.events.wanted());
            state.position = self.readable_position();
            std::mem::swap(keyspace, &mut state);
        }
        effects.replaced.push(state);
    }

    /// Takes the state of a received snapshot, which is complete on the disk. Returns false if the replica does not use it.
    pub fn install(
        &mut self,
        now: Duration,
        meta: SnapshotMeta,
        bytes: u64,
        keyspace: Box<ShardState>,
        effects: &mut Effects,
    ) -> bool {
        self.raft.set_now(now);
        let was_frozen = self.snapshots.end_incoming();
        if self.has_committed() || self.is_applying() || self.is_installing() {
            // The committed entries must be applied first.
            effects.replaced.push(*keyspace);
            return false;
        }
        let is_taken = self
            .snapshots
            .install(&mut self.raft, meta, bytes, keyspace, effects);
        assert!(
            is_taken || !was_frozen,
            "a frozen log still needs the snapshot"
        );
        is_taken
    }

    /// Whether Raft has accepted a snapshot that the keyspace does not hold yet.
    pub fn is_installing(&self) -> bool {
        self.snapshots.is_installing()
    }

    /// Swaps in the state of an accepted snapshot, once the log's records of it are durable.
    pub(super) fn finish_install(&mut self, keyspace: &mut ShardState, effects: &mut Effects) {
        let Some((meta, mut other)) = self.snapshots.take_durable(self.durability.persisted())
        else {
            return;
        };
        std::mem::swap(keyspace, &mut other);
        keyspace.events.want(other.events.wanted());
        invalidate_all_keys(meta.index, keyspace, effects);
        effects.skipped = meta.index;
        effects.replaced.push(*other);
        self.in_flight.skip(meta.index, effects);
        effects.passed_over = true;
        self.applier.install(meta);
        if !self.is_quarantined() {
            self.damage.clear_report();
        }
        self.time.follow(keyspace, self.raft.now());
    }

    /// Sets how much of the log the disk may keep for replicas that catch up by snapshot. They need the entries that follow it.
    pub fn set_catch_up_bytes(&mut self, bytes: usize) {
        self.retention.set_catch_up_bytes(&mut self.raft, bytes);
        self.flow.set_catch_up_bytes(bytes);
    }

    /// Reports the progress of sending the snapshot at `index` to a node. `sent` has the bytes that were sent, and the total.
    pub fn note_sent(&mut self, now: Duration, to: NodeId, index: u64, sent: (u64, u64)) {
        self.raft.set_now(now);
        if !self.disks.is_full() {
            self.retention.note_sent(&self.raft, to, index, sent);
        }
    }

    /// Whether writes should wait, because the log would outgrow what is kept for replicas that catch up by snapshot.
    pub fn holds_writes(&self) -> bool {
        self.retention.holds_writes(&self.raft, &self.peers)
    }

    /// Reports that a node has forwarded a write. The log is kept for a while, so that the node can learn the outcome from it.
    pub fn note_forward(&mut self, from: NodeId, now: Duration) {
        self.retention.purge_delay_mut().note_forward(from, now);
    }

    /// The size of the log entries in memory.
    pub fn log_bytes(&self) -> usize {
        self.raft.store().bytes()
    }

    /// Keeps the entries after this index on the disk for the continuous backup, unless the disk is full. `None` means that disk space is
    /// short: nothing is kept for the backup, and for a while purges are not delayed either.
    pub fn keep_log(&mut self, after: Option<u64>) {
        self.retention.keep_log(self.raft.now(), after);
    }

    /// Names the committed entries after `after` and up to `last`, for the driver to read up to `bytes` of them.
    ///
    /// # Errors
    /// [`LogError`] if this replica does not have all of them.
    pub fn committed_entries(
        &self,
        after: LogPosition,
        last: LogPosition,
        bytes: usize,
    ) -> Result<WantedEntries, LogError> {
        WantedEntries::committed(&self.raft, self.applied_term(), after, last, bytes)
    }

    /// Names entries that a lagging follower needs from the disk. Returns no others until [`Shard::entries_read`] is called.
    pub fn wanted_entries(&mut self) -> Option<WantedEntries> {
        self.flow.wanted_entries(&self.raft)
    }

    /// Takes as many of the wanted entries as could be read, and sends them. If there are none, all entries on the disk count as lost,
    /// and followers that need them get a snapshot.
    pub fn entries_read(&mut self, entries: Vec<StoredEntry>) {
        self.flow.entries_read(&mut self.raft, entries);
    }

    /// Sets whether the disk is full, and the lowest priority that it has space for. A full disk keeps no entries that a snapshot covers.
    pub fn note_disk(&mut self, is_full: bool, lowest: Priority) {
        self.disks.note_own(is_full, lowest);
        if is_full {
            self.retention.abandon_catch_ups();
        }
    }

    /// Sets whether the log has space for the leader's entries, and for those that the leader allows to use the log's reserved space (see
    /// `disks`).
    pub fn take_entries(&mut self, takes_entries: bool, takes_marked_entries: bool) {
        self.disks.take_entries(takes_entries, takes_marked_entries);
    }

    /// Whether enough other voters have space for entries of that priority to form a majority with this replica. Once any voter lacks
    /// space, those that do not respond count as lacking it too.
    pub fn others_take(&self, priority: Priority) -> bool {
        self.disks.others_take(&self.raft, &self.peers, priority)
    }
}
