//! Decides when the next batch of reads or of writes begins.
//!
//! A *round* is the time in which the shards answer one batch, and a *member* is a connection in that batch. The next batch may begin when
//! the round ends. Under load, beginning at once would split the clients into groups that take turns, because clients that have just got
//! their replies miss the next batch. So after a slow round with many members, the lane waits for them to send again.
//!
//! The lane waits longer while rounds are slow from queueing, since smaller batches would only lengthen the queues. Network latency does
//! not extend the wait.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use base::ShardId;

use super::draft::Draft;
use crate::cross::silence::Silence;
use crate::futures::{Timers, within};

/// The lane does not wait if it expects fewer members than this.
const MEMBERS_MIN: usize = 9;
/// Timers are too coarse for a shorter wait.
const WAIT_MIN: Duration = Duration::from_millis(2);
/// The longest wait without queueing, and with it.
const WAIT_MAX: Duration = Duration::from_millis(30);
const CONGESTED_WAIT_MAX: Duration = Duration::from_millis(100);

/// The pending batches of one kind, and their pacing.
#[derive(Default)]
pub(in crate::cross) struct Lane {
    /// New members join the last draft.
    pub(super) drafts: RefCell<VecDeque<Draft>>,
    /// While the next batch waits: the number of members at which it begins.
    awaited: Cell<Option<usize>>,
    last_round: Cell<Duration>,
    is_busy: Cell<bool>,
    pub(in crate::cross) silence: Silence,
}

impl Lane {
    pub(super) fn next(&self) -> Option<Draft> {
        let draft = (!self.is_busy.get()).then(|| self.drafts.borrow_mut().pop_front())??;
        self.is_busy.set(true);
        Some(draft)
    }

    /// Whether the next batch can begin. The member that makes this true wakes the batcher.
    pub(super) fn is_due(&self) -> bool {
        let Some(members) = self.awaited.get() else {
            return !self.is_busy.get();
        };
        let is_ready = |it: &Draft| it.members.len() >= members || it.is_full();
        self.drafts.borrow().front().is_some_and(is_ready)
    }

    /// Records that a round with these shards took the time `round`. Returns how long the next batch should wait for the members to send
    /// again, which they are expected to do within the time `back`.
    pub(super) fn wait_after(
        &self,
        shards: &[ShardId],
        round: Duration,
        back: Duration,
    ) -> Duration {
        // Use the shorter of the last two rounds: a single slow one is more likely due to a slow sync or a timeout than to queueing.
        let usual = round.min(self.last_round.replace(round));
        let fastest = self.silence.fastest(shards).unwrap_or(usual);
        let queued = usual.saturating_sub(2 * fastest);
        CONGESTED_WAIT_MAX.min(back.min(WAIT_MAX) + 2 * queued)
    }

    /// Ends the round of a batch with this many members. The next batch waits up to `time` for most of them to return.
    pub(super) async fn end_round(&self, host: &impl Timers, members: usize, time: Duration) {
        let waiting = self
            .drafts
            .borrow()
            .front()
            .map_or(0, |it| it.members.len());
        let awaited = (members + waiting) * 15 / 16;
        if awaited >= MEMBERS_MIN && time >= WAIT_MIN {
            self.awaited.set(Some(awaited));
            let due = poll_fn(|_| match self.is_due() {
                true => Poll::Ready(()),
                false => Poll::Pending,
            });
            within(host, time, due).await;
        }
        self.awaited.set(None);
        self.is_busy.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_ms(lane: &Lane, shard: u32, round_ms: u64) -> u128 {
        let (shard, round) = (ShardId(shard), Duration::from_millis(round_ms));
        lane.silence.note_latency(shard, round);
        lane.wait_after(&[ShardId(0), shard], round, round / 2)
            .as_millis()
    }

    #[test]
    fn only_lasting_queues_lengthen_the_wait() {
        let lane = Lane::default();
        let waits = [4, 40, 4, 20, 20, 500, 500, 4].map(|it| wait_ms(&lane, 0, it));
        assert_eq!(waits, [2, 20, 2, 10, 33, 51, 100, 2]);
    }

    #[test]
    fn a_distant_leader_is_no_queue() {
        let lane = Lane::default();
        wait_ms(&lane, 0, 1);
        assert_eq!([80, 150, 150].map(|it| wait_ms(&lane, 1, it)), [30; 3]);
        let after_move = Vec::from_iter((0..512).map(|_| wait_ms(&lane, 0, 80)));
        assert_eq!(after_move.last(), Some(&30));
    }
}
