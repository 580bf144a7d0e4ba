//! Applies committed entries to a snapshot, without a replica.

use engine::log::BatchHeader;
use keyspace::{LogPosition, ShardState};

use crate::effects::Effects;
use crate::snapshot::SnapshotMeta;
use crate::{apply, entry, lost_voters};

/// A state to which log entries are applied one by one. It tracks neither the membership nor the cluster map.
pub struct Replay {
    /// The state after `position`.
    pub state: ShardState,
    /// The last entry that was applied.
    pub position: LogPosition,
}

impl Replay {
    /// Starts from the state of a snapshot.
    pub fn new(meta: &SnapshotMeta, state: ShardState) -> Replay {
        let (term, index) = (meta.term, meta.index);
        let position = LogPosition { term, index };
        Replay { state, position }
    }

    /// The [running hash of the applied entries](ShardState::history) after the entry with this `payload`, given the hash `history` before
    /// it. The entry is not applied.
    pub fn history_after(history: u64, payload: &[u8]) -> u64 {
        let header = entry::batch_of(payload).and_then(|mut it| BatchHeader::decode(&mut it).ok());
        header.map_or(history, |it| it.extend_history(history))
    }

    /// Applies the next entry.
    pub fn apply(&mut self, position: LogPosition, payload: &[u8]) {
        if let Some(batch) = entry::batch_of(payload) {
            let (state, effects) = (&mut self.state, &mut Effects::default());
            apply::replay(position.index, batch, state, effects, &mut |_, rest| rest());
        } else if let Some(change) = entry::change_of(payload) {
            lost_voters::restore_settings(&change, &mut self.state);
        }
        self.position = position;
    }
}
