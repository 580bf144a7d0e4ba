//! A leader's log holds every entry that was committed in earlier terms. What a later term has committed before the votes
//! for this one came together need not be there.

use shard::Shard;

use super::state_machine::StateMachine;
use super::{Invariant, ReplicaLog, Violation, violated};

/// A replica has come to lead.
pub(super) fn check(
    shard: &Shard,
    log: Option<&ReplicaLog>,
    machine: &StateMachine,
) -> Result<(), Violation> {
    let Some((index, term)) = first_missing(shard, log, machine) else {
        return Ok(());
    };
    violated(
        Invariant::LeaderCompleteness,
        format!(
            "replica {} leads shard {} in term {} without entry {index} of term {term}, which was committed",
            shard.replica().0,
            shard.id().0,
            shard.term(),
        ),
    )
}

/// The index and term of the first committed entry that the leader lacks.
pub(super) fn first_missing(
    shard: &Shard,
    log: Option<&ReplicaLog>,
    machine: &StateMachine,
) -> Option<(u64, u64)> {
    machine
        .committed_by(shard.id(), shard.term())
        .find_map(|(index, committed)| {
            let known = log.and_then(|log| log.entries.get(&index));
            let has = match (shard.entry(index), known) {
                (Some((term, _)), _) => term == committed.term,
                (None, Some(known)) => known.term == committed.term,
                // It stands in the snapshot, or nowhere.
                (None, None) => index <= shard.last_index(),
            };
            (!has).then_some((index, committed.term))
        })
}
