//! Snapshots of a whole shard: writing, loading and scanning them, and the digest of the state.

pub(crate) mod digest;
pub(crate) mod loader;
pub(crate) mod plain;
pub(crate) mod scan;

use crate::snapshot_format::{
    HISTORY, IMPORTS, LOCKS, MESSAGES, RECENT_REPLIES, REPLIES, REWRITES, SET_BACK, SETTINGS,
    SHARE, StreamHeader, VERSION, VERSIONS,
};
use crate::snapshot_writer::{Contents, Snapshot};
use crate::state::ShardState;

impl ShardState {
    /// Starts a point-in-time snapshot. The following steps write the state as it is now.
    ///
    /// # Panics
    /// If a snapshot is running.
    pub fn begin_snapshot(&mut self) {
        assert!(self.snapshot.is_none(), "one snapshot at a time");
        if self.stale_epochs == u8::MAX {
            // A snapshot skips the entries that carry its 8-bit number (epoch). After 255 abandoned snapshots the number wraps around,
            // and an old entry may already carry the next one. So give all entries the current number first.
            let tables = self
                .databases
                .values()
                .flat_map(|database| database.slots_from(0));
            tables
                .flat_map(|(_, slot)| slot.table.iter())
                .for_each(|item| item.occupied().set_epoch(self.epoch));
            self.stale_epochs = 0;
        }
        self.epoch = self.epoch.wrapping_add(1);
        self.stale_epochs += 1;
        self.indexes.unsaved_steps = 0;
        let mut versions = Vec::new();
        self.versions.encode(&mut versions);
        let mut parts = vec![
            (VERSIONS, versions),
            (SETTINGS, self.settings.encoded().to_vec()),
            (SHARE, self.slots.encode()),
            (IMPORTS, self.imports.encode(&self.versions.guards)),
            (MESSAGES, self.messages.encode()),
            (SET_BACK, self.encode_set_back()),
            (REWRITES, self.rewrites.encode()),
            (RECENT_REPLIES, self.recent_replies.encode()),
        ];
        parts.retain(|(_, part)| !part.is_empty());
        if self.history != 0 {
            parts.insert(0, (HISTORY, self.history.to_le_bytes().to_vec()));
        }
        parts.extend(
            self.locks
                .records()
                .into_iter()
                .map(|record| (LOCKS, record)),
        );
        for (id, replies) in &self.kept_replies {
            let mut record = Vec::new();
            id.encode(&mut record);
            record.extend_from_slice(replies);
            parts.push((REPLIES, record));
        }
        let contents = Contents {
            header: StreamHeader {
                version: VERSION,
                hash_seed: self.hasher.seed,
                stamp: self.stamp,
            },
            parts,
            full: self.full,
            texts: self.scripts.texts(),
            staged: self.staging.records.clone(),
            dbs: self.dbs().filter(|&db| self.len(db) > 0).collect(),
        };
        self.keyspace.snapshot = Some(Box::new(Snapshot::new(self.epoch, contents)));
    }

    /// Appends about `budget_bytes` of the snapshot to `out`. The last slice (block) is always completed, so the output may exceed the
    /// budget by up to 32 KiB, or by a key and a single element that is longer than that. Returns true when the snapshot is complete
    /// and has ended.
    ///
    /// # Panics
    /// If no snapshot is running.
    pub fn snapshot_step(&mut self, budget_bytes: usize, out: &mut Vec<u8>) -> bool {
        let keyspace = &mut self.keyspace;
        let snapshot = keyspace.snapshot.as_mut().expect("a snapshot is running");
        if keyspace.undo.is_open() {
            // A script is suspended with its undo log open. That log may hold old values that the snapshot still needs, so wait until
            // it closes.
            return false;
        }
        let complete = snapshot.step(
            &keyspace.databases,
            |at, until, out| self.indexes.save_graph(at, until, out),
            keyspace.hasher,
            budget_bytes,
            out,
        );
        keyspace.discarded.append(&mut snapshot.written);
        if !complete {
            return false;
        }
        keyspace.tier.snapshot_segments = std::mem::take(&mut snapshot.segments);
        self.stale_epochs = 0;
        self.abandon_snapshot();
        true
    }

    /// Ends the running snapshot, if there is one.
    pub fn abandon_snapshot(&mut self) {
        if let Some(snapshot) = self.snapshot.take() {
            let mut snapshot = *snapshot;
            let aside = std::mem::take(&mut snapshot.aside);
            self.leftovers
                .extend(aside.into_iter().map(|(_, database)| database));
            self.discarded.extend(snapshot.into_items());
        }
    }

    /// Whether a snapshot was begun and is neither complete nor abandoned.
    pub fn snapshot_running(&self) -> bool {
        self.snapshot.is_some()
    }
}
