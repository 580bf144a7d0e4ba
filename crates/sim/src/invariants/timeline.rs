//! What holds of Raft when a disaster loses committed entries: until disks are exchanged, a term still has one leader, and a term
//! and an index still name one state.

use std::collections::BTreeMap;

use base::ShardId;
use keyspace::ShardState;
use shard::Shard;

use super::election_safety::ElectionSafety;
use super::{Invariant, Violation, key_of, state_digest, violated};

#[derive(Debug, Default)]
pub(super) struct Timeline {
    election: ElectionSafety,
    /// By shard, term and index.
    pub(super) digests: BTreeMap<(ShardId, u64, u64), u64>,
    /// The index at which each replica was last compared.
    compared: BTreeMap<super::ReplicaKey, u64>,
}

impl Timeline {
    pub(super) fn turned(&mut self, shard: &Shard, state: &ShardState) -> Result<(), Violation> {
        let (key, index) = (key_of(shard), shard.applied());
        if shard.is_leader() {
            self.election.leads(key, shard.term())?;
        }
        let is_between_entries = index > 0 && !shard.is_applying() && !shard.has_trial();
        if !is_between_entries || self.compared.insert(key, index) == Some(index) {
            return Ok(());
        }
        let (entry, digest) = (
            (key.shard, shard.applied_term(), index),
            state_digest(state),
        );
        if *self.digests.entry(entry).or_insert(digest) == digest {
            return Ok(());
        }
        let text = format!("{key:?} holds another state after entry {index} than others");
        violated(Invariant::StateMachineSafety, text)
    }
}
