//! Reads all cold values at a low rate, so that damage is found while other replicas still have intact copies. A failed read counts in
//! [`Counters::damaged`](keyspace::tier::Counters::damaged), like a client's failed read.

use std::collections::VecDeque;
use std::time::Duration;

use base::ShardId;
use keyspace::ShardState;
use keyspace::tier::{Cursor, Extent};

use super::Keyspaces;

/// The wait before the first round. `PAUSE` is the wait between rounds.
const FIRST_PAUSE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_secs(3600);
/// The pause per byte read, which limits scrubbing to about 1 MiB per second.
const MICROS_PER_BYTE: u64 = 1;
/// A step ends after reading this much. A small read counts as at least 1/32 of it.
const STEP_BYTES: usize = 64 << 10;
/// The most extents (ranges of a segment) of one key that are queued at a time, since a queued extent keeps its segment from being
/// deleted.
const PARTS: usize = 512;

#[derive(Default)]
pub(super) struct Scrubber {
    due: Option<Duration>,
    /// The shards that the round has yet to finish, the current one last.
    shards: Vec<ShardId>,
    cursor: Cursor,
    /// The number of extents after the cursor that have been queued already.
    done: usize,
    queue: VecDeque<Extent>,
}

impl Scrubber {
    /// Returns the time until the next step is due.
    pub(super) fn step(&mut self, now: Duration, driver: &mut impl Keyspaces) -> Duration {
        let due = *self.due.get_or_insert(now + FIRST_PAUSE);
        if now < due {
            return due - now;
        }
        if self.is_idle() {
            self.shards = driver.keyspaces();
        }
        if self.queue.is_empty()
            && let Some(&shard) = self.shards.last()
            && driver.peek_keyspace(shard, |state| self.fill(state)) == Some(true)
        {
            self.shards.pop();
        }
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some(extent) = self.queue.pop_front()
        {
            bytes += extent.size_bytes().max(STEP_BYTES / 32);
            drop(extent.read());
        }
        let wait = match self.is_idle() {
            true => PAUSE,
            false => Duration::from_micros(bytes.max(STEP_BYTES) as u64 * MICROS_PER_BYTE),
        };
        self.due = Some(now + wait);
        wait
    }

    fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.shards.is_empty()
    }

    /// Queues the next extents, and returns whether they are the last.
    fn fill(&mut self, state: &ShardState) -> bool {
        let (mut next, mut seen, mut bytes) = (self.cursor, 0, 0);
        let wanted = self.done..self.done + PARTS;
        let is_last = next.walk(state, |_, entry| {
            entry.for_each_extent(&mut |extent| {
                self.queue
                    .extend(wanted.contains(&seen).then(|| extent.clone()));
                seen += 1;
                bytes += extent.size_bytes();
            });
            bytes < STEP_BYTES && seen < PARTS
        });
        if seen > wanted.end {
            self.done = wanted.end;
            return false;
        }
        (self.cursor, self.done) = (next, 0);
        is_last
    }
}
