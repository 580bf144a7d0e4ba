//! The place in the Raft log that a keyspace reflects.
//!
//! It is no part of the state, but lives in the keyspace so that one lock covers both.

use crate::Keyspace;

/// An entry of a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
}

impl Keyspace {
    /// The last applied entry; `None` unless the replica is a voter and has applied one since it started.
    pub fn position(&self) -> Option<LogPosition> {
        self.position
    }

    /// Sets what [`Keyspace::position`] returns.
    pub fn set_position(&mut self, position: Option<LogPosition>) {
        self.position = position;
    }
}
