//! The memory accounting that the shards of a node share, and the limits that follow from it.
//!
//! Leaders read it to compute the budgets of their entries. Apply never reads it. See `docs/adr/0022-memory-budgets.md`.

pub(crate) mod job_gate;
pub(crate) mod process;
pub(crate) mod shares;
pub(crate) mod tiers;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use base::spare::Spare;
use base::{NodeId, lock};
use cluster_map::NodeStatus;

use shares::Shares;
use tiers::Tiers;

/// The default number of snapshots that a node receives at a time.
pub(crate) const SNAPSHOTS_RECEIVED_AT_ONCE: usize = 2;
/// The part of a process's memory that is left to buffers: a quarter, and at most this.
const BUFFER_BYTES: usize = 512 << 20;
/// In a replicated shard, the hard limit on data leaves half of a process's memory free, but at most this much.
const CLUSTER_BYTES: usize = 512 << 20;
/// Data stops growing when only 5 % of a process's memory is free. A small process keeps more free for requests in flight: an eighth of
/// its memory, up to this size.
const MARGIN_BYTES: usize = 128 << 20;

/// The memory usage of all shards of this node, and the process limits of all nodes.
#[derive(Debug)]
pub struct NodeMemory {
    /// The spare memory of the process, which the driver measures.
    pub spare: Spare,
    shards: AtomicUsize,
    used_bytes: AtomicUsize,
    retained_bytes: AtomicUsize,
    /// Whether a shard has a burst in flight: an entry that may use more than the shard's share of the free memory.
    has_burst: AtomicBool,
    processes: Mutex<BTreeMap<NodeId, Process>>,
    shares: Mutex<Shares>,
    tiers: Mutex<Tiers>,
    /// This node, with the limit and the resident memory of its process; all unset if it has no limit.
    node: OnceLock<NodeId>,
    process_bytes: AtomicUsize,
    resident_bytes: AtomicUsize,
    maxmemory: AtomicUsize,
}

#[derive(Clone, Copy, Debug)]
struct Process {
    limit_bytes: usize,
    resident_bytes: usize,
}

/// The limits on the data of a node, for the leader of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// The size at which keys are evicted or writes are refused: `maxmemory`, or the guard (see `is_guard`).
    pub(crate) soft_bytes: usize,
    /// Whether `soft_bytes` is the guard: the automatic limit without `maxmemory`. The guard never evicts, because it falls whenever a
    /// smaller node joins.
    pub(crate) is_guard: bool,
    /// The size at which even a running transaction or script is stopped.
    pub(crate) hard_bytes: usize,
    /// The maximum length of a string value.
    pub(crate) string_bytes: usize,
    /// How far the resident memory of the fullest replica may still grow.
    pub(crate) spare_bytes: usize,
    /// The part of `spare_bytes` that is kept in reserve, because replies and temporary data are copied on their way to the client.
    pub(crate) kept_bytes: usize,
}

/// The memory that the replicas of one shard have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// The limit of the smallest process.
    pub(crate) process_bytes: usize,
    spare_bytes: usize,
    shards: usize,
    replicas: usize,
}

impl NodeMemory {
    /// Creates the accounting for a node of a cluster with that many shards.
    pub fn new(shards: usize) -> NodeMemory {
        NodeMemory {
            spare: Spare::default(),
            shards: AtomicUsize::new(shards.max(1)),
            used_bytes: AtomicUsize::new(0),
            retained_bytes: AtomicUsize::new(0),
            has_burst: AtomicBool::new(false),
            processes: Mutex::default(),
            shares: Mutex::default(),
            tiers: Mutex::default(),
            node: OnceLock::new(),
            process_bytes: AtomicUsize::new(0),
            resident_bytes: AtomicUsize::new(0),
            maxmemory: AtomicUsize::new(0),
        }
    }

    /// Like [`NodeMemory::new`], but shares the `spare` memory with the node's front ends.
    pub fn with_spare(shards: usize, spare: &Spare) -> NodeMemory {
        NodeMemory {
            spare: spare.clone(),
            ..NodeMemory::new(shards)
        }
    }

    /// Records the process limit of this node ahead of its first status.
    pub fn note_limit(&self, node: NodeId, limit_bytes: usize) {
        self.node.get_or_init(|| node);
        self.process_bytes.store(limit_bytes, Ordering::Relaxed);
        lock(&self.processes).insert(
            node,
            Process {
                limit_bytes,
                resident_bytes: 0,
            },
        );
    }

    /// Records the statuses of the live nodes. A node that is down keeps its limit, because it has to catch up later.
    pub fn note_statuses<'s>(&self, statuses: impl Iterator<Item = (NodeId, &'s NodeStatus)>) {
        let statuses: Vec<_> = statuses.collect();
        self.shares().set_statuses(&statuses);
        self.tiers().set_statuses(&statuses);
        let statuses = statuses.into_iter();
        let mut processes = lock(&self.processes);
        for process in processes.values_mut() {
            process.resident_bytes = 0;
        }
        for (node, status) in statuses.filter(|(_, status)| status.memory_limit_bytes > 0) {
            let process = Process {
                limit_bytes: status.memory_limit_bytes as usize,
                resident_bytes: status.memory_bytes as usize,
            };
            processes.insert(node, process);
            if self.node.get() == Some(&node) {
                (self.process_bytes).store(process.limit_bytes, Ordering::Relaxed);
                (self.resident_bytes).store(process.resident_bytes, Ordering::Relaxed);
            }
        }
    }

    /// The memory that the data of all shards here takes, as of their last turns.
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// The memory that the shards hold beside [`NodeMemory::used_bytes`]: deleted or overwritten data that is kept for a snapshot or not
    /// yet freed, the speculations of transactions, and the staged keys of moving slots.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn shares(&self) -> MutexGuard<'_, Shares> {
        lock(&self.shares)
    }

    pub(crate) fn maxmemory(&self) -> usize {
        self.maxmemory.load(Ordering::Relaxed)
    }

    pub(crate) fn shards(&self) -> usize {
        self.shards.load(Ordering::Relaxed)
    }

    pub(crate) fn set_shards(&self, shards: usize) {
        self.shards.store(shards.max(1), Ordering::Relaxed);
    }

    pub(crate) fn replace_used(&self, old_bytes: usize, new_bytes: usize) {
        self.used_bytes
            .fetch_add(new_bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
    }

    pub(crate) fn replace_retained(&self, old_bytes: usize, new_bytes: usize) {
        self.retained_bytes
            .fetch_add(new_bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
    }

    pub(crate) fn try_begin_burst(&self) -> bool {
        !self.has_burst.swap(true, Ordering::Acquire)
    }

    pub(crate) fn end_burst(&self) {
        self.has_burst.store(false, Ordering::Release);
    }

    /// `None` while none of the nodes has reported a limit.
    pub(crate) fn capacity(&self, nodes: impl Iterator<Item = NodeId> + Clone) -> Option<Capacity> {
        let processes = lock(&self.processes);
        let known = nodes.clone().filter_map(|node| processes.get(&node));
        let spare = |process: &Process| {
            let limit = process.limit_bytes;
            let margin = (limit / 20).max(MARGIN_BYTES.min(limit / 8));
            (limit - margin).saturating_sub(process.resident_bytes)
        };
        Some(Capacity {
            process_bytes: known.clone().map(|process| process.limit_bytes).min()?,
            spare_bytes: known.map(spare).min()?,
            shards: self.shards(),
            replicas: nodes.count(),
        })
    }
}

/// How much memory the data of a process may take. In the arguments, 0 stands for no limit.
pub fn data_limit_bytes(maxmemory: usize, process_bytes: usize) -> Option<usize> {
    limit_bytes(maxmemory, process_bytes, 1, 1)
}

/// Like [`data_limit_bytes`], for a node of a cluster.
pub(crate) fn replica_limit_bytes(
    maxmemory: usize,
    status: Option<&NodeStatus>,
    shards: usize,
    replicas: usize,
) -> Option<usize> {
    let process_bytes = status.map_or(0, |it| it.memory_limit_bytes) as usize;
    // A node with tiering has the limits of a single node, and spills well below them.
    let is_tiered = status.is_some_and(|it| it.tier.is_some());
    let replicas = if is_tiered { 1 } else { replicas };
    limit_bytes(maxmemory, process_bytes, shards, replicas)
}

fn limit_bytes(
    maxmemory: usize,
    process_bytes: usize,
    shards: usize,
    replicas: usize,
) -> Option<usize> {
    let capacity = (process_bytes > 0).then_some(Capacity {
        process_bytes,
        spare_bytes: usize::MAX,
        shards,
        replicas,
    });
    Limits::new(maxmemory, capacity).map(|limits| limits.soft_bytes)
}

impl Capacity {
    /// The capacity as if the shard had one replica, so that `Limits::new` keeps no memory free for copies that travel between nodes. It
    /// applies to shards with tiering.
    pub(crate) fn unreplicated(self) -> Capacity {
        Capacity {
            replicas: 1,
            ..self
        }
    }
}

impl Limits {
    /// The memory that is left if data and snapshots take `held` bytes.
    pub(crate) fn free_bytes(&self, held: usize) -> usize {
        self.hard_bytes.saturating_sub(held).min(self.spare_bytes)
    }

    /// The resident memory that a request may take for needs that cannot be predicted, such as replies and temporary data.
    pub(crate) fn open_bytes(&self) -> usize {
        self.spare_bytes.saturating_sub(self.kept_bytes)
    }

    /// `None` if there is no limit. A `maxmemory` below the process limit overrides the guard.
    pub(crate) fn new(maxmemory: usize, capacity: Option<Capacity>) -> Option<Limits> {
        let Some(capacity) = capacity else {
            return (maxmemory > 0).then_some(Limits {
                soft_bytes: maxmemory,
                is_guard: false,
                hard_bytes: usize::MAX,
                string_bytes: usize::MAX,
                spare_bytes: usize::MAX,
                kept_bytes: 0,
            });
        };
        let Capacity {
            process_bytes,
            spare_bytes,
            shards,
            replicas,
        } = capacity;
        let string_bytes = process_bytes / 8;
        let usable = process_bytes - (process_bytes / 4).min(BUFFER_BYTES);
        // The last eighth is for fragmentation.
        let mut hard_bytes = usable / 8 * 7;
        if (1..process_bytes).contains(&maxmemory) {
            return Some(Limits {
                soft_bytes: maxmemory,
                is_guard: false,
                hard_bytes: hard_bytes.max(maxmemory.midpoint(process_bytes)),
                string_bytes,
                spare_bytes: usize::MAX,
                kept_bytes: 0,
            });
        }
        // `older_bytes` is the hard limit of format 3, in which a node that caught up by snapshot had to hold both its old and its new
        // state.
        let copies = shards.min(SNAPSHOTS_RECEIVED_AT_ONCE);
        let older_bytes = usable / (shards + copies) * shards;
        if replicas > 1 {
            // Keep memory for the copies of large entries and replies that travel between nodes and shards. But do not go below
            // `older_bytes` for that: an upgrade must not lower the limit.
            let kept_bytes = CLUSTER_BYTES.min(process_bytes / 2);
            hard_bytes = hard_bytes.min(older_bytes.max(process_bytes - kept_bytes));
        }
        Some(Limits {
            soft_bytes: hard_bytes / 10 * 9,
            is_guard: true,
            hard_bytes,
            string_bytes,
            spare_bytes,
            kept_bytes: base::spare::kept_bytes(process_bytes),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The soft and hard limit and the spare memory for replicas with (limit, resident), all in MiB.
    fn limits(maxmemory: usize, shards: usize, replicas: &[(usize, usize)]) -> [usize; 3] {
        let memory = NodeMemory::new(shards);
        let nodes = (0..replicas.len()).map(|number| NodeId(number as u64));
        let processes = replicas.iter().map(|(limit, resident)| Process {
            limit_bytes: limit << 20,
            resident_bytes: resident << 20,
        });
        *memory.processes.lock().unwrap() = nodes.clone().zip(processes).collect();
        let limits = Limits::new(maxmemory << 20, memory.capacity(nodes)).unwrap();
        [limits.soft_bytes, limits.hard_bytes, limits.spare_bytes].map(|bytes| bytes >> 20)
    }

    #[test]
    fn the_guard_follows_the_smallest_and_the_fullest_replica() {
        assert_eq!(limits(0, 1, &[(1024, 0)]), [604, 672, 896]);
        let three = [(4096, 3800), (1024, 0), (8192, 0)];
        assert_eq!(limits(0, 1, &three), [460, 512, 91]);
        assert_eq!(limits(0, 16, &three), [604, 672, 91]);
    }

    #[test]
    fn small_nodes_keep_more_free_for_replication_but_never_more_than_in_format_3() {
        assert_eq!(limits(0, 4, &[(1024, 0); 3])[..2], [460, 512]);
        assert_eq!(limits(0, 4, &[(1024, 0)])[..2], [604, 672]);
        for (shards, mib) in (1..40).flat_map(|it| (1..40).map(move |n| (it, n * 128))) {
            let (three, single) = ([(mib, 0); 3], limits(0, 1, &[(mib, 0)])[0]);
            let guard = limits(0, shards, &three)[0];
            let usable = (mib << 20) - (mib << 18).min(BUFFER_BYTES);
            let copies = shards.min(SNAPSHOTS_RECEIVED_AT_ONCE);
            let in_format_3 = (usable / 8 * 7).min(usable / (shards + copies) * shards);
            assert!(limits(0, shards, &three)[1] >= in_format_3 >> 20);
            assert!(guard == single || mib < 1536);
        }
    }

    #[test]
    fn a_node_with_tiering_is_planned_with_the_guard_of_a_single_node() {
        let guard = |tier| {
            let status = NodeStatus {
                epoch: 0,
                incarnation: base::Incarnation(1),
                disk_free_bytes: 0,
                disk_total_bytes: 0,
                memory_bytes: 0,
                memory_limit_bytes: 1 << 30,
                used_memory_bytes: 0,
                refuses_writes: false,
                replicas: Vec::new(),
                set_aside: String::new(),
                tier,
            };
            replica_limit_bytes(0, Some(&status), 4, 3).map(|it| it >> 20)
        };
        assert_eq!(guard(None), Some(460));
        assert_eq!(guard(Some(cluster_map::TierStatus::default())), Some(604));
    }

    #[test]
    fn maxmemory_overrides_the_guard_only_if_the_process_can_reach_it() {
        assert_eq!(limits(100, 1, &[(1024, 0)])[..2], [100, 672]);
        assert_eq!(limits(900, 1, &[(1024, 0)])[..2], [900, 962]);
        assert_eq!(limits(2000, 1, &[(1024, 0)])[..2], [604, 672]);
    }
}
