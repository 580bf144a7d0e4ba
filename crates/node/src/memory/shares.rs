//! Divides the excess of a node over `maxmemory` among its shards.
//!
//! The largest shards evict until they are all the same size. That size depends only on the sizes of the shards, so leaders on different
//! nodes agree on it without messages. And a leader that has evicted its share gets none of the share that a slower leader has yet to
//! evict.

use std::collections::BTreeMap;

use base::{NodeId, ShardId};
use cluster_map::NodeStatus;
use keyspace::Coldness;

/// The memory usage of a local replica after its last turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) used_bytes: usize,
    /// The data size as statuses report it, without the overhead of tables.
    pub(crate) data_bytes: usize,
    /// The memory that the shard's leader can evict; 0 without a leader.
    pub(crate) evictable_bytes: usize,
    /// If the shard has evicted keys between its last two ticks: how cold (little used) the keys are that it would evict next.
    pub(crate) evicts_at: Option<Coldness>,
}

/// The sizes of local and remote replicas, from which each shard's share of an eviction follows.
#[derive(Debug, Default)]
pub(crate) struct Shares {
    /// The usage of each local replica. Empty unless several shards evict.
    local: BTreeMap<ShardId, Usage>,
    /// The data sizes of each live node's replicas, from its last status.
    reported: BTreeMap<NodeId, Vec<(ShardId, usize)>>,
}

impl Shares {
    pub(crate) fn set_usage(&mut self, shard: ShardId, usage: Option<Usage>) {
        match usage {
            Some(usage) => self.local.insert(shard, usage),
            None => self.local.remove(&shard),
        };
    }

    pub(crate) fn set_statuses(&mut self, statuses: &[(NodeId, &NodeStatus)]) {
        let sizes = |status: &NodeStatus| {
            let replicas = status.replicas.iter();
            replicas
                .map(|replica| (replica.shard, replica.data_bytes as usize))
                .collect()
        };
        self.reported = (statuses.iter())
            .map(|(node, status)| (*node, sizes(status)))
            .collect();
    }

    /// The part of this node's excess that other shards must evict, if `shard` can evict `own_bytes`.
    pub(crate) fn of_others(&self, shard: ShardId, own_bytes: usize, excess: usize) -> usize {
        let others = self.local.iter().filter(|(other, _)| **other != shard);
        let others = others.map(|(_, usage)| usage.evictable_bytes);
        of_others(others.collect(), own_bytes, excess)
    }

    /// The bytes that `shard` must evict because another `node` exceeds `limit_bytes`. Returns 0 if all shards of that node are on this
    /// node too, since this node's own excess then covers it.
    pub(crate) fn at_node(&self, node: NodeId, shard: ShardId, limit_bytes: usize) -> usize {
        let (Some(replicas), Some(own)) = (self.reported.get(&node), self.local.get(&shard)) else {
            return 0;
        };
        if (replicas.iter()).all(|(shard, _)| self.local.contains_key(shard)) {
            return 0;
        }
        let here = self.local.values();
        let data: usize = here.clone().map(|usage| usage.data_bytes).sum();
        let all: usize = here.map(|usage| usage.used_bytes).sum();
        // Statuses report data sizes without overhead. For shards that are not on this node, assume the local ratio of memory to data,
        // plus 3 %, so that the other node ends up below its limit.
        let percent = (all * 100 / data.max(1)).clamp(100, 200) + 3;
        let (mut used, mut others) = (own.used_bytes, Vec::new());
        for (other, data_bytes) in replicas.iter().filter(|(other, _)| *other != shard) {
            let usage = self.local.get(other);
            used += usage.map_or(data_bytes * percent / 100, |usage| usage.used_bytes);
            others.push(usage.map_or(*data_bytes, |usage| usage.evictable_bytes));
        }
        let excess = used.saturating_sub(limit_bytes);
        excess - of_others(others, own.evictable_bytes, excess)
    }

    /// Whether a shard is evicting keys that are clearly warmer than `coldness`.
    pub(crate) fn evicts_warmer_than(&self, coldness: Coldness) -> bool {
        let mut evicting = self.local.values().filter_map(|usage| usage.evicts_at);
        evicting.any(|other| coldness.clearly_exceeds(other))
    }
}

/// Detects an excess that other leaders do not evict, for example because they underestimate this node.
#[derive(Debug, Default)]
pub(crate) struct Overdue {
    /// The smallest excess since the node last was within its limit.
    least_bytes: usize,
    /// The ticks since `least_bytes` last fell.
    ticks: u32,
}

impl Overdue {
    /// An excess is overdue once it has not fallen for this many ticks. At the default heartbeat, other leaders have received several
    /// statuses of this node by then.
    const TICKS: u32 = 30;

    /// Records the node's excess at a tick. Returns the bytes that the node's own leaders must evict regardless of shares.
    pub(crate) fn tick(&mut self, excess: usize) -> usize {
        if excess == 0 {
            *self = Overdue::default();
        } else if self.ticks == Overdue::TICKS {
            self.least_bytes = self.least_bytes.min(excess);
            return self.least_bytes;
        } else if self.least_bytes == 0 || excess < self.least_bytes {
            (self.least_bytes, self.ticks) = (excess, 0);
        } else {
            self.ticks += 1;
        }
        0
    }
}

/// The part of `excess` that the shards of the sizes `others` must evict, if the largest shards, possibly including the one of size
/// `own`, are all reduced to one size. At most `excess`.
pub(crate) fn of_others(mut others: Vec<usize>, own: usize, excess: usize) -> usize {
    others.push(own);
    let mut sizes = others;
    sizes.sort_unstable();
    let mut kept = sizes.iter().sum::<usize>().saturating_sub(excess);
    let mut level = usize::MAX;
    for (index, size) in sizes.iter().enumerate() {
        let even = kept.div_ceil(sizes.len() - index);
        if *size >= even {
            level = even;
            break;
        }
        kept -= size;
    }
    let above: usize = sizes.iter().map(|size| size.saturating_sub(level)).sum();
    above - own.saturating_sub(level)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_shards_fall_to_a_common_level() {
        assert_eq!(of_others(vec![], 100, 30), 0);
        assert_eq!(of_others(vec![100, 100, 100], 100, 0), 0);
        assert_eq!(of_others(vec![100, 100, 100], 100, 40), 30);
        assert_eq!(of_others(vec![200, 100, 0], 50, 40), 40);
        assert_eq!(of_others(vec![100, 50, 0], 200, 140), 20);
        // The level is the same once a shard has evicted its share.
        assert_eq!(of_others(vec![100, 100, 100], 90, 30), 30);
        assert_eq!(of_others(vec![10, 0], 5, 100), 10);
    }

    #[test]
    fn an_excess_is_overdue_once_it_has_stopped_falling() {
        let mut overdue = Overdue::default();
        assert!((100..200).rev().all(|excess| overdue.tick(excess) == 0));
        assert!((0..Overdue::TICKS).all(|_| overdue.tick(150) == 0));
        let due = [150, 40, 0, 150].map(|excess| overdue.tick(excess));
        assert_eq!(due, [100, 40, 0, 0]);
    }

    #[test]
    fn a_leader_evicts_for_a_fuller_node_of_its_shard() {
        let mut shares = Shares::default();
        let usage = Usage {
            used_bytes: 150,
            data_bytes: 150,
            evictable_bytes: 150,
            evicts_at: None,
        };
        shares.set_usage(ShardId(0), Some(usage));
        let replicas = (0..3).map(|shard| (ShardId(shard), 75)).collect();
        shares.reported.insert(NodeId(2), replicas);
        assert_eq!(shares.at_node(NodeId(2), ShardId(0), 304), 0);
        assert_eq!(shares.at_node(NodeId(2), ShardId(0), 244), 60);
        assert_eq!(shares.at_node(NodeId(2), ShardId(0), 154), 100);
    }
}
