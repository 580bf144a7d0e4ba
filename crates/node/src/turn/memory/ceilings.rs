//! Converts a limit on all data of a node into ceilings on the data of one shard.

use keyspace::{Policy, ShardState};
use shard::{Commands, Request, Shard};

use super::SMALL_BYTES;

/// Writes whose replies are predicted to take more than this are a burst. Entries in flight would all be applied before any is sent.
const LARGE_REPLY_BYTES: usize = 4 << 20;

/// A limit of a node, and its use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound {
    pub(super) used: usize,
    pub(super) soft: usize,
    pub(super) hard: usize,
    /// How far the resident memory may still grow.
    pub(super) spare: usize,
    /// Whether keys are evicted at the soft limit.
    pub(super) evicts: bool,
    /// The part of the excess that other shards are to evict.
    pub(super) of_others: usize,
}

/// The writes of an entry, and those that compete with them.
pub(super) struct Demand {
    /// Their size, with the entries in flight.
    pub(super) logged: usize,
    pub(super) predicted: usize,
    pub(super) has_large_replies: bool,
    pub(super) shards: usize,
    /// Leaders on other nodes hand out the same free memory at the same time.
    pub(super) leaders: usize,
    /// The free memory is divided by this.
    sharers: usize,
    policy: Policy,
}

impl Demand {
    /// Without a prediction of their growth.
    #[inline]
    pub(super) fn new(
        shard: &Shard,
        state: &ShardState,
        writes: &[Request],
        shards: usize,
        has_burst: bool,
    ) -> Demand {
        let writes = writes.iter().map(|request| &request.commands);
        let replies = writes.clone().map(|commands| commands.reply_bytes(state));
        let leaders = shards.min(shard.membership().members().len()).max(1);
        Demand {
            logged: shard.in_flight_bytes() + writes.map(Commands::size_bytes).sum::<usize>(),
            predicted: 0,
            has_large_replies: replies.sum::<usize>() > LARGE_REPLY_BYTES,
            shards,
            leaders,
            sharers: if has_burst { leaders } else { shards },
            policy: state.eviction().policy,
        }
    }

    /// What they may add without a prediction: small keys take several times their bytes in the log.
    pub(super) fn plain_bytes(&self) -> usize {
        4 * self.logged
    }

    /// The same with the prediction.
    pub(super) fn growth_bytes(&self) -> usize {
        self.predicted.saturating_add(self.plain_bytes())
    }

    /// The sizes at which replicas refuse and evict, for a shard that has `size` now.
    #[inline]
    pub(super) fn ceilings(&self, size: usize, bound: &Bound) -> (usize, usize) {
        let Bound {
            used, soft, hard, ..
        } = *bound;
        let ceiling = |limit: usize| match limit.checked_sub(used) {
            Some(free) => {
                let share = (free / self.sharers).saturating_add(self.plain_bytes());
                size.saturating_add(share.min(free).min(bound.spare))
            }
            None => size.saturating_sub(used - limit),
        };
        if !bound.evicts {
            return (ceiling(soft.min(hard)), usize::MAX);
        }
        // Replicas evict at random, so they wait until the leader's better choice is clearly late.
        let delay = SMALL_BYTES + soft / 32 + 2 * self.logged + self.predicted.min(soft / 16);
        let late = soft.saturating_add(delay);
        // Nor do they evict for a larger shard, as long as the process has the memory to wait for that one.
        let evict_above = late
            .saturating_add(bound.of_others)
            .min(soft.midpoint(hard));
        // A shard without keys to evict relies on the other shards.
        let refuse = match self.shards > 1 {
            true if self.policy.is_volatile() => ceiling(late),
            true => usize::MAX,
            false => ceiling(soft.min(hard)),
        };
        (refuse, ceiling(evict_above).max(size))
    }
}
