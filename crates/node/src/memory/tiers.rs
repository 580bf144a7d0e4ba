//! The limits of nodes with tiering, and what each node holds.
//!
//! Below its memory limit, such a node has two marks. It spills down to the lower one, the *target*. Above the upper one,
//! writes wait for that. It is full when its pinned data reaches the memory limit, or all its data exceeds the target by three
//! quarters of the disk limit. The last quarter is for deleted values and their compaction.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering::Relaxed;

use base::{NodeId, ShardId, lock};
use keyspace::{Measure, ShardState};
use meta::{NodeStatus, ShardTiers, TierDisk, TierStatus, TierUsage};

use super::{NodeMemory, data_limit_bytes};

/// The marks and the memory limit are an eighth of it apart, and at most this.
const GAP_BYTES: usize = 256 << 20;
/// See [`yielded_bytes`].
const ROOM_BYTES: usize = 384 << 20;

#[derive(Debug, Default)]
pub(crate) struct Tiers {
    /// That of this node, if it has tiering.
    pub(crate) disk: Option<TierDisk>,
    /// The replicas here whose shards have a node with tiering, as of their last turns.
    pub(crate) local: BTreeMap<ShardId, Sizes>,
    /// A node that is down keeps its last report, because it has to catch up later.
    pub(crate) reports: BTreeMap<NodeId, Report>,
}

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) is_live: bool,
    pub(crate) disk: Option<TierDisk>,
    pub(crate) shards: Vec<(ShardId, Sizes)>,
}

/// The size of a replica by each [`Measure`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Sizes {
    pub(crate) memory: usize,
    whole: usize,
    pinned: usize,
    stored: usize,
    /// The part of it that its leader can evict.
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

    /// Those of each replica in a status. Nothing of a node without tiering is known to spill.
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
        // A node that is starting reports neither replicas nor tiering. Taken at its word, it would have all cold keys evicted.
        for (node, status) in statuses.iter().filter(|it| !it.1.replicas.is_empty()) {
            let report = Report {
                is_live: true,
                disk: status.tier.as_ref().map(|tier| tier.disk),
                shards: Sizes::reported(status).collect(),
            };
            self.reports.insert(*node, report);
        }
    }

    /// The sizes of a node's replicas beside that of `shard`. Those here are newer than any report, and stand in for their peers.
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

/// The part of a target that a process gives up: none while it has its room free, and all once a third of that is left.
///
/// The room is 15 % of its limit. A small one needs more, because the least allowances of a few requests fill that before it can spill.
fn yielded_bytes(target: usize, resident_bytes: usize, process_bytes: usize) -> usize {
    let room = (process_bytes / 20 * 3).max(ROOM_BYTES.min(process_bytes / 8 * 3));
    let lacking = room.saturating_sub(process_bytes.saturating_sub(resident_bytes));
    target / 10 * lacking.checked_div(room / 15).unwrap_or(0).min(10)
}

impl NodeMemory {
    /// Takes the state of this node's segments. A node with tiering must call it before its first turn.
    pub fn note_disk(&self, disk: TierDisk) {
        self.tiers().disk = Some(disk);
    }

    /// Takes the setting, which turns also do.
    pub fn set_maxmemory(&self, bytes: usize) {
        self.maxmemory.store(bytes, Relaxed);
    }

    /// The memory that all shards here spill down to. It yields to requests near the process limit.
    pub fn spill_target_bytes(&self) -> usize {
        let process = self.process_bytes.load(Relaxed);
        let target = spill_target_bytes(self.maxmemory.load(Relaxed), process);
        target - yielded_bytes(target, self.resident_bytes.load(Relaxed), process)
    }

    /// This node's part of its status; `None` without tiering.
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
