//! The limits of nodes with tiering, and the data sizes of each node.
//!
//! Such a node has two marks below its memory limit. It spills values to disk until it is down to the lower mark, the *target*. Above
//! the upper mark, writes wait for spilling.
//!
//! The node is full when its *pinned* data, which cannot spill, reaches the memory limit. It is also full when all its data exceeds the
//! target plus three quarters of the disk limit. The last quarter is for deleted values and their compaction.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering::Relaxed;

use base::{NodeId, ShardId, lock};
use cluster_map::{NodeStatus, ShardTiers, TierDisk, TierStatus, TierUsage};
use keyspace::{Measure, ShardState};

use super::{NodeMemory, data_limit_bytes};

/// The memory limit, the upper mark and the target are one gap apart. The gap is an eighth of the limit, and at most this.
const GAP_BYTES: usize = 256 << 20;
/// The memory that a small process tries to keep free below its limit by spilling more, but at most 3/8 of that limit. See
/// [`yielded_bytes`].
const HEADROOM_BYTES: usize = 384 << 20;

#[derive(Debug, Default)]
pub(crate) struct Tiers {
    /// The disk usage of this node, if it has tiering.
    pub(crate) disk: Option<TierDisk>,
    /// The replicas here whose shards have a node with tiering, as of their last turns.
    pub(crate) local: BTreeMap<ShardId, Sizes>,
    /// The disk usage and replica sizes from each node's last status. A node that is down keeps its last report, because it has to catch
    /// up later.
    pub(crate) reports: BTreeMap<NodeId, Report>,
}

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) is_live: bool,
    pub(crate) disk: Option<TierDisk>,
    pub(crate) shards: Vec<(ShardId, Sizes)>,
}

/// The size of a replica: its present `memory`, and its size by each [`Measure`]. `whole` is its memory if nothing spills, `pinned` is its
/// memory if all that can spill does, and `stored` is its present memory plus its values on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sizes {
    pub(crate) memory: usize,
    whole: usize,
    pinned: usize,
    stored: usize,
    /// The fraction of the data that the shard's leader can evict.
    pub(crate) evictable: f64,
}

impl Sizes {
    pub(crate) fn of(state: &ShardState) -> Sizes {
        let memory = state.live_bytes().saturating_sub(state.tier.loaded_bytes());
        let sizes = state.tier_sizes();
        Sizes {
            memory,
            whole: Measure::Whole.of(memory, sizes),
            pinned: Measure::Pinned.of(memory, sizes),
            stored: Measure::Stored.of(memory, sizes),
            evictable: state.evictable_bytes() as f64 / state.data_bytes().max(1) as f64,
        }
    }

    /// The sizes of each replica in a status. All data of a node without tiering counts as pinned.
    pub(crate) fn reported(status: &NodeStatus) -> impl Iterator<Item = (ShardId, Sizes)> {
        /// Sums of reported sizes must not overflow.
        const BYTES_MAX: u64 = 1 << 48;
        let bytes = |reported: u64| reported.min(BYTES_MAX) as usize;
        status.replicas.iter().map(move |replica| {
            let mut tiers = status.tier.iter().flat_map(|tier| &tier.shards);
            let whole = bytes(replica.data_bytes);
            let [memory, pinned, cold] = match tiers.find(|it| it.shard == replica.shard) {
                Some(it) => [it.memory_bytes, it.pinned_bytes, it.cold_bytes].map(bytes),
                None if status.tier.is_some() => [0, 0, whole],
                None => [whole, whole, 0],
            };
            (
                replica.shard,
                Sizes {
                    memory,
                    whole,
                    pinned,
                    stored: memory + cold,
                    evictable: 1.0,
                },
            )
        })
    }

    pub(crate) fn bytes(&self, measure: Measure) -> usize {
        match measure {
            Measure::Whole => self.whole,
            Measure::Pinned => self.pinned,
            Measure::Stored => self.stored,
        }
    }

    pub(crate) fn evictable_bytes(&self, measure: Measure) -> usize {
        (self.bytes(measure) as f64 * self.evictable) as usize
    }
}

impl std::iter::Sum for Sizes {
    fn sum<I: Iterator<Item = Sizes>>(all: I) -> Sizes {
        all.fold(Sizes::default(), |sum, it| Sizes {
            memory: sum.memory + it.memory,
            whole: sum.whole + it.whole,
            pinned: sum.pinned + it.pinned,
            stored: sum.stored + it.stored,
            evictable: 0.0,
        })
    }
}

impl Tiers {
    pub(super) fn set_statuses(&mut self, statuses: &[(NodeId, &NodeStatus)]) {
        self.reports.values_mut().for_each(|it| it.is_live = false);
        // Ignore a node that is still starting: it reports neither replicas nor tiering. It would seem to have to hold all data in
        // memory, so leaders would evict the cold keys.
        for (node, status) in statuses.iter().filter(|it| !it.1.replicas.is_empty()) {
            let report = Report {
                is_live: true,
                disk: status.tier.as_ref().map(|tier| tier.disk),
                shards: Sizes::reported(status).collect(),
            };
            self.reports.insert(*node, report);
        }
    }

    /// The sizes of a node's replicas other than that of `shard`. The size of a local replica replaces the reported one, because it is
    /// newer.
    pub(crate) fn beside(&self, node: NodeId, shard: ShardId) -> impl Iterator<Item = Sizes> {
        let reported = self
            .reports
            .get(&node)
            .into_iter()
            .flat_map(|it| &it.shards);
        let others = reported.filter(move |(other, _)| *other != shard);
        others.map(|(other, sizes)| *self.local.get(other).unwrap_or(sizes))
    }
}

pub(crate) fn gap_bytes(limit_bytes: usize) -> usize {
    (limit_bytes / 8).min(GAP_BYTES)
}

/// The [stored](Measure::Stored) size at which a node with these limits is full.
pub(crate) fn stored_limit_bytes(memory_bytes: usize, disk_bytes: u64) -> usize {
    (memory_bytes - 2 * gap_bytes(memory_bytes)).saturating_add(disk_bytes as usize / 4 * 3)
}

/// The memory that a process with tiering spills its data down to. In the arguments, 0 stands for no limit.
pub fn spill_target_bytes(maxmemory: usize, process_bytes: usize) -> usize {
    data_limit_bytes(maxmemory, process_bytes).map_or(usize::MAX, |it| it - 2 * gap_bytes(it))
}

/// The amount by which a process lowers its spill target when resident memory nears the process limit. It is 0 while the whole
/// *headroom* is free, and rises in ten steps to all of `target` when only a third of the headroom is free.
///
/// The headroom is 15 % of the process limit. A small process gets a larger fraction, because the memory that every request is allowed
/// would let a few requests use up 15 % before spilling can react.
fn yielded_bytes(target: usize, resident_bytes: usize, process_bytes: usize) -> usize {
    let headroom = (process_bytes / 20 * 3).max(HEADROOM_BYTES.min(process_bytes / 8 * 3));
    let lacking = headroom.saturating_sub(process_bytes.saturating_sub(resident_bytes));
    target / 10 * lacking.checked_div(headroom / 15).unwrap_or(0).min(10)
}

impl NodeMemory {
    /// Records the disk usage of this node's segments. A node with tiering must call it before its first turn.
    pub fn note_disk(&self, disk: TierDisk) {
        self.tiers().disk = Some(disk);
    }

    /// Records `maxmemory`. Turns also call this.
    pub fn set_maxmemory(&self, bytes: usize) {
        self.maxmemory.store(bytes, Relaxed);
    }

    /// The memory that all local shards spill down to. Near the process limit it falls, to leave memory for requests.
    pub fn spill_target_bytes(&self) -> usize {
        let process = self.process_bytes.load(Relaxed);
        let target = spill_target_bytes(self.maxmemory.load(Relaxed), process);
        target - yielded_bytes(target, self.resident_bytes.load(Relaxed), process)
    }

    /// The tiering section of this node's status: its disk usage and the sizes of its replicas; `None` without tiering.
    pub fn tier_status(&self) -> Option<TierStatus> {
        let tiers = self.tiers();
        let shards = tiers.local.iter().map(|(shard, sizes)| ShardTiers {
            shard: *shard,
            memory_bytes: sizes.memory as u64,
            pinned_bytes: sizes.pinned as u64,
            cold_bytes: (sizes.stored - sizes.memory) as u64,
        });
        let (disk, all) = (tiers.disk?, tiers.local.values().copied().sum::<Sizes>());
        let limit = data_limit_bytes(
            self.maxmemory.load(Relaxed),
            self.process_bytes.load(Relaxed),
        );
        let permille = |bytes: usize, limit: usize| (bytes * 1000 / limit.max(1)) as u64;
        let used_permille = limit.map_or(0, |limit| {
            permille(all.pinned, limit).max(permille(
                all.stored,
                stored_limit_bytes(limit, disk.limit_bytes),
            ))
        });
        Some(TierStatus {
            disk,
            usage: TierUsage {
                used_permille,
                ..TierUsage::default()
            },
            shards: shards.collect(),
        })
    }

    pub(crate) fn tiers(&self) -> MutexGuard<'_, Tiers> {
        lock(&self.tiers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_process_yields_its_target_earlier() {
        let yielded =
            |resident: usize, process: usize| yielded_bytes(100, resident << 20, process << 20);
        assert_eq!([640, 770, 900].map(|it| yielded(it, 1024)), [0, 50, 100]);
        assert_eq!(
            [8500, 9010, 9510].map(|it| yielded(it, 10_000)),
            [0, 50, 100]
        );
        assert_eq!(yielded(500, 0), 0);
    }
}
