//! The limits of a shard that has a replica with [tiering](crate::memory::tiers), and backpressure for its spilling.
//!
//! Each replica's node has its own bounds: one on all its data and, with tiering, one on its *pinned* data, which cannot spill to disk.
//! The leader evicts for the node with the largest excess, and puts the tightest bound of each kind into the entry's budget. So it does
//! not matter which node leads.
//!
//! A budget limits only what the entries in flight add to memory. Backpressure keeps values from piling up faster than they spill:
//! - A leader delays new writes until its own node has spilled enough.
//! - A follower stops applying entries, and later stops accepting them. If a majority does that, nothing commits, which stops the
//!   leader.
//! - A leader whose disk is full cannot wait for spilling, because deletes must get through. Instead it refuses the writes that would
//!   load more cold values than fit into its memory.

use std::time::Duration;

use base::{Feature, NodeId, ShardId};
use cluster_map::{Role, TierDisk};
use keyspace::{Budget, Measure, Policy, ShardState, TierBudget};
use shard::Shard;

use super::SMALL_BYTES;
use super::ceilings::{Bound, Demand};
use crate::memory::shares::of_others;
use crate::memory::tiers::{Sizes, gap_bytes, stored_limit_bytes};
use crate::memory::{Capacity, Limits, NodeMemory};
use crate::turn::TurnConfig;

/// The time within which a leader learns of a full disk.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// However little memory is free, the entries in flight may change cold values of this total size.
const LEAST_REWRITE_BYTES: usize = 8 << 20;

/// The nodes of the shard, as of the last tick.
pub(super) struct Tiered {
    shard: ShardId,
    /// This node first, then the nodes of the other replicas, if they have ever reported their sizes.
    hosts: Vec<Host>,
    /// Whether values cannot spill here, or on so many voters that the others are no majority.
    is_disk_full: bool,
    /// Set while this node's disk is too full for spilling: for how long it has been full, and since when.
    full: Option<(Duration, Duration)>,
}

struct Host {
    node: NodeId,
    capacity: Option<Capacity>,
    disk: Option<TierDisk>,
    /// Whether spilling can lower the node's resident memory.
    can_spill: bool,
}

/// The free memory and disk space of the shard's nodes.
pub(super) struct FreeSpace {
    /// The tightest bound on all data, and whether it is a disk limit.
    data: Option<(Bound, bool)>,
    pinned: Option<Bound>,
    /// The amount that this shard must evict.
    pub(super) excess: (usize, Measure),
    /// The smallest distance of a node to its hard limit.
    free_bytes: usize,
    /// How far resident memory may still grow: the minimum over all nodes, and the minimum over the nodes that cannot spill.
    spare_bytes: (usize, usize),
    /// The resident memory that a request may take for unpredictable needs, such as replies: the minimum of [`Limits::open_bytes`] over all
    /// nodes.
    open_bytes: usize,
    /// The space for cold values that writes load and change, on the node with the least: its free memory, and its free memory plus free
    /// disk.
    rewrite_bytes: (usize, usize),
    /// The size in memory that a node spills its data down to: the lowest among the nodes with tiering.
    target_bytes: usize,
    string_bytes: usize,
    /// Whether slot migrations, transactions and scripts must stop for lack of disk space.
    is_disk_exhausted: bool,
    is_disk_full: bool,
}

impl Tiered {
    /// `None` if no node of the shard has tiering.
    pub(super) fn new(
        memory: &NodeMemory,
        config: &TurnConfig,
        shard: Option<&Shard>,
        before: Option<&Tiered>,
        now: Duration,
    ) -> Option<Tiered> {
        let members = shard.map_or(&[][..], |shard| shard.membership().members());
        let tiers = memory.tiers();
        let others = members.iter().filter(|it| it.node != config.node);
        let others = others.filter_map(|it| Some((it.node, tiers.reports.get(&it.node)?.disk)));
        let disks = [(config.node, tiers.disk)].into_iter().chain(others);
        if config.format.lacks(Feature::Tiering) || disks.clone().all(|it| it.1.is_none()) {
            return None;
        }
        let hosts = disks.map(|(node, disk)| {
            let reported = tiers
                .reports
                .get(&node)
                .into_iter()
                .flat_map(|it| &it.shards);
            let held: Sizes = reported.map(|it| it.1).sum();
            let has_hot = held.memory > held.bytes(Measure::Pinned) + SMALL_BYTES;
            Host {
                node,
                capacity: memory.capacity([node].into_iter()),
                disk,
                can_spill: has_hot && disk.is_some_and(|it| !it.is_full),
            }
        });
        let voters = members.iter().filter(|it| it.role == Role::Voter);
        let reports = voters.clone().filter_map(|it| tiers.reports.get(&it.node));
        let down = reports.clone().filter(|it| !it.is_live).count();
        let full = reports.filter(|it| it.is_live && it.disk.is_some_and(|disk| disk.is_full));
        let (full, is_full_here) = (full.count(), tiers.disk.is_some_and(|it| it.is_full));
        Some(Tiered {
            shard: config.shard,
            hosts: hosts.collect(),
            is_disk_full: is_full_here || full > 0 && 2 * (full + down) >= voters.count(),
            full: is_full_here.then(|| {
                let since = before.and_then(|it| it.full).map_or(now, |it| it.1);
                (now.saturating_sub(since), since)
            }),
        })
    }

    /// Computes the free space. `retained` is the memory that snapshots hold here; the other nodes are assumed to hold as much.
    pub(super) fn space(
        &self,
        memory: &NodeMemory,
        state: &ShardState,
        retained: usize,
    ) -> FreeSpace {
        let (eviction, own, tiers) = (state.eviction(), Sizes::of(state), memory.tiers());
        let mut space = FreeSpace {
            data: None,
            pinned: None,
            excess: (0, Measure::Whole),
            free_bytes: usize::MAX,
            spare_bytes: (usize::MAX, usize::MAX),
            open_bytes: usize::MAX,
            rewrite_bytes: (usize::MAX, usize::MAX),
            target_bytes: usize::MAX,
            string_bytes: usize::MAX,
            is_disk_exhausted: self.is_disk_full,
            is_disk_full: self.is_disk_full,
        };
        // A slot migration holds each batch twice. Count that against the hard limits, so that the migration stops before it fills a
        // node, but not against the soft limits, so that it causes no eviction.
        let staged = 2 * (state.staging.bytes() - state.staging.memory_bytes());
        for host in &self.hosts {
            let Some(limits) = Limits::new(eviction.limit_bytes, host.capacity) else {
                continue;
            };
            let others = || tiers.beside(host.node, self.shard);
            let held: Sizes = others().chain([own]).sum();
            let spare = if host.can_spill {
                usize::MAX
            } else {
                limits.spare_bytes
            };
            let mut bound = |measure, soft: usize, hard, may_evict| {
                let used = held.bytes(measure);
                let evicts = may_evict && eviction.policy != Policy::NoEviction;
                let spare = if measure == Measure::Stored {
                    usize::MAX
                } else {
                    spare
                };
                let mut bound = Bound {
                    used,
                    soft,
                    hard,
                    spare,
                    evicts,
                    of_others: 0,
                };
                if evicts && used > soft {
                    let others = others().map(|it| it.evictable_bytes(measure)).collect();
                    bound.of_others = of_others(others, own.evictable_bytes(measure), used - soft);
                    let share = used - soft - bound.of_others;
                    if share > space.excess.0 {
                        space.excess = (share, measure);
                    }
                }
                bound
            };
            let (soft, hard) = (
                limits.soft_bytes,
                limits.hard_bytes.saturating_sub(retained),
            );
            let mut in_memory = held.bytes(Measure::Whole) + retained + staged;
            let data = if let Some(disk) = host.disk {
                space.target_bytes = space.target_bytes.min(soft - 2 * gap_bytes(soft));
                let memory = hard.saturating_sub(held.memory);
                let free = disk.limit_bytes.saturating_sub(disk.used_bytes) as usize;
                let least = space.rewrite_bytes;
                space.rewrite_bytes = (
                    least.0.min(memory),
                    least.1.min(memory.saturating_add(free)),
                );
                let pinned = bound(Measure::Pinned, soft, hard, !limits.is_guard);
                space.pinned = space.pinned.into_iter().chain([pinned]).min_by_key(left);
                in_memory = in_memory.min((pinned.used + retained).max(soft - gap_bytes(soft)));
                let soft = stored_limit_bytes(soft, disk.limit_bytes);
                let hard = soft.saturating_add(disk.limit_bytes as usize / 6);
                let most = match staged {
                    0 => hard,
                    // Spilling fails at `soft` plus 1/8 of the disk limit, so a migration stops halfway there.
                    _ => soft.saturating_add(disk.limit_bytes as usize / 16),
                };
                space.is_disk_exhausted |= held.bytes(Measure::Stored) + staged > most;
                (bound(Measure::Stored, soft, hard, true), true)
            } else {
                (bound(Measure::Whole, soft, hard, !limits.is_guard), false)
            };
            space.data = space
                .data
                .into_iter()
                .chain([data])
                .min_by_key(|it| left(&it.0));
            space.free_bytes = (space.free_bytes).min(limits.hard_bytes.saturating_sub(in_memory));
            let (least, firm) = space.spare_bytes;
            space.spare_bytes = (least.min(limits.spare_bytes), firm.min(spare));
            space.open_bytes = space.open_bytes.min(limits.open_bytes());
            space.string_bytes = space.string_bytes.min(limits.string_bytes);
        }
        space
    }

    /// The limits of this node.
    pub(super) fn limits_here(&self, state: &ShardState) -> Option<Limits> {
        Limits::new(state.eviction().limit_bytes, self.hosts[0].capacity)
    }

    /// The memory that is free for loading cold values in order to change them. `None`, for no limit, unless this node's disk is full.
    pub(super) fn thaw_space(&self, state: &ShardState, held: usize) -> Option<usize> {
        let free = || (self.limits_here(state)).map_or(usize::MAX, |it| it.free_bytes(held));
        self.full.map(|_| free())
    }

    /// Whether the stage must wait until values of this replica have spilled. The node's data and snapshots take `held` bytes.
    pub(super) fn lags(
        &self,
        memory: &NodeMemory,
        state: &ShardState,
        held: usize,
        stage: Stage,
    ) -> bool {
        let here = &self.hosts[0];
        // Use the node's `maxmemory`, as the spiller does. The value in `state` may be older, if this replica has not applied a change
        // yet.
        let limits = here
            .disk
            .and(Limits::new(memory.maxmemory(), here.capacity));
        let Some(limits) = limits else { return false };
        let gap = gap_bytes(limits.soft_bytes);
        let mark = match (stage, self.full) {
            // A leader with a full disk does not wait: it refuses writes that add data anyway, and deletes must get through.
            (Stage::Propose | Stage::Lead, Some(_)) => return false,
            // By now the leader knows of this full disk, and would refuse growth if a majority were full. So this follower is in a
            // minority. It applies entries up to its hard limit and then falls behind, as it does when its log is full.
            (Stage::Follow, Some((time, _))) if time >= REPORT_DELAY => limits.hard_bytes,
            (Stage::Propose | Stage::Follow, _) => limits.soft_bytes - gap,
            (Stage::Lead, None) => limits.soft_bytes,
        };
        held > mark && state.tier_sizes().hot > gap / 4 / memory.shards()
    }
}

/// The points at which a write can be held back until values have spilled.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    Propose,
    /// Apply on a leader.
    Lead,
    /// Apply on any other replica.
    Follow,
}

/// The growth that a bound allows; negative beyond it.
fn left(bound: &Bound) -> i128 {
    (bound.soft as i128 - bound.used as i128).min(bound.spare as i128)
}

impl FreeSpace {
    /// The budget for an entry, and whether its writes are a *burst*: predicted to exceed the shard's share of the free space, or to have
    /// large replies. Only one shard of a node at a time may have a burst in flight.
    pub(super) fn budget(&self, state: &ShardState, demand: &Demand) -> (Budget, bool) {
        let (size, spillable_bytes) = (state.data_bytes(), state.tier_sizes().spillable);
        let ceilings = |size, bound: Option<Bound>| {
            bound.map_or((usize::MAX, usize::MAX), |it| demand.ceilings(size, &it))
        };
        let data = self.data.map(|it| it.0);
        let (refuse_bytes, evict_bytes) = match self.is_disk_full {
            // Refuse growth and do not evict: deleting values on disk to admit new ones, which cannot spill, would only fill the memory.
            true => (0, usize::MAX),
            false => ceilings(size, data),
        };
        let pinned = ceilings(size - spillable_bytes, self.pinned);
        // On a node that can spill, writes have already waited for resident memory to fall. So only the nodes that cannot spill (`firm`)
        // may reduce the headroom below the ordinary growth of the writes (`plain_bytes`).
        let (least, firm) = self.spare_bytes;
        let resident = self.open_bytes.max(demand.growth_bytes()).min(least);
        let spare = resident.max(demand.plain_bytes()).min(firm);
        let headroom = match self.is_disk_exhausted {
            true => 0,
            false => (self.free_bytes / demand.leaders).min(spare),
        };
        // Grant only half of the space for changing cold values, because the command that crosses the ceiling still runs. The ceiling for
        // the entries in flight counts free memory only, because reports of free disk space are too old to reflect entries in quick
        // succession.
        let (in_flight, at_once) = self.rewrite_bytes;
        let in_flight = (in_flight / 2 / demand.shards).max(LEAST_REWRITE_BYTES);
        let budget = Budget {
            refuse_bytes,
            evict_bytes,
            hard_bytes: size.saturating_add(headroom.max(SMALL_BYTES)),
            string_bytes: self.string_bytes,
            tier: Some(TierBudget {
                refuse_bytes: pinned.0,
                evict_bytes: pinned.1,
                spillable_bytes,
                is_disk_limit: self.is_disk_full || self.data.is_some_and(|it| it.1),
                rewrite_ceiling: state.rewrites.total_bytes.saturating_add(in_flight),
                rewrite_bytes: at_once / 2 / demand.shards,
                hot_bytes: state.tier_sums().hot.min(self.target_bytes) + LEAST_REWRITE_BYTES,
            }),
        };
        let free = data
            .iter()
            .chain(&self.pinned)
            .map(|it| it.soft.saturating_sub(it.used));
        let share = free.fold(self.free_bytes / 8, usize::min) / demand.shards;
        (
            budget,
            demand.predicted > share.max(SMALL_BYTES) || demand.has_large_replies,
        )
    }

    /// Whether the writes should wait, because they may exceed the current budget and a later one would be larger. `is_held` says
    /// whether entries in flight or snapshots hold memory, and `has_shrunk` whether memory was just freed.
    pub(super) fn will_grow(&self, demand: &Demand, is_held: bool, has_shrunk: bool) -> bool {
        let growth = demand.growth_bytes();
        let (least, firm) = self.spare_bytes;
        !self.is_disk_full
            && (is_held && growth > (self.free_bytes / demand.leaders).max(SMALL_BYTES)
                || growth > least && (least < firm || is_held || has_shrunk))
    }
}
