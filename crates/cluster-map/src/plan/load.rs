//! What the replicas on a node weigh, and when moving one is worth the copy.

use base::ShardId;

use super::view::View;

/// A smaller shard weighs this much, so that empty shards are spread by count.
const LEAST_WEIGHT: u64 = 1 << 20;
/// A move must gain at least the source's bytes divided by this. Sizes that drift by up to half of that share in either
/// direction cannot make a move and its reversal both look worthwhile.
const MARGIN_DIVISOR: u64 = 16;
/// Larger reports are capped, so that sums over all shards cannot overflow.
const SHARD_MAX_BYTES: u64 = 1 << 50;

/// One replica, or all replicas of a node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// What the balancer evens out.
    pub(super) weight: u64,
    pub(super) bytes: u64,
}

impl Load {
    pub(super) fn of_shard(view: &View<'_>, shard: ShardId) -> Load {
        let bytes = view.shard_bytes(shard).min(SHARD_MAX_BYTES);
        Load {
            // A resize is about to make the sizes equal.
            weight: match view.map.resize() {
                Some(_) => LEAST_WEIGHT,
                None => bytes.max(LEAST_WEIGHT),
            },
            bytes,
        }
    }

    pub(super) fn add(&mut self, replica: Load) {
        self.weight += replica.weight;
        self.bytes += replica.bytes;
    }

    pub(super) fn remove(&mut self, replica: Load) {
        self.weight -= replica.weight;
        self.bytes -= replica.bytes;
    }

    /// Whether the smallest possible replica would be worth moving from this node to `to`.
    pub(super) fn outweighs(self, to: Load) -> bool {
        self.weight >= to.weight + LEAST_WEIGHT + self.margin()
    }

    /// By how much moving the replica from this node to `to` lowers the sum of the squared weights, halved; `None` unless
    /// `to` stays lighter than this node is now, by the margin.
    pub(super) fn gain(self, to: Load, replica: Load) -> Option<u128> {
        let rest = self.weight.checked_sub(to.weight + replica.weight)?;
        (rest >= self.margin()).then(|| u128::from(replica.weight) * u128::from(rest))
    }

    fn margin(self) -> u64 {
        (self.bytes / MARGIN_DIVISOR).max(LEAST_WEIGHT / 2)
    }
}
