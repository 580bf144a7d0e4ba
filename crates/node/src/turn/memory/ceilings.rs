//! Converts a limit on all data of a node into ceilings on the data of one shard.

use keyspace::{Policy, ShardState};
use shard::{Commands, Request, Shard};

use super::SMALL_BYTES;

/// Writes whose replies are predicted to exceed this size are a burst, which only one shard of a node may have in flight. Otherwise many
/// such entries could be applied, and their replies held in memory, before any reply is sent.
const LARGE_REPLY_BYTES: usize = 4 << 20;

/// One limit on a node's data, as a soft and a hard threshold, and the bytes that count against it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bound {
    pub(super) used: usize,
    pub(super) soft: usize,
    pub(super) hard: usize,
    /// How far the resident memory may still grow.
    pub(super) spare: usize,
    /// Whether keys are evicted at the soft limit.
    pub(super) evicts: bool,
    /// The part of the *excess*, by which `used` exceeds `soft`, that other shards are to evict.
    pub(super) of_others: usize,
}

/// The memory that the writes of one entry may need, and how many shards and leaders compete for it.
pub(super) struct Demand {
    /// The size of the writes plus that of the entries in flight.
    pub(super) logged: usize,
    pub(super) predicted: usize,
    pub(super) has_large_replies: bool,
    pub(super) shards: usize,
    /// How many nodes may be leading shards. Each of them grants budgets from the same free memory without knowing of the others.
    pub(super) leaders: usize,
    /// The number of shares into which the free memory is divided.
    sharers: usize,
    policy: Policy,
}

impl Demand {
    /// Measures `writes`, without a prediction of their growth.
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

    /// The growth to allow without a prediction: small keys take several times their size in the log.
    pub(super) fn plain_bytes(&self) -> usize {
        4 * self.logged
    }

    /// The growth to allow, including the prediction.
    pub(super) fn growth_bytes(&self) -> usize {
        self.predicted.saturating_add(self.plain_bytes())
    }

    /// For a shard whose data takes `size` now, returns the size at which its replicas refuse writes, and the size at which they evict
    /// keys on their own.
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
        // Replicas evict random keys, while the leader picks the coldest. So replicas begin only well above the soft limit, when the
        // leader's eviction is clearly late.
        let delay = SMALL_BYTES + soft / 32 + 2 * self.logged + self.predicted.min(soft / 16);
        let late = soft.saturating_add(delay);
        // Replicas also do not evict the part of the excess that belongs to other shards, unless usage is already halfway to the hard
        // limit.
        let evict_above = late
            .saturating_add(bound.of_others)
            .min(soft.midpoint(hard));
        // With several shards, a shard that has no keys to evict still accepts writes, because the other shards evict for it. Under a
        // volatile policy no shard may have such keys, so writes are refused at `late`.
        let refuse = match self.shards > 1 {
            true if self.policy.is_volatile() => ceiling(late),
            true => usize::MAX,
            false => ceiling(soft.min(hard)),
        };
        (refuse, ceiling(evict_above).max(size))
    }
}
