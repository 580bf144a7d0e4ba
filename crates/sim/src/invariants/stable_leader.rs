//! A slow command causes no election: without faults, a leader steps down only by transferring its leadership.

use shard::Shard;

use super::{Invariant, Violation, violated};

/// A replica that led in `term` has taken a turn, at a time when slow applies are the only disturbance.
///
/// # Errors
/// It was deposed.
pub fn check(shard: &Shard, term: u64) -> Result<(), Violation> {
    // A bit that flipped earlier takes effect when a write needs its value.
    if shard.is_leader() || shard.has_transferred_in(term) || shard.may_have_diverged() {
        return Ok(());
    }
    let (replica, shard) = (shard.replica().0, shard.id().0);
    violated(
        Invariant::StableLeader,
        format!(
            "replica {replica} of shard {shard} lost its leadership of term {term} to a slow apply"
        ),
    )
}
