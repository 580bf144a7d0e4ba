//! Memory limits as replicas enforce them: a [`Budget`] from the log against the size of the data.
//!
//! [`ShardState::memory_used`] differs between replicas, so apply must not depend on it. [`Keyspace::data_bytes`] is a
//! function of the content alone: about the least memory that it can take. Its formula is part of format 2, including
//! the size classes and element sizes that it uses; a test of `commands::growth` pins it.

use std::sync::atomic::Ordering::Relaxed;

use base::spare::{Reservation, Spare};
use base::{Db, Feature, Timestamp};

use crate::keyspace::{Keyspace, mixed};
use crate::memory::eviction::Policy;
use crate::memory::size_class;
use crate::memory::tiers::TierSizes;
use crate::tables::database::Database;
use crate::tables::deadlines::Deadline;
use crate::tables::entry::Entry;
use crate::{Class, Mode, ShardState};

/// The limits for one log entry. Ceilings are on [`Keyspace::data_bytes`]; being absolute, they also cover the entries
/// that were in flight when this one was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// From this size on, commands that may add data are refused, unless the policy has keys to evict.
    pub refuse_bytes: usize,
    /// Above this size, replicas evict keys themselves, if the policy allows it. `usize::MAX` forbids all eviction.
    pub evict_bytes: usize,
    /// The ceiling that keeps the process alive. It also stops a transaction or script that has begun.
    pub hard_bytes: usize,
    /// No string may grow beyond this length: writing or loading a snapshot holds a second copy of it.
    pub string_bytes: usize,
    /// Present if a replica has tiering.
    pub tier: Option<TierBudget>,
}

/// The further limits of a shard whose data may exceed the memory. Its ceilings are on [`Keyspace::pinned_bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierBudget {
    /// As [`Budget::refuse_bytes`].
    pub refuse_bytes: usize,
    /// As [`Budget::evict_bytes`].
    pub evict_bytes: usize,
    /// The [`TierSizes::spillable`] that the hard ceiling includes. Removing such data may free no memory, so the ceiling falls with it.
    pub spillable_bytes: usize,
    /// Whether [`Budget::refuse_bytes`] stands for a disk.
    pub is_disk_limit: bool,
    /// The entry ends once the total of the [`Rewrites`](crate::tier::Rewrites) exceeds this. Its other writes are sent again.
    pub rewrite_ceiling: usize,
    /// A transaction cannot end early, so it is refused if it may change more values than this.
    pub rewrite_bytes: usize,
    /// So many of the values that have changed lately are taken to be in memory.
    pub hot_bytes: usize,
}

impl TierBudget {
    /// Values may be cold, but there is no further ceiling.
    pub const UNLIMITED: TierBudget = TierBudget {
        refuse_bytes: usize::MAX,
        evict_bytes: usize::MAX,
        spillable_bytes: 0,
        is_disk_limit: false,
        rewrite_ceiling: usize::MAX,
        rewrite_bytes: usize::MAX,
        hot_bytes: 0,
    };
}

impl Budget {
    /// The budget of format 1 entries, and between entries.
    pub const UNLIMITED: Budget = Budget {
        refuse_bytes: usize::MAX,
        evict_bytes: usize::MAX,
        hard_bytes: usize::MAX,
        string_bytes: usize::MAX,
        tier: None,
    };
}

/// Under `volatile-ttl`, a replica evicts the first to expire of this many keys.
const TTL_SAMPLES: u64 = 5;

impl Entry<'_> {
    /// The entry's part of [`Keyspace::data_bytes`].
    #[inline]
    pub fn data_bytes(&self) -> usize {
        let ((head, index), (run, parts)) = (self.head_and_index_bytes(), self.sizes());
        index + parts + (head + run).next_multiple_of(16).max(size_class(run))
    }

    /// What it counts for the header with the key, and for its places in tables.
    #[inline(always)]
    pub(super) fn head_and_index_bytes(&self) -> (usize, usize) {
        let (header, index) = match self.expires_at() {
            Some(_) => (24, 16),
            None => (16, 8),
        };
        let deadline = usize::from(self.may_have_field_expiry()) * Deadline::BYTES;
        (header + self.key().len(), index + deadline)
    }
}

impl Keyspace {
    /// The size of all keys and values and of what prepared transactions have reserved, equal on all replicas at the same log index.
    pub fn data_bytes(&self) -> usize {
        let stored: usize = self.databases.values().map(Database::data_bytes).sum();
        stored + self.reserved_bytes
    }

    /// The sums over the values that can spill.
    pub fn tier_sizes(&self) -> TierSizes {
        let mut sizes = self.tier_sums();
        sizes.hot = sizes.hot.saturating_sub(self.tier.stuck.bytes);
        sizes
    }

    /// The same, but the bytes that a whole pass of spills has left count as hot.
    pub fn tier_sums(&self) -> TierSizes {
        (self.databases.values()).fold(TierSizes::default(), |sum, it| sum + it.tiers)
    }

    /// The part of [`Keyspace::data_bytes`] that cannot spill, equal on all replicas too.
    pub fn pinned_bytes(&self) -> usize {
        self.data_bytes() - self.tier_sizes().spillable
    }

    /// About the part of it that is in memory. Replicas differ in it.
    pub fn resident_data_bytes(&self) -> usize {
        (self.pinned_bytes() + self.tier_sums().hot).min(self.data_bytes())
    }

    /// Records how much memory the node has left below its hard limit. Only reads may depend on it, as replicas differ in it.
    pub fn set_free_memory(&self, bytes: usize) {
        self.free_memory.store(bytes, Relaxed);
    }

    /// The same for a shard whose data may grow before the next measurement. That growth is subtracted.
    pub fn measure_free_memory(&self, bytes: usize) {
        self.set_free_memory(bytes);
        self.measured_data_bytes.store(self.data_bytes(), Relaxed);
    }

    /// What is left of the memory that was recorded last; unlimited before that.
    pub fn free_memory(&self) -> usize {
        let grown = (self.data_bytes()).saturating_sub(self.measured_data_bytes.load(Relaxed));
        self.free_memory.load(Relaxed).saturating_sub(grown)
    }

    /// Records by how much snapshots and recent requests have lowered the free memory.
    pub fn set_busy_memory(&self, bytes: usize) {
        self.busy_memory.store(bytes, Relaxed);
    }

    /// The [free memory](Keyspace::free_memory) that the node will have once it is idle.
    pub fn idle_free_memory(&self) -> usize {
        (self.free_memory()).saturating_add(self.busy_memory.load(Relaxed))
    }

    /// Takes the spare memory of its node. Only reads may depend on it.
    pub fn share_spare(&self, spare: &Spare) {
        self.spare.get_or_init(|| spare.clone());
    }

    /// See [`Spare::bytes`].
    pub fn spare_bytes(&self) -> Option<usize> {
        self.spare.get()?.bytes()
    }

    /// See [`Spare::covers`].
    #[inline]
    pub fn has_spare(&self, bytes: usize) -> bool {
        self.spare.get().is_none_or(|it| it.covers(bytes))
    }

    /// See [`Spare::reserve_next`].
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

    /// The bytes left below the hard ceiling. The undo log of a running script counts as used.
    pub fn memory_headroom(&self) -> usize {
        let used = self.data_bytes() + self.undo.counted_bytes() + self.withheld_bytes();
        self.budget.hard_bytes.saturating_sub(used)
    }

    /// The removed data that does not count as free memory. See [`TierBudget::spillable_bytes`].
    #[inline]
    fn withheld_bytes(&self) -> usize {
        self.budget.tier.as_ref().map_or(0, |tier| {
            let counted = self.tier_sizes().spillable + self.undo.counted_bytes();
            (tier.spillable_bytes.saturating_sub(counted)).max(self.undo.withheld_bytes)
        })
    }

    /// Keeps new data from taking the place of removed data that may have been cold. All replicas must call it before each write.
    #[inline]
    pub fn withhold_removed(&mut self) {
        let bytes = self.withheld_bytes();
        match &mut self.budget.tier {
            None => {}
            // A rollback must find the budget as it was.
            Some(_) if self.undo.is_open() => self.undo.withheld_bytes = bytes,
            Some(tier) => {
                tier.spillable_bytes -= bytes;
                self.budget.hard_bytes = self.budget.hard_bytes.saturating_sub(bytes);
            }
        }
    }

    /// Whether `maxmemory` would refuse commands once the data has grown by that much.
    pub fn is_full_after(&self, growth_bytes: usize) -> bool {
        self.refuses_under(&self.budget, growth_bytes)
    }

    /// The same with another budget.
    pub fn refuses_under(&self, budget: &Budget, growth_bytes: usize) -> bool {
        let refuses = |size: usize, refuse_bytes, evict_bytes| {
            size.saturating_add(growth_bytes) >= refuse_bytes && !self.may_evict(evict_bytes)
        };
        refuses(self.data_bytes(), budget.refuse_bytes, budget.evict_bytes)
            || (budget.tier)
                .is_some_and(|it| refuses(self.pinned_bytes(), it.refuse_bytes, it.evict_bytes))
    }

    fn may_evict(&self, evict_bytes: usize) -> bool {
        evict_bytes != usize::MAX && self.dbs().any(|db| self.evictable(db) > 0)
    }

    fn evictable(&self, db: Db) -> usize {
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

// Eviction respects locks, and sweeps first.
impl ShardState {
    /// Adds the value of a key that a write may change to the [`Rewrites`](crate::tier::Rewrites).
    pub fn count_rewrite(&mut self, db: Db, key: &[u8]) {
        if let Some(bytes) = self.entry(db, key).and_then(|it| it.spillable_bytes()) {
            let (hash, now) = (self.hasher.hash(key) ^ u64::from(db.number()), self.stamp);
            self.rewrites.add(hash, bytes, now);
        }
    }

    /// Whether the entry has passed its [`TierBudget::rewrite_ceiling`].
    #[inline]
    pub fn has_rewritten_enough(&self) -> bool {
        (self.budget.tier.as_ref()).is_some_and(|it| self.rewrites.total_bytes > it.rewrite_ceiling)
    }

    /// Runs a read with that much [headroom](Keyspace::memory_headroom). Later commands find the budget as it was.
    pub fn with_headroom<R>(&mut self, bytes: usize, read: impl FnOnce(&mut ShardState) -> R) -> R {
        let before = (self.budget.hard_bytes, self.budget.tier);
        self.budget.hard_bytes = (self.data_bytes() + self.withheld_bytes()).saturating_add(bytes);
        let result = read(self);
        (self.budget.hard_bytes, self.budget.tier) = before;
        result
    }

    /// Prepares for a command that is expected to add `growth_bytes`: evicts as the budget requires, and decides
    /// [`Keyspace::is_full`] until the next call, so that a transaction or script sees one answer throughout.
    #[inline(always)]
    pub fn enforce_budget(&mut self, growth_bytes: usize, seed: u64) {
        if self.budget.tier.is_some() {
            return self.enforce_tiers(growth_bytes, seed);
        }
        let fits_below = self.budget.hard_bytes.saturating_sub(growth_bytes);
        // A prediction is an upper bound, and the command may fail: a large one is refused, not evicted for.
        let fits_at = match growth_bytes < self.budget.hard_bytes / 8 {
            true => fits_below - 1,
            false => usize::MAX,
        };
        let target = self.budget.evict_bytes.min(fits_at);
        let (mut size, mut random) = (self.data_bytes(), seed);
        while size > target && self.budget.evict_bytes != usize::MAX && self.evict_one(random) {
            (size, random) = (self.data_bytes(), mixed(random));
        }
        self.is_over_budget = size >= fits_below
            || size >= self.budget.refuse_bytes && !self.may_evict(self.budget.evict_bytes);
    }

    /// It never evicts for the hard ceiling, which would fall as fast as the data.
    #[inline(never)]
    fn enforce_tiers(&mut self, growth_bytes: usize, mut random: u64) {
        let pinned_most = self.budget.tier.map_or(usize::MAX, |it| it.evict_bytes);
        while (self.data_bytes() > self.budget.evict_bytes || self.pinned_bytes() > pinned_most)
            && self.evict_one(random)
        {
            random = mixed(random);
        }
        self.withhold_removed();
        self.is_over_budget = growth_bytes >= self.memory_headroom() || self.is_full_after(0);
    }

    /// Removes one key, chosen without access times, which are not replicated. False if the policy allows none.
    #[cold]
    fn evict_one(&mut self, random: u64) -> bool {
        let total: usize = self.dbs().map(|db| self.evictable(db)).sum();
        if total == 0 {
            return false;
        }
        if let Some(pin) = &mut self.undo.pin {
            pin.has_skipped_eviction = true;
            return false;
        }
        if self.sweep(1) > 0 {
            return true;
        }
        let policy = self.eviction.policy;
        let samples = if policy == Policy::Ttl {
            TTL_SAMPLES
        } else {
            1
        };
        let candidates = (0..samples).filter_map(|sample| {
            let random = mixed(!random ^ sample);
            let (index, mut end) = ((random % total as u64) as usize, 0);
            let db = self.dbs().find(|&db| {
                end += self.evictable(db);
                index < end
            })?;
            let entry = match policy.is_volatile() {
                true => self
                    .database(db)
                    .random_expiring(self.hasher, mixed(random)),
                false => self.random(db, random, Timestamp::ZERO),
            }?;
            Some((db, entry))
        });
        let victim = candidates.min_by_key(|(_, entry)| entry.expires_at());
        let victim = victim.map(|(db, entry)| (db, entry.key().to_vec()));
        victim.is_some_and(|(db, key)| self.evict(db, &key))
    }

    /// Removes a key because the leader said so, unless it is safe by now; false if it is or was absent.
    pub fn evict(&mut self, db: Db, key: &[u8]) -> bool {
        let is_safe =
            |entry: Entry<'_>| self.eviction.policy.is_volatile() && entry.expires_at().is_none();
        if self.entry(db, key).is_none_or(is_safe)
            || self.locks.blocker(Some(key), Mode::Exclusive).is_some()
        {
            return false;
        }
        if self.logged_format.has(Feature::ImportEvictions) {
            self.imports.note_eviction(&self.keyspace, db, key);
        }
        // An eviction is no client's write.
        let guards = self.versions.guards.clone();
        self.remove(db, key);
        self.versions.guards = guards;
        self.metrics.evicted_keys += 1;
        self.notify(Class::Evicted, "evicted", db, key);
        true
    }
}
