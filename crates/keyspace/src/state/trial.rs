//! Trials: a leader runs a long script before it is logged, and must be able to undo that run completely. See ADR 38.
//!
//! A rollback of the undo log restores the keys, but not the version counter or the script cache. That is enough when all replicas run
//! the script and roll it back at the same point. A trial runs on only one replica, so undoing it must restore those too.

use base::{Format, Timestamp};

use super::ShardState;
use crate::disk::Rewrites;
use crate::keyspace::{Discarded, Keyspace};
use crate::memory::budget::Budget;
use crate::scripts::Scripts;
use crate::versions::Versions;

/// The state outside the keys that a client's command can change, saved before a trial.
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
        // The patterns have no `..`, so that whoever adds a field must decide here whether a `Checkpoint` has to save it.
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
            // Only internal commands and the end of a committed entry change these.
            messages: _,
            history: _,
            recent_replies: _,
            // These are not replicated.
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
            schemas: _,
            full: _,
            reserved_bytes: _,
            // These are reset for each log entry.
            format: _,
            time_limit: _,
            is_applying: _,
            budget: _,
            is_over_budget: _,
            scheduled_fields: _,
            // These are not replicated.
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

    /// Restores the state from before the trial. Returns the data that the trial wrote to databases that it had flushed, if any, for the
    /// caller to drop.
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
