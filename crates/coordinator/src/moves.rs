//! Moves slots between shards.

use base::{ShardId, SlotRange};

use crate::Host;

/// A range of slots that changes its owner.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    /// Higher for later moves.
    pub number: u64,
    /// The present owner.
    pub from: ShardId,
    /// The future owner.
    pub to: ShardId,
    /// The slots.
    pub range: SlotRange,
}

/// # Errors
/// Always, so far.
pub async fn move_slots(_: &impl Host, _: Move, _: u64) -> Result<(), String> {
    Err("this build cannot move slots".to_owned())
}
