//! The limits on requests that wait at a leader before they are proposed: for a batch, for a lagging replica, or for the disk.

use std::time::Duration;

use base::Format;
use keyspace::ShardState;
use shard::{Effects, Request, Shard};

use super::cold_writes::ColdWrites;
use super::environment::Context;
use super::{Environment, TurnConfig};

/// While an entry is being replicated, writes are batched for the next one for at most this long. The writes of an entry share
/// its cost in messages and syncs.
const BATCHING: Duration = Duration::from_millis(5);

pub(super) struct Admission {
    /// What remains of [`TurnConfig::forward_limit_bytes`] after the requests that wait in the node's other shards.
    limit_bytes: usize,
    /// When requests were last proposed.
    proposed_at: Duration,
    /// Set while writes are held back for a replica that catches up by snapshot: when the current wait period began, and how many writes
    /// were queued at that time.
    held: Option<(Duration, usize)>,
    cold_writes: ColdWrites,
    /// A running member of a release before 0.4.0 keeps the format from rising.
    has_old_member: bool,
}

impl Admission {
    pub(super) fn new(config: &TurnConfig) -> Admission {
        Admission {
            limit_bytes: config.forward_limit_bytes,
            proposed_at: Duration::ZERO,
            held: None,
            cold_writes: ColdWrites::default(),
            has_old_member: false,
        }
    }

    pub(super) fn set_old_member(&mut self, is_running: bool) {
        self.has_old_member = is_running;
    }

    /// Whether requests wait until this node learns that the format has risen, as their senders have. The leader would otherwise log them
    /// with their meaning in the old format.
    #[inline]
    pub(super) fn awaits_format(&self, config: &TurnConfig) -> bool {
        config.format < Format::OLDEST_SERVED && !self.has_old_member
    }

    #[inline]
    pub(super) fn update_limit(&mut self, config: &TurnConfig, env: &impl Environment) {
        self.limit_bytes = (config.forward_limit_bytes).saturating_sub(env.waiting_elsewhere());
    }

    /// The limit on the requests that this shard forwards, and likewise on those that are forwarded to it.
    #[inline]
    pub(super) fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// How many of `requests`, counted from the front, fit within the size limit of the queue.
    pub(super) fn fitting(&self, requests: &[Request]) -> usize {
        let mut size = 0;
        let fitting = requests.iter().take_while(|request| {
            let fits = size <= 2 * self.limit_bytes;
            size += request.commands.size_bytes();
            fits
        });
        fitting.count()
    }

    /// Returns the time until which `writes` should wait to be batched with later ones, or `None` to propose them now. They wait only if
    /// they are smaller than the entries in flight. The wait ends early when those entries commit.
    pub(super) fn batches_until(
        &self,
        writes: &[Request],
        shard: &Shard,
        config: &TurnConfig,
        cx: &mut Context<'_, impl Environment>,
    ) -> Option<Duration> {
        let sizes = writes.iter().map(|request| request.commands.size_bytes());
        let waits = shard.is_leader()
            && shard.awaits_others()
            && sizes.sum::<usize>() < shard.in_flight_bytes().min(config.forward_limit_bytes)
            && cx.now().monotonic < self.proposed_at + BATCHING;
        waits.then(|| self.proposed_at + BATCHING)
    }

    #[inline]
    pub(super) fn note_proposal(&mut self, now: Duration) {
        self.proposed_at = now;
    }

    /// Notes that `count` writes are held back for a replica that catches up by snapshot. Returns how many at the front have timed out
    /// and must be refused. That is checked once per half request timeout, so they have waited between half a timeout and a whole one.
    pub(super) fn hold(&mut self, count: usize, now: Duration, config: &TurnConfig) -> usize {
        let (since, waited) = *self.held.get_or_insert((now, count));
        if now.saturating_sub(since) < config.request_timeout / 2 {
            return 0;
        }
        let expired = waited.min(count);
        self.held = Some((now, count - expired));
        expired
    }

    #[inline]
    pub(super) fn end_hold(&mut self) {
        self.held = None;
    }

    /// Resets the waits. Call it when the request queue is empty.
    #[inline]
    pub(super) fn note_empty(&mut self, tick: bool) {
        self.end_hold();
        if tick {
            self.cold_writes.release();
        }
    }

    /// On a sole voter, leaves in `writes` only the requests that may be proposed now, because their values have been read from the disk.
    /// Refuses those that need an unreadable value, and returns those that must stay queued. See [`ColdWrites::screen`].
    pub(super) fn screen(
        &mut self,
        writes: &mut Vec<Request>,
        shard: &mut Shard,
        state: &ShardState,
        effects: &mut Effects,
    ) -> Vec<Request> {
        self.cold_writes.screen(writes, shard, state, effects)
    }

    /// Whether the first write waits for the disk.
    pub(super) fn is_fetching(&self) -> bool {
        self.cold_writes.is_fetching()
    }

    /// Whether `requests` are waiting for a lagging replica, for a disk read, or for an entry to be applied. Each of these triggers a
    /// turn when it ends, so no polling is needed.
    pub(super) fn blocks(&self, shard: &Shard, requests: &[Request]) -> bool {
        shard.holds_writes() && requests.iter().all(|request| request.commands.has_writes())
            || self.cold_writes.holds(shard, requests)
    }
}
