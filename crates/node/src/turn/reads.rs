//! The reads of a turn.

use std::time::Duration;

use shard::{Job, Priority};

use super::{Outputs, Outside, Turn, Worker};

/// The most cold values that the reads of a shard hold at a time, on a node with much memory.
const WINDOW_BYTES: usize = 64 << 20;
/// How often reads that wait for memory look for it.
pub(super) const MEMORY_RETRY: Duration = Duration::from_millis(1);

impl Turn {
    /// Answers the reads that may be answered.
    pub(super) fn read(&mut self, outside: &mut impl Outside, out: &mut Outputs) {
        let Some(shard) = &mut self.shard else { return };
        let effects = &mut self.effects;
        // Not the turn's time: the lease is looked at now, and again when they have run.
        let now = outside.now();
        let random = outside.draw();
        let short_bytes = self.config.short_read_bytes;
        let window_bytes = self.memory.buffer_bytes(WINDOW_BYTES);
        // What was committed while others ran was applied before the next ones run.
        let may_begin = matches!(self.worker, Worker::Idle | Worker::CaughtUp);
        shard.note_log(self.log_state.admits(0, Priority::Freeing, shard, outside));
        outside.read_keyspace(|keyspace| {
            shard.resume_cold_reads(now, keyspace, window_bytes, effects);
            shard.answer_reads(now, keyspace, random, short_bytes, effects);
            if may_begin && let Some(reads) = shard.take_long_reads(keyspace, random, short_bytes) {
                out.job = Some(Job::Read(reads));
                self.scripts.since = now.monotonic;
                self.worker = Worker::Busy;
            }
        });
        shard.confirm_reads(outside.now().monotonic, effects);
        out.read_fetches.append(&mut effects.read_fetches);
        let unsettled = shard.take_unsettled();
        if !unsettled.is_empty() || shard.wants_stamp() {
            for request in &unsettled {
                self.routes.lend(request.ticket, now.monotonic);
            }
            // They need no origin: what only reads is asked again.
            shard.propose(now, random, unsettled, |_| None, effects);
        }
    }
}
