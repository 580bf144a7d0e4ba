//! Changes that only this replica makes, and that it can take back without a trace. See ADR 38.
//!
//! A rollback of the undo log restores the keys, but leaves the versions that were drawn and the script cache. That is right when
//! all replicas roll back at the same point. A trial restores those too.

use base::{Format, Timestamp};

use crate::ShardState;
use crate::keyspace::{Discarded, Keyspace};
use crate::memory::budget::Budget;
use crate::scripts::Scripts;
use crate::tier::Rewrites;
use crate::versions::Versions;

/// The state beside the keys that a client's command can change, as it was before a trial.
pub struct Checkpoint {
    stamp: Timestamp,
    logged_format: Format,
    versions: Versions,
    scripts: Scripts,
    rewrites: Rewrites,
}

impl ShardState {
    /// Begins a trial between two entries, and [pins](Keyspace::pin_undo) the undo log.
    ///
    /// [`ShardState::undo_trial`] or [`Keyspace::keep_pinned`] ends it.
    pub fn begin_trial(&mut self) -> Checkpoint {
        self.pin_undo();
        // No `..`: a new field needs a decision here.
        let ShardState {
            keyspace,
            scripts,
            rewrites,
            // Only internal commands change these.
            locks: _,
            settings: _,
            imports: _,
            slots: _,
            staging: _,
            set_back_ms: _,
            // Only these, and the end of a committed entry.
            messages: _,
            history: _,
            // These are not part of the state.
            frozen: _,
            kept_replies: _,
            metrics: _,
            speculations: _,
            indexes: _,
            position: _,
            is_absent: _,
        } = self;
        let Keyspace {
            tier: _,
            stamp,
            logged_format,
            versions,
            // The undo log covers these.
            databases: _,
            undo: _,
            events: _,
            snapshot: _,
            // Only internal commands change these.
            hasher: _,
            limits: _,
            eviction: _,
            full: _,
            reserved_bytes: _,
            // These last for one entry.
            format: _,
            time_limit: _,
            is_applying: _,
            budget: _,
            is_over_budget: _,
            scheduled_fields: _,
            // These are not part of the state.
            epoch: _,
            stale_epochs: _,
            leftovers: _,
            discarded: _,
            discarded_bytes: _,
            free_memory: _,
            busy_memory: _,
            spare: _,
            measured_data_bytes: _,
            loaded_at: _,
        } = keyspace;
        Checkpoint {
            stamp: *stamp,
            logged_format: *logged_format,
            versions: versions.clone(),
            scripts: scripts.clone(),
            rewrites: rewrites.clone(),
        }
    }

    /// Returns to the state before the trial. The result is that of [`Keyspace::roll_back`].
    pub fn undo_trial(&mut self, checkpoint: Checkpoint) -> Option<Discarded> {
        let discarded = self.roll_back_pinned();
        self.set_budget(Budget::UNLIMITED);
        self.reset_format();
        self.take_scheduled_fields();
        Checkpoint {
            stamp: self.stamp,
            logged_format: self.logged_format,
            versions: self.versions,
            scripts: self.scripts,
            rewrites: self.rewrites,
        } = checkpoint;
        discarded
    }
}
