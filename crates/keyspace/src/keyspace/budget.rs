//! Measures the data against the [`Budget`] of the current log entry, and records the free memory of the node.
//!
//! A budget is the set of memory limits that the leader logs with an entry. With tiering, values can *spill* to disk: they are *hot*
//! while in memory, and *cold* afterwards.

use std::sync::atomic::Ordering::Relaxed;

use base::Db;
use base::spare::{Reservation, Spare};

use super::Keyspace;
use crate::database::Database;
use crate::memory::budget::Budget;
use crate::memory::eviction::Policy;
use crate::memory::tiers::TierSizes;

impl Keyspace {
    /// The size of all keys and values plus the reservations of prepared transactions. Equal on all replicas at the same log index.
    pub fn data_bytes(&self) -> usize {
        let stored: usize = self.databases.values().map(Database::data_bytes).sum();
        stored + self.reserved_bytes
    }

    /// The total sizes of the values that can spill. `hot` excludes the bytes that a spill pass over all keys has failed to spill.
    pub fn tier_sizes(&self) -> TierSizes {
        let mut sizes = self.tier_sums();
        sizes.hot = sizes.hot.saturating_sub(self.tier.unspillable.bytes);
        sizes
    }

    /// Like [`Keyspace::tier_sizes`], but `hot` includes the bytes that a spill pass over all keys has failed to spill.
    pub fn tier_sums(&self) -> TierSizes {
        (self.databases.values()).fold(TierSizes::default(), |sum, it| sum + it.tiers)
    }

    /// The part of [`Keyspace::data_bytes`] that cannot spill, equal on all replicas too.
    pub fn pinned_bytes(&self) -> usize {
        self.data_bytes() - self.tier_sizes().spillable
    }

    /// Estimates the part of [`Keyspace::data_bytes`] that is in memory. It differs between replicas.
    pub fn resident_data_bytes(&self) -> usize {
        (self.pinned_bytes() + self.tier_sums().hot).min(self.data_bytes())
    }

    /// Records how much memory the node has left below its hard limit. Only reads may depend on it, because it differs between replicas.
    pub fn set_free_memory(&self, bytes: usize) {
        self.free_memory.store(bytes, Relaxed);
    }

    /// Like [`Keyspace::set_free_memory`], but data growth until the next measurement is subtracted.
    pub fn measure_free_memory(&self, bytes: usize) {
        self.set_free_memory(bytes);
        self.measured_data_bytes.store(self.data_bytes(), Relaxed);
    }

    /// The last recorded free memory, minus the data growth since. Unlimited before the first measurement.
    pub fn free_memory(&self) -> usize {
        let grown = (self.data_bytes()).saturating_sub(self.measured_data_bytes.load(Relaxed));
        self.free_memory.load(Relaxed).saturating_sub(grown)
    }

    /// Records how much of the node's memory is only temporarily in use, by running snapshots and recent requests.
    pub fn set_busy_memory(&self, bytes: usize) {
        self.busy_memory.store(bytes, Relaxed);
    }

    /// The [free memory](Keyspace::free_memory) that the node will have once it is idle.
    pub fn idle_free_memory(&self) -> usize {
        (self.free_memory()).saturating_add(self.busy_memory.load(Relaxed))
    }

    /// Connects the keyspace to `spare`, the account of free memory that all shards of the node share. It differs between replicas, so
    /// only reads may depend on it.
    pub fn share_spare(&self, spare: &Spare) {
        self.spare.get_or_init(|| spare.clone());
    }

    /// The node's spare memory at the last measurement; `None` if it has not been measured, or `share_spare` was not called.
    pub fn spare_bytes(&self) -> Option<usize> {
        self.spare.get()?.bytes()
    }

    /// Whether the node can allocate `bytes` more now, for a short time. Ignores the reservations that requests hold.
    #[inline]
    pub fn has_spare(&self, bytes: usize) -> bool {
        self.spare.get().is_none_or(|it| it.covers(bytes))
    }

    /// Reserves `bytes` of the node's spare memory in place of `reservation`, whose memory the caller has allocated by now or no longer
    /// needs. Returns false if that does not fit beside the reservations of other requests. A small amount is always granted, and leaves
    /// `reservation` unchanged.
    #[inline]
    pub fn reserve_spare(&self, reservation: &mut Reservation, bytes: usize) -> bool {
        (self.spare.get()).is_none_or(|it| it.reserve_next(reservation, bytes))
    }

    /// The budget of the entry being applied.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Sets the budget for the following commands.
    pub fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
        self.is_over_budget = false;
    }

    /// The bytes left below `Budget::hard_bytes`. The undo log of a running script counts as used, and so do the `withheld_bytes`.
    pub fn memory_headroom(&self) -> usize {
        let used = self.data_bytes() + self.undo.counted_bytes() + self.withheld_bytes();
        self.budget.hard_bytes.saturating_sub(used)
    }

    /// How much spillable data the current log entry has removed. Those values may have been on disk, so removing them may have freed
    /// no memory, and they still count as used. See [`TierBudget::spillable_bytes`].
    #[inline]
    pub(crate) fn withheld_bytes(&self) -> usize {
        self.budget.tier.as_ref().map_or(0, |tier| {
            let counted = self.tier_sizes().spillable + self.undo.counted_bytes();
            (tier.spillable_bytes.saturating_sub(counted)).max(self.undo.withheld_bytes)
        })
    }

    /// Lowers `Budget::hard_bytes` by the spillable data removed so far. Otherwise new data could take the place of values that were on
    /// disk and used no memory. All replicas must call this before each write.
    #[inline]
    pub fn withhold_removed(&mut self) {
        let bytes = self.withheld_bytes();
        match &mut self.budget.tier {
            None => {}
            // A rollback would restore the removed data but not the budget, so record the amount in the undo log instead.
            Some(_) if self.undo.is_open() => self.undo.withheld_bytes = bytes,
            Some(tier) => {
                tier.spillable_bytes -= bytes;
                self.budget.hard_bytes = self.budget.hard_bytes.saturating_sub(bytes);
            }
        }
    }

    /// Whether `maxmemory` would refuse commands once the data has grown by `growth_bytes`.
    pub fn is_full_after(&self, growth_bytes: usize) -> bool {
        self.refuses_under(&self.budget, growth_bytes)
    }

    /// Like [`Keyspace::is_full_after`], for another budget.
    pub fn refuses_under(&self, budget: &Budget, growth_bytes: usize) -> bool {
        let refuses = |size: usize, refuse_bytes, evict_bytes| {
            size.saturating_add(growth_bytes) >= refuse_bytes && !self.may_evict(evict_bytes)
        };
        refuses(self.data_bytes(), budget.refuse_bytes, budget.evict_bytes)
            || (budget.tier)
                .is_some_and(|it| refuses(self.pinned_bytes(), it.refuse_bytes, it.evict_bytes))
    }

    pub(crate) fn may_evict(&self, evict_bytes: usize) -> bool {
        evict_bytes != usize::MAX && self.dbs().any(|db| self.evictable(db) > 0)
    }

    pub(crate) fn evictable(&self, db: Db) -> usize {
        let database = self.database(db);
        match self.eviction.policy {
            Policy::NoEviction => 0,
            policy if policy.is_volatile() => {
                database.earliest().map_or(0, |_| database.expiring_len())
            }
            _ => database.len(),
        }
    }
}
