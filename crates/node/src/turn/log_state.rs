//! Whether a shard can go on with its log.

use shard::{Priority, Shard};
use wal::WalError;

use super::Outside;

/// Whether the log takes the shard's records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogState {
    Takes,
    /// The disk is full. The records that it did not take wait in the effects, and with them all that
    /// would come after.
    Full,
    /// It was damaged, or an entry cannot be applied. The process is about to end; until then nothing moves.
    Failed,
}

impl LogState {
    /// Whether a leader may propose so many bytes: its own log has space for them, and so has a majority.
    pub(super) fn admits(
        self,
        bytes: usize,
        priority: Priority,
        shard: &Shard,
        outside: &impl Outside,
    ) -> bool {
        self == LogState::Takes && outside.has_room(bytes, priority) && shard.others_take(priority)
    }

    /// Ends the process if the replica cannot apply its log.
    #[inline]
    pub(super) fn check_replica(&mut self, shard: &mut Shard, outside: &mut impl Outside) {
        if let Some(failure) = shard.take_failure() {
            *self = LogState::Failed;
            let (shard, source) = (shard.id().0, Box::new(failure));
            outside.fail(&WalError::Apply { shard, source });
        }
    }
}
